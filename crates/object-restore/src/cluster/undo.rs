//! Plans and carries out the undo of a restore, reverting only what its undo file records.

use super::dynamic_client::{DynamicClient, WriteMode, http_status};
use super::error::ObjectRestoreError;
use super::event::{AppliedChangeKind, ObjectRestoreEvent, RestoreEventSink};
use super::field_changes::ObjectFieldChanges;
use super::history_source::ObjectHistorySource;
use super::undo_file::{self, UndoProgress, cluster_id};
use super::write_object::{
    MAX_ATTEMPTS, WrittenObject, restore_field_ownership, set_managed_fields,
};
use crate::plan::{
    ObjectAction, ObjectId, ObjectRestorePlan, UndoConflict, UndoRecord, array_at, array_items,
    is_being_deleted, required_objects, undo_change,
};
use cluster_client::api_error_message;
use jiff::Timestamp;
use kubernetes_objects::diff_fields;
use queries::PointInTime;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Why the restore of an object was not undone.
#[derive(Debug, thiserror::Error)]
enum NotUndone {
    #[error("no longer exists")]
    Gone,
    #[error("replica count left unchanged; adjust it with kubectl scale")]
    ReplicasUnchanged,
    #[error("modified by a later restore; undo that restore first")]
    RestoredAgain,
    #[error(transparent)]
    Conflict(#[from] UndoConflict),
    #[error("{}", api_error_message(.0))]
    Api(#[from] kube::Error),
}

/// An object that the restore modified, with its states before and after.
struct PendingRevert {
    record: UndoRecord,
    before: Value,
    after: Value,
}

#[derive(Default)]
pub struct UndoPlan {
    pub restored_at: Timestamp,
    /// The objects that the restore created, in reverse order so that dependents are deleted first.
    pub delete: Vec<UndoRecord>,
    /// The fields that are reverted in each object.
    pub changes: Vec<ObjectFieldChanges>,
    /// The objects that are left in place, each with the reason.
    pub kept: Vec<(ObjectId, String)>,
    /// The objects that cannot be undone, each with the reason.
    pub refused: Vec<(ObjectId, String)>,
    change: Vec<PendingRevert>,
    undo_file: PathBuf,
}

impl UndoPlan {
    pub fn revert_count(&self) -> usize {
        self.change.len()
    }
}

#[derive(Debug)]
pub struct UndoOutcome {
    pub deleted: usize,
    pub reverted: usize,
    /// The objects that were not undone, each with the reason.
    pub failed: Vec<(ObjectId, String)>,
    progress: UndoProgress,
}

impl UndoOutcome {
    /// Marks the undo file as undone, unless some objects failed.
    pub fn finish(self) -> Result<(), ObjectRestoreError> {
        if self.failed.is_empty() {
            self.progress.finish()?;
        }
        Ok(())
    }
}

/// Merges the records of each object into one that spans the entire restore.
fn merge_records(records: Vec<UndoRecord>) -> Vec<UndoRecord> {
    let mut merged: Vec<UndoRecord> = Vec::new();
    let mut indexes: BTreeMap<ObjectId, usize> = BTreeMap::new();
    for mut record in records {
        let index = *indexes.entry(record.id()).or_insert(merged.len());
        match merged.get_mut(index) {
            None => merged.push(record),
            Some(earlier) => {
                if earlier.after.is_some() {
                    record.before = earlier.before;
                }
                *earlier = record;
            }
        }
    }
    merged
}

/// Returns the UIDs of all direct and indirect owners of PVCs. Deleting one would cascade to a PVC.
async fn owners_of_claims(
    api: &mut DynamicClient,
    namespaces: &BTreeSet<String>,
) -> Result<BTreeSet<String>, kube::Error> {
    let mut pending = Vec::new();
    for namespace in namespaces {
        let claims = api.list_in_namespace(namespace, "v1", "PersistentVolumeClaim");
        pending.extend(claims.await?);
    }
    let mut owners = BTreeSet::new();
    while let Some(object) = pending.pop() {
        let namespace = object.pointer("/metadata/namespace").cloned();
        for reference in array_items(&object, "/metadata/ownerReferences") {
            // A PVC that a pod owns holds only ephemeral data.
            let uid = reference.get("uid").and_then(Value::as_str);
            let Some(uid) = uid.filter(|_| reference["kind"] != "Pod") else {
                continue;
            };
            if owners.insert(uid.to_string()) {
                let owner = json!({
                    "apiVersion": reference["apiVersion"], "kind": reference["kind"],
                    "metadata": {"name": reference["name"], "namespace": namespace},
                });
                pending.extend(api.get(&owner).await?);
            }
        }
    }
    Ok(owners)
}

/// Maps each object that a remaining workload needs to one such workload.
async fn used_by_others(
    api: &mut DynamicClient,
    deleted: &[UndoRecord],
) -> BTreeMap<ObjectId, ObjectId> {
    const WORKLOADS: [(&str, &str); 5] = [
        ("apps/v1", "Deployment"),
        ("apps/v1", "StatefulSet"),
        ("apps/v1", "DaemonSet"),
        ("batch/v1", "CronJob"),
        ("v1", "Pod"),
    ];
    let deleted: BTreeSet<_> = deleted.iter().map(UndoRecord::id).collect();
    let kinds = ["ConfigMap", "Secret", "ServiceAccount"];
    let needed = deleted
        .iter()
        .filter(|id| kinds.contains(&id.kind.as_str()));
    let namespaces: BTreeSet<_> = needed.map(|id| id.namespace.clone()).collect();
    let mut used = BTreeMap::new();
    for namespace in namespaces {
        for (version, kind) in WORKLOADS {
            // Workloads that the user may not read are ignored.
            let workloads = api.list_in_namespace(&namespace, version, kind).await;
            for workload in workloads.unwrap_or_default() {
                let user = ObjectId::from_object(&workload);
                if !deleted.contains(&user) {
                    let needs = required_objects(&workload).into_iter();
                    used.extend(needs.map(|id| (id, user.clone())));
                }
            }
        }
    }
    used
}

/// Decides whether to delete, revert or keep each restored object.
async fn classify(
    history: &impl ObjectHistorySource,
    api: &mut DynamicClient,
    records: Vec<UndoRecord>,
    sink: RestoreEventSink<'_>,
) -> Result<UndoPlan, ObjectRestoreError> {
    let mut plan = UndoPlan::default();
    let mut live = BTreeMap::new();
    for record in &records {
        let found = api.get(&record.object).await;
        if let Some(found) = found.map_err(ObjectRestoreError::read_live)? {
            live.insert(record.id(), found);
        }
    }
    let created = records.iter().filter(|record| record.before.is_none());
    let namespaces = created.map(|record| record.id().namespace);
    let namespaces = namespaces.filter(|name| !name.is_empty()).collect();
    let claim_owners = owners_of_claims(api, &namespaces)
        .await
        .map_err(ObjectRestoreError::read_live)?;
    let mut changed = Vec::new();
    // A remaining workload may depend on anything that was restored into its namespace.
    let mut kept_workloads: BTreeMap<String, ObjectId> = BTreeMap::new();
    for record in records.into_iter().rev() {
        let id = record.id();
        let Some(current) = live.get(&id) else {
            if record.before.is_some() {
                plan.refused.push((id, NotUndone::Gone.to_string()));
            }
            continue;
        };
        let is_created = record.before.is_none() && record.after.is_some();
        let keep_reason = record.reason_not_to_delete();
        if id.kind == "PersistentVolume" || (is_created && keep_reason.is_some() && !id.is_custom())
        {
            plan.kept.push((id, keep_reason.unwrap_or_default().into()));
            continue;
        }
        if is_created && is_being_deleted(current) {
            continue;
        }
        let uid = current.pointer("/metadata/uid").and_then(Value::as_str);
        let has_claims = uid.is_some_and(|uid| claim_owners.contains(uid));
        match (record.check_undoable(current), keep_reason) {
            (Err(reason), _) => plan.refused.push((id.clone(), reason.to_string())),
            _ if !is_created => {
                changed.push(record);
                continue;
            }
            (_, Some(reason)) => plan.kept.push((id.clone(), reason.into())),
            _ if has_claims => {
                let reason = "deleting it would delete the PVCs it owns";
                plan.kept.push((id.clone(), reason.into()));
            }
            _ => {
                plan.delete.push(record);
                continue;
            }
        }
        if record.may_have_dependencies() {
            kept_workloads.insert(id.namespace.clone(), id);
        }
    }
    let used = used_by_others(api, &plan.delete).await;
    for record in std::mem::take(&mut plan.delete) {
        let id = record.id();
        if let Some(user) = used.get(&id) {
            plan.kept.push((id, format!("in use by {user}")));
            continue;
        }
        match kept_workloads.get(&id.namespace) {
            Some(other) => plan.kept.push((
                id,
                format!("may be needed by {other}, which is not being deleted"),
            )),
            None => plan.delete.push(record),
        }
    }
    let states = |version: &dyn Fn(&UndoRecord) -> Option<i64>| -> BTreeMap<ObjectId, i64> {
        let all = changed.iter();
        all.filter_map(|record| Some((record.id(), version(record)?)))
            .collect()
    };
    let mut before = find_logged_versions(history, states(&|record| record.before), sink).await?;
    let mut after = find_logged_versions(history, states(&|record| record.after), sink).await?;
    for record in changed {
        let id = record.id();
        match (before.remove(&id), after.remove(&id)) {
            (Some(before), Some(after)) => plan.change.push(PendingRevert {
                record,
                before,
                after,
            }),
            _ => plan.refused.push((
                id,
                "the object's previous state was not found in the change log. If a control-plane \
                 node is down, try again when it is back up, because its change log may contain \
                 that state"
                    .into(),
            )),
        }
    }
    Ok(plan)
}

/// Looks up each object in the change log at the given `resourceVersion`.
async fn find_logged_versions(
    history: &impl ObjectHistorySource,
    mut pending: BTreeMap<ObjectId, i64>,
    sink: RestoreEventSink<'_>,
) -> Result<BTreeMap<ObjectId, Value>, ObjectRestoreError> {
    let mut found = BTreeMap::new();
    // One query usually suffices: most objects are unchanged at the highest of these revisions.
    while let Some(revision) = pending.values().max().copied() {
        for object in objects_at_revision(history, &pending, revision, sink).await? {
            let id = ObjectId::from_object(&object);
            let version = object.pointer("/metadata/resourceVersion");
            let version = version.and_then(Value::as_str);
            let target = pending.get(&id).map(ToString::to_string);
            if target.is_some() && version == target.as_deref() {
                pending.remove(&id);
                found.insert(id, object);
            }
        }
        pending.retain(|_, version| *version != revision);
    }
    Ok(found)
}

/// Returns the objects that the plan overwrites and that an undo could not revert, because the
/// change log excludes them or lacks their current version.
pub async fn find_irreversible(
    history: &impl ObjectHistorySource,
    plan: &ObjectRestorePlan,
    live: &BTreeMap<ObjectId, Value>,
    sink: RestoreEventSink<'_>,
) -> Result<Vec<ObjectId>, ObjectRestoreError> {
    let changed = plan
        .items
        .iter()
        .filter(|item| item.action == ObjectAction::Overwrite);
    let versions = changed.filter_map(|item| {
        let version = live.get(&item.id)?.pointer("/metadata/resourceVersion")?;
        Some((item.id.clone(), version.as_str()?.parse().ok()?))
    });
    let versions: BTreeMap<_, _> = versions.collect();
    let known = find_logged_versions(history, versions.clone(), sink).await?;
    let missing = versions.into_keys().filter(|id| !known.contains_key(id));
    Ok(missing.collect())
}

async fn objects_at_revision(
    history: &impl ObjectHistorySource,
    versions: &BTreeMap<ObjectId, i64>,
    revision: i64,
    sink: RestoreEventSink<'_>,
) -> Result<Vec<Value>, ObjectRestoreError> {
    let mut names: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for id in versions.keys() {
        let names = names.entry(&id.namespace).or_default();
        names.push(id.to_string());
    }
    let (mut objects, mut problems) = (Vec::new(), Vec::new());
    for (namespace, selectors) in names {
        let namespace = Some(namespace).filter(|name| !name.is_empty());
        let found = history
            .get(&selectors, namespace, PointInTime::Revision(revision))
            .await?;
        objects.extend(found.objects);
        problems.extend(found.problems);
    }
    for problem in &problems {
        sink(ObjectRestoreEvent::HistoryIncomplete(problem));
    }
    Ok(objects)
}

/// Plans the undo of the restore that `undo_file` records, by default the last one in this cluster.
/// `address` is the URL of the API server.
pub async fn plan_undo(
    api: &mut DynamicClient,
    history: &impl ObjectHistorySource,
    undo_file: Option<&Path>,
    address: &str,
    sink: RestoreEventSink<'_>,
) -> Result<UndoPlan, ObjectRestoreError> {
    let cluster = cluster_id(api, address).await;
    let (path, header, records) = undo_file::find(undo_file, &cluster)?;
    let mut plan = classify(history, api, merge_records(records), sink).await?;
    (plan.undo_file, plan.restored_at) = (path, header.at);
    for revert in std::mem::take(&mut plan.change) {
        let id = revert.record.id();
        let live = api.get(&revert.record.object).await;
        if let Some(live) = live.map_err(ObjectRestoreError::read_live)? {
            let reverted = undo_change(&revert.before, &revert.after, &live);
            let reason = if reverted != live {
                None
            } else if revert.before.pointer("/spec/replicas") != live.pointer("/spec/replicas") {
                Some(NotUndone::ReplicasUnchanged)
            } else if undo_change(&revert.after, &revert.before, &live) == live {
                // The object has neither the restored values nor the earlier ones.
                Some(NotUndone::RestoredAgain)
            } else {
                None
            };
            if let Some(reason) = reason {
                plan.refused.push((id, reason.to_string()));
                continue;
            }
            plan.changes.push(ObjectFieldChanges {
                id,
                fields: diff_fields(&live, &reverted),
                kept: Vec::new(),
            });
        }
        plan.change.push(revert);
    }
    Ok(plan)
}

/// Carries out an undo plan. Call [`UndoOutcome::finish`] afterward.
pub async fn undo(
    api: &mut DynamicClient,
    plan: UndoPlan,
    sink: RestoreEventSink<'_>,
) -> Result<UndoOutcome, ObjectRestoreError> {
    let mut outcome = UndoOutcome {
        deleted: 0,
        reverted: 0,
        failed: plan.refused,
        progress: UndoProgress::open(&plan.undo_file)?,
    };
    let changes = plan.change.iter().map(|entry| (&entry.record, Some(entry)));
    let deletions = plan.delete.iter().map(|entry| (entry, None));
    for (record, change) in changes.chain(deletions) {
        let result = match change {
            Some(change) => revert_change(api, change).await,
            None => delete(api, record).await,
        };
        if let Err(reason) = result {
            outcome.failed.push((record.id(), reason.to_string()));
            continue;
        }
        let (count, kind) = match change {
            Some(_) => (&mut outcome.reverted, AppliedChangeKind::Reverted),
            None => (&mut outcome.deleted, AppliedChangeKind::Deleted),
        };
        *count += 1;
        sink(ObjectRestoreEvent::Changed(kind, &record.id()));
        outcome.progress.record_undone(record)?;
    }
    Ok(outcome)
}

/// Deletes a restored object, retrying on conflicts.
async fn delete(api: &mut DynamicClient, record: &UndoRecord) -> Result<(), NotUndone> {
    let mut tries = 0;
    while let Some(live) = api.get(&record.object).await? {
        record.check_undoable(&live)?;
        tries += 1;
        match api.delete(&live).await {
            Err(error) if http_status(&error) == 404 => break,
            Err(error) if http_status(&error) == 409 && tries < MAX_ATTEMPTS => {}
            deleted => return Ok(deleted?),
        }
    }
    Ok(())
}

/// Reverts a modified object, retrying on conflicts.
async fn revert_change(api: &mut DynamicClient, change: &PendingRevert) -> Result<(), NotUndone> {
    let PendingRevert {
        record,
        before,
        after,
    } = change;
    let mut tries = 0;
    let (live, object) = loop {
        let live = api.get(&record.object).await?.ok_or(NotUndone::Gone)?;
        record.check_undoable(&live)?;
        let object = undo_change(before, after, &live);
        if object == live {
            let is_same = before.pointer("/spec/replicas") == live.pointer("/spec/replicas");
            return is_same.then_some(()).ok_or(NotUndone::ReplicasUnchanged);
        }
        tries += 1;
        match api.write(&object, true, WriteMode::Write).await {
            Err(error) if http_status(&error) == 409 && tries < MAX_ATTEMPTS => {}
            written => break (live, written?),
        }
    };
    if !record.is_latest_write(&live) {
        let mut written = WrittenObject {
            object,
            before: None,
            notes: Vec::new(),
        };
        let fields = array_at(before, "/metadata/managedFields");
        restore_field_ownership(api, fields, &mut written).await;
    } else if let Some(Value::Array(fields)) = before.pointer("/metadata/managedFields") {
        // A fully reverted object gets its field managers back, so that an earlier restore can be
        // undone too.
        match set_managed_fields(api, &object, fields).await {
            // Another client has modified the object in the meantime.
            Err(error) if http_status(&error) == 409 => {}
            patched => drop(patched?),
        }
    }
    Ok(())
}
