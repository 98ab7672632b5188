//! Applies a restore plan. Failed objects are retried at the end, once their dependencies exist.

use super::dynamic_client::{DynamicClient, FIELD_MANAGER, http_status};
use super::event::{AppliedChangeKind, ObjectRestoreEvent, RestoreEventSink};
use super::undo_file::{UndoFileHeader, UndoFileWriter, cluster_id};
use super::write_object::{MAX_ATTEMPTS, WrittenObject, overwrite, write};
use crate::plan::{
    ObjectAction, ObjectId, ObjectRestorePlan, OverwritePolicy, PlanItem, UndoRecord, array_items,
    merge_old_managers, service_account_patch, set_field,
};
use cluster_client::api_error_message;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

const CRD_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub struct ApplyOutcome {
    pub created: usize,
    pub changed: usize,
    /// The objects that failed, each with the reason.
    pub failed: Vec<(ObjectId, String)>,
    pub has_undo_file: bool,
}

/// Returns the item's object, or a stub that only identifies it if the item has none.
fn object_or_stub(item: &PlanItem) -> Value {
    match &item.object {
        Value::Null => {
            let version = if item.id.group.is_empty() {
                "v1".into()
            } else {
                format!("{}/v1", item.id.group)
            };
            json!({"apiVersion": version, "kind": item.id.kind, "metadata": {"name": item.id.name}})
        }
        object => object.clone(),
    }
}

async fn create_item(
    api: &mut DynamicClient,
    item: &PlanItem,
) -> Result<WrittenObject, kube::Error> {
    match write(api, &item.object, None, false).await {
        // A new namespace gets its default ServiceAccount immediately.
        Err(error) if http_status(&error) == 409 && item.id.kind == "ServiceAccount" => {
            patch_object(api, &item.object, &service_account_patch(&item.object)).await
        }
        created => created,
    }
}

async fn patch_object(
    api: &mut DynamicClient,
    object: &Value,
    patch: &Value,
) -> Result<WrittenObject, kube::Error> {
    let before = api.get(object).await?;
    let object = api.patch(object, patch).await?;
    Ok(WrittenObject {
        object,
        before,
        notes: Vec::new(),
    })
}

async fn overwrite_item(
    api: &mut DynamicClient,
    policy: &OverwritePolicy,
    item: &PlanItem,
) -> Result<WrittenObject, kube::Error> {
    let mut tries = 0;
    loop {
        let Some(live) = api.get(&item.object).await? else {
            return create_item(api, item).await;
        };
        tries += 1;
        match overwrite(api, policy, item, &live, false).await {
            Err(error) if http_status(&error) == 409 && tries < MAX_ATTEMPTS => {}
            written => return written.map(|(written, _)| written),
        }
    }
}

/// Waits until the API server serves the kind that `crd` defines.
async fn wait_for_crd(api: &mut DynamicClient, crd: &Value) {
    let deadline = tokio::time::Instant::now() + CRD_TIMEOUT;
    while tokio::time::Instant::now() < deadline {
        let live = api.get(crd).await.ok().flatten().unwrap_or_default();
        let is_served =
            |condition: &Value| condition["type"] == "Established" && condition["status"] == "True";
        if array_items(&live, "/status/conditions").any(is_served) {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    api.clear_discovery_cache();
}

/// Writes the objects of a plan in order, and records each change in an undo file.
/// `address` is the URL of the API server.
pub async fn apply(
    api: &mut DynamicClient,
    plan: &ObjectRestorePlan,
    address: &str,
    sink: RestoreEventSink<'_>,
) -> ApplyOutcome {
    let header = UndoFileHeader {
        cluster: cluster_id(api, address).await,
        address: address.into(),
        at: Timestamp::now(),
    };
    let mut undo_file = UndoFileWriter::begin(header, sink);
    let mut outcome = ApplyOutcome::default();
    let mut created_objects: BTreeMap<ObjectId, Value> = BTreeMap::new();
    let mut attempt = async |item: &PlanItem| -> Result<(), kube::Error> {
        let written = match &item.action {
            ObjectAction::Skip(_) => return Ok(()),
            ObjectAction::Create => create_item(api, item).await,
            ObjectAction::Patch(patch) => patch_object(api, &object_or_stub(item), patch).await,
            ObjectAction::Overwrite => overwrite_item(api, &plan.overwrite_policy, item).await,
        };
        if written
            .as_ref()
            .is_err_and(|error| !matches!(error, kube::Error::Api(_)))
        {
            undo_file.add(UndoRecord::unconfirmed(&object_or_stub(item)));
        }
        let written = written?;
        undo_file.add(UndoRecord::new(written.before.as_ref(), &written.object));
        let change = match item.action {
            ObjectAction::Create => {
                outcome.created += 1;
                AppliedChangeKind::Created
            }
            _ => {
                outcome.changed += 1;
                AppliedChangeKind::Updated
            }
        };
        sink(ObjectRestoreEvent::Changed(change, &item.id));
        for note in &written.notes {
            sink(ObjectRestoreEvent::Adjusted(&item.id, note));
        }
        if item.id.kind == "CustomResourceDefinition" {
            wait_for_crd(api, &item.object).await;
        }
        if written.before.is_none() {
            created_objects.insert(item.id.clone(), written.object);
        }
        Ok(())
    };
    let mut failed = Vec::new();
    let mut retries = Vec::new();
    for item in &plan.items {
        if let Err(error) = attempt(item).await {
            retries.push((item, error));
        }
    }
    for (item, first_error) in retries {
        if attempt(item).await.is_err() {
            // The first error is more likely to be the root cause.
            failed.push((item.id.clone(), api_error_message(&first_error)));
        }
    }
    outcome.failed = failed;
    for item in &plan.items {
        let Some(object) = created_objects.get(&item.id) else {
            continue;
        };
        match restore_deferred_fields(api, item, object, &created_objects).await {
            Ok(Some(newest)) => undo_file.add(UndoRecord::new(None, &newest)),
            Ok(None) => {}
            Err(error) => {
                let problem = format!(
                    "restored, but its owner references, managed fields or status could not be \
                     set: {}",
                    api_error_message(&error)
                );
                outcome.failed.push((item.id.clone(), problem));
            }
        }
    }
    outcome.has_undo_file = undo_file.is_saved();
    outcome
}

/// Restores a new object's owner references (with the new UIDs), managed fields and status. Returns
/// the object, unless another client has modified it.
async fn restore_deferred_fields(
    api: &mut DynamicClient,
    item: &PlanItem,
    object: &Value,
    created_objects: &BTreeMap<ObjectId, Value>,
) -> Result<Option<Value>, kube::Error> {
    let mut owners = Vec::new();
    for reference in &item.owners {
        if let Some(uid) = find_owner_uid(api, item, reference, created_objects).await? {
            let mut reference = reference.clone();
            if let Some(old_uid) = reference.get_mut("uid") {
                *old_uid = uid;
            }
            owners.push(reference);
        }
    }
    let result = restore_metadata(api, item, object, owners).await;
    let result = match (result, &item.status) {
        (Ok(newest), Some(status)) => {
            let set = api.set_status(object, status).await;
            set.map(|object| newest.map(|_| object))
        }
        (result, _) => result,
    };
    match result {
        // A controller has already deleted it, which is normal for some objects.
        Err(error) if http_status(&error) == 404 => Ok(None),
        result => result,
    }
}

/// Sets owner references and managed fields, preserving what other clients have written since the
/// object was created.
async fn restore_metadata(
    api: &mut DynamicClient,
    item: &PlanItem,
    object: &Value,
    owners: Vec<Value>,
) -> Result<Option<Value>, kube::Error> {
    let (mut live, mut is_ours) = (object.clone(), true);
    let mut tries = 0;
    loop {
        let mut metadata = serde_json::Map::new();
        if !item.managed_fields.is_empty() {
            let fields = merge_old_managers(&item.managed_fields, &live, FIELD_MANAGER);
            metadata.insert("managedFields".into(), fields.into());
        }
        // A controller may have adopted the object in the meantime.
        if !owners.is_empty() && live.pointer("/metadata/ownerReferences").is_none() {
            metadata.insert("ownerReferences".into(), owners.clone().into());
        }
        if metadata.is_empty() {
            return Ok(is_ours.then_some(live));
        }
        let version = live.pointer("/metadata/resourceVersion").cloned();
        metadata.insert("resourceVersion".into(), version.into());
        tries += 1;
        match api.patch(object, &json!({"metadata": metadata})).await {
            Err(error) if http_status(&error) == 409 && tries < MAX_ATTEMPTS => {
                let Some(newest) = api.get(object).await? else {
                    return Ok(None);
                };
                is_ours = UndoRecord::new(None, object)
                    .check_undoable(&newest)
                    .is_ok();
                live = newest;
            }
            patched => return patched.map(|patched| is_ours.then_some(patched)),
        }
    }
}

/// Returns the owner's current UID, or `None` if the owner is gone. A dangling reference would make
/// the garbage collector delete the object.
async fn find_owner_uid(
    api: &mut DynamicClient,
    item: &PlanItem,
    reference: &Value,
    created_objects: &BTreeMap<ObjectId, Value>,
) -> Result<Option<Value>, kube::Error> {
    for id in item.id.owner_candidates(reference) {
        let live = match created_objects.get(&id) {
            Some(created) => Some(created.clone()),
            None => {
                let mut owner = json!({
                    "apiVersion": reference["apiVersion"], "kind": reference["kind"],
                    "metadata": {"name": id.name},
                });
                if !id.namespace.is_empty() {
                    set_field(&mut owner, "/metadata", "namespace", id.namespace.into());
                }
                api.get(&owner).await?
            }
        };
        if let Some(uid) = live.as_ref().and_then(|live| live.pointer("/metadata/uid")) {
            return Ok(Some(uid.clone()));
        }
    }
    Ok(None)
}
