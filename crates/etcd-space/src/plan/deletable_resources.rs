//! Decides which resources may be deleted in bulk when live data no longer fits in etcd.
//!
//! Only objects that are regenerated or expire anyway qualify. The user must delete anything else
//! individually, because some operators delete data along with their custom resources.

/// A resource type that is safe to delete in bulk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeletableResource {
    /// Empty for the core API group.
    pub group: &'static str,
    pub plural: &'static str,
    /// The controller that writes these objects, and the command that stops it.
    pub writer: Option<(&'static str, &'static str)>,
    /// Whether deleted objects are worth restoring.
    pub is_worth_restoring: bool,
}

struct DeletableGroup {
    name: &'static str,
    plurals: &'static [&'static str],
    writer: Option<(&'static str, &'static str)>,
}

const KYVERNO: Option<(&str, &str)> = Some((
    "Kyverno",
    "kubectl -n kyverno scale deployment kyverno-reports-controller --replicas=0",
));
const TRIVY: Option<(&str, &str)> = Some((
    "Trivy",
    "kubectl -n trivy-system scale deployment trivy-operator --replicas=0",
));

const GROUPS: [DeletableGroup; 5] = [
    DeletableGroup {
        name: "wgpolicyk8s.io",
        plurals: &["policyreports", "clusterpolicyreports"],
        writer: KYVERNO,
    },
    DeletableGroup {
        name: "reports.kyverno.io",
        plurals: &["ephemeralreports", "clusterephemeralreports"],
        writer: KYVERNO,
    },
    DeletableGroup {
        name: "kyverno.io",
        plurals: &[
            "admissionreports",
            "clusteradmissionreports",
            "backgroundscanreports",
            "clusterbackgroundscanreports",
        ],
        writer: KYVERNO,
    },
    // `clustercompliancereports` is omitted because it holds configuration.
    DeletableGroup {
        name: "aquasecurity.github.io",
        plurals: &[
            "vulnerabilityreports",
            "clustervulnerabilityreports",
            "configauditreports",
            "clusterconfigauditreports",
            "exposedsecretreports",
            "rbacassessmentreports",
            "clusterrbacassessmentreports",
            "infraassessmentreports",
            "clusterinfraassessmentreports",
            "sbomreports",
            "clustersbomreports",
        ],
        writer: TRIVY,
    },
    DeletableGroup {
        name: "",
        plurals: &["events"],
        writer: None,
    },
];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BulkDeleteRefusal {
    #[error(
        "cannot delete {0} while etcd is full, because Kubernetes must update these objects \
         before removing them. Delete them with kubectl once etcd accepts writes again"
    )]
    Later(String),
    #[error("refusing to delete {0}: doing so could break the cluster or destroy data")]
    Never(String),
    #[error(
        "refusing to delete {0} in bulk: this resource type is not known to be safe to delete. \
         If you meant Kyverno or Trivy reports, include the API group (for example, \
         policyreports.wgpolicyk8s.io). Otherwise, delete individual objects with kubectl. \
         Objects without finalizers can be deleted even while etcd is full"
    )]
    Unknown(String),
}

/// Deleting these requires a write, which a full etcd rejects.
const NEEDS_WRITE_TO_DELETE: [&str; 3] = ["pods", "namespaces", "persistentvolumeclaims"];
const NEVER_DELETE: [&str; 9] = [
    "persistentvolumes",
    "nodes",
    "leases",
    "leases.coordination.k8s.io",
    "minions",
    "customresourcedefinitions",
    "customresourcedefinitions.apiextensions.k8s.io",
    "apiservices.apiregistration.k8s.io",
    "volumeattachments.storage.k8s.io",
];

/// Checks that a resource type is safe to delete in bulk. Accepts kubectl's form
/// (`policyreports.wgpolicyk8s.io`) or the usage table's (`wgpolicyk8s.io/policyreports`).
pub fn check_deletable(kind: &str) -> Result<DeletableResource, BulkDeleteRefusal> {
    let kind = kind.trim().to_lowercase();
    let (group, plural) = match (kind.split_once('/'), kind.split_once('.')) {
        (Some((group, plural)), _) | (None, Some((plural, group))) => (group, plural),
        (None, None) => ("", kind.as_str()),
    };
    // Events are served under two API groups.
    let group = match (group, plural) {
        ("events.k8s.io" | "v1", "events") => "",
        (group, _) => group,
    };
    let found = GROUPS.iter().find_map(|known| {
        let plural = known.plurals.iter().find(|known| **known == plural)?;
        (known.name == group).then_some(DeletableResource {
            group: known.name,
            plural,
            writer: known.writer,
            is_worth_restoring: !known.name.is_empty(),
        })
    });
    let name = kubectl_name(group, plural);
    found.ok_or_else(|| {
        let is_in = |all: &[&str]| all.contains(&name.as_str());
        match (is_in(&NEEDS_WRITE_TO_DELETE), is_in(&NEVER_DELETE)) {
            (true, _) => BulkDeleteRefusal::Later(name),
            (_, true) => BulkDeleteRefusal::Never(name),
            _ => BulkDeleteRefusal::Unknown(name),
        }
    })
}

impl DeletableResource {
    /// Returns the resource name in kubectl's form.
    pub fn kind(&self) -> String {
        kubectl_name(self.group, self.plural)
    }
}

fn kubectl_name(group: &str, plural: &str) -> String {
    match group {
        "" => plural.into(),
        group => format!("{plural}.{group}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use policy::quota::cleanup_advice;

    #[test]
    fn accepts_kubectl_and_usage_table_names() {
        for (names, kind) in [
            (
                [
                    "policyreports.wgpolicyk8s.io",
                    "wgpolicyk8s.io/policyreports",
                ],
                "policyreports.wgpolicyk8s.io",
            ),
            (["events", "events.events.k8s.io"], "events"),
        ] {
            for name in names {
                assert_eq!(check_deletable(name).unwrap().kind(), kind, "{name}");
            }
        }
    }

    #[test]
    fn refuses_critical_and_unknown_resources() {
        for (kind, told) in [
            ("pods", "while etcd is full"),
            ("namespaces", "while etcd is full"),
            ("PersistentVolumeClaims", "while etcd is full"),
            ("persistentvolumes", "destroy data"),
            ("nodes", "destroy data"),
            ("leases.coordination.k8s.io", "destroy data"),
            (
                "apiextensions.k8s.io/customresourcedefinitions",
                "destroy data",
            ),
            ("secrets", "not known to be safe"),
            ("configmaps", "not known to be safe"),
            ("clusters.postgresql.cnpg.io", "not known to be safe"),
            (
                "clustercompliancereports.aquasecurity.github.io",
                "not known to be safe",
            ),
            ("", "not known to be safe"),
            ("../events", "not known to be safe"),
        ] {
            let problem = check_deletable(kind).unwrap_err().to_string();
            assert!(problem.contains(told), "{kind}: {problem}");
        }
    }

    #[test]
    fn every_deletable_resource_has_advice() {
        for group in &GROUPS {
            for plural in group.plurals {
                let resource = match group.name {
                    "" => (*plural).to_string(),
                    name => format!("{name}/{plural}"),
                };
                assert!(cleanup_advice(&resource).is_some(), "{resource}");
            }
        }
    }
}
