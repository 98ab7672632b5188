//! Implements `kubectl lifeboat restore` and its `--undo`, using the user's own permissions.

mod args;
mod field_diff;
mod plan_output;

use crate::cli::flags::point_in_time::PointInTimeArgs;
use crate::cli::process_setup::runtime;
use crate::cli::{exit_code, output};
pub(crate) use args::Args;
use args::OverwriteMode;
use object_restore::cluster::{self, DynamicClient, RestoreRequest, ServerHistory};
use object_restore::plan::{ObjectAction, ObjectRestoreOptions};
use object_restore::requested_objects::named_volumes;
use plan_output::print_event;
use queries::PointInTime;
use std::path::Path;

const NOT_APPLIED: &str = "No changes were made. Run again with --yes to apply this plan.";

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let point = PointInTimeArgs {
        at: args.at_revision.is_none().then(|| args.at.clone()),
        at_revision: args.at_revision,
    };
    let at = point
        .parse_for_objects(false)?
        .unwrap_or(PointInTime::BeforeDeletion);
    runtime()?.block_on(async {
        let (config, client) = args.nodes.cluster.config_and_client().await?;
        let address = config.cluster_url.to_string();
        let api = &mut DynamicClient::new(client.clone());
        let history = &ServerHistory {
            servers: args.nodes.servers(&client),
        };
        match &args.undo {
            Some(file) => undo(&args, api, history, &address, file.as_deref()).await,
            None => restore(&args, at, api, history, &address, &config.default_namespace).await,
        }
    })
}

async fn restore(
    args: &Args,
    requested: PointInTime,
    api: &mut DynamicClient,
    history: &ServerHistory,
    address: &str,
    namespace: &str,
) -> anyhow::Result<u8> {
    let restore_options = ObjectRestoreOptions {
        overwrite: args.overwrite.is_some(),
        overwrite_all: args.overwrite == Some(OverwriteMode::All),
        include: args.include.clone(),
        with_status: args.with_status,
        volumes: named_volumes(&args.objects.what),
    };
    let request = RestoreRequest {
        objects: args.objects.to_selector(namespace),
        default_namespace: namespace.into(),
        at: requested,
        options: restore_options,
        retain_volumes: args.yes,
        keep_originals: args.output.is_some(),
    };
    let mut prepared = cluster::prepare_restore(api, history, request, &print_event).await?;
    let plan = &prepared.validated.plan;
    if let Some(originals) = prepared.validated.originals.take() {
        let manifests = cluster::export_manifests(originals, plan, &print_event);
        output::print(&plan_output::manifests_yaml(&manifests)?);
    } else {
        output::print(&format!("{}\n", args.nodes.cluster.describe_target().await));
        output::print(&plan_output::restore_plan(plan, prepared.at, requested));
        let changes: String = prepared
            .validated
            .changes
            .iter()
            .map(field_diff::diff)
            .collect();
        output::print(&changes);
        let mut notes = plan.items.iter().flat_map(|item| &item.notes);
        if args.nodes.cluster.overrides_cluster() && notes.any(|note| note.contains("kubectl")) {
            output::note(
                "warning: the commands in the notes use your current kubectl context; to run them \
                 against this cluster, add the same --context, --kubeconfig or --server flag",
            );
        }
    }
    for warning in prepared.plan_warnings(api, history, &print_event).await {
        output::note(&warning);
    }
    let is_skipped = |action: &ObjectAction| matches!(action, ObjectAction::Skip(_));
    if plan.items.iter().all(|item| is_skipped(&item.action)) {
        let has_notes = plan.items.iter().any(|item| !item.notes.is_empty());
        output::note(if has_notes {
            "nothing to restore automatically; see the notes for manual steps"
        } else {
            "nothing to restore"
        });
        let is_incomplete = args.yes && !prepared.problems.is_empty();
        return Ok(exit_code::success_if(
            prepared.missing.is_empty() && !is_incomplete,
        ));
    }
    if args.output.is_some() {
        return Ok(exit_code::success_if(prepared.problems.is_empty()));
    }
    for warning in prepared.apply_warnings(history, &print_event).await {
        output::note(&warning);
    }
    output::note(&plan_output::summary(plan));
    if !args.yes {
        output::note(NOT_APPLIED);
        return Ok(exit_code::SUCCESS);
    }
    let outcome = cluster::apply(api, plan, address, &print_event).await;
    plan_output::print_outcome(&outcome);
    if outcome.has_undo_file && outcome.created + outcome.changed > 0 {
        output::note("To undo this restore, run: kubectl lifeboat restore --undo");
    }
    Ok(exit_code::success_if(
        outcome.failed.is_empty() && prepared.problems.is_empty(),
    ))
}

async fn undo(
    args: &Args,
    api: &mut DynamicClient,
    history: &ServerHistory,
    address: &str,
    file: Option<&Path>,
) -> anyhow::Result<u8> {
    let plan = cluster::plan_undo(api, history, file, address, &print_event).await?;
    output::print(&format!("{}\n", args.nodes.cluster.describe_target().await));
    output::print(&plan_output::undo_plan(&plan));
    match (plan.delete.len(), plan.revert_count()) {
        (0, 0) => output::note("nothing to undo"),
        (deletes, reverts) => output::note(&format!("{deletes} to delete, {reverts} to revert")),
    }
    if !args.yes {
        output::note(NOT_APPLIED);
        return Ok(exit_code::SUCCESS);
    }
    let outcome = cluster::undo(api, plan, &print_event).await?;
    output::print(&format!(
        "{} deleted, {} reverted\n",
        outcome.deleted, outcome.reverted
    ));
    for (id, problem) in &outcome.failed {
        output::error(&format!("{}: {problem}", id.qualified_name()));
    }
    let code = exit_code::success_if(outcome.failed.is_empty());
    outcome.finish()?;
    Ok(code)
}
