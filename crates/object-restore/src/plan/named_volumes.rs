//! Plans the PersistentVolumes that the user requests by name. All others are restored with their
//! claims.

use super::item::{Action, Item, item_of};
use super::volumes::{Volume, Volumes, is_being_deleted, is_kept};
use crate::plan::object_id::Id;
use crate::plan::options::Wishes;
use serde_json::{Value, json};

pub(super) fn named_volumes(wishes: &Wishes, volumes: &Volumes<'_>, planned: &[Item]) -> Vec<Item> {
    let names = wishes.volumes.iter().filter(|name| {
        let id = Id::of_volume(name);
        volumes.past.contains_key(name.as_str()) && planned.iter().all(|item| item.id != id)
    });
    let item = |name: &String| {
        let leave_out = |reason: String| (Action::LeaveOut(reason), Value::Null);
        let mut notes = Vec::new();
        let (action, object) = match volumes.live.get(name.as_str()) {
            Some(live) if is_being_deleted(live) && !is_kept(live) => {
                notes.push(
                    "the volume is being deleted; its reclaim policy will be set to Retain \
                     to preserve the data"
                        .into(),
                );
                let patch = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
                (Action::Patch(patch), Value::Null)
            }
            Some(_) => leave_out("already present".into()),
            None => match volumes.of_lost(name) {
                Volume::Back { volume } => (Action::Create, volume),
                Volume::Waits { reason, .. } | Volume::Empty(reason) => leave_out(reason),
                _ => leave_out("cannot determine whether the underlying disk still exists".into()),
            },
        };
        let mut item = item_of(Id::of_volume(name), action, object);
        item.notes = notes;
        item
    };
    names.map(item).collect()
}
