//! What exists now.

use super::api::Api;
use super::beside;
use super::shown::counted_kind;
use super::write::status_of;
use anyhow::bail;
use cluster_client::api_error_message;
use object_restore::plan::Id;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long to wait for a namespace that is still being deleted.
const NAMESPACE_WITHIN: Duration = Duration::from_secs(60);
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Which of these objects exist, and all PersistentVolumes. Objects that the person may not read are removed, and named.
pub(super) async fn live_of(
    api: &mut Api,
    past: &mut Vec<Value>,
) -> anyhow::Result<(BTreeMap<Id, Value>, Vec<String>)> {
    let failed = |error: kube::Error| {
        anyhow::anyhow!(
            "cannot read live objects from the cluster: {}",
            api_error_message(&error)
        )
    };
    let mut live = BTreeMap::new();
    let mut namespaces = BTreeMap::new();
    let mut forbidden: BTreeMap<String, BTreeSet<Id>> = BTreeMap::new();
    for object in &*past {
        let id = Id::of(object);
        if id.kind == "PersistentVolume" {
            continue;
        }
        if !id.namespace.is_empty() {
            if !namespaces.contains_key(&id.namespace) {
                let found = namespace(api, &id.namespace).await?;
                namespaces.insert(id.namespace.clone(), found.is_some());
            }
            // Nothing exists in a namespace that does not exist.
            if namespaces.get(&id.namespace) == Some(&false) {
                continue;
            }
        }
        match api.get(object).await {
            Err(error) if status_of(&error) == 403 => {
                let ids = forbidden.entry(id.kind.clone()).or_default();
                ids.insert(id);
            }
            found => {
                live.extend(found.map_err(failed)?.map(|found| (id, found)));
            }
        }
    }
    past.retain(|object| !forbidden.values().any(|ids| ids.contains(&Id::of(object))));
    let forbidden = forbidden.iter().map(|(kind, ids)| {
        let objects = counted_kind(ids.len(), kind);
        format!("{objects} skipped: you do not have read permission")
    });
    let forbidden = forbidden.collect();
    // After the wait for a namespace: its volumes can be gone by then.
    let volumes = api
        .list("/api/v1/persistentvolumes", "v1", "PersistentVolume")
        .await;
    let volumes = match volumes {
        // Many people may change a ConfigMap, and not look at the disks of the cluster.
        Err(error) if status_of(&error) == 403 && !past.iter().any(needs_volumes) => Vec::new(),
        volumes => volumes.map_err(failed)?,
    };
    for volume in volumes {
        live.insert(Id::of(&volume), volume);
    }
    let neighbours = beside::add_neighbours(api, past, &namespaces, &mut live).await;
    neighbours.map_err(failed)?;
    Ok((live, forbidden))
}

/// Whether an object is a volume, or may use one.
fn needs_volumes(object: &Value) -> bool {
    let id = Id::of(object);
    let has_pods = ["/spec/template", "/spec/jobTemplate", "/spec/containers"];
    ["PersistentVolume", "PersistentVolumeClaim"].contains(&id.kind.as_str())
        || id.is_custom()
        || has_pods.iter().any(|at| object.pointer(at).is_some())
}

fn named(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
}

/// Whether there is such a namespace, as far as the API server says it.
pub(super) async fn has_namespace(api: &mut Api, name: &str) -> bool {
    !matches!(api.get(&named(name)).await, Ok(None))
}

/// The namespace, when it is not being deleted any more.
async fn namespace(api: &mut Api, name: &str) -> anyhow::Result<Option<Value>> {
    let wanted = named(name);
    let deadline = tokio::time::Instant::now() + NAMESPACE_WITHIN;
    loop {
        let found = api.get(&wanted).await;
        let found = found.map_err(|error| {
            anyhow::anyhow!(
                "cannot read namespace {name}: {}",
                api_error_message(&error)
            )
        })?;
        let Some(terminating) = found
            .as_ref()
            .filter(|found| found.pointer("/metadata/deletionTimestamp").is_some())
        else {
            return Ok(found);
        };
        if tokio::time::Instant::now() >= deadline {
            let conditions = terminating
                .pointer("/status/conditions")
                .and_then(Value::as_array);
            let reasons: Vec<_> = conditions
                .into_iter()
                .flatten()
                .filter(|condition| condition["status"] == "True")
                .filter_map(|condition| condition["message"].as_str())
                .collect();
            bail!(
                "namespace {name} is still terminating: {}. Wait for the deletion to finish \
                 and try again",
                reasons.join("; ")
            );
        }
        tokio::time::sleep(ASK_AGAIN_AFTER).await;
    }
}
