//! Implements `kubectl lifeboat restore` and its `--undo`, using the user's own permissions.
//!
//! `selection` turns the arguments into queries, `node_history` and `fetched_objects` fetch the objects from the
//! backup servers, and `render` and `changes` print the plan.

mod args;
mod changes;
mod fetched_objects;
mod node_history;
mod render;
mod selection;

use crate::cli::runtime::runtime;
use crate::cli::{exit_code, output};
use crate::commands::objects::selector_args::PointInTimeArgs;
pub(crate) use args::Args;
use args::OverwriteMode;
use fetched_objects::FetchedObjects;
use node_history::NodeHistory;
use object_restore::cluster::{self, DynamicClient, PlanOptions, ValidatedRestorePlan};
use object_restore::plan::{ObjectAction, ObjectId, ObjectRestoreOptions, gitops_warnings};
use queries::remote::command;
use queries::{BEFORE_DELETION, GetQuery};
use render::{print_event, qualified_name};
use selection::{
    is_partial_selection, missing_names, named_volumes, selected_namespace, split_by_name,
    with_dependencies,
};
use std::path::Path;
use text::causes::with_causes;

const NOT_APPLIED: &str = "No changes were made. Run again with --yes to apply this plan.";

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    runtime()?.block_on(async {
        let (config, client) = args.nodes.cluster.config_and_client().await?;
        let address = config.cluster_url.to_string();
        let api = &mut DynamicClient::new(client.clone());
        let history = &NodeHistory {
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
    history: &NodeHistory,
    namespace: &str,
) -> anyhow::Result<FetchedObjects> {
    let when = PointInTimeArgs {
        at: args.at_revision.is_none().then(|| args.at.clone()),
        at_revision: args.at_revision,
    };
    // Each object has its own deletion time.
    let questions = if when.at.as_deref() == Some(BEFORE_DELETION) {
        split_by_name(&args.which)
    } else {
        vec![args.which.clone()]
    };
    let (mut answers, mut unanswered) = (Vec::new(), Vec::new());
    for which in &questions {
        let command = command::get(&GetQuery {
            objects: with_dependencies(which)?.to_selector(namespace),
            at: when.point_in_time()?,
        });
        match history.servers.ask(&command).await {
            Ok(lines) => {
                let mut answer = FetchedObjects::from_lines(lines);
                // Read the claims as of this response, because they may have been deleted later.
                if is_partial_selection(which) {
                    cluster::add_custom_resource_data(
                        history,
                        &mut answer.objects,
                        answer.revision,
                        answer.at,
                    )
                    .await?;
                }
                answers.push(answer);
            }
            Err(problem) if questions.len() > 1 => unanswered.push(problem.to_string()),
            Err(problem) => return Err(problem.into()),
        }
    }
    let mut past = FetchedObjects::merge(answers);
    // The API server also stores internal entries that are not named objects.
    past.objects
        .retain(|object| !ObjectId::from_object(object).name.is_empty());
    past.problems.extend(unanswered);
    Ok(past)
}

async fn restore(
    args: &Args,
    api: &mut DynamicClient,
    history: &NodeHistory,
    address: &str,
    namespace: &str,
) -> anyhow::Result<u8> {
    let here = with_dependencies(&args.which)?.namespace;
    let here = here.unwrap_or_else(|| namespace.into());
    if !is_partial_selection(&args.which) {
        // The query can take minutes, and a deleted namespace's volumes would be gone by then.
        cluster::retain_namespace_volumes(api, &here, args.yes, &print_event).await?;
    }
    let mut past = match read_past_objects(args, history, namespace).await {
        // A mistyped namespace has no history.
        Err(problem) if !cluster::has_namespace(api, &here).await => anyhow::bail!(
            "{}\nNamespace {here} does not currently exist. Check the spelling.",
            output::with_causes(&problem)
        ),
        read => read?,
    };
    let missing = missing_names(&args.which, &past.objects);
    if !missing.is_empty() && past.problems.is_empty() {
        let missing = missing.join(", ");
        past.problems
            .push(format!("{missing} did not exist at the requested time"));
    }
    let wishes = ObjectRestoreOptions {
        overwrite: args.overwrite.is_some(),
        whole: args.overwrite == Some(OverwriteMode::All),
        include: args.include.clone(),
        with_status: args.with_status,
        volumes: named_volumes(&args.which),
    };
    let whole_namespace = selected_namespace(&args.which);
    let options = PlanOptions {
        wishes,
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
        output::print(&render::manifests_yaml(&manifests)?);
    } else {
        output::print(&format!("{}\n", args.nodes.cluster.describe_target().await));
        let by_revision = args.at_revision.is_some();
        output::print(&render::restore_plan(&plan, past.at, by_revision));
        let changes: String = changes.iter().map(changes::diff).collect();
        output::print(&changes);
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
    if args.overwrite.is_some() && !is_partial_selection(&args.which) {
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
    let is_empty = |action: &ObjectAction| matches!(action, ObjectAction::LeaveOut(_));
    if plan.items.iter().all(|item| is_empty(&item.action)) {
        let is_for_a_person = plan.items.iter().any(|item| !item.notes.is_empty());
        output::note(if is_for_a_person {
            "nothing to restore automatically; see the notes for manual steps"
        } else {
            "nothing to restore"
        });
        return Ok(exit_code::success_if(missing.is_empty()));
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
    output::note(&render::summary(&plan));
    if !args.yes {
        output::note(NOT_APPLIED);
        return Ok(exit_code::SUCCESS);
    }
    let outcome = cluster::apply(api, &plan, address, &print_event).await;
    render::print_outcome(&outcome);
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
    history: &NodeHistory,
    address: &str,
    file: Option<&Path>,
) -> anyhow::Result<u8> {
    let plan = cluster::plan_undo(api, history, file, address, &print_event).await?;
    output::print(&format!("{}\n", args.nodes.cluster.describe_target().await));
    output::print(&render::undo_plan(&plan));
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
