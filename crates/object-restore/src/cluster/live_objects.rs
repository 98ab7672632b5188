//! Reads the live objects that a restore plan depends on.

use super::dynamic_client::{DynamicClient, http_status};
use super::error::ObjectRestoreError;
use super::event::{ObjectRestoreEvent, RestoreEventSink};
use crate::plan::{ObjectId, array_items, is_being_deleted};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long to wait for a namespace that is still being deleted.
const NAMESPACE_DELETION_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the live counterparts of `past`, and all PersistentVolumes. Objects that the user may
/// not read are removed from `past` and reported in the returned messages.
pub(super) async fn read_live(
    api: &mut DynamicClient,
    past: &mut Vec<Value>,
    sink: RestoreEventSink<'_>,
) -> Result<(BTreeMap<ObjectId, Value>, Vec<String>), ObjectRestoreError> {
    let mut live = BTreeMap::new();
    let mut namespaces = BTreeMap::new();
    let mut forbidden: BTreeMap<String, BTreeSet<ObjectId>> = BTreeMap::new();
    for object in &*past {
        let id = ObjectId::from_object(object);
        if id.kind == "PersistentVolume" {
            continue;
        }
        if !id.namespace.is_empty() {
            if !namespaces.contains_key(&id.namespace) {
                let found = read_settled_namespace(api, &id.namespace).await?;
                namespaces.insert(id.namespace.clone(), found.is_some());
            }
            if namespaces.get(&id.namespace) == Some(&false) {
                continue;
            }
        }
        match api.get(object).await {
            Err(error) if http_status(&error) == 403 => {
                let ids = forbidden.entry(id.kind.clone()).or_default();
                ids.insert(id);
            }
            found => {
                let found = found.map_err(ObjectRestoreError::read_live)?;
                live.extend(found.map(|found| (id, found)));
            }
        }
    }
    past.retain(|object| {
        !forbidden
            .values()
            .any(|ids| ids.contains(&ObjectId::from_object(object)))
    });
    let forbidden = forbidden.iter().map(|(kind, ids)| {
        let objects = counted_kind(ids.len(), kind);
        format!("{objects} skipped: you do not have read permission")
    });
    let forbidden = forbidden.collect();
    // List volumes after waiting for namespaces, because they may be deleted during the wait.
    let volumes = api
        .list("/api/v1/persistentvolumes", "v1", "PersistentVolume")
        .await;
    let volumes = match volumes {
        // Many users may edit a ConfigMap but not list PersistentVolumes.
        Err(error) if http_status(&error) == 403 && !past.iter().any(needs_volumes) => Vec::new(),
        volumes => volumes.map_err(ObjectRestoreError::read_live)?,
    };
    for volume in volumes {
        live.insert(ObjectId::from_object(&volume), volume);
    }
    let neighbors = add_claims_and_scalers(api, past, &namespaces, &mut live, sink).await;
    neighbors.map_err(ObjectRestoreError::read_live)?;
    Ok((live, forbidden))
}

fn needs_volumes(object: &Value) -> bool {
    let id = ObjectId::from_object(object);
    ["PersistentVolume", "PersistentVolumeClaim"].contains(&id.kind.as_str())
        || id.is_custom()
        || has_pods(object)
}

fn has_pods(object: &Value) -> bool {
    let pointers = ["/spec/template", "/spec/jobTemplate", "/spec/containers"];
    pointers.iter().any(|at| object.pointer(at).is_some())
}

pub(super) fn namespace_stub(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
}

/// Returns `false` only if the API server confirms that the namespace does not exist.
pub(super) async fn has_namespace(api: &mut DynamicClient, name: &str) -> bool {
    !matches!(api.get(&namespace_stub(name)).await, Ok(None))
}

/// Returns `true` only if the API server confirms that the namespace is being deleted.
pub async fn is_namespace_terminating(api: &mut DynamicClient, name: &str) -> bool {
    matches!(api.get(&namespace_stub(name)).await, Ok(Some(found)) if is_being_deleted(&found))
}

/// Reads a namespace. If it is terminating, waits for the deletion to finish.
async fn read_settled_namespace(
    api: &mut DynamicClient,
    name: &str,
) -> Result<Option<Value>, ObjectRestoreError> {
    let stub = namespace_stub(name);
    let deadline = tokio::time::Instant::now() + NAMESPACE_DELETION_TIMEOUT;
    loop {
        let namespace = api.get(&stub).await;
        let namespace = namespace
            .map_err(|error| ObjectRestoreError::ReadNamespace(name.into(), Box::new(error)))?;
        let Some(terminating) = namespace
            .as_ref()
            .filter(|namespace| is_being_deleted(namespace))
        else {
            return Ok(namespace);
        };
        if tokio::time::Instant::now() >= deadline {
            let reasons: Vec<_> = array_items(terminating, "/status/conditions")
                .filter(|condition| condition["status"] == "True")
                .filter_map(|condition| condition["message"].as_str())
                .collect();
            return Err(ObjectRestoreError::Terminating {
                namespace: name.into(),
                reasons: reasons.join("; "),
            });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The kinds that control a workload's replica count.
const SCALERS: [(&str, &str); 2] = [
    ("autoscaling/v2", "HorizontalPodAutoscaler"),
    ("keda.sh/v1alpha1", "ScaledObject"),
];

/// Adds the PVCs and autoscalers of existing namespaces into which workloads are restored.
async fn add_claims_and_scalers(
    api: &mut DynamicClient,
    past: &[Value],
    namespaces: &BTreeMap<String, bool>,
    live: &mut BTreeMap<ObjectId, Value>,
    sink: RestoreEventSink<'_>,
) -> Result<(), kube::Error> {
    let workload_namespaces: BTreeSet<_> = past
        .iter()
        .filter(|object| has_pods(object))
        .map(|object| ObjectId::from_object(object).namespace)
        .collect();
    for namespace in workload_namespaces {
        if namespaces.get(&namespace) != Some(&true) {
            continue;
        }
        let claims = api.list_in_namespace(&namespace, "v1", "PersistentVolumeClaim");
        let mut found = claims.await?;
        for (version, kind) in SCALERS {
            match api.list_in_namespace(&namespace, version, kind).await {
                Ok(scalers) => found.extend(scalers),
                // Many users may edit workloads but not list autoscalers.
                Err(error) => sink(ObjectRestoreEvent::ScalersUnknown {
                    kind,
                    namespace: &namespace,
                    error: &error,
                }),
            }
        }
        for object in found {
            live.insert(ObjectId::from_object(&object), object);
        }
    }
    Ok(())
}

/// Lists Argo CD Applications. Returns an empty list if they cannot be read.
pub async fn argo_applications(api: &mut DynamicClient, sink: RestoreEventSink<'_>) -> Vec<Value> {
    let (version, kind) = ("argoproj.io/v1alpha1", "Application");
    let applications = api.list("/apis/argoproj.io/v1alpha1/applications", version, kind);
    match applications.await {
        Ok(applications) => applications,
        Err(error) => {
            if http_status(&error) != 404 {
                sink(ObjectRestoreEvent::ApplicationsUnknown(&error));
            }
            Vec::new()
        }
    }
}

/// Formats a count and a kind, such as `1 Event`, `2 Ingresses` or `3 NetworkPolicies`.
#[must_use]
pub fn counted_kind(count: usize, kind: &str) -> String {
    let ends_with = |endings: &[&str]| endings.iter().any(|ending| kind.ends_with(ending));
    let (stem, ending) = match kind.strip_suffix('y') {
        _ if count == 1 => (kind, ""),
        Some(stem) if !ends_with(&["ay", "ey", "oy"]) => (stem, "ies"),
        _ if ends_with(&["ss", "us", "is", "x", "ch", "sh"]) => (kind, "es"),
        // Already plural, such as Endpoints.
        _ if kind.ends_with('s') => (kind, ""),
        _ => (kind, "s"),
    };
    format!("{count} {stem}{ending}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_pluralized() {
        for (count, kind, text) in [
            (1, "Event", "1 Event"),
            (30, "Event", "30 Events"),
            (2, "Ingress", "2 Ingresses"),
            (2, "NetworkPolicy", "2 NetworkPolicies"),
            (2, "Gateway", "2 Gateways"),
            (2, "Endpoints", "2 Endpoints"),
        ] {
            assert_eq!(counted_kind(count, kind), text);
        }
    }
}
