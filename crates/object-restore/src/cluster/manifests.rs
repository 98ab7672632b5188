//! Turns the objects of a plan into manifests for a Git repository.

use super::event::{Event, Sink};
use crate::plan::{Action, Id, Item, Plan, without_old_life};
use serde_json::Value;
use std::collections::BTreeMap;

/// Removes values that the cluster assigned and would assign afresh to a new object.
fn without_given(object: &mut Value) {
    const ANNOTATIONS: [&str; 2] = [
        "deployment.kubernetes.io/revision",
        "kubectl.kubernetes.io/last-applied-configuration",
    ];
    let annotations = object.pointer_mut("/metadata/annotations");
    if let Some(annotations) = annotations.and_then(Value::as_object_mut) {
        annotations.retain(|name, _| !ANNOTATIONS.contains(&name.as_str()));
    }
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
pub enum Manifest {
    Object(Value),
    Skipped {
        id: Id,
        reason: Option<&'static str>,
    },
}

fn skipped(id: &Id, reason: Option<&'static str>) -> Manifest {
    Manifest::Skipped {
        id: id.clone(),
        reason,
    }
}

/// Builds the manifests from `was`, the original objects. The plan's own objects may be edited, for
/// example to scale down a database that is waiting for its data.
pub fn manifests(was: Vec<Value>, plan: &Plan, sink: Sink<'_>) -> Vec<Manifest> {
    let was = was.into_iter().map(|object| (Id::of(&object), object));
    let mut was: BTreeMap<_, _> = was.collect();
    let mut all = Vec::new();
    let is_claim =
        |item: &Item| item.id.kind == "PersistentVolumeClaim" && item.action == Action::Create;
    if plan.items.iter().any(is_claim) {
        sink(Event::ManifestsWithoutData);
    }
    for item in &plan.items {
        if !matches!(item.action, Action::Create | Action::Overwrite) {
            continue;
        }
        let Some(mut object) = was.remove(&item.id) else {
            continue;
        };
        // The owner recreates such objects, as a Deployment does its ReplicaSets.
        let owners = object.pointer("/metadata/ownerReferences");
        let mut owners = owners.and_then(Value::as_array).into_iter().flatten();
        if owners.any(|owner| owner["controller"] == true) {
            all.push(skipped(&item.id, Some("managed by a controller")));
            continue;
        }
        // A Secret would stay readable in the Git history for years, and a PersistentVolume belongs
        // to one claim in one cluster.
        if item.id.group.is_empty()
            && ["Secret", "PersistentVolume"].contains(&item.id.kind.as_str())
        {
            all.push(skipped(&item.id, None));
            continue;
        }
        if item.id.kind == "ServiceAccount" && item.id.name == "default" {
            all.push(skipped(
                &item.id,
                Some("created automatically in every namespace"),
            ));
            continue;
        }
        without_old_life(&mut object);
        without_given(&mut object);
        all.push(Manifest::Object(object));
    }
    all
}
