//! Collects the objects to review after a restore, because reverting them has side effects.

use crate::{ObjectIdentity, node_addresses, volume_handle};
use etcd_file::keyspace::KeyDifferenceKind;
use std::collections::BTreeMap;

/// The maximum number of objects listed per concern.
const MAX_NAMES: usize = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ReviewReason {
    NewNodes,
    NewMachines,
    NewVolumes,
    DeletedVolumes,
    NewPods,
    DeletedPods,
    OldPermissions,
    OldSecrets,
    Webhooks,
    Leases,
}

impl ReviewReason {
    fn for_change(resource: &str, change: KeyDifferenceKind) -> Option<Self> {
        use KeyDifferenceKind::{Returns, Vanishes};
        let kind = resource.rsplit('/').next().unwrap_or(resource);
        Some(match (kind, change) {
            ("minions", Vanishes) => ReviewReason::NewNodes,
            ("machines", Vanishes) => ReviewReason::NewMachines,
            ("persistentvolumes", Vanishes) => ReviewReason::NewVolumes,
            ("persistentvolumes", Returns) => ReviewReason::DeletedVolumes,
            ("pods", Vanishes) => ReviewReason::NewPods,
            ("pods", Returns) => ReviewReason::DeletedPods,
            (
                "clusterrolebindings"
                | "rolebindings"
                | "clusterroles"
                | "roles"
                | "users"
                | "groups"
                | "serviceaccounts",
                change,
            ) if change != Vanishes => ReviewReason::OldPermissions,
            ("secrets", change) if change != Vanishes => ReviewReason::OldSecrets,
            ("validatingwebhookconfigurations" | "mutatingwebhookconfigurations", _) => {
                ReviewReason::Webhooks
            }
            ("leases", _) => ReviewReason::Leases,
            _ => return None,
        })
    }

    fn text(self) -> &'static str {
        match self {
            ReviewReason::NewNodes => {
                "Nodes that joined after the backup. The restored cluster has no record of them, \
                 but their pods may still be writing to volumes. Mounting those volumes on \
                 another node can corrupt data. Power off these nodes, or stop their kubelets and \
                 pods, before you run `etcd-lifeboat cluster-restore --continue`"
            }
            ReviewReason::NewMachines => {
                "Machines created after the backup. The restored cluster has no record of them, \
                 so they keep running and incurring costs until you delete them from your \
                 infrastructure provider"
            }
            ReviewReason::NewVolumes => {
                "PersistentVolumes created after the backup. The restored cluster has no record \
                 of them, but their data remains with the storage provider and will not be \
                 cleaned up automatically"
            }
            ReviewReason::DeletedVolumes => {
                "PersistentVolumes deleted after the backup. The objects are restored, but \
                 their data may be gone"
            }
            ReviewReason::NewPods => {
                "Pods started after the backup. The restored cluster has no record of them, so \
                 they will run only until the kubelet terminates them"
            }
            ReviewReason::DeletedPods => "Pods deleted after the backup. They may start again",
            ReviewReason::OldPermissions => {
                "Permissions and accounts changed or deleted after the backup. Restoring \
                 them reinstates any access that has since been revoked"
            }
            ReviewReason::OldSecrets => {
                "Secrets changed or deleted after the backup. Rotated passwords and tokens \
                 revert to their old values"
            }
            ReviewReason::Webhooks => {
                "Admission webhooks affected by the restore. A webhook with failurePolicy: Fail \
                 blocks matching API requests while its service is down"
            }
            ReviewReason::Leases => {
                "Leases affected by the restore. Controllers that use leader election may stay \
                 idle until the old lease expires"
            }
        }
    }

    /// Returns whether the objects are only counted, not listed.
    fn is_count_only(self) -> bool {
        matches!(
            self,
            ReviewReason::Leases | ReviewReason::NewPods | ReviewReason::DeletedPods
        )
    }
}

/// A group of objects that need review for the same reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PostRestoreConcern {
    /// Describes the objects and why they matter.
    pub reason: &'static str,
    pub count: u64,
    /// The first few objects, with their external identifiers. Empty if only the count matters.
    pub names: Vec<String>,
}

/// Refers to an etcd record that holds an object's external identifier: a node's addresses or a
/// volume's handle.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReviewObjectKey {
    pub key: String,
    pub revision: i64,
    /// Whether the record is in the restored data, as opposed to the data being replaced.
    pub is_restored: bool,
}

struct ListedObject {
    name: String,
    detail: Option<ReviewObjectKey>,
}

/// Accumulates the changed objects that need review.
#[derive(Default)]
pub struct PostRestoreReview {
    concerns: BTreeMap<ReviewReason, (u64, Vec<ListedObject>)>,
}

impl PostRestoreReview {
    /// Records a change. `revision` is that of the record which the change removes or restores.
    pub fn observe(
        &mut self,
        change: KeyDifferenceKind,
        key: &str,
        object: &ObjectIdentity,
        revision: i64,
    ) {
        let Some(reason) = ReviewReason::for_change(&object.resource, change) else {
            return;
        };
        let (count, listed) = self.concerns.entry(reason).or_default();
        *count += 1;
        if reason.is_count_only() || listed.len() >= MAX_NAMES {
            return;
        }
        let has_detail = matches!(
            reason,
            ReviewReason::NewNodes | ReviewReason::NewVolumes | ReviewReason::DeletedVolumes
        );
        listed.push(ListedObject {
            name: match &object.namespace {
                Some(namespace) => format!("{namespace}/{}", object.name),
                None => object.name.clone(),
            },
            detail: has_detail.then(|| ReviewObjectKey {
                key: key.into(),
                revision,
                is_restored: reason == ReviewReason::DeletedVolumes,
            }),
        });
    }

    /// Returns the records whose values [`PostRestoreReview::concerns`] needs.
    pub fn needed_records(&self) -> impl Iterator<Item = &ReviewObjectKey> {
        let listed = self.concerns.values().flat_map(|(_, listed)| listed);
        listed.filter_map(|listed| listed.detail.as_ref())
    }

    /// Returns the concerns. An object whose value is missing or encrypted is listed by name only.
    #[must_use]
    pub fn concerns(&self, values: &BTreeMap<ReviewObjectKey, Vec<u8>>) -> Vec<PostRestoreConcern> {
        let described = |reason: ReviewReason, listed: &ListedObject| {
            let value = listed.detail.as_ref().and_then(|detail| values.get(detail));
            let value = value.map_or(&[][..], Vec::as_slice);
            let detail = match reason {
                ReviewReason::NewNodes => node_addresses(value).join(", "),
                _ => volume_handle(value).unwrap_or_default(),
            };
            format!("{}  {detail}", listed.name).trim_end().to_string()
        };
        let concerns = self.concerns.iter().map(|(reason, (count, listed))| {
            let names = listed.iter().map(|listed| described(*reason, listed));
            PostRestoreConcern {
                reason: reason.text(),
                count: *count,
                names: names.collect(),
            }
        });
        concerns.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collects_objects_that_need_review() {
        let mut review = PostRestoreReview::default();
        let mut see = |resource: &str, name: &str, change| {
            let object = ObjectIdentity {
                kind: None,
                resource: resource.into(),
                namespace: None,
                name: name.into(),
            };
            review.observe(change, &format!("/registry/{resource}/{name}"), &object, 7);
        };
        see("minions", "worker9", KeyDifferenceKind::Vanishes);
        see("minions", "worker1", KeyDifferenceKind::Differs);
        see("persistentvolumes", "pvc-1", KeyDifferenceKind::Returns);
        see(
            "clusterrolebindings",
            "former-admin",
            KeyDifferenceKind::Returns,
        );
        see("secrets", "new", KeyDifferenceKind::Vanishes);
        see("configmaps", "a", KeyDifferenceKind::Returns);
        see(
            "machine.openshift.io/machines",
            "m1",
            KeyDifferenceKind::Vanishes,
        );
        see("pods", "p1", KeyDifferenceKind::Vanishes);
        for number in 0..12 {
            see("secrets", &format!("s{number}"), KeyDifferenceKind::Differs);
        }
        let details: Vec<_> = review.needed_records().cloned().collect();
        let wanted = [
            ("minions/worker9", false),
            ("persistentvolumes/pvc-1", true),
        ];
        let wanted = wanted.map(|(key, is_restored)| ReviewObjectKey {
            key: format!("/registry/{key}"),
            revision: 7,
            is_restored,
        });
        assert_eq!(details, wanted);
        let found = review.concerns(&BTreeMap::new());
        let found: Vec<_> = found
            .iter()
            .map(|one| {
                (
                    one.reason.split(' ').next().unwrap(),
                    one.count,
                    one.names.len(),
                )
            })
            .collect();
        assert_eq!(
            found,
            [
                ("Nodes", 1, 1),
                ("Machines", 1, 1),
                ("PersistentVolumes", 1, 1),
                ("Pods", 1, 0),
                ("Permissions", 1, 1),
                ("Secrets", 12, 10),
            ]
        );
    }
}
