//! `kubectl lifeboat put-back`: brings deleted objects back, with the rights of the person who runs it.

mod api;
mod apply;
mod args;
mod beside;
mod changes;
mod check;
mod live;
mod manifests;
mod past;
mod receipt;
mod rescue;
mod room;
mod shown;
mod undo;
mod wanted;
mod write;

use crate::cli::exit_code;
use crate::cli::output;
use crate::cli::runtime::runtime;
use crate::commands::objects::in_cluster::get_command;
use crate::commands::objects::which::WhenArgs;
use api::Api;
use apply::apply;
pub(crate) use args::Args;
use args::Overwrite;
use changes::Changes;
use check::check;
use cluster_client::api_error_message;
use jiff::Timestamp;
use kube::Client;
use live::live_of;
use object_restore::plan::{Action, Id, Wishes, managers, plan};
use past::Past;
use queries::BEFORE_DELETION;
use receipt::{Begun, Receipt};
use shown::{report, shown, summary};
use wanted::{is_named, missing, named_volumes, one_by_one, widened};

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    runtime()?.block_on(async {
        match &args.undo {
            Some(receipt) => undo::undo(&args, receipt.as_deref()).await,
            None => put_back(&args).await,
        }
    })
}

/// The objects that a person means, as the nodes know them.
async fn read(args: &Args, client: &Client, namespace: &str) -> anyhow::Result<Past> {
    let when = WhenArgs {
        at: args.at_revision.is_none().then(|| args.at.clone()),
        at_revision: args.at_revision,
    };
    // Each object was deleted at a time of its own.
    let questions = match when.at.as_deref() == Some(BEFORE_DELETION) {
        true => one_by_one(&args.which),
        false => vec![args.which.clone()],
    };
    let (mut answers, mut unanswered) = (Vec::new(), Vec::new());
    for which in &questions {
        let command = get_command(&widened(which)?, &when, namespace)?;
        match args.nodes.ask(client, &command).await {
            Ok(lines) => {
                let mut answer = Past::of(lines);
                // At the moment of this answer: later, they can be gone.
                if is_named(which) {
                    beside::add_claims(&args.nodes, client, &mut answer).await?;
                }
                answers.push(answer);
            }
            Err(problem) if questions.len() > 1 => unanswered.push(problem.to_string()),
            Err(problem) => return Err(problem),
        }
    }
    let mut past = Past::joined(answers);
    // API servers store some things that are no objects for anybody else.
    past.objects
        .retain(|object| !Id::of(object).name.is_empty());
    past.problems.extend(unanswered);
    Ok(past)
}

async fn put_back(args: &Args) -> anyhow::Result<u8> {
    let (client, namespace) = args.nodes.connect().await?;
    let mut api = Api::new(client.clone());
    let here = widened(&args.which)?.namespace;
    let here = here.unwrap_or_else(|| namespace.clone());
    if !is_named(&args.which) {
        // The nodes can need minutes for an answer, and the disks of a deleted namespace are gone by then.
        match api.list_in(&here, "v1", "PersistentVolumeClaim").await {
            Ok(claims) => rescue::keep_disks(&mut api, &claims, args.yes).await?,
            Err(error) => output::note(&format!(
                "cannot check for volumes pending deletion in namespace {here}: {}",
                api_error_message(&error)
            )),
        }
    }
    let mut past = match read(args, &client, &namespace).await {
        // Nothing is known of a namespace whose name is mistyped.
        Err(problem) if !live::has_namespace(&mut api, &here).await => anyhow::bail!(
            "{}\nNamespace {here} does not currently exist. Check the spelling.",
            output::with_causes(&problem)
        ),
        read => read?,
    };
    let missing = missing(&args.which, &past.objects);
    if !missing.is_empty() && past.problems.is_empty() {
        let missing = missing.join(", ");
        past.problems
            .push(format!("{missing} did not exist at the requested time"));
    }
    rescue::keep_disks(&mut api, &past.objects, args.yes).await?;
    let (live, unreadable) = live_of(&mut api, &mut past.objects).await?;
    past.problems.extend(unreadable);
    beside::add_last_volumes(&args.nodes, &client, &mut past.objects, past.at, &live).await?;
    let wishes = Wishes {
        overwrite: args.overwrite.is_some(),
        whole: args.overwrite == Some(Overwrite::All),
        include: args.include.clone(),
        with_status: args.with_status,
        volumes: named_volumes(&args.which),
    };
    let was = args.output.map(|_| past.objects.clone());
    let emptied = beside::emptied_before(&args.nodes, &client, &args.which, &past).await;
    let mut plan = plan(past.objects, &live, &wishes);
    let (unchecked, changes) = check(&mut api, &mut plan, &live).await;
    if let Some(was) = was {
        output::print(&manifests::of(was, &plan)?);
    } else {
        output::print(&format!("{}\n", args.nodes.cluster.described().await));
        output::print(&shown(&plan, past.at));
        let changes: String = changes.iter().map(Changes::shown).collect();
        output::print(&changes);
    }
    if unchecked > 0 {
        output::note(&format!(
            "skipped server-side validation for {unchecked} of these objects: the namespace \
             or resource type does not exist yet"
        ));
    }
    for problem in past.warning.iter().chain(&past.problems) {
        output::note(problem);
    }
    if let Some(earlier) =
        beside::earlier_deletion(&args.nodes, &client, &args.which, past.at).await
    {
        output::note(&earlier);
    }
    if let Some(emptied) = emptied {
        output::note(&emptied);
    }
    if args.overwrite.is_some() && !is_named(&args.which) {
        output::note("objects created after the recovery point will not be deleted");
    }
    for managed in managers(&plan.items, &beside::applications(&mut api).await) {
        output::note(&format!(
            "{} manages {} of these objects and may revert or delete them. {}",
            output::one_line(&managed.manager),
            managed.objects,
            managed.advice
        ));
    }
    let is_empty = |action: &Action| matches!(action, Action::LeaveOut(_));
    if plan.items.iter().all(|item| is_empty(&item.action)) {
        let is_for_a_person = plan.items.iter().any(|item| !item.notes.is_empty());
        output::note(match is_for_a_person {
            true => "nothing to restore automatically; see the notes for manual steps",
            false => "nothing to restore",
        });
        return Ok(match missing.is_empty() {
            true => exit_code::DONE,
            false => exit_code::FAILED,
        });
    }
    if args.output.is_some() {
        return Ok(match past.problems.is_empty() {
            true => exit_code::DONE,
            false => exit_code::FAILED,
        });
    }
    match undo::without_way_back(args, &client, &plan, &live).await {
        Ok(all) => {
            for id in all {
                output::note(&format!(
                    "warning: you will not be able to undo the restore of {} because the change \
                     log has no record of the object's current state",
                    undo::place(&id)
                ));
            }
        }
        // Servers of an older version do not know this question.
        Err(problem) => output::note(&format!(
            "cannot verify that this restore can be undone: {}",
            output::with_causes(&problem)
        )),
    }
    if let Some(problem) = room::too_large(&args.nodes, &client, &plan).await {
        output::note(&problem);
    }
    output::note(&summary(&plan));
    if !args.yes {
        output::note("No changes were made. Run again with --yes to apply this plan.");
        return Ok(exit_code::DONE);
    }
    let mut receipt = Receipt::begin(Begun {
        cluster: undo::cluster_of(&mut api, &args.nodes).await?,
        address: undo::address_of(&args.nodes).await?,
        at: Timestamp::now(),
    });
    let outcome = apply(&mut api, &plan, Some(&mut receipt)).await;
    report(&outcome);
    if receipt.is_kept() && outcome.created + outcome.changed > 0 {
        output::note("To undo this restore, run: kubectl lifeboat restore --undo");
    }
    Ok(
        match outcome.failed.is_empty() && past.problems.is_empty() {
            true => exit_code::DONE,
            false => exit_code::FAILED,
        },
    )
}
