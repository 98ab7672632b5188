//! Plans and carries out the undo of a restore, reverting only what its undo file records.

use super::api::{DynamicClient, WriteMode};
use super::changes::ObjectChanges;
use super::error::ObjectRestoreError;
use super::event::{ObjectChangeKind, ObjectRestoreEvent, RestoreEventSink};
use super::history::{ObjectHistory, PointInTime};
use super::undo_file::{self, UndoProgress, cluster_id};
use super::write::{MAX_ATTEMPTS, WrittenObject, http_status, restore_field_ownership};
use crate::plan::{
    ObjectAction, ObjectId, ObjectRestorePlan, UndoRecord, array_items, required_objects,
    undo_change,
};
use cluster_client::api_error_message;
use jiff::Timestamp;
use kubernetes_objects::diff_fields;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const REPLICAS_UNCHANGED: &str = "replica count left unchanged; adjust it with kubectl scale";

/// An object that the restore modified, with its states before and after.
struct PendingRevert {
    done: UndoRecord,
    before: Value,
    after: Value,
}

#[derive(Default)]
pub struct UndoPlan {
    pub restored_at: Timestamp,
    /// The objects that the restore created, in reverse order so that dependents are deleted first.
    pub delete: Vec<UndoRecord>,
    /// The fields that are reverted in each object.
    pub changes: Vec<ObjectChanges>,
    /// The objects that are left in place, each with the reason.
    pub stays: Vec<(ObjectId, String)>,
    /// The objects that cannot be undone, each with the reason.
    pub refused: Vec<(ObjectId, String)>,
    change: Vec<PendingRevert>,
    undo_file: PathBuf,
}

impl UndoPlan {
    #[must_use]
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
    undoing: UndoProgress,
}

impl UndoOutcome {
    /// Marks the undo file as undone, unless some objects failed.
    pub fn finish(self) -> Result<(), ObjectRestoreError> {
        if self.failed.is_empty() {
            self.undoing.finish()?;
        }
        Ok(())
    }
}

/// Merges the records of each object into one that spans the entire restore.
fn merge_records(all: Vec<UndoRecord>) -> Vec<UndoRecord> {
    let mut joined: Vec<UndoRecord> = Vec::new();
    let mut places: BTreeMap<ObjectId, usize> = BTreeMap::new();
    for mut done in all {
        let place = *places.entry(done.id()).or_insert(joined.len());
        match joined.get_mut(place) {
            None => joined.push(done),
            Some(known) => {
                if known.after.is_some() {
                    done.before = known.before;
                }
                *known = done;
            }
        }
    }
    joined
}

/// Returns the UIDs of all direct and indirect owners of PVCs. Deleting one would cascade to a PVC.
async fn owners_of_claims(
    api: &mut DynamicClient,
    namespaces: &BTreeSet<String>,
) -> Result<BTreeSet<String>, kube::Error> {
    let mut waiting = Vec::new();
    for namespace in namespaces {
        let claims = api.list_in_namespace(namespace, "v1", "PersistentVolumeClaim");
        waiting.extend(claims.await?);
    }
    let mut owners = BTreeSet::new();
    while let Some(object) = waiting.pop() {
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
                waiting.extend(api.get(&owner).await?);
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
    history: &impl ObjectHistory,
    api: &mut DynamicClient,
    done: Vec<UndoRecord>,
    sink: RestoreEventSink<'_>,
) -> Result<UndoPlan, ObjectRestoreError> {
    let mut plan = UndoPlan::default();
    let mut live = BTreeMap::new();
    for one in &done {
        let found = api.get(&one.object).await;
        if let Some(found) = found.map_err(ObjectRestoreError::read_live)? {
            live.insert(one.id(), found);
        }
    }
    let made = done.iter().filter(|one| one.before.is_none());
    let namespaces = made.map(|one| one.id().namespace);
    let namespaces = namespaces.filter(|name| !name.is_empty()).collect();
    let with_claims = owners_of_claims(api, &namespaces)
        .await
        .map_err(ObjectRestoreError::read_live)?;
    let mut changed = Vec::new();
    // A remaining workload may depend on anything that was restored into its namespace.
    let mut staying: BTreeMap<String, ObjectId> = BTreeMap::new();
    for one in done.into_iter().rev() {
        let id = one.id();
        let Some(now) = live.get(&id) else {
            if one.before.is_some() {
                plan.refused.push((id, "no longer exists".into()));
            }
            continue;
        };
        let is_made = one.before.is_none() && one.after.is_some();
        let holds = one.reason_not_to_delete();
        if id.kind == "PersistentVolume" || (is_made && holds.is_some() && !id.is_custom()) {
            plan.stays.push((id, holds.unwrap_or_default().into()));
            continue;
        }
        if is_made && now.pointer("/metadata/deletionTimestamp").is_some() {
            continue;
        }
        let uid = now.pointer("/metadata/uid").and_then(Value::as_str);
        let has_claims = uid.is_some_and(|uid| with_claims.contains(uid));
        match (one.check_undoable(now), holds) {
            (Err(reason), _) => plan.refused.push((id.clone(), reason.to_string())),
            _ if !is_made => {
                changed.push(one);
                continue;
            }
            (_, Some(reason)) => plan.stays.push((id.clone(), reason.into())),
            _ if has_claims => {
                let reason = "deleting it would delete the PVCs it owns";
                plan.stays.push((id.clone(), reason.into()));
            }
            _ => {
                plan.delete.push(one);
                continue;
            }
        }
        if one.may_have_dependencies() {
            staying.insert(id.namespace.clone(), id);
        }
    }
    let used = used_by_others(api, &plan.delete).await;
    for one in std::mem::take(&mut plan.delete) {
        let id = one.id();
        if let Some(user) = used.get(&id) {
            plan.stays.push((id, format!("in use by {user}")));
            continue;
        }
        match staying.get(&id.namespace) {
            Some(other) => plan.stays.push((
                id,
                format!("may be needed by {other}, which is not being deleted"),
            )),
            None => plan.delete.push(one),
        }
    }
    let states = |version: &dyn Fn(&UndoRecord) -> Option<i64>| -> BTreeMap<ObjectId, i64> {
        let all = changed.iter();
        all.filter_map(|one| Some((one.id(), version(one)?)))
            .collect()
    };
    let mut before = find_logged_versions(history, states(&|one| one.before), sink).await?;
    let mut after = find_logged_versions(history, states(&|one| one.after), sink).await?;
    for done in changed {
        let id = done.id();
        match (before.remove(&id), after.remove(&id)) {
            (Some(before), Some(after)) => plan.change.push(PendingRevert {
                done,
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
    history: &impl ObjectHistory,
    mut open: BTreeMap<ObjectId, i64>,
    sink: RestoreEventSink<'_>,
) -> Result<BTreeMap<ObjectId, Value>, ObjectRestoreError> {
    let mut found = BTreeMap::new();
    // One query usually suffices: most objects are unchanged at the highest of these revisions.
    while let Some(revision) = open.values().max().copied() {
        for object in objects_at_revision(history, &open, revision, sink).await? {
            let id = ObjectId::from_object(&object);
            let version = object.pointer("/metadata/resourceVersion");
            let version = version.and_then(Value::as_str);
            let wanted = open.get(&id).map(ToString::to_string);
            if wanted.is_some() && version == wanted.as_deref() {
                open.remove(&id);
                found.insert(id, object);
            }
        }
        open.retain(|_, version| *version != revision);
    }
    Ok(found)
}

/// Returns the objects that the plan overwrites and that an undo could not revert, because the
/// change log excludes them or lacks their current version.
pub async fn find_irreversible(
    history: &impl ObjectHistory,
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
    history: &impl ObjectHistory,
    wanted: &BTreeMap<ObjectId, i64>,
    revision: i64,
    sink: RestoreEventSink<'_>,
) -> Result<Vec<Value>, ObjectRestoreError> {
    let mut names: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for id in wanted.keys() {
        let names = names.entry(&id.namespace).or_default();
        names.push(id.to_string());
    }
    let (mut objects, mut problems) = (Vec::new(), Vec::new());
    for (namespace, what) in names {
        let namespace = Some(namespace).filter(|name| !name.is_empty());
        let found = history
            .get(&what, namespace, PointInTime::Revision(revision))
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
    history: &impl ObjectHistory,
    undo_file: Option<&Path>,
    address: &str,
    sink: RestoreEventSink<'_>,
) -> Result<UndoPlan, ObjectRestoreError> {
    let cluster = cluster_id(api, address).await;
    let (path, header, done) = undo_file::find(undo_file, &cluster)?;
    let mut plan = classify(history, api, merge_records(done), sink).await?;
    (plan.undo_file, plan.restored_at) = (path, header.at);
    for one in std::mem::take(&mut plan.change) {
        let id = one.done.id();
        let live = api.get(&one.done.object).await;
        if let Some(live) = live.map_err(ObjectRestoreError::read_live)? {
            let goes = undo_change(&one.before, &one.after, &live);
            let replicas = |of: &Value| of.pointer("/spec/replicas").cloned();
            let reason = if goes != live {
                None
            } else if replicas(&one.before) != replicas(&live) {
                Some(REPLICAS_UNCHANGED)
            } else if undo_change(&one.after, &one.before, &live) == live {
                // The object has neither the restored values nor the earlier ones.
                Some("modified by a later restore; undo that restore first")
            } else {
                None
            };
            if let Some(reason) = reason {
                plan.refused.push((id, reason.into()));
                continue;
            }
            plan.changes.push(ObjectChanges {
                id,
                fields: diff_fields(&live, &goes),
                kept: Vec::new(),
            });
        }
        plan.change.push(one);
    }
    Ok(plan)
}

/// Carries out an undo plan. Call [`UndoOutcome::finish`] afterward.
pub async fn undo(
    api: &mut DynamicClient,
    plan: UndoPlan,
    sink: RestoreEventSink<'_>,
) -> Result<UndoOutcome, ObjectRestoreError> {
    let mut undoing = UndoProgress::open(&plan.undo_file)?;
    let (mut counts, mut problems) = ([0, 0], plan.refused);
    let changes = plan.change.iter().map(|one| (&one.done, Some(one)));
    let deletions = plan.delete.iter().map(|one| (one, None));
    for (done, change) in changes.chain(deletions) {
        let what = match change {
            Some(change) => revert_change(api, change).await,
            None => delete(api, done).await,
        };
        match what {
            Ok(Ok(())) => {
                let [deleted, changed] = &mut counts;
                let (count, did) = match change {
                    Some(_) => (changed, ObjectChangeKind::Reverted),
                    None => (deleted, ObjectChangeKind::Deleted),
                };
                *count += 1;
                sink(ObjectRestoreEvent::Changed(did, &done.id()));
                undoing.record_undone(done)?;
            }
            Ok(Err(reason)) => problems.push((done.id(), reason)),
            Err(error) => problems.push((done.id(), api_error_message(&error))),
        }
    }
    let [deleted, reverted] = counts;
    Ok(UndoOutcome {
        deleted,
        reverted,
        failed: problems,
        undoing,
    })
}

/// Deletes a restored object, retrying on conflicts. The inner error is the reason for keeping it.
async fn delete(
    api: &mut DynamicClient,
    done: &UndoRecord,
) -> Result<Result<(), String>, kube::Error> {
    let mut tries = 0;
    loop {
        let Some(live) = api.get(&done.object).await? else {
            return Ok(Ok(()));
        };
        if let Err(reason) = done.check_undoable(&live) {
            return Ok(Err(reason.to_string()));
        }
        tries += 1;
        match api.delete(&live).await {
            Err(error) if http_status(&error) == 404 => return Ok(Ok(())),
            Err(error) if http_status(&error) == 409 && tries < MAX_ATTEMPTS => {}
            deleted => return deleted.map(Ok),
        }
    }
}

/// Restores the field managers of a fully reverted object, so that an earlier restore can be undone
/// too.
async fn reset_managed_fields(
    api: &mut DynamicClient,
    object: &Value,
    fields: Option<&Vec<Value>>,
) -> Result<(), kube::Error> {
    let Some(fields) = fields else { return Ok(()) };
    let version = object.pointer("/metadata/resourceVersion");
    let patch = json!({"metadata": {"managedFields": fields, "resourceVersion": version}});
    match api.patch(object, &patch).await {
        // Another client has modified the object in the meantime.
        Err(error) if http_status(&error) == 409 => Ok(()),
        patched => patched.map(|_| ()),
    }
}

/// Reverts a modified object. The inner error is the reason why it was not reverted.
async fn revert_change(
    api: &mut DynamicClient,
    change: &PendingRevert,
) -> Result<Result<(), String>, kube::Error> {
    let mut tries = 0;
    loop {
        let Some(live) = api.get(&change.done.object).await? else {
            return Ok(Err("no longer exists".into()));
        };
        if let Err(reason) = change.done.check_undoable(&live) {
            return Ok(Err(reason.to_string()));
        }
        let object = undo_change(&change.before, &change.after, &live);
        if object == live {
            let replicas = |of: &Value| of.pointer("/spec/replicas").cloned();
            return Ok(if replicas(&change.before) == replicas(&live) {
                Ok(())
            } else {
                Err(REPLICAS_UNCHANGED.into())
            });
        }
        tries += 1;
        match api.replace(&object, WriteMode::Write).await {
            Err(error) if http_status(&error) == 409 && tries < MAX_ATTEMPTS => {}
            Err(error) => return Err(error),
            Ok(object) => {
                let fields = change.before.pointer("/metadata/managedFields");
                let fields = fields.and_then(Value::as_array);
                if change.done.is_latest_write(&live) {
                    return reset_managed_fields(api, &object, fields).await.map(Ok);
                }
                let mut written = WrittenObject {
                    object,
                    before: None,
                    notes: Vec::new(),
                };
                let fields = fields.map_or(&[][..], Vec::as_slice);
                restore_field_ownership(api, fields, &mut written).await;
                return Ok(Ok(()));
            }
        }
    }
}
