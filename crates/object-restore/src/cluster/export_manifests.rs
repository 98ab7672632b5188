//! Turns the objects of a plan into manifests for a Git repository.

use super::event::{ObjectRestoreEvent, RestoreEventSink};
use crate::plan::{
    ObjectAction, ObjectId, ObjectRestorePlan, PlanItem, array_items, remove_annotations,
    strip_server_fields,
};
use serde_json::Value;
use std::collections::BTreeMap;

/// Removes values that the cluster assigned and would assign afresh to a new object.
fn strip_assigned_values(object: &mut Value) {
    const ANNOTATIONS: [&str; 2] = [
        "deployment.kubernetes.io/revision",
        "kubectl.kubernetes.io/last-applied-configuration",
    ];
    remove_annotations(object, &ANNOTATIONS);
    let is_headless = object.pointer("/spec/clusterIP") == Some(&"None".into());
    let is_service = object.get("kind") == Some(&"Service".into());
    if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut)
        && is_service
        && !is_headless
    {
        spec.retain(|name, _| !["clusterIP", "clusterIPs"].contains(&name.as_str()));
    }
}

/// An object of the plan, ready for export or omitted from it.
#[derive(Debug)]
pub enum ExportedManifest {
    Object(Value),
    Skipped {
        id: ObjectId,
        reason: Option<&'static str>,
    },
}

/// Builds the manifests from the original objects. The plan's own objects may be edited, for
/// example to scale down a database that is waiting for its data.
pub fn export_manifests(
    originals: Vec<Value>,
    plan: &ObjectRestorePlan,
    sink: RestoreEventSink<'_>,
) -> Vec<ExportedManifest> {
    let originals = originals
        .into_iter()
        .map(|object| (ObjectId::from_object(&object), object));
    let mut originals: BTreeMap<_, _> = originals.collect();
    let mut manifests = Vec::new();
    let is_claim = |item: &PlanItem| {
        item.id.kind == "PersistentVolumeClaim" && item.action == ObjectAction::Create
    };
    if plan.items.iter().any(is_claim) {
        sink(ObjectRestoreEvent::ManifestsWithoutData);
    }
    for item in &plan.items {
        if !matches!(item.action, ObjectAction::Create | ObjectAction::Overwrite) {
            continue;
        }
        let Some(mut object) = originals.remove(&item.id) else {
            continue;
        };
        let id = item.id.clone();
        let mut owners = array_items(&object, "/metadata/ownerReferences");
        let reason = if owners.any(|owner| owner["controller"] == true) {
            // The owner recreates such objects, as a Deployment does its ReplicaSets.
            Some("managed by a controller")
        } else if id.is("", "Secret") || id.is("", "PersistentVolume") {
            // A Secret would stay readable in the Git history for years, and a PersistentVolume
            // belongs to one claim in one cluster.
            None
        } else if id.kind == "ServiceAccount" && id.name == "default" {
            Some("created automatically in every namespace")
        } else {
            strip_server_fields(&mut object);
            strip_assigned_values(&mut object);
            manifests.push(ExportedManifest::Object(object));
            continue;
        };
        manifests.push(ExportedManifest::Skipped { id, reason });
    }
    manifests
}
