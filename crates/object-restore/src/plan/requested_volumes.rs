//! Plans the PersistentVolumes that the user requests by name. All others are restored with their
//! claims.

use super::item::{ObjectAction, PlanItem, new_plan_item};
use super::pvc_data_recovery::{
    VolumeInventory, VolumeOutcome, has_retain_policy, is_being_deleted,
};
use crate::plan::object_id::ObjectId;
use crate::plan::options::ObjectRestoreOptions;
use serde_json::{Value, json};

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
                let patch = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
                (ObjectAction::Patch(patch), Value::Null)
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
