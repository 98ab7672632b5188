//! Applies a restore plan. Failed objects are retried at the end, once their dependencies exist.

use super::api::{Api, FIELD_MANAGER};
use super::event::{Change, Event, Sink};
use super::undo_file::{Header, UndoFile, cluster_id};
use super::write::{TRIES, Written, create, overwrite, status_of};
use crate::plan::{Action, Done, Id, Item, Overwriting, Plan, account_patch, with_old_writers};
use cluster_client::api_error_message;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

const CRD_WITHIN: Duration = Duration::from_secs(30);
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// The result of [`apply`].
#[derive(Debug, Default)]
pub struct Outcome {
    pub created: usize,
    pub changed: usize,
    /// The objects that failed, each with the reason.
    pub failed: Vec<(Id, String)>,
    pub has_undo_file: bool,
}

/// Returns the item's object, or a stub that only identifies it if the item has none.
fn named(item: &Item) -> Value {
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

async fn new(api: &mut Api, item: &Item) -> Result<Written, kube::Error> {
    match create(api, &item.object, false).await {
        // A new namespace gets its default ServiceAccount immediately.
        Err(error) if status_of(&error) == 409 && item.id.kind == "ServiceAccount" => {
            change(api, &item.object, &account_patch(&item.object)).await
        }
        created => created,
    }
}

async fn change(api: &mut Api, object: &Value, patch: &Value) -> Result<Written, kube::Error> {
    let before = api.get(object).await?;
    let object = api.patch(object, patch).await?;
    Ok(Written {
        object,
        before,
        notes: Vec::new(),
    })
}

async fn old_content(
    api: &mut Api,
    overwriting: &Overwriting,
    item: &Item,
) -> Result<Written, kube::Error> {
    let mut tries = 0;
    loop {
        let Some(live) = api.get(&item.object).await? else {
            return new(api, item).await;
        };
        tries += 1;
        match overwrite(api, overwriting, item, &live, false).await {
            Err(error) if status_of(&error) == 409 && tries < TRIES => {}
            written => return written.map(|(written, _)| written),
        }
    }
}

async fn one(
    api: &mut Api,
    overwriting: &Overwriting,
    item: &Item,
) -> Result<Option<Written>, kube::Error> {
    match &item.action {
        Action::LeaveOut(_) => Ok(None),
        Action::Create => new(api, item).await.map(Some),
        Action::Patch(patch) => change(api, &named(item), patch).await.map(Some),
        Action::Overwrite => old_content(api, overwriting, item).await.map(Some),
    }
}

/// Waits until the API server serves the kind that `crd` defines.
async fn wait_for_crd(api: &mut Api, crd: &Value) {
    let deadline = tokio::time::Instant::now() + CRD_WITHIN;
    while tokio::time::Instant::now() < deadline {
        let live = api.get(crd).await.ok().flatten().unwrap_or_default();
        let conditions = live
            .pointer("/status/conditions")
            .and_then(Value::as_array)
            .cloned();
        let is_served =
            |condition: &Value| condition["type"] == "Established" && condition["status"] == "True";
        if conditions.iter().flatten().any(is_served) {
            break;
        }
        tokio::time::sleep(ASK_AGAIN_AFTER).await;
    }
    api.forget_kinds();
}

/// Writes the objects of a plan in order, and records each change in an undo file.
/// `address` is the URL of the API server.
pub async fn apply(api: &mut Api, plan: &Plan, address: &str, sink: Sink<'_>) -> Outcome {
    let header = Header {
        cluster: cluster_id(api, address).await,
        address: address.into(),
        at: Timestamp::now(),
    };
    let mut undo_file = UndoFile::begin(header, sink);
    let (items, how) = (&plan.items, &plan.overwriting);
    let mut outcome = Outcome::default();
    let mut made: BTreeMap<Id, Value> = BTreeMap::new();
    let mut again = Vec::new();
    for item in items {
        if let Err(error) = take(
            api,
            how,
            item,
            &mut outcome,
            &mut made,
            &mut undo_file,
            sink,
        )
        .await
        {
            again.push((item, error));
        }
    }
    for (item, first) in again {
        let taken = take(
            api,
            how,
            item,
            &mut outcome,
            &mut made,
            &mut undo_file,
            sink,
        )
        .await;
        if taken.is_err() {
            // The first error is more likely to be the root cause.
            outcome
                .failed
                .push((item.id.clone(), api_error_message(&first)));
        }
    }
    for item in items {
        if let Some(object) = made.get(&item.id).cloned() {
            match remember(api, item, &object, &made).await {
                Ok(Some(newest)) => undo_file.add(Done::of(None, &newest)),
                Ok(None) => {}
                Err(error) => {
                    let problem = api_error_message(&error);
                    outcome.failed.push((
                        item.id.clone(),
                        format!(
                            "restored, but its owner references, managed fields or status could \
                             not be set: {problem}"
                        ),
                    ));
                }
            }
        }
    }
    outcome.has_undo_file = undo_file.is_saved();
    outcome
}

async fn take(
    api: &mut Api,
    overwriting: &Overwriting,
    item: &Item,
    outcome: &mut Outcome,
    made: &mut BTreeMap<Id, Value>,
    undo_file: &mut UndoFile<'_>,
    sink: Sink<'_>,
) -> Result<(), kube::Error> {
    let written = match one(api, overwriting, item).await {
        Ok(Some(written)) => written,
        Ok(None) => return Ok(()),
        Err(error) => {
            let is_answer = matches!(error, kube::Error::Api(_));
            if !is_answer {
                undo_file.add(Done::unknown(&named(item)));
            }
            return Err(error);
        }
    };
    undo_file.add(Done::of(written.before.as_ref(), &written.object));
    let change = match item.action {
        Action::Create => {
            outcome.created += 1;
            Change::Created
        }
        _ => {
            outcome.changed += 1;
            Change::Updated
        }
    };
    sink(Event::Changed(change, &item.id));
    for note in &written.notes {
        sink(Event::Adjusted(&item.id, note));
    }
    if item.id.kind == "CustomResourceDefinition" {
        wait_for_crd(api, &item.object).await;
    }
    if written.before.is_none() {
        made.insert(item.id.clone(), written.object);
    }
    Ok(())
}

/// Restores a new object's owner references (with the new UIDs), managed fields and status. Returns
/// the object, unless another client has modified it.
async fn remember(
    api: &mut Api,
    item: &Item,
    object: &Value,
    made: &BTreeMap<Id, Value>,
) -> Result<Option<Value>, kube::Error> {
    let mut owners = Vec::new();
    for reference in &item.owners {
        if let Some(uid) = uid_of_owner(api, item, reference, made).await? {
            let mut reference = reference.clone();
            if let Some(known) = reference.get_mut("uid") {
                *known = uid;
            }
            owners.push(reference);
        }
    }
    let done = give_metadata(api, item, object, owners).await;
    let done = match (done, &item.status) {
        (Ok(newest), Some(status)) => {
            let set = api.set_status(object, status).await;
            set.map(|object| newest.map(|_| object))
        }
        (done, _) => done,
    };
    match done {
        // A controller has already deleted it, which is normal for some objects.
        Err(error) if status_of(&error) == 404 => Ok(None),
        done => done,
    }
}

/// Sets owner references and managed fields, preserving what other clients have written since the
/// object was created.
async fn give_metadata(
    api: &mut Api,
    item: &Item,
    object: &Value,
    owners: Vec<Value>,
) -> Result<Option<Value>, kube::Error> {
    let (mut live, mut is_ours) = (object.clone(), true);
    let mut tries = 0;
    loop {
        let mut metadata = serde_json::Map::new();
        if !item.managed_fields.is_empty() {
            let fields = with_old_writers(&item.managed_fields, &live, FIELD_MANAGER);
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
            Err(error) if status_of(&error) == 409 && tries < TRIES => {
                let Some(newest) = api.get(object).await? else {
                    return Ok(None);
                };
                is_ours = Done::of(None, object).check(&newest).is_ok();
                live = newest;
            }
            patched => return patched.map(|patched| is_ours.then_some(patched)),
        }
    }
}

/// Returns the owner's current UID, or `None` if the owner is gone. A dangling reference would make
/// the garbage collector delete the object.
async fn uid_of_owner(
    api: &mut Api,
    item: &Item,
    reference: &Value,
    made: &BTreeMap<Id, Value>,
) -> Result<Option<Value>, kube::Error> {
    for id in item.id.owners(reference) {
        let live = match made.get(&id) {
            Some(made) => Some(made.clone()),
            None => {
                let field = |name: &str| reference.get(name).cloned().unwrap_or_default();
                let mut metadata = json!({"name": id.name});
                if let Some(metadata) = metadata.as_object_mut()
                    && !id.namespace.is_empty()
                {
                    metadata.insert("namespace".into(), id.namespace.as_str().into());
                }
                let owner = json!({
                    "apiVersion": field("apiVersion"), "kind": field("kind"), "metadata": metadata,
                });
                api.get(&owner).await?
            }
        };
        if let Some(uid) = live.as_ref().and_then(|live| live.pointer("/metadata/uid")) {
            return Ok(Some(uid.clone()));
        }
    }
    Ok(None)
}
