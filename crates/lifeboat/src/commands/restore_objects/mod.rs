//! Implements `kubectl lifeboat restore` and its `--undo`, using the user's own permissions.

mod args;
mod field_diff;
mod plan_output;
mod selection;
mod server_history;

use crate::cli::process_setup::runtime;
use crate::cli::{exit_code, output};
use crate::commands::objects::selector_args::PointInTimeArgs;
pub(crate) use args::Args;
use args::OverwriteMode;
use object_restore::cluster::{self, DynamicClient, RestorePlanRequest, ValidatedRestorePlan};
use object_restore::plan::{ObjectAction, ObjectId, ObjectRestoreOptions, gitops_warnings};
use object_restore::requested_objects::{
    is_partial_selection, missing_names, named_volumes, selected_namespace,
};
use plan_output::{print_event, qualified_name};
use queries::remote::command;
use queries::{GetQuery, PointInTime};
use selection::{split_by_name, with_dependencies};
use server_history::{FetchedObjects, ServerHistory};
use std::path::Path;
use text::display::with_causes;

const NOT_APPLIED: &str = "No changes were made. Run again with --yes to apply this plan.";

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    runtime()?.block_on(async {
        let (config, client) = args.nodes.cluster.config_and_client().await?;
        let address = config.cluster_url.to_string();
        let api = &mut DynamicClient::new(client.clone());
        let history = &ServerHistory {
            servers: args.nodes.servers(&client),
        };
        match &args.undo {
            Some(file) => undo(&args, api, history, &address, file.as_deref()).await,
            None => restore(&args, api, history, &address, &config.default_namespace).await,
        }
    })
}

async fn read_past_objects(
    args: &Args,
    history: &ServerHistory,
    namespace: &str,
    at: PointInTime,
) -> anyhow::Result<FetchedObjects> {
    // Each object has its own deletion time.
    let selectors = if matches!(at, PointInTime::BeforeDeletion) {
        split_by_name(&args.objects)
    } else {
        vec![args.objects.clone()]
    };
    let (mut responses, mut errors) = (Vec::new(), Vec::new());
    for selector in &selectors {
        let command = command::get(&GetQuery {
            objects: with_dependencies(selector)?.to_selector(namespace),
            at,
        });
        match history.servers.ask(&command).await {
            Ok(lines) => {
                let mut response = FetchedObjects::from_lines(lines);
                // Read the claims as of this response, because they may have been deleted later.
                if is_partial_selection(&selector.what) {
                    cluster::add_custom_resource_data(
                        history,
                        &mut response.objects,
                        response.revision,
                        response.at,
                    )
                    .await?;
                }
                responses.push(response);
            }
            Err(problem) if selectors.len() > 1 => errors.push(problem.to_string()),
            Err(problem) => return Err(problem.into()),
        }
    }
    let mut past = FetchedObjects::merge(responses);
    // The API server also stores internal entries that are not named objects.
    past.objects
        .retain(|object| !ObjectId::from_object(object).name.is_empty());
    past.problems.extend(errors);
    Ok(past)
}

async fn restore(
    args: &Args,
    api: &mut DynamicClient,
    history: &ServerHistory,
    address: &str,
    namespace: &str,
) -> anyhow::Result<u8> {
    let target_namespace = with_dependencies(&args.objects)?.namespace;
    let target_namespace = target_namespace.unwrap_or_else(|| namespace.into());
    if !is_partial_selection(&args.objects.what) {
        // The query can take minutes, and a deleted namespace's volumes would be gone by then.
        cluster::retain_namespace_volumes(api, &target_namespace, args.yes, &print_event).await?;
    }
    let point = PointInTimeArgs {
        at: args.at_revision.is_none().then(|| args.at.clone()),
        at_revision: args.at_revision,
    };
    let requested = point.point_in_time()?;
    let mut past = match read_past_objects(args, history, namespace, requested).await {
        // A mistyped namespace has no history.
        Err(problem) if !cluster::has_namespace(api, &target_namespace).await => anyhow::bail!(
            "{}\nNamespace {target_namespace} does not currently exist. Check the spelling.",
            output::with_causes(&problem)
        ),
        read => read?,
    };
    let missing = missing_names(&args.objects.what, &past.objects);
    if !missing.is_empty() && past.problems.is_empty() {
        let missing = missing.join(", ");
        past.problems
            .push(format!("{missing} did not exist at the requested time"));
    }
    let restore_options = ObjectRestoreOptions {
        overwrite: args.overwrite.is_some(),
        overwrite_all: args.overwrite == Some(OverwriteMode::All),
        include: args.include.clone(),
        with_status: args.with_status,
        volumes: named_volumes(&args.objects.what),
    };
    let whole_namespace = selected_namespace(&args.objects.what);
    let options = RestorePlanRequest {
        restore: restore_options,
        at: past.at,
        namespace: whole_namespace.as_deref(),
        retain_volumes: args.yes,
        keep_originals: args.output.is_some(),
    };
    let ValidatedRestorePlan {
        plan,
        live,
        originals,
        changes,
        unvalidated,
        forbidden,
        emptied,
    } = cluster::plan_restore(api, history, past.objects, &options, &print_event).await?;
    past.problems.extend(forbidden);
    if let Some(originals) = originals {
        let manifests = cluster::export_manifests(originals, &plan, &print_event);
        output::print(&plan_output::manifests_yaml(&manifests)?);
    } else {
        output::print(&format!("{}\n", args.nodes.cluster.describe_target().await));
        output::print(&plan_output::restore_plan(&plan, past.at, requested));
        let changes: String = changes.iter().map(field_diff::diff).collect();
        output::print(&changes);
        let mut notes = plan.items.iter().flat_map(|item| &item.notes);
        if args.nodes.cluster.overrides_cluster() && notes.any(|note| note.contains("kubectl")) {
            output::note(
                "warning: the commands in the notes use your current kubectl context; to run them \
                 against this cluster, add the same --context, --kubeconfig or --server flag",
            );
        }
    }
    if unvalidated > 0 {
        output::note(&format!(
            "skipped server-side validation for {unvalidated} of these objects: the namespace \
             or resource type does not exist yet"
        ));
    }
    for problem in past.warning.iter().chain(&past.problems) {
        output::note(problem);
    }
    if let Some((namespace, at)) = options.namespace.zip(past.at)
        && let Some(earlier) = cluster::check_earlier_deletion(history, namespace, at).await
    {
        output::note(&earlier.to_string());
    }
    if let Some(emptied) = emptied {
        output::note(&emptied.to_string());
    }
    if args.overwrite.is_some() && !is_partial_selection(&args.objects.what) {
        output::note("objects created after the recovery point will not be deleted");
    }
    let applications = cluster::argo_applications(api, &print_event).await;
    for managed in gitops_warnings(&plan.items, &applications) {
        output::note(&format!(
            "{} manages {} of these objects and may revert or delete them. {}",
            output::one_line(&managed.manager),
            managed.objects,
            managed.advice
        ));
    }
    let is_skipped = |action: &ObjectAction| matches!(action, ObjectAction::Skip(_));
    if plan.items.iter().all(|item| is_skipped(&item.action)) {
        let has_notes = plan.items.iter().any(|item| !item.notes.is_empty());
        output::note(if has_notes {
            "nothing to restore automatically; see the notes for manual steps"
        } else {
            "nothing to restore"
        });
        let is_incomplete = args.yes && !past.problems.is_empty();
        return Ok(exit_code::success_if(missing.is_empty() && !is_incomplete));
    }
    if args.output.is_some() {
        return Ok(exit_code::success_if(past.problems.is_empty()));
    }
    match cluster::find_irreversible(history, &plan, &live, &print_event).await {
        Ok(all) => {
            for id in all {
                output::note(&format!(
                    "warning: you will not be able to undo the restore of {} because the change \
                     log has no record of the object's current state",
                    qualified_name(&id)
                ));
            }
        }
        // Older backup servers do not support this query.
        Err(problem) => output::note(&format!(
            "cannot verify that this restore can be undone: {}",
            with_causes(&problem)
        )),
    }
    if let Some(warning) = cluster::check_etcd_capacity(history, &plan).await {
        output::note(&warning.to_string());
    }
    output::note(&plan_output::summary(&plan));
    if !args.yes {
        output::note(NOT_APPLIED);
        return Ok(exit_code::SUCCESS);
    }
    let outcome = cluster::apply(api, &plan, address, &print_event).await;
    plan_output::print_outcome(&outcome);
    if outcome.has_undo_file && outcome.created + outcome.changed > 0 {
        output::note("To undo this restore, run: kubectl lifeboat restore --undo");
    }
    Ok(exit_code::success_if(
        outcome.failed.is_empty() && past.problems.is_empty(),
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
        output::error(&format!("{}: {problem}", qualified_name(id)));
    }
    let code = exit_code::success_if(outcome.failed.is_empty());
    outcome.finish()?;
    Ok(code)
}
