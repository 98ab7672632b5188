//! Collects the objects to review after a restore, because reverting them has side effects.

use crate::{Object, node_addresses, volume_handle};
use etcd_file::keyspace::ChangeType;
use std::collections::BTreeMap;

/// The maximum number of objects listed per concern.
const MAX_NAMES: usize = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reason {
    NewNodes,
    NewMachines,
    NewVolumes,
    DeletedVolumes,
    NewPods,
    DeletedPods,
    OldRights,
    OldSecrets,
    Webhooks,
    Leases,
}

impl Reason {
    fn of(resource: &str, change: ChangeType) -> Option<Self> {
        use ChangeType::{Returns, Vanishes};
        let kind = resource.rsplit('/').next().unwrap_or(resource);
        Some(match (kind, change) {
            ("minions", Vanishes) => Reason::NewNodes,
            ("machines", Vanishes) => Reason::NewMachines,
            ("persistentvolumes", Vanishes) => Reason::NewVolumes,
            ("persistentvolumes", Returns) => Reason::DeletedVolumes,
            ("pods", Vanishes) => Reason::NewPods,
            ("pods", Returns) => Reason::DeletedPods,
            (
                "clusterrolebindings"
                | "rolebindings"
                | "clusterroles"
                | "roles"
                | "users"
                | "groups"
                | "serviceaccounts",
                change,
            ) if change != Vanishes => Reason::OldRights,
            ("secrets", change) if change != Vanishes => Reason::OldSecrets,
            ("validatingwebhookconfigurations" | "mutatingwebhookconfigurations", _) => {
                Reason::Webhooks
            }
            ("leases", _) => Reason::Leases,
            _ => return None,
        })
    }

    fn text(self) -> &'static str {
        match self {
            Reason::NewNodes => {
                "Nodes that joined after the backup. The restored cluster has no record of them, \
                 but their pods may still be writing to volumes. Mounting those volumes on \
                 another node can corrupt data. Power off these nodes, or stop their kubelets and \
                 pods, before you run `etcd-lifeboat cluster-restore --continue`"
            }
            Reason::NewMachines => {
                "Machines created after the backup. The restored cluster has no record of them, \
                 so they keep running and incurring costs until you delete them from your \
                 infrastructure provider"
            }
            Reason::NewVolumes => {
                "PersistentVolumes created after the backup. The restored cluster has no record \
                 of them, but their data remains with the storage provider and will not be \
                 cleaned up automatically"
            }
            Reason::DeletedVolumes => {
                "PersistentVolumes deleted after the backup. The objects are restored, but \
                 their data may be gone"
            }
            Reason::NewPods => {
                "Pods started after the backup. The restored cluster has no record of them, so \
                 they will run only until the kubelet terminates them"
            }
            Reason::DeletedPods => "Pods deleted after the backup. They may start again",
            Reason::OldRights => {
                "Permissions and accounts changed or deleted after the backup. Restoring \
                 them reinstates any access that has since been revoked"
            }
            Reason::OldSecrets => {
                "Secrets changed or deleted after the backup. Rotated passwords and tokens \
                 revert to their old values"
            }
            Reason::Webhooks => {
                "Admission webhooks affected by the restore. A webhook with failurePolicy: Fail \
                 blocks matching API requests while its service is down"
            }
            Reason::Leases => {
                "Leases affected by the restore. Controllers that use leader election may stay \
                 idle until the old lease expires"
            }
        }
    }

    /// Returns whether the objects are only counted, not listed.
    fn is_counted(self) -> bool {
        matches!(self, Reason::Leases | Reason::NewPods | Reason::DeletedPods)
    }
}

/// A group of objects that need review for the same reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Concern {
    /// Describes the objects and why they matter.
    pub reason: &'static str,
    pub count: u64,
    /// The first few objects, with their external identifiers. Empty if only the count matters.
    pub names: Vec<String>,
}

/// Refers to an etcd record that holds an object's external identifier: a node's addresses or a
/// volume's handle.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Detail {
    pub key: String,
    pub revision: i64,
    /// Whether the record is in the restored data, as opposed to the data being replaced.
    pub is_restored: bool,
}

struct Named {
    name: String,
    detail: Option<Detail>,
}

/// Accumulates the changed objects that need review.
#[derive(Default)]
pub struct Attention {
    concerns: BTreeMap<Reason, (u64, Vec<Named>)>,
}

impl Attention {
    /// Records a change. `revision` is that of the record which the change removes or restores.
    pub fn see(&mut self, change: ChangeType, key: &str, object: &Object, revision: i64) {
        let Some(reason) = Reason::of(&object.resource, change) else {
            return;
        };
        let (count, named) = self.concerns.entry(reason).or_default();
        *count += 1;
        if reason.is_counted() || named.len() >= MAX_NAMES {
            return;
        }
        let has_detail = matches!(
            reason,
            Reason::NewNodes | Reason::NewVolumes | Reason::DeletedVolumes
        );
        named.push(Named {
            name: match &object.namespace {
                Some(namespace) => format!("{namespace}/{}", object.name),
                None => object.name.clone(),
            },
            detail: has_detail.then(|| Detail {
                key: key.into(),
                revision,
                is_restored: reason == Reason::DeletedVolumes,
            }),
        });
    }

    /// Returns the records whose values [`Attention::concerns`] needs.
    pub fn details(&self) -> impl Iterator<Item = &Detail> {
        let named = self.concerns.values().flat_map(|(_, named)| named);
        named.filter_map(|named| named.detail.as_ref())
    }

    /// Returns the concerns. An object whose value is missing or encrypted is listed by name only.
    #[must_use]
    pub fn concerns(&self, values: &BTreeMap<Detail, Vec<u8>>) -> Vec<Concern> {
        let described = |reason: Reason, named: &Named| {
            let value = named.detail.as_ref().and_then(|detail| values.get(detail));
            let value = value.map_or(&[][..], Vec::as_slice);
            let detail = match reason {
                Reason::NewNodes => node_addresses(value).join(", "),
                _ => volume_handle(value).unwrap_or_default(),
            };
            format!("{}  {detail}", named.name).trim_end().to_string()
        };
        let concerns = self
            .concerns
            .iter()
            .map(|(reason, (count, named))| Concern {
                reason: reason.text(),
                count: *count,
                names: named
                    .iter()
                    .map(|named| described(*reason, named))
                    .collect(),
            });
        concerns.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_that_matter_are_named_before_controllers_go_on() {
        let mut attention = Attention::default();
        let mut see = |resource: &str, name: &str, change| {
            let object = Object {
                kind: None,
                resource: resource.into(),
                namespace: None,
                name: name.into(),
            };
            attention.see(change, &format!("/registry/{resource}/{name}"), &object, 7);
        };
        see("minions", "worker9", ChangeType::Vanishes);
        see("minions", "worker1", ChangeType::Differs);
        see("persistentvolumes", "pvc-1", ChangeType::Returns);
        see("clusterrolebindings", "former-admin", ChangeType::Returns);
        see("secrets", "new", ChangeType::Vanishes);
        see("configmaps", "a", ChangeType::Returns);
        see("machine.openshift.io/machines", "m1", ChangeType::Vanishes);
        see("pods", "p1", ChangeType::Vanishes);
        for number in 0..12 {
            see("secrets", &format!("s{number}"), ChangeType::Differs);
        }
        let details: Vec<_> = attention.details().cloned().collect();
        let wanted = [
            ("minions/worker9", false),
            ("persistentvolumes/pvc-1", true),
        ];
        let wanted = wanted.map(|(key, is_restored)| Detail {
            key: format!("/registry/{key}"),
            revision: 7,
            is_restored,
        });
        assert_eq!(details, wanted);
        let found = attention.concerns(&BTreeMap::new());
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
