//! Validates a restore plan with server-side dry runs.

use super::api::DynamicClient;
use super::changes::ObjectChanges;
use super::write;
use crate::plan::{ObjectAction, ObjectId, ObjectRestorePlan, required_objects};
use cluster_client::api_error_message;
use kubernetes_objects::{FieldChange, diff_fields};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use text::shell::{ShellCommand, quote};

/// Warns if a `CronJob` is unsuspended, because it then catches up on its last missed run.
fn missed_run_warning(changes: &ObjectChanges) -> Option<String> {
    let goes_on = |change: &FieldChange| {
        change.field == "spec.suspend" && change.to != Some(Value::Bool(true))
    };
    let is_cron_job = changes.id.group == "batch" && changes.id.kind == "CronJob";
    (is_cron_job && changes.fields.iter().any(goes_on)).then(|| {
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
) -> (usize, Vec<ObjectChanges>) {
    let comes: Vec<_> = plan
        .items
        .iter()
        .filter(|item| item.id.kind == "Namespace" && item.action == ObjectAction::Create)
        .map(|item| item.id.name.clone())
        .collect();
    let crds = plan.items.iter().filter(|item| {
        item.id.kind == "CustomResourceDefinition" && item.action == ObjectAction::Create
    });
    let types = crds.filter_map(|crd| {
        let text = |at: &str| Some(crd.object.pointer(at)?.as_str()?.to_string());
        Some((text("/spec/group")?, text("/spec/names/kind")?))
    });
    let types: Vec<_> = types.collect();
    let (mut unchecked, mut all) = (0, Vec::new());
    for item in &mut plan.items {
        let own_type = (item.id.group.clone(), item.id.kind.clone());
        if comes.contains(&item.id.namespace) || types.contains(&own_type) {
            unchecked += usize::from(item.action == ObjectAction::Create);
            continue;
        }
        let checked = match (&item.action, live.get(&item.id)) {
            (ObjectAction::Create, _) => {
                let written = write::create(api, &item.object, true).await;
                written.map(|written| item.notes.extend(written.notes))
            }
            (ObjectAction::Overwrite, Some(old)) => {
                let written = write::overwrite(api, &plan.overwriting, item, old, true).await;
                written.map(|(written, merged)| {
                    let changes = ObjectChanges {
                        id: item.id.clone(),
                        fields: diff_fields(old, &written.object),
                        kept: merged.kept,
                    };
                    item.notes.extend(written.notes);
                    if !changes.fields.is_empty() {
                        item.notes.extend(missed_run_warning(&changes));
                        item.notes.push(changes.summary());
                        all.push(changes);
                    } else if item.notes.is_empty() {
                        item.action = ObjectAction::LeaveOut("unchanged".into());
                    } else {
                        item.action = ObjectAction::LeaveOut(item.notes.join("; "));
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
    (unchecked, all)
}

/// Warns about objects that a workload's pods need but that neither exist nor are in the plan.
async fn warn_about_missing_dependencies(api: &mut DynamicClient, plan: &mut ObjectRestorePlan) {
    // An object that the plan skips either exists or is recreated by a controller.
    let planned: BTreeSet<_> = plan.items.iter().map(|item| item.id.clone()).collect();
    let mut known: BTreeMap<ObjectId, bool> = BTreeMap::new();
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
            if !known.contains_key(&id) {
                let named = json!({
                    "apiVersion": "v1", "kind": id.kind, "metadata": {"name": id.name, "namespace": id.namespace},
                });
                // Assume that an object exists if it cannot be read.
                known.insert(id.clone(), !matches!(api.get(&named).await, Ok(None)));
            }
            if known.get(&id) == Some(&false) {
                missing.push(id.to_string());
            }
        }
        if !missing.is_empty() {
            // The API server accepts any text as a name in a volume source.
            let names = Vec::from_iter(missing.iter().map(quote)).join(", ");
            let command = ShellCommand::new("kubectl lifeboat restore")
                .args(&missing)
                .option("-n", &item.id.namespace)
                .flag("--yes");
            item.notes.push(format!(
                "warning: pods cannot start without {names}. Restore the missing objects \
                 first: {command}"
            ));
        }
    }
}
