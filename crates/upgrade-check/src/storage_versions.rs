//! Finds objects stored in a version that the target API server cannot decode.
//!
//! One such object makes listing its whole resource fail (kubernetes/kubernetes#142395). So does a
//! custom resource whose version is missing from its CRD (kubernetes/apiextensions-apiserver:
//! `pkg/apiserver/conversion/converter.go`).

use crate::etcd_blockers::etcdctl;
use crate::finding::{
    CONVERSION_WEBHOOKS, FindingCertainty, NameSample, OLD_CUSTOM_VERSIONS,
    UNREADABLE_CUSTOM_RESOURCES, UNREADABLE_OBJECTS, UpgradeFailurePhase, UpgradeFinding,
};
use crate::observed_object::{ObservedObject, truncate_name};
use crate::release_removals::{UndecodableVersion, releases};
use crate::service_endpoints::{Backends, ServiceRef, describe_problem};
use crate::upgrade_path::{Distribution, Upgrade};
use kubernetes_objects::built_in_resources;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use text::shell::ShellCommand;

/// More than an API server could handle.
const MAX_CRDS: usize = 20_000;
const MAX_VERSIONS: usize = 100;

#[derive(Debug, Default)]
struct Crd {
    name: String,
    is_namespaced: bool,
    /// Each version, and whether it is served.
    versions: Vec<(String, bool)>,
    storage: String,
    /// `status.storedVersions`.
    recorded: Vec<String>,
    /// Whether a webhook converts objects. Otherwise the API server only changes `apiVersion`.
    has_converter: bool,
    converter: Option<ServiceRef>,
    /// The objects in etcd, by version.
    stored: BTreeMap<String, NameSample>,
}

#[derive(Debug, Default)]
pub(crate) struct StoredVersions {
    /// By version and kind, as in the release table.
    built_in: BTreeMap<&'static str, NameSample>,
    /// By storage name.
    custom: BTreeMap<String, Crd>,
}

impl StoredVersions {
    pub(crate) fn observe_crd(&mut self, object: &ObservedObject<'_>, backends: &mut Backends) {
        let texts = |path: &str| {
            let all = object.list(path).iter().filter_map(Value::as_str);
            all.take(MAX_VERSIONS).map(truncate_name).collect()
        };
        let (Some(group), Some(plural)) = (
            object.text("/spec/group"),
            object.text("/spec/names/plural"),
        ) else {
            return;
        };
        let mut crd = Crd {
            name: truncate_name(object.name),
            is_namespaced: object.text("/spec/scope") != Some("Cluster"),
            recorded: texts("/status/storedVersions"),
            has_converter: object.text("/spec/conversion/strategy") == Some("Webhook"),
            converter: ServiceRef::from_json(
                object.at("/spec/conversion/webhook/clientConfig/service"),
            ),
            ..Crd::default()
        };
        for version in object.list("/spec/versions").iter().take(MAX_VERSIONS) {
            let name = truncate_name(version["name"].as_str().unwrap_or_default());
            if version["storage"] == true {
                crd.storage.clone_from(&name);
            }
            crd.versions.push((name, version["served"] == true));
        }
        if let Some(service) = &crd.converter {
            backends.track(service);
        }
        if self.custom.len() < MAX_CRDS {
            self.custom.insert(format!("{group}/{plural}"), crd);
        }
    }

    pub(crate) fn observe(&mut self, object: &ObservedObject<'_>) {
        if let Some(crd) = self.custom.get_mut(object.resource) {
            let (_, version) = object.api_version.rsplit_once('/').unwrap_or_default();
            let version = truncate_name(version);
            if crd.stored.len() < MAX_VERSIONS || crd.stored.contains_key(&version) {
                let sample = crd.stored.entry(version).or_default();
                sample.add(object.full_name());
            }
            return;
        }
        let name = format!("{} {}", object.api_version, object.kind);
        if let Some((name, _)) = releases().unreadable.get_key_value(name.as_str()) {
            self.built_in
                .entry(name)
                .or_default()
                .add(object.full_name());
        }
    }

    pub(crate) fn findings(
        &self,
        upgrade: &Upgrade,
        backends: &Backends,
        node: &str,
        out: &mut Vec<UpgradeFinding>,
    ) {
        for (name, objects) in &self.built_in {
            if let Some(unreadable) = releases().unreadable.get(name)
                && unreadable.since <= upgrade.to.minor
                && !is_ignored_by_api_server(name, upgrade)
            {
                out.extend(built_in_finding(name, *unreadable, objects, upgrade, node));
            }
        }
        for crd in self.custom.values() {
            crd.findings(backends, out);
        }
    }
}

/// Returns whether the API server ignores objects of this kind (kubernetes/kubernetes:
/// `pkg/registry/resource/rest` of 1.32).
fn is_ignored_by_api_server(name: &str, upgrade: &Upgrade) -> bool {
    name.ends_with(" PodSchedulingContext") && upgrade.from.minor >= 32
}

/// Returns etcdctl commands that delete objects which the API server cannot.
fn etcdctl_delete_commands(
    resource: &str,
    objects: &NameSample,
    upgrade: &Upgrade,
    node: &str,
) -> Vec<String> {
    // Other distributions use different key prefixes or etcd certificates.
    if upgrade.distribution != (Distribution::Kubeadm { has_etcd: true }) {
        return Vec::new();
    }
    let plural = resource.split('.').next().unwrap_or_default();
    let names = objects.names().iter();
    let deletions = names.map(|name| {
        let key = format!("/registry/{plural}/{name}");
        etcdctl(upgrade, node).literal("del").arg(key).to_string()
    });
    deletions.collect()
}

fn built_in_finding(
    name: &str,
    unreadable: UndecodableVersion,
    objects: &NameSample,
    upgrade: &Upgrade,
    node: &str,
) -> Option<UpgradeFinding> {
    let (api_version, kind) = name.split_once(' ')?;
    let (group, _) = api_version.split_once('/').unwrap_or_default();
    let resource = built_in_resources().find(|known| known.kind == kind && known.group == group);
    let UndecodableVersion { since, is_lost } = unreadable;
    let is_already_broken = since <= upgrade.from.minor;
    let (resource, is_namespaced) = match &resource {
        Some(known) => (format!("{}.{group}", known.plural), known.is_namespaced),
        None => (format!("{}s.{group}", kind.to_lowercase()), true),
    };
    let save = |get| export_command(get, &resource, is_namespaced);
    let delete = in_all_namespaces("kubectl delete", &resource, is_namespaced).flag("--all");
    let (advice, commands) = if is_already_broken {
        (
            "The API server can neither read nor delete these objects. Export them with \
             `kubectl lifeboat get` and confirm that the exported file is complete. Then \
             delete their keys with etcdctl. This check lists only a few objects at a time, so \
             rerun it until none remain."
                .into(),
            [
                vec![save("kubectl lifeboat get").into()],
                etcdctl_delete_commands(&resource, objects, upgrade, node),
            ]
            .concat(),
        )
    } else if is_lost {
        (
            format!(
                "These objects cannot be migrated in place because Kubernetes 1.{} does not \
                 serve a newer API version. Export and delete them before the upgrade, then \
                 recreate them afterward using a supported API version.",
                since - 1
            ),
            vec![save("kubectl get").and(delete).into()],
        )
    } else {
        (
            "Write these objects back unchanged so that the API server stores them in a supported \
             API version."
                .into(),
            vec![rewrite_command(&resource, is_namespaced).into()],
        )
    };
    Some(UpgradeFinding {
        breaks: if is_already_broken {
            UpgradeFailurePhase::Before
        } else {
            UpgradeFailurePhase::During
        },
        problem: format!(
            "{} {kind} {} {} stored as {api_version}: {objects}. Starting with Kubernetes \
             1.{since}, the API server cannot decode {}, which causes list requests for \
             {kind} objects to fail.",
            objects.count,
            objects.pluralize("object", "objects"),
            objects.pluralize("is", "are"),
            objects.pluralize("it", "them"),
        ),
        advice,
        commands,
        ..UpgradeFinding::blocker(UNREADABLE_OBJECTS, name)
    })
}

/// Builds a command for a resource in all namespaces.
fn in_all_namespaces(program: &'static str, resource: &str, is_namespaced: bool) -> ShellCommand {
    ShellCommand::new(program)
        .arg(resource)
        .flag_if(is_namespaced, "-A")
}

fn export_command(get: &'static str, resource: &str, is_namespaced: bool) -> ShellCommand {
    in_all_namespaces(get, resource, is_namespaced)
        .flag("-o yaml")
        .redirect(format!("{resource}.yaml"))
}

/// Rewrites all objects unchanged, which stores them in the current storage version.
fn rewrite_command(resource: &str, is_namespaced: bool) -> ShellCommand {
    in_all_namespaces("kubectl get", resource, is_namespaced)
        .flag("-o json")
        .pipe(ShellCommand::new("kubectl replace -f -"))
}

impl Crd {
    fn findings(&self, backends: &Backends, out: &mut Vec<UpgradeFinding>) {
        let mut lost = Vec::new();
        for version in self.stored.keys() {
            match self.versions.iter().find(|(known, _)| known == version) {
                None => lost.push(version.as_str()),
                Some((_, is_served)) => out.extend(self.old_version_finding(version, *is_served)),
            }
        }
        if !lost.is_empty() {
            out.push(self.missing_versions_finding(&lost));
        }
        self.converter_finding(backends, out);
    }

    fn describe_counts(&self, version: &str) -> String {
        let all: u64 = self.stored.values().map(|sample| sample.count).sum();
        let objects = self.stored.get(version).cloned().unwrap_or_default();
        format!(
            "{} {} {} stored as {version} (out of {all} in total): {objects}",
            objects.count,
            self.name,
            objects.pluralize("object is", "objects are"),
        )
    }

    /// Reports objects in versions that are missing from the CRD.
    fn missing_versions_finding(&self, versions: &[&str]) -> UpgradeFinding {
        let name = &self.name;

        let counts: Vec<_> = versions
            .iter()
            .map(|recorded| self.describe_counts(recorded))
            .collect();
        let save = export_command("kubectl lifeboat get", name, self.is_namespaced);
        let added = versions.iter().map(|version| {
            let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
            json!({"op": "add", "path": "/spec/versions/-", "value": {
                "name": version, "served": false, "storage": false, "schema": {"openAPIV3Schema": schema},
            }})
});
        // Each removal shifts the next added version to this index.
        let first = self.versions.len();
        let removed = json!({"op": "remove", "path": format!("/spec/versions/{first}")});
        let patch = |operations: Vec<Value>| {
            ShellCommand::new("kubectl patch crd")
                .arg(name)
                .flag("--type=json")
                .option("-p", Value::from(operations))
        };
        let repair = patch(added.collect())
            // Give the API servers time to pick up the changed CRD.
            .and(ShellCommand::new("sleep 10"))
            .and(rewrite_command(name, self.is_namespaced))
            .and(patch(vec![removed; versions.len()]));
        let (advice, commands) = if self.has_converter {
            (
                "Export the objects with the command below. Then reinstall the last release of \
                 the operator that still defines the old API version. Its conversion webhook is \
                 needed to read the objects. Finally, rewrite all objects in the current storage \
                 version.",
                vec![save.into()],
            )
        } else {
            (
                "Export the objects with `kubectl lifeboat get` and compare them with the CRD \
                 schema. Then run the `kubectl patch` command below, which temporarily adds the \
                 missing versions back to the CRD and rewrites all objects. Rewriting drops any \
                 fields that the schema does not define, including renamed fields.",
                vec![save.into(), repair.into()],
            )
        };
        UpgradeFinding {
            breaks: UpgradeFailurePhase::Before,
            problem: format!(
                "{}. The CRD no longer defines {}, so the API server cannot list any {name}.",
                counts.join(". "),
                if versions.len() == 1 {
                    "this version"
                } else {
                    "these versions"
                },
            ),
            advice: advice.into(),
            commands,
            ..UpgradeFinding::blocker(
                UNREADABLE_CUSTOM_RESOURCES,
                format!("{name} {}", versions.join(", ")),
            )
        }
    }

    /// Reports objects in a version that a CRD update may remove.
    fn old_version_finding(&self, version: &str, is_served: bool) -> Option<UpgradeFinding> {
        let (name, storage) = (&self.name, &self.storage);
        let is_recorded = self.recorded.iter().any(|recorded| recorded == version);
        if version == storage || (is_recorded && is_served) {
            return None;
        }
        let counts = self.describe_counts(version);
        let save = export_command("kubectl get", name, self.is_namespaced);
        let command = rewrite_command(name, self.is_namespaced)
            .and(ShellCommand::new("kubectl patch crd"))
            .arg(name)
            .flag("--subresource=status --type=merge")
            .option("-p", json!({"status": {"storedVersions": [storage]}}));
        Some(UpgradeFinding {
            breaks: UpgradeFailurePhase::After,
            problem: if is_recorded {
                format!(
                    "{counts}. The CRD no longer serves this version but still lists it in \
                     `status.storedVersions`, so any CRD update that removes the version will \
                     be rejected."
                )
            } else {
                format!(
                    "{counts}. This version is not listed in the CRD's \
                     `status.storedVersions`, so a CRD update could remove it, leaving the \
                     API server unable to list any of these objects."
                )
            },
            advice: "Export the objects to a file, rewrite them in the current storage version, \
                 and remove all other versions from `status.storedVersions`. Any fields \
                 that the storage version does not define will be dropped."
                .into(),
            commands: vec![save.into(), command.into()],
            ..UpgradeFinding::warning(OLD_CUSTOM_VERSIONS, format!("{name} {version}"))
        })
    }

    /// Reports an unavailable conversion webhook. It is called only for objects that are not in the
    /// requested version (kubernetes/apiextensions-apiserver:
    /// `pkg/apiserver/conversion/webhook_converter.go`).
    fn converter_finding(&self, backends: &Backends, out: &mut Vec<UpgradeFinding>) {
        let has_old_versions = self.stored.keys().any(|version| *version != self.storage);
        let Some(service) = self.converter.as_ref().filter(|_| has_old_versions) else {
            return;
        };
        let Some(problem) = describe_problem(backends.state(service)) else {
            return;
        };
        let name = &self.name;
        out.push(UpgradeFinding {
            breaks: UpgradeFailurePhase::Before,
            certainty: FindingCertainty::Certain,
            problem: format!(
                "The API server cannot list {name}: some objects require conversion from an \
                 older version, but the conversion webhook Service {service} {problem}."
            ),
            advice: "Fix the conversion webhook. To check its pods:".into(),
            commands: vec![service.get_pods_command().into()],
            ..UpgradeFinding::warning(CONVERSION_WEBHOOKS, name)
        });
    }
}
