//! The objects of a plan as manifests, for a Git repository.

use crate::cli::output;
use crate::commands::objects::print::{for_reader, yaml};
use object_restore::plan::{Action, Id, Item, Plan, without_old_life};
use serde_json::Value;
use std::collections::BTreeMap;

/// Removes what the cluster has given to an object: it gives others to a new one.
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

fn left_out(id: &Id, why: &str) -> String {
    let name = format!("{id} {}", id.namespace);
    format!("# skipped: {}{why}\n", output::one_line(&name))
}

/// `was` are the objects as they were: the plan has changed some, such as the replicas of a database that waits for its data.
pub(super) fn of(was: Vec<Value>, plan: &Plan) -> anyhow::Result<String> {
    let was = was.into_iter().map(|object| (Id::of(&object), object));
    let mut was: BTreeMap<_, _> = was.collect();
    let mut text = String::new();
    let is_claim =
        |item: &Item| item.id.kind == "PersistentVolumeClaim" && item.action == Action::Create;
    if plan.items.iter().any(is_claim) {
        output::note(
            "warning: applying these PVC manifests will create empty volumes, without the \
             original data. To recover the data, first run `kubectl lifeboat restore` with --yes \
             instead of --output",
        );
    }
    for item in &plan.items {
        if !matches!(item.action, Action::Create | Action::Overwrite) {
            continue;
        }
        let Some(mut object) = was.remove(&item.id) else {
            continue;
        };
        // Its owner makes it, such as the old ReplicaSets of a Deployment.
        let owners = object.pointer("/metadata/ownerReferences");
        let mut owners = owners.and_then(Value::as_array).into_iter().flatten();
        if owners.any(|owner| owner["controller"] == true) {
            text += &left_out(&item.id, ": managed by a controller");
            continue;
        }
        // Whoever can read a repository would know a Secret, also years later. And a volume belongs to one claim of one cluster.
        if item.id.group.is_empty()
            && ["Secret", "PersistentVolume"].contains(&item.id.kind.as_str())
        {
            text += &left_out(&item.id, "");
            continue;
        }
        if item.id.kind == "ServiceAccount" && item.id.name == "default" {
            text += &left_out(&item.id, ": created automatically in every namespace");
            continue;
        }
        without_old_life(&mut object);
        without_given(&mut object);
        text += &format!("---\n{}", yaml(&object)?);
    }
    Ok(for_reader(text))
}
