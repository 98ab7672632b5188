//! Finds nodes that block an upgrade: not ready, or with an old kubelet, runtime or cgroup v1.

use crate::finding::{
    CGROUP_V1, FindingCertainty, NOT_READY, NameSample, OLD_KUBELETS, OLD_RUNTIMES,
    UpgradeFailurePhase, UpgradeFinding,
};
use crate::observed_object::{ObservedObject, truncate_name};
use crate::upgrade_path::{Distribution, Upgrade};
use crate::version::KubernetesVersion;
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

/// How many minor releases a kubelet may lag (kubernetes.io/releases/version-skew-policy).
const MAX_SKEW: u32 = 3;
/// The first release whose kubelet rejects cgroup v1 by default (kubernetes/kubernetes:
/// `pkg/kubelet/apis/config/v1beta1/defaults.go`).
const CGROUP_V1_REJECTED_SINCE: u32 = 35;
/// The announced end of support for runtimes that cannot report their cgroup driver. This release
/// still supports them, but may be the last (kubernetes/kubernetes: `cmd/kubelet/app/server.go`,
/// `getCgroupDriverFromCRI`; kubernetes/enhancements: KEP 4033).
const OLD_RUNTIMES_LAST_RELEASE: u32 = 38;
/// The first runtime versions that report their cgroup driver.
const MIN_RUNTIME_VERSIONS: [MinRuntimeVersion; 2] = [("containerd", (2, 0)), ("cri-o", (1, 28))];
const MAX_NAMES: usize = 10_000;
/// A rebooting node is ready again within this time.
const REBOOT_GRACE_PERIOD: SignedDuration = SignedDuration::from_mins(5);

/// A runtime's name, and a major and minor version.
type MinRuntimeVersion = (&'static str, (u32, u32));

#[derive(Debug, Default)]
pub(crate) struct Nodes {
    /// Nodes by kubelet minor release.
    kubelets: BTreeMap<u32, NameSample>,
    newest: Option<KubernetesVersion>,
    newest_control_plane: Option<KubernetesVersion>,
    distribution: Option<Distribution>,
    /// Kubelet minor releases by node name.
    by_name: BTreeMap<String, u32>,
    /// The entries of `by_name` that use cgroup v1.
    with_cgroup_v1: BTreeMap<String, u32>,
    /// Control-plane nodes that are not ready, and since when.
    not_ready: Vec<(Timestamp, String)>,
    /// Nodes with an outdated container runtime, by runtime.
    old_runtimes: BTreeMap<MinRuntimeVersion, NameSample>,
}

impl Nodes {
    pub(crate) fn observe(&mut self, object: &ObservedObject<'_>) {
        match object.resource {
            "minions" => self.observe_node(object),
            // A kubelet emits this event at startup, and events expire after an hour.
            "events" if object.text("/reason") == Some("CgroupV1") => {
                let node = object.text("/involvedObject/name");
                let node = node.and_then(|node| self.by_name.remove_entry(node));
                self.with_cgroup_v1.extend(node);
            }
            _ => {}
        }
    }

    fn observe_node(&mut self, object: &ObservedObject<'_>) {
        let text = object.text("/status/nodeInfo/kubeletVersion");
        let text = text.unwrap_or_default();
        // Virtual nodes have no kubelet to upgrade, and may report a version that is years old
        // (virtual-kubelet/virtual-kubelet: `NodeFromProvider`).
        let is_virtual = text.contains("-vk-")
            || object.text("/metadata/labels/type") == Some("virtual-kubelet");
        let Some(version) = text
            .parse::<KubernetesVersion>()
            .ok()
            .filter(|_| !is_virtual)
        else {
            return;
        };
        if self.by_name.len() < MAX_NAMES {
            self.by_name
                .insert(truncate_name(object.name), version.minor);
        }
        self.kubelets
            .entry(version.minor)
            .or_default()
            .add(object.name);
        let runtime = object.text("/status/nodeInfo/containerRuntimeVersion");
        if let Some(old) = runtime.and_then(old_runtime) {
            self.old_runtimes.entry(old).or_default().add(object.name);
        }
        self.newest = self.newest.max(Some(version));
        let is_control_plane = ["control-plane", "master"].iter().any(|role| {
            let label = format!("/metadata/labels/node-role.kubernetes.io~1{role}");
            object.at(&label).is_some()
        });
        let conditions = object.list("/status/conditions");
        let mut ready = conditions.iter().filter(|entry| entry["type"] == "Ready");
        if is_control_plane
            && let Some(condition) = ready.find(|entry| entry["status"] != "True")
            && self.not_ready.len() < MAX_NAMES
        {
            let since = condition["lastTransitionTime"].as_str();
            let since = since.and_then(|since| since.parse().ok());
            self.not_ready
                .extend(since.map(|since| (since, truncate_name(object.name))));
        }
        if is_control_plane {
            self.newest_control_plane = self.newest_control_plane.max(Some(version));
        }
        for (suffix, distribution) in [("+k3s", Distribution::K3s), ("+rke2", Distribution::Rke2)] {
            if text.contains(suffix) {
                self.distribution = Some(distribution);
            }
        }
    }

    /// Returns the control plane's version, as reported by its kubelets.
    pub(crate) fn version(&self) -> Option<KubernetesVersion> {
        self.newest_control_plane.or(self.newest)
    }

    /// Returns the minor release of the oldest kubelet.
    pub(crate) fn oldest(&self) -> Option<u32> {
        self.kubelets.keys().next().copied()
    }

    pub(crate) fn distribution(&self) -> Option<Distribution> {
        self.distribution
    }

    pub(crate) fn count(&self) -> u64 {
        self.kubelets.values().map(|sample| sample.count).sum()
    }

    /// Splits the cgroup v1 nodes into those that only kubeadm rejects, and those whose next
    /// kubelet will not start. A running 1.35+ kubelet must already be configured to allow cgroup
    /// v1.
    fn cgroup_v1_nodes(&self, is_allowed: bool) -> (NameSample, NameSample) {
        let (mut allowed, mut others) = (NameSample::default(), NameSample::default());
        for (node, minor) in &self.with_cgroup_v1 {
            if *minor >= CGROUP_V1_REJECTED_SINCE
                || (is_allowed && minor + 1 == CGROUP_V1_REJECTED_SINCE)
            {
                allowed.add(node);
            } else if !is_allowed {
                others.add(node);
            }
        }
        (allowed, others)
    }

    pub(crate) fn findings(
        &self,
        upgrade: &Upgrade,
        may_use_cgroup_v1: bool,
        at: Timestamp,
        out: &mut Vec<UpgradeFinding>,
    ) {
        let not_ready = NameSample::older_than(&self.not_ready, at, REBOOT_GRACE_PERIOD);
        if not_ready.count > 0 && matches!(upgrade.distribution, Distribution::Kubeadm { .. }) {
            out.push(not_ready_finding(&not_ready));
        }
        let to = upgrade.to.minor;
        let oldest = to.saturating_sub(MAX_SKEW);
        for (minor, nodes) in self.kubelets.range(..oldest) {
            out.push(UpgradeFinding {
                problem: format!(
                    "{} {nodes} {} kubelet 1.{minor}. A 1.{to} API server requires kubelet \
                     1.{oldest} or later.",
                    nodes.pluralize("Node", "Nodes"),
                    nodes.pluralize("runs", "run"),
                ),
                advice: format!(
                    "Upgrade the kubelets to 1.{oldest} or later first. To list each node's \
                 version:"
                ),
                commands: vec!["kubectl get nodes".into()],
                ..UpgradeFinding::blocker(OLD_KUBELETS, format!("1.{minor}"))
            });
        }
        if to >= OLD_RUNTIMES_LAST_RELEASE {
            out.extend(self.old_runtimes.iter().map(old_runtimes_finding));
        }
        if to < CGROUP_V1_REJECTED_SINCE {
            return;
        }
        let (allowed, nodes) = self.cgroup_v1_nodes(may_use_cgroup_v1);
        if allowed.count > 0 && matches!(upgrade.distribution, Distribution::Kubeadm { .. }) {
            out.push(kubeadm_preflight_finding(&allowed));
            if !may_use_cgroup_v1 {
                out.push(overwritten_config_finding(&allowed));
            }
        }
        if nodes.count == 0 {
            return;
        }
        out.push(UpgradeFinding {
            certainty: FindingCertainty::Likely,
            problem: format!(
                "{} {nodes} {} cgroup v1. Kubelet 1.{CGROUP_V1_REJECTED_SINCE} and later will not \
                 start on cgroup v1 nodes.",
                nodes.pluralize("Node", "Nodes"),
                nodes.pluralize("uses", "use"),
            ),
            advice: "Reboot the affected nodes with cgroup v2 enabled (kernel parameter \
             systemd.unified_cgroup_hierarchy=1). To verify, check that this command prints \
             cgroup2fs on each node:"
                .into(),
            commands: vec!["stat -fc %T /sys/fs/cgroup".into()],
            ..UpgradeFinding::blocker(CGROUP_V1, "nodes")
        });
    }
}

/// kubernetes/kubernetes: `cmd/kubeadm/app/phases/upgrade/health.go`, `controlPlaneNodesReady`.
fn not_ready_finding(nodes: &NameSample) -> UpgradeFinding {
    UpgradeFinding {
        problem: format!(
            "{} {nodes} {} not ready, so kubeadm will refuse to start the upgrade.",
            nodes.pluralize("Control-plane node", "Control-plane nodes"),
            nodes.pluralize("is", "are"),
        ),
        advice:
            "Fix the affected nodes, or remove them from the cluster. To see why a node is not \
         ready:"
                .into(),
        commands: vec!["kubectl describe nodes -l node-role.kubernetes.io/control-plane".into()],
        ..UpgradeFinding::blocker(NOT_READY, "control plane")
    }
}

/// kubeadm checks the release after the installed kubelet's, and ignores its configuration
/// (kubernetes/kubernetes: `cmd/kubeadm/app/preflight/checks.go`; kubernetes/system-validators:
/// `validators/cgroup_validator_linux.go`).
fn kubeadm_preflight_finding(nodes: &NameSample) -> UpgradeFinding {
    UpgradeFinding {
        problem: format!(
            "{} {nodes} {} cgroup v1, so the kubeadm preflight checks will fail and the upgrade \
             will not start.",
            nodes.pluralize("Node", "Nodes"),
            nodes.pluralize("uses", "use"),
        ),
        advice: "Reboot the affected nodes with cgroup v2 enabled. Alternatively, to stay on \
             cgroup v1 for this upgrade, skip the SystemVerification check in every `kubeadm \
             upgrade` command, for example:"
            .into(),
        commands: vec![
            "kubeadm upgrade apply VERSION --ignore-preflight-errors=SystemVerification".into(),
        ],
        ..UpgradeFinding::blocker(CGROUP_V1, "kubeadm")
    }
}

/// kubeadm regenerates the kubelet configuration from the ConfigMap (kubernetes/kubernetes:
/// `cmd/kubeadm/app/phases/upgrade/postupgrade.go`).
fn overwritten_config_finding(nodes: &NameSample) -> UpgradeFinding {
    UpgradeFinding {
        certainty: FindingCertainty::Likely,
        problem: format!(
            "{} {nodes} {} cgroup v1, which requires the kubelet setting `failCgroupV1: false`. \
             This setting appears to exist only in /var/lib/kubelet/config.yaml. The upgrade \
             overwrites that file, so the kubelet will fail to start unless the setting is \
             also applied through KUBELET_EXTRA_ARGS or a kubeadm patch.",
            nodes.pluralize("Node", "Nodes"),
            nodes.pluralize("uses", "use"),
        ),
        advice: "Reboot the affected nodes with cgroup v2 enabled. Alternatively, as a \
             temporary workaround, add `failCgroupV1: false` to the kubelet-config ConfigMap:"
            .into(),
        commands: vec!["kubectl -n kube-system edit configmap kubelet-config".into()],
        ..UpgradeFinding::blocker(CGROUP_V1, "kubelet-config")
    }
}

/// Returns the minimum that a version such as `containerd://1.7.27` predates, if any.
fn old_runtime(text: &str) -> Option<MinRuntimeVersion> {
    let (name, version) = text.split_once("://")?;
    let (name, min_version) = MIN_RUNTIME_VERSIONS
        .into_iter()
        .find(|(known, _)| *known == name)?;
    let mut numbers = version.trim_start_matches('v').split('.');
    let mut number = || numbers.next()?.parse().ok();
    ((number()?, number()?) < min_version).then_some((name, min_version))
}

fn old_runtimes_finding((runtime, nodes): (&MinRuntimeVersion, &NameSample)) -> UpgradeFinding {
    let (name, (major, minor)) = *runtime;
    UpgradeFinding {
        breaks: UpgradeFailurePhase::After,
        problem: format!(
            "{} {nodes} {} a version of {name} older than {major}.{minor}. Support for \
             these versions may be removed after Kubernetes 1.{OLD_RUNTIMES_LAST_RELEASE}.",
            nodes.pluralize("Node", "Nodes"),
            nodes.pluralize("runs", "run"),
        ),
        advice: format!(
            "Upgrade {name} to {major}.{minor} or later. To list each node's runtime version:"
        ),
        commands: vec!["kubectl get nodes -o wide".into()],
        ..UpgradeFinding::warning(OLD_RUNTIMES, name)
    }
}
