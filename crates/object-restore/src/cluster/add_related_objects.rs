//! Adds related objects from the history to a restore: the claims and Secrets of custom resources,
//! and the last known state of volumes.

use super::error::ObjectRestoreError;
use super::history_source::{ObjectHistorySource, PastObjects};
use crate::plan::{ObjectId, array_items, possibly_retained_volumes, set_field, uses_claim};
use jiff::Timestamp;
use queries::PointInTime;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Adds the PVCs, volumes and Secrets of custom resources. Without them, an operator would start
/// with an empty database, or with a new password for the old one.
pub async fn add_custom_resource_data(
    history: &impl ObjectHistorySource,
    past: &mut Vec<Value>,
    revision: Option<i64>,
    at: Option<Timestamp>,
) -> Result<(), ObjectRestoreError> {
    let ids: BTreeSet<_> = past.iter().map(ObjectId::from_object).collect();
    let namespaces: BTreeSet<_> = ids
        .iter()
        .filter(|id| id.is_custom() && !id.namespace.is_empty())
        .map(|id| id.namespace.clone())
        .collect();
    for namespace in namespaces {
        let claims = ["statefulsets,persistentvolumeclaims,secrets,persistentvolumes".into()];
        let get = |when| history.get(&claims, Some(&namespace), when);
        // Prefer the revision: a claim may have been bound within the same second.
        let at_revision = match revision {
            Some(revision) => get(PointInTime::Revision(revision)).await.ok(),
            None => None,
        };
        let PastObjects { objects, .. } = match at_revision {
            Some(at_revision) => at_revision,
            // Older servers support only timestamps.
            None => get(at.map_or(PointInTime::Newest, PointInTime::Time)).await?,
        };
        let is_owned = |object: &Value| {
            let id = ObjectId::from_object(object);
            let owners = array_items(object, "/metadata/ownerReferences");
            let mut owners = owners.flat_map(|owner| id.owner_candidates(owner));
            owners.any(|owner| ids.contains(&owner))
        };
        // The claims of a StatefulSet have no owner reference.
        let sets = objects.iter().filter(|object| {
            ObjectId::from_object(object).kind == "StatefulSet" && is_owned(object)
        });
        let sets: Vec<_> = sets.cloned().collect();
        let found = objects.into_iter().filter(|object| {
            let id = ObjectId::from_object(object);
            let is_needed = match id.kind.as_str() {
                "PersistentVolume" => true,
                "PersistentVolumeClaim" if sets.iter().any(|set| uses_claim(set, &id)) => true,
                _ => is_owned(object),
            };
            is_needed && !ids.contains(&id)
        });
        past.extend(found);
    }
    Ok(())
}

/// Gives volumes whose disks may still exist their last known reclaim policy, because an
/// administrator may have set `Retain` after `at`. Omits a volume whose deletion is not yet in the
/// change log.
pub(super) async fn add_last_volume_states(
    history: &impl ObjectHistorySource,
    past: &mut Vec<Value>,
    at: Option<Timestamp>,
    live: &BTreeMap<ObjectId, Value>,
) -> Result<(), ObjectRestoreError> {
    let names = possibly_retained_volumes(past, live);
    let is_volume = |object: &Value, name: &str| {
        let id = ObjectId::from_object(object);
        id.is("", "PersistentVolume") && id.name == *name
    };
    for name in &names {
        if past.iter().any(|object| is_volume(object, name)) {
            continue;
        }
        past.extend(last_state(history, name).await);
    }
    if names.is_empty() {
        return Ok(());
    }
    let log = history.log(&volume_selectors(&names), None).await?;
    let is_in_log = log
        .since
        .is_some_and(|since| at.is_some_and(|at| at >= since));
    for name in &names {
        // Entries are sorted newest first.
        let events = log.entries.iter();
        let events = events.filter(|event| event.name.rsplit(' ').next() == Some(name));
        let events: Vec<_> = events.collect();
        if is_in_log && !events.iter().any(|event| event.action == "deleted") {
            past.retain(|object| !is_volume(object, name));
        }
        let fields = events.iter().flat_map(|event| &event.fields);
        let mut policy = fields
            .filter(|change| change.field == "spec.persistentVolumeReclaimPolicy")
            .find_map(|change| change.to.clone());
        // An object's first change in the log may lack the field differences.
        let may_lack_fields = events.iter().any(|event| event.action.contains("unknown"));
        if policy.is_none() && may_lack_fields {
            let last = last_state(history, name).await.unwrap_or_default();
            policy = last.pointer("/spec/persistentVolumeReclaimPolicy").cloned();
        }
        let volume = past.iter_mut().find(|object| is_volume(object, name));
        if let (Some(policy), Some(volume)) = (policy, volume) {
            set_field(volume, "/spec", "persistentVolumeReclaimPolicy", policy);
        }
    }
    Ok(())
}

/// Returns a volume as it was just before its deletion, if known.
async fn last_state(history: &impl ObjectHistorySource, name: &String) -> Option<Value> {
    let selectors = volume_selectors([name]);
    let found = history
        .get(&selectors, None, PointInTime::BeforeDeletion)
        .await;
    found.ok()?.objects.into_iter().next()
}

fn volume_selectors<'n>(names: impl IntoIterator<Item = &'n String>) -> Vec<String> {
    let names = names.into_iter();
    names
        .map(|name| format!("persistentvolume/{name}"))
        .collect()
}
