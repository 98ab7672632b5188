//! Validates a restore plan with server-side dry runs.

use super::dynamic_client::DynamicClient;
use super::field_changes::ObjectFieldChanges;
use super::write_object;
use crate::plan::{ObjectAction, ObjectId, ObjectRestorePlan, required_objects};
use cluster_client::api_error_message;
use kubernetes_objects::{FieldChange, diff_fields};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use text::shell::{ShellCommand, quote};

/// Warns if a `CronJob` is unsuspended, because it then catches up on its last missed run.
fn missed_run_warning(changes: &ObjectFieldChanges) -> Option<String> {
    let unsuspends = |change: &FieldChange| {
        change.field == "spec.suspend" && change.to != Some(Value::Bool(true))
    };
    let is_cron_job = changes.id.is("batch", "CronJob");
    (is_cron_job && changes.fields.iter().any(unsuspends)).then(|| {
        "warning: restoring this CronJob unsuspends it, so it may start a Job immediately if it \
         missed a scheduled run"
            .into()
    })
}

/// Dry-runs the plan. Returns the number of objects that cannot be validated because their
/// namespace or kind does not exist yet, and the changes to existing objects.
pub(super) async fn validate(
    api: &mut DynamicClient,
    plan: &mut ObjectRestorePlan,
    live: &BTreeMap<ObjectId, Value>,
) -> (usize, Vec<ObjectFieldChanges>) {
    let new_namespaces: Vec<_> = plan
        .items
        .iter()
        .filter(|item| item.id.kind == "Namespace" && item.action == ObjectAction::Create)
        .map(|item| item.id.name.clone())
        .collect();
    let crds = plan.items.iter().filter(|item| {
        item.id.kind == "CustomResourceDefinition" && item.action == ObjectAction::Create
    });
    let new_kinds = crds.filter_map(|crd| {
        let text = |at: &str| Some(crd.object.pointer(at)?.as_str()?.to_string());
        Some((text("/spec/group")?, text("/spec/names/kind")?))
    });
    let new_kinds: Vec<_> = new_kinds.collect();
    let (mut unvalidated, mut all_changes) = (0, Vec::new());
    for item in &mut plan.items {
        let group_kind = (item.id.group.clone(), item.id.kind.clone());
        if new_namespaces.contains(&item.id.namespace) || new_kinds.contains(&group_kind) {
            unvalidated += usize::from(item.action == ObjectAction::Create);
            continue;
        }
        let checked = match (&item.action, live.get(&item.id)) {
            (ObjectAction::Create, _) => {
                let written = write_object::write(api, &item.object, None, true).await;
                written.map(|written| item.notes.extend(written.notes))
            }
            (ObjectAction::Overwrite, Some(old)) => {
                let written =
                    write_object::overwrite(api, &plan.overwrite_policy, item, old, true).await;
                written.map(|(written, merged)| {
                    let changes = ObjectFieldChanges {
                        id: item.id.clone(),
                        fields: diff_fields(old, &written.object),
                        kept: merged.kept,
                    };
                    item.notes.extend(written.notes);
                    if !changes.fields.is_empty() {
                        item.notes.extend(missed_run_warning(&changes));
                        item.notes.push(changes.summary());
                        all_changes.push(changes);
                    } else if item.notes.is_empty() {
                        item.action = ObjectAction::Skip("unchanged".into());
                    } else {
                        item.action = ObjectAction::Skip(item.notes.join("; "));
                    }
                })
            }
            _ => Ok(()),
        };
        if let Err(error) = checked {
            // The remaining lines of the message dump the entire object.
            let message = api_error_message(&error);
            let message = message.lines().next().unwrap_or_default();
            item.notes
                .push(format!("rejected by the API server: {message}"));
        }
    }
    warn_about_missing_dependencies(api, plan).await;
    (unvalidated, all_changes)
}

/// Warns about objects that a workload's pods need but that neither exist nor are in the plan.
async fn warn_about_missing_dependencies(api: &mut DynamicClient, plan: &mut ObjectRestorePlan) {
    // An object that the plan skips either exists or is recreated by a controller.
    let planned: BTreeSet<_> = plan.items.iter().map(|item| item.id.clone()).collect();
    let mut exists: BTreeMap<ObjectId, bool> = BTreeMap::new();
    for item in &mut plan.items {
        if !matches!(item.action, ObjectAction::Create | ObjectAction::Overwrite) {
            continue;
        }
        let mut missing = Vec::new();
        for id in required_objects(&item.object) {
            // Every namespace eventually gets a `default` ServiceAccount.
            if planned.contains(&id) || id.name == "default" {
                continue;
            }
            if !exists.contains_key(&id) {
                let stub = json!({
                    "apiVersion": "v1", "kind": id.kind, "metadata": {"name": id.name, "namespace": id.namespace},
                });
                // Assume that an object exists if it cannot be read.
                exists.insert(id.clone(), !matches!(api.get(&stub).await, Ok(None)));
            }
            if exists.get(&id) == Some(&false) {
                missing.push(id.to_string());
            }
        }
        if !missing.is_empty() {
            // The API server accepts any text as a name in a volume source.
            let names = Vec::from_iter(missing.iter().map(quote)).join(", ");
            let command = ShellCommand::new("kubectl lifeboat restore")
                .args(&missing)
                .option("-n", &item.id.namespace);
            item.notes.push(format!(
                "warning: pods cannot start without {names}. Restore the missing objects \
                 first: {command}"
            ));
        }
    }
}
