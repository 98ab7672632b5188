//! Streams a cluster's objects through the checks and collects the findings.
//!
//! A first pass reads the few objects that determine the current version and which other objects
//! matter, so that the second pass does not need to keep objects in memory.

use crate::admission_policies::Policies;
use crate::disruption_budgets::Budgets;
use crate::etcd_blockers::EtcdCheckInput;
use crate::expiring_certificates;
use crate::finding::{
    BOOTSTRAP_TOKEN, NameSample, UpgradeFailurePhase, UpgradeFinding, sort_findings,
};
use crate::legacy_openshift_crds;
use crate::node_blockers::Nodes;
use crate::observed_object::ObservedObject;
use crate::release_removals::releases;
use crate::removed_api_clients;
use crate::removed_api_clients::Writers;
use crate::removed_flags::{Flags, KUBELET_FLAGS, is_rancher_config};
use crate::report::UpgradeReport;
use crate::service_endpoints::Backends;
use crate::storage_versions::StoredVersions;
use crate::unavailable_webhooks::{KUBE_SYSTEM, NODE_LEASES, RESTART_GRACE_PERIOD, Webhooks};
use crate::upgrade_path::{Distribution, Upgrade, bundled_etcd};
use crate::version::{EtcdVersion, KubernetesVersion, KubernetesVersionError};
use crate::volume_risks::Volumes;
use jiff::Timestamp;
use std::collections::BTreeMap;

/// The inputs of the check other than the cluster's objects.
#[derive(Debug, Clone)]
pub struct UpgradeCheckInput {
    /// The node that the etcd data and files come from.
    pub node: String,
    pub now: Timestamp,
    /// The point in time at which the objects were captured.
    pub at: Timestamp,
    pub etcd: EtcdCheckInput,
    /// Whether the archived token decrypts the k3s or RKE2 bootstrap data. `None` if not
    /// applicable.
    pub token_matches: Option<bool>,
    /// Why the control-plane files are unavailable.
    pub missing_files_reason: Option<String>,
}

/// The first pass over the objects.
pub struct UpgradeCheckFirstPass {
    input: UpgradeCheckInput,
    nodes: Nodes,
    flags: Flags,
    webhooks: Webhooks,
    stored: StoredVersions,
    backends: Backends,
    is_openshift: bool,
    legacy_crds: Vec<UpgradeFinding>,
}

impl UpgradeCheckFirstPass {
    #[must_use]
    pub fn new(input: UpgradeCheckInput) -> Self {
        UpgradeCheckFirstPass {
            input,
            nodes: Nodes::default(),
            flags: Flags::default(),
            webhooks: Webhooks::default(),
            stored: StoredVersions::default(),
            backends: Backends::default(),
            is_openshift: false,
            legacy_crds: Vec::new(),
        }
    }

    /// Returns whether the first pass needs an object.
    #[must_use]
    pub fn wants(resource: &str, namespace: Option<&str>, name: &str) -> bool {
        match resource {
            "minions"
            | "mutatingwebhookconfigurations"
            | "validatingwebhookconfigurations"
            | "apiregistration.k8s.io/apiservices"
            | "apiextensions.k8s.io/customresourcedefinitions" => true,
            "namespaces" => [KUBE_SYSTEM, NODE_LEASES].contains(&name),
            "configmaps" => {
                namespace == Some(KUBE_SYSTEM)
                    && ["kubeadm-config", "kubelet-config", "kube-proxy"].contains(&name)
            }
            _ => false,
        }
    }

    pub fn observe(&mut self, object: &ObservedObject<'_>) {
        match object.resource {
            "minions" => self.nodes.observe(object),
            "configmaps" => self.flags.observe(object),
            "apiextensions.k8s.io/customresourcedefinitions" => {
                self.is_openshift |= object.name.ends_with(".config.openshift.io")
                    && !legacy_openshift_crds::NAMES.contains(&object.name);
                self.legacy_crds
                    .extend(legacy_openshift_crds::finding(object));
                self.stored.observe_crd(object, &mut self.backends);
            }
            _ => self.webhooks.observe(object),
        }
    }

    /// Starts the second pass, for an upgrade to `to` or else to the next minor release. Fails if
    /// the current version is unknown or newer.
    pub fn upgrade_to(
        mut self,
        to: Option<KubernetesVersion>,
    ) -> Result<UpgradeChecker, KubernetesVersionError> {
        let from = self
            .nodes
            .version()
            .max(self.flags.version())
            .ok_or(KubernetesVersionError::Unknown)?;
        let to = to.unwrap_or_else(|| KubernetesVersion::from_minor(from.minor.saturating_add(1)));
        if to.minor < from.minor
            || (to.minor == from.minor && to.patch.is_some_and(|to| Some(to) < from.patch))
        {
            return Err(KubernetesVersionError::Downgrade { from, to });
        }
        let distribution = match (self.nodes.distribution(), self.flags.distribution()) {
            (Some(distribution), _) => distribution,
            _ if self.is_openshift => Distribution::OpenShift,
            (None, kubeadm) => kubeadm.unwrap_or(Distribution::Other),
        };
        let is_kubeadm = matches!(distribution, Distribution::Kubeadm { .. });
        self.webhooks
            .retain_relevant(is_kubeadm, &mut self.backends);
        let etcd = self.input.etcd.version.as_deref();
        Ok(UpgradeChecker {
            upgrade: Upgrade {
                distribution,
                from,
                to,
                oldest_kubelet: self.nodes.oldest().unwrap_or(from.minor).min(from.minor),
                etcd: etcd.and_then(EtcdVersion::parse),
                next_etcd: match (distribution, self.flags.pinned_etcd()) {
                    (Distribution::Kubeadm { has_etcd: true }, Some(pinned)) => {
                        Some(pinned.minor())
                    }
                    _ => bundled_etcd(distribution, to),
                },
            },
            survey: self,
            budgets: Budgets::default(),
            policies: Policies::default(),
            volumes: Volumes::default(),
            writers: Writers::default(),
            unreadable: NameSample::default(),
        })
    }
}

/// The second pass, which checks every object against one target version.
pub struct UpgradeChecker {
    survey: UpgradeCheckFirstPass,
    upgrade: Upgrade,
    budgets: Budgets,
    policies: Policies,
    volumes: Volumes,
    writers: Writers,
    unreadable: NameSample,
}

impl UpgradeChecker {
    /// Returns whether the check needs the decoded object, not just its version.
    #[must_use]
    pub fn wants(&self, object: &ObservedObject<'_>) -> bool {
        // Node events are in the `default` namespace.
        (object.resource == "events" && object.namespace == Some("default"))
            || Budgets::wants(object)
            || Policies::wants(object)
            || Volumes::wants(object, &self.upgrade)
            || self.survey.backends.wants(object)
            || removed_api_clients::wants(object, &self.upgrade)
    }

    pub fn observe(&mut self, object: &ObservedObject<'_>) {
        self.survey.stored.observe(object);
        if object.decoded.is_some() {
            if object.resource == "events" {
                self.survey.nodes.observe(object);
            }
            self.budgets.observe(object);
            self.policies.observe(object);
            self.volumes.observe(object);
            self.survey.backends.observe(object);
            if removed_api_clients::wants(object, &self.upgrade) {
                self.writers.observe(object);
            }
        }
    }

    /// Records an object that could not be decoded.
    pub fn record_unreadable(&mut self, name: &str) {
        self.unreadable.add(name);
    }

    /// Returns the resource whose earlier states show whether a problem persists, by its storage
    /// name, and how far back to read.
    pub fn needed_history(&self) -> Option<(&'static str, Timestamp)> {
        let at = self.survey.input.at;
        let since = at.checked_sub(RESTART_GRACE_PERIOD).unwrap_or(at);
        let has_problem = self.survey.backends.has_problem();
        has_problem.then_some(("endpointslices", since))
    }

    /// Records an earlier state of an object requested by [`UpgradeChecker::needed_history`].
    pub fn observe_earlier(&mut self, object: &ObservedObject<'_>) {
        self.survey.backends.observe(object);
    }

    /// Returns whether the check needs the file at this path in the archive.
    #[must_use]
    pub fn wants_file(path: &str) -> bool {
        path == KUBELET_FLAGS
            || is_rancher_config(path)
            || expiring_certificates::is_kubeadm_certificate(path)
    }

    /// Builds the report. `files` maps archive paths to contents.
    #[must_use]
    pub fn into_report(self, files: &BTreeMap<String, String>) -> UpgradeReport {
        let UpgradeChecker {
            survey, upgrade, ..
        } = &self;
        let UpgradeCheckFirstPass {
            input,
            nodes,
            flags,
            webhooks,
            stored,
            backends,
            ..
        } = survey;
        let node = input.node.as_str();
        let mut findings = Vec::new();
        if input.token_matches == Some(false) {
            findings.push(bootstrap_finding(node));
        }
        input.etcd.findings(upgrade, node, &mut findings);
        flags.findings(upgrade, files, node, &mut findings);
        stored.findings(upgrade, backends, node, &mut findings);
        if survey.is_openshift {
            findings.extend_from_slice(&survey.legacy_crds);
        }
        webhooks.findings(backends, input.at, &mut findings);
        let may_use_cgroup_v1 = flags.may_use_cgroup_v1(files, node);
        nodes.findings(upgrade, may_use_cgroup_v1, input.at, &mut findings);
        self.budgets
            .findings(upgrade, nodes.count(), input.at, &mut findings);
        self.volumes.findings(upgrade, input.at, &mut findings);
        self.policies.findings(&mut findings);
        expiring_certificates::findings(upgrade, files, (node, input.now), &mut findings);
        self.writers.findings(upgrade, input.at, &mut findings);
        sort_findings(&mut findings);
        let newest = releases().newest;
        let is_known = upgrade.to.minor <= newest;
        let through = upgrade.from.minor.saturating_add(1)..upgrade.to.minor.min(newest + 1);
        UpgradeReport {
            nodes: vec![node.into()],
            at: input.at,
            from: upgrade.from.to_string(),
            to: upgrade.to.to_string(),
            // API servers cannot skip minor releases (kubernetes.io/releases/version-skew-policy).
            through: through
                .map(|minor| KubernetesVersion::from_minor(minor).to_string())
                .collect(),
            etcd: upgrade.etcd.map(|etcd| etcd.to_string()),
            next_etcd: upgrade
                .next_etcd
                .map(|(major, minor)| format!("{major}.{minor}")),
            newest_known: KubernetesVersion::from_minor(newest).to_string(),
            is_known,
            findings,
            not_checked: self.not_checked(is_known),
        }
    }

    fn not_checked(&self, is_known: bool) -> Vec<String> {
        let (input, upgrade) = (&self.survey.input, &self.upgrade);
        let mut unchecked = Vec::new();
        if !is_known {
            unchecked.push(format!(
                "features removed in Kubernetes {}: this version of etcd-lifeboat only covers \
                 releases up to 1.{}. Upgrade etcd-lifeboat to check newer releases",
                upgrade.to,
                releases().newest
            ));
        }
        if input.etcd.listed.is_none() {
            unchecked.push("etcd membership: no member list was recorded with the snapshot".into());
        } else if upgrade.next_etcd.is_none() {
            unchecked.push(format!(
                "the etcd version that ships with Kubernetes {}",
                upgrade.to
            ));
        }
        if let Some(reason) = &input.missing_files_reason {
            unchecked.push(format!("control-plane files: {reason}"));
        }
        if self.budgets.is_incomplete() {
            unchecked.push(
                "some PodDisruptionBudgets: the cluster has too many budgets or workloads to \
                check them all"
                    .into(),
            );
        }
        if self.unreadable.count > 0 {
            unchecked.push(format!("unreadable objects: {}", self.unreadable));
        }
        unchecked
    }
}

fn bootstrap_finding(node: &str) -> UpgradeFinding {
    UpgradeFinding {
        breaks: UpgradeFailurePhase::After,
        problem: format!(
            "The server token in the backup from {node} cannot decrypt the bootstrap \
             certificates stored in etcd. A server restored from this backup would fail to \
             start, so the backup cannot be used to recover from a failed upgrade."
        ),
        advice: "Find the correct token in the configuration of the server that initialized the \
             cluster. Keep a copy outside the cluster, because you will need it to restore a \
             backup. To print a server's token:"
            .into(),
        commands: vec!["sudo cat /var/lib/rancher/*/server/token".into()],
        ..UpgradeFinding::blocker(BOOTSTRAP_TOKEN, node)
    }
}
