//! Determines what happens to the data behind each PersistentVolumeClaim and requested volume.

use super::creation_edits::strip_metadata;
use super::disk_identity;
use super::item::{ObjectAction, PlanItem, new_plan_item};
use super::json_fields::{
    annotation, array_items, is_being_deleted, remove_annotations, remove_field, set_field, str_at,
};
use super::object_id::{ObjectId, of_core_kind};
use super::options::ObjectRestoreOptions;
use super::pod_dependencies::pod_spec;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use text::shell::ShellCommand;

/// Annotations from a claim's old binding. A new claim that has them stays `Lost` forever.
const BINDING_ANNOTATIONS: [&str; 5] = [
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/selected-node",
];

#[derive(Debug, Clone, PartialEq)]
pub(super) enum VolumeOutcome {
    /// The claim was not bound yet.
    Unbound,
    /// The claim exists, and no other volume holds its data.
    Unchanged,
    /// The data is lost, so the claim gets a new, empty volume.
    Empty(String),
    /// The volume still exists and is bound again after `patch`.
    Rebind {
        name: String,
        patch: Option<Value>,
        note: String,
    },
    /// The disk was retained. The PersistentVolume is recreated without the old claim's UID.
    Recreate { volume: Value },
    /// The user must act before the claim can get its data.
    Blocked {
        reason: String,
        /// The volume whose disk is about to be deleted.
        at_risk: Option<String>,
    },
}

pub(super) fn retain_patch() -> Value {
    json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}})
}

fn retain_command(name: &str) -> ShellCommand {
    ShellCommand::new("kubectl patch pv")
        .arg(name)
        .option("-p", retain_patch())
}

fn has_retain_policy(volume: &Value) -> bool {
    str_at(volume, "/spec/persistentVolumeReclaimPolicy") == "Retain"
}

/// The PersistentVolumes that exist now and those at the restore point, by name.
#[derive(Debug, Default)]
pub(super) struct VolumeInventory<'v> {
    live: BTreeMap<&'v str, &'v Value>,
    pub(super) past: BTreeMap<&'v str, &'v Value>,
}

impl<'v> VolumeInventory<'v> {
    pub(super) fn new(
        live: impl Iterator<Item = &'v Value>,
        past: impl Iterator<Item = &'v Value>,
    ) -> Self {
        let name = |volume: &'v Value| (str_at(volume, "/metadata/name"), volume);
        VolumeInventory {
            live: live.map(name).collect(),
            past: past.map(name).collect(),
        }
    }

    /// Decides what happens to the volume of `claim`. `live_claim` is the live claim, if any.
    pub(super) fn outcome_for_claim(
        &self,
        claim: &Value,
        live_claim: Option<&Value>,
    ) -> VolumeOutcome {
        let Some(live_claim) = live_claim else {
            return self.outcome_for_missing_claim(claim);
        };
        let name = str_at(claim, "/spec/volumeName");
        let new_name = str_at(live_claim, "/spec/volumeName");
        let is_at_risk = |name: &str| {
            self.live
                .get(name)
                .is_some_and(|volume| !has_retain_policy(volume))
        };
        if is_being_deleted(live_claim) {
            let retry_hint = "Wait for the PVC to be deleted, then run this command again";
            return if is_at_risk(new_name) {
                VolumeOutcome::Blocked {
                    reason: format!(
                        "the PVC is being deleted, and the data on volume {new_name} will be lost \
                         when the last pod using it stops. To keep the data, set the volume's \
                         reclaim policy to Retain now ({}). {retry_hint}",
                        retain_command(new_name)
                    ),
                    at_risk: Some(new_name.into()),
                }
            } else {
                VolumeOutcome::Blocked {
                    reason: format!(
                        "the PVC is being deleted, but its data will be retained. {retry_hint}"
                    ),
                    at_risk: None,
                }
            };
        }
        if name == new_name {
            return VolumeOutcome::Unchanged;
        }
        let (at_risk, remedy) = match self.outcome_for_missing_claim(claim) {
            VolumeOutcome::Rebind { .. }
            | VolumeOutcome::Blocked {
                at_risk: Some(_), ..
            } if is_at_risk(name) => (
                Some(name.into()),
                format!(
                    "Set that volume's reclaim policy to Retain now so that the data is not \
                     deleted ({}). To recover the data, stop",
                    retain_command(name)
                ),
            ),
            VolumeOutcome::Rebind { .. } | VolumeOutcome::Recreate { .. } => {
                (None, "To recover the data, stop".into())
            }
            _ => return VolumeOutcome::Unchanged,
        };
        let loss_warning = if is_at_risk(new_name) {
            format!(". Deleting the PVC destroys any data on its new volume, {new_name}")
        } else {
            String::new()
        };
        let delete = ShellCommand::new("kubectl delete pvc")
            .arg(str_at(claim, "/metadata/name"))
            .option("-n", str_at(claim, "/metadata/namespace"));
        VolumeOutcome::Blocked {
            reason: format!(
                "the PVC was recreated, but the original data is still on volume {name}. {remedy} \
                 the workloads that use the PVC, delete the PVC ({delete}), then run this \
                 command again{loss_warning}"
            ),
            at_risk,
        }
    }

    /// Returns a warning if a claim was recreated and its original data is lost.
    pub(super) fn data_loss_warning(&self, claim: &Value, live_claim: &Value) -> Option<String> {
        let name = str_at(claim, "/spec/volumeName");
        let new_name = str_at(live_claim, "/spec/volumeName");
        if name.is_empty() || name == new_name {
            return None;
        }
        match self.outcome_for_missing_claim(claim) {
            VolumeOutcome::Empty(reason) => Some(format!(
                "warning: the PVC was recreated without its original data ({reason})"
            )),
            _ => None,
        }
    }

    fn outcome_for_missing_claim(&self, claim: &Value) -> VolumeOutcome {
        let name = str_at(claim, "/spec/volumeName");
        if name.is_empty() {
            return VolumeOutcome::Unbound;
        }
        match self.live.get(name) {
            Some(volume) => self
                .check_disk_conflict(name, volume)
                .unwrap_or_else(|| outcome_for_live_volume(claim, name, volume)),
            None => self.outcome_for_deleted_volume(name),
        }
    }

    /// Blocks the restore if another volume uses the disk: two pods must not share a filesystem.
    fn check_disk_conflict(&self, name: &str, volume: &Value) -> Option<VolumeOutcome> {
        let live = self.live.values().copied();
        let holder = disk_identity::find_conflicting_volume(volume, live, &self.past)?;
        Some(VolumeOutcome::Blocked {
            reason: format!(
                "volume {name} has been replaced by volume {holder}, which uses the same disk. \
                 To use the data on that disk, create a PVC with spec.volumeName set to \
                 {holder}. To start with an empty volume instead, add --include \
                 PersistentVolumeClaim"
            ),
            at_risk: None,
        })
    }

    /// Handles a deleted PersistentVolume, whose disk may still exist.
    fn outcome_for_deleted_volume(&self, name: &str) -> VolumeOutcome {
        let Some(volume) = self.past.get(name) else {
            return VolumeOutcome::Blocked {
                reason: format!(
                    "cannot yet determine whether the data on volume {name} was retained. If the \
                     volume was deleted recently, run `kubectl lifeboat backup` to record its \
                     final state, then try again in a minute. To start with an empty volume \
                     instead, add --include PersistentVolumeClaim"
                ),
                at_risk: None,
            };
        };
        if let Some(conflict) = self.check_disk_conflict(name, volume) {
            return conflict;
        }
        if !has_retain_policy(volume) {
            return VolumeOutcome::Empty("the underlying disk was deleted".into());
        }
        let mut volume = (*volume).clone();
        strip_metadata(&mut volume);
        for field in ["uid", "resourceVersion"] {
            remove_field(&mut volume, "/spec/claimRef", field);
        }
        remove_annotations(&mut volume, &BINDING_ANNOTATIONS);
        VolumeOutcome::Recreate { volume }
    }
}

fn outcome_for_live_volume(claim: &Value, name: &str, volume: &Value) -> VolumeOutcome {
    let has_owner = volume.pointer("/spec/claimRef").is_some();
    let matches_claim = ["namespace", "name"].iter().all(|field| {
        str_at(volume, &format!("/spec/claimRef/{field}"))
            == str_at(claim, &format!("/metadata/{field}"))
    });
    if has_owner && !matches_claim {
        let other = str_at(volume, "/spec/claimRef/name");
        let namespace = str_at(volume, "/spec/claimRef/namespace");
        return VolumeOutcome::Empty(format!(
            "volume {name} is now bound to PVC {other} in namespace {namespace}"
        ));
    }
    if is_being_deleted(volume) {
        let retry_hint = "Wait for the volume to be deleted, then run this command again";
        return if has_retain_policy(volume) {
            VolumeOutcome::Blocked {
                reason: format!(
                    "volume {name} is being deleted, but its data will be retained. {retry_hint}"
                ),
                at_risk: None,
            }
        } else {
            VolumeOutcome::Blocked {
                reason: format!(
                    "volume {name} is being deleted, and its data will be lost. To keep the \
                     data, set the reclaim policy to Retain now ({}). {retry_hint}",
                    retain_command(name)
                ),
                at_risk: Some(name.into()),
            }
        };
    }
    let unbound = json!({"uid": null, "resourceVersion": null});
    let (patch, note) = match (has_owner, has_retain_policy(volume)) {
        (false, _) => (
            None,
            format!("volume {name} still exists and will be bound to this PVC"),
        ),
        (true, true) => (
            Some(json!({"spec": {"claimRef": unbound}})),
            format!("data preserved: volume {name} still exists and will be bound to this PVC"),
        ),
        // The driver has not deleted the disk yet, and will not once the policy changes.
        (true, false) => (
            Some(json!({"spec": {"claimRef": unbound, "persistentVolumeReclaimPolicy": "Retain"}})),
            format!(
                "volume {name} still exists, but its underlying disk is about to be deleted. To \
                 avoid losing the data, run this now: {}",
                retain_command(name)
            ),
        ),
    };
    VolumeOutcome::Rebind {
        name: name.into(),
        patch,
        note,
    }
}

/// Returns the deleted volumes whose disks may still exist, because their reclaim policy may have
/// changed after the restore point.
#[must_use]
pub fn possibly_retained_volumes(
    past: &[Value],
    live: &BTreeMap<ObjectId, Value>,
) -> BTreeSet<String> {
    let kept: BTreeSet<_> = of_core_kind(past, "PersistentVolume")
        .filter(|(_, volume)| has_retain_policy(volume))
        .map(|(id, _)| id.name)
        .collect();
    let exists = |name: &str| live.contains_key(&ObjectId::for_volume(name));
    of_core_kind(past, "PersistentVolumeClaim")
        .map(|(_, claim)| str_at(claim, "/spec/volumeName"))
        .filter(|name| !name.is_empty() && !kept.contains(*name) && !exists(name))
        .map(str::to_string)
        .collect()
}

/// Clears a claim's old binding so that it binds again or gets a new volume.
pub(super) fn prepare_claim(claim: &mut Value, volume: &VolumeOutcome) {
    remove_annotations(claim, &BINDING_ANNOTATIONS);
    if matches!(volume, VolumeOutcome::Unbound | VolumeOutcome::Empty(_)) {
        remove_field(claim, "/spec", "volumeName");
    }
}

/// Copies the live binding onto a claim. The binding is immutable, and without it the claim would
/// be `Lost`.
pub(super) fn keep_binding(claim: &mut Value, live_claim: &Value) {
    remove_annotations(claim, &BINDING_ANNOTATIONS);
    if let Some(spec) = live_claim.get("spec") {
        set_field(claim, "", "spec", spec.clone());
    }
    for name in BINDING_ANNOTATIONS {
        if let Some(value) = annotation(live_claim, name)
            && let Some(Value::Object(metadata)) = claim.get_mut("metadata")
        {
            let annotations = metadata.entry("annotations").or_insert_with(|| json!({}));
            set_field(annotations, "", name, value.clone());
        }
    }
}

#[must_use]
pub fn uses_claim(workload: &Value, claim: &ObjectId) -> bool {
    let claims = BTreeSet::from([(claim.namespace.clone(), claim.name.clone())]);
    first_used_claim(workload, &ObjectId::from_object(workload), &claims).is_some()
}

pub(super) fn first_used_claim<'c>(
    workload: &Value,
    id: &ObjectId,
    claims: &'c BTreeSet<(String, String)>,
) -> Option<&'c str> {
    used_claims(workload, id, claims).into_iter().next()
}

/// Returns those of `claims` that a workload mounts.
pub(super) fn used_claims<'c>(
    workload: &Value,
    id: &ObjectId,
    claims: &'c BTreeSet<(String, String)>,
) -> Vec<&'c str> {
    let named: Vec<_> = pod_spec(workload)
        .into_iter()
        .flat_map(|pod| array_items(pod, "/volumes"))
        .map(|volume| str_at(volume, "/persistentVolumeClaim/claimName"))
        .collect();
    // A StatefulSet names its claims TEMPLATE-NAME-ORDINAL.
    let templates: Vec<_> = array_items(workload, "/spec/volumeClaimTemplates")
        .filter(|_| id.kind == "StatefulSet")
        .map(|template| format!("{}-{}-", str_at(template, "/metadata/name"), id.name))
        .collect();
    let is_used = |claim: &str| {
        let matches_template = |prefix: &String| {
            let number = claim.strip_prefix(prefix.as_str());
            number.is_some_and(|number| number.parse::<u32>().is_ok())
        };
        named.contains(&claim) || templates.iter().any(matches_template)
    };
    let in_namespace = claims
        .iter()
        .filter(|(namespace, _)| *namespace == id.namespace);
    in_namespace
        .map(|(_, claim)| claim.as_str())
        .filter(|claim| is_used(claim))
        .collect()
}

/// Plans the PersistentVolumes that the user requests by name. All others are restored with their
/// claims.
pub(super) fn plan_named_volumes(
    options: &ObjectRestoreOptions,
    volumes: &VolumeInventory<'_>,
    planned: &[PlanItem],
) -> Vec<PlanItem> {
    let names = options.volumes.iter().filter(|name| {
        let id = ObjectId::for_volume(name);
        volumes.past.contains_key(name.as_str()) && planned.iter().all(|item| item.id != id)
    });
    let item = |name: &String| {
        let leave_out = |reason: String| (ObjectAction::Skip(reason), Value::Null);
        let mut notes = Vec::new();
        let (action, object) = match volumes.live.get(name.as_str()) {
            Some(live) if is_being_deleted(live) && !has_retain_policy(live) => {
                notes.push(
                    "the volume is being deleted; its reclaim policy will be set to Retain \
                     to preserve the data"
                        .into(),
                );
                (ObjectAction::Patch(retain_patch()), Value::Null)
            }
            Some(_) => leave_out("already present".into()),
            None => match volumes.outcome_for_deleted_volume(name) {
                VolumeOutcome::Recreate { volume } => (ObjectAction::Create, volume),
                VolumeOutcome::Blocked { reason, .. } | VolumeOutcome::Empty(reason) => {
                    leave_out(reason)
                }
                _ => leave_out("cannot determine whether the underlying disk still exists".into()),
            },
        };
        let mut item = new_plan_item(ObjectId::for_volume(name), action, object);
        item.notes = notes;
        item
    };
    names.map(item).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(volume: &str) -> Value {
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data", "namespace": "shop"}, "spec": {"volumeName": volume}})
    }

    fn volume(name: &str, policy: &str, disk: &str) -> Value {
        json!({
            "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name},
            "spec": {
                "persistentVolumeReclaimPolicy": policy, "csi": {"driver": "csi.example", "volumeHandle": disk},
                "claimRef": {"namespace": "shop", "name": "data", "uid": "old"},
            },
        })
    }

    fn deleted(mut object: Value) -> Value {
        object["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        object
    }

    fn fate(live_claim: Option<&Value>, live: &[Value], past: &[Value]) -> VolumeOutcome {
        VolumeInventory::new(live.iter(), past.iter()).outcome_for_claim(&claim("pv"), live_claim)
    }

    fn waits(volume: &VolumeOutcome) -> (&str, Option<&str>) {
        match volume {
            VolumeOutcome::Blocked { reason, at_risk } => (reason, at_risk.as_deref()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn disk_of_terminating_claim_can_be_saved() {
        let going = deleted(claim("pv"));
        let fate_now = fate(Some(&going), &[volume("pv", "Delete", "a")], &[]);
        let (reason, at_risk) = waits(&fate_now);
        assert!(
            reason.contains("when the last pod using it stops"),
            "{reason}"
        );
        let command =
            r#"kubectl patch pv pv -p '{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}'"#;
        assert!(reason.contains(command), "{reason}");
        assert_eq!(at_risk, Some("pv"));
        let kept = fate(Some(&going), &[volume("pv", "Retain", "a")], &[]);
        assert!(waits(&kept).0.contains("its data will be retained"));
    }

    #[test]
    fn recreated_claim_reports_original_volume() {
        for live_claim in [claim(""), claim("new")] {
            let released = fate(Some(&live_claim), &[volume("pv", "Retain", "a")], &[]);
            let (reason, at_risk) = waits(&released);
            assert!(reason.contains("still on volume pv"), "{reason}");
            assert!(
                reason.contains("kubectl delete pvc data -n shop"),
                "{reason}"
            );
            assert_eq!(at_risk, None);
            let only_disk = fate(Some(&live_claim), &[], &[volume("pv", "Retain", "a")]);
            assert!(waits(&only_disk).0.contains("still on volume pv"));
            let in_danger = fate(Some(&live_claim), &[volume("pv", "Delete", "a")], &[]);
            assert_eq!(waits(&in_danger).1, Some("pv"));
            let gone = fate(Some(&live_claim), &[], &[volume("pv", "Delete", "a")]);
            assert_eq!(gone, VolumeOutcome::Unchanged);
        }
        let same = fate(Some(&claim("pv")), &[volume("pv", "Delete", "a")], &[]);
        assert_eq!(same, VolumeOutcome::Unchanged);
    }

    #[test]
    fn disk_in_use_gets_no_second_volume() {
        let past = [volume("pv", "Retain", "a")];
        let taken = fate(None, &[volume("new", "Retain", "a")], &past);
        assert!(
            waits(&taken)
                .0
                .contains("volume pv has been replaced by volume new, which uses the same disk")
        );
        let unbound = fate(None, &[volume("new", "Retain", "b")], &past);
        assert!(
            matches!(unbound, VolumeOutcome::Recreate { .. }),
            "{unbound:?}"
        );
        // The volumes already shared the disk at the restore point.
        let both = [volume("pv", "Retain", "a"), volume("new", "Retain", "a")];
        let shared = fate(None, &both[1..], &both);
        assert!(
            matches!(shared, VolumeOutcome::Recreate { .. }),
            "{shared:?}"
        );
    }

    #[test]
    fn possibly_retained_disk_is_not_reported_empty() {
        let released = fate(None, &[volume("pv", "Delete", "a")], &[]);
        let VolumeOutcome::Rebind { patch, note, .. } = released else {
            panic!("{released:?}");
        };
        let policy = "/spec/persistentVolumeReclaimPolicy";
        assert_eq!(patch.unwrap().pointer(policy).unwrap(), "Retain");
        assert!(note.contains("kubectl patch pv pv"), "{note}");
        let going = fate(None, &[deleted(volume("pv", "Delete", "a"))], &[]);
        assert_eq!(waits(&going).1, Some("pv"));
        assert!(
            waits(&fate(None, &[], &[]))
                .0
                .contains("cannot yet determine")
        );
        let past = [claim("pv"), volume("pv", "Delete", "a")];
        let in_question = possibly_retained_volumes(&past, &BTreeMap::new());
        assert_eq!(in_question, BTreeSet::from(["pv".to_string()]));
        let past = [claim("pv"), volume("pv", "Retain", "a")];
        assert!(possibly_retained_volumes(&past, &BTreeMap::new()).is_empty());
    }
}
