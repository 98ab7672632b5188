//! Renders a proposed restore: what would be lost, the command to copy, and the plan.

use super::context::PageContext;
use super::layout::notices;
use super::link::Link;
use super::markdown::{code, copy_button};
use super::widgets::{PAGE_SIZE, Tone, command, diff, loading, paginate, prose, sentence};
use crate::index::entries::IndexedChange;
use crate::index::history::HistoryIndex;
use crate::source::restore_preview::ProposedRestore;
use maud::{Markup, html};
use object_restore::cluster::{PreparedRestore, counted_kind, pin_commands};
use object_restore::plan::{ObjectAction, PlanItem};
use queries::PointInTime;
use queries::browse::FieldExcerpt;
use std::collections::BTreeMap;
use text::escape::counted;
use text::shell::ShellCommand;

const APPROXIMATE: &str = "A time cannot separate changes that were made close together, so check \
    that the plan has the version that you expect.";
const OWN_CONTEXT: &str = "The commands in these notes use your current kubectl context.";

/// Returns the point just before a change. A revision is exact, but commands accept only those since
/// the last etcd restore.
pub(crate) fn point_before(index: &HistoryIndex, change: &IndexedChange) -> Option<PointInTime> {
    if index.is_current(change.id) {
        Some(PointInTime::Revision(change.id.revision - 1))
    } else {
        change.before.map(PointInTime::Time)
    }
}

pub(crate) fn with_point(command: ShellCommand, at: PointInTime) -> ShellCommand {
    match at {
        PointInTime::Revision(revision) => command.option("--at-revision", revision),
        at => command.options("--at", at.time()),
    }
}

fn object_command(command: ShellCommand, restore: &ProposedRestore<'_>) -> ShellCommand {
    let object = restore.object;
    let namespace = Some(&object.namespace).filter(|namespace| !namespace.is_empty());
    with_point(
        command
            .arg(format!("{}/{}", object.resource, object.name))
            .options("-n", namespace),
        restore.at,
    )
}

fn restore_command(restore: &ProposedRestore<'_>) -> ShellCommand {
    object_command(ShellCommand::new("kubectl lifeboat restore"), restore)
        .flag_if(restore.overwrite, "--overwrite")
}

/// The plan is computed when the page has loaded if `is_eager`, and otherwise on request. `link`
/// must identify this restore even after newer changes have been indexed.
pub(crate) fn render(
    context: &PageContext,
    restore: &ProposedRestore<'_>,
    link: &Link,
    is_eager: bool,
) -> Markup {
    if !context.is_cluster() {
        return without_cluster(context, restore);
    }
    let main = context.for_target(restore_command(restore));
    let (preview, link) = (context.preview(restore), link.with("wait", 1));
    let plan = preview.as_ref().map(|preview| &preview.plan);
    let warnings = preview
        .as_ref()
        .map_or(&[][..], |preview| &preview.warnings);
    html! {
        div #plan .parts data-load=[(is_eager && plan.is_none()).then_some(&link)] {
            div.body {
                @match plan {
                    Some(Ok(plan)) => { p.lead { b { (headline(plan)) } } }
                    Some(Err(error)) => {
                        p.lead { (Tone::Bad.label("The restore plan is not available.")) }
                        p { (prose(&error.to_string())) " " a href=(link) data-region="plan" { "Try again" } }
                    }
                    None if is_eager => { (loading("Checking objects and volumes against the live cluster", &link)) }
                    None => { p { a href=(link) data-region="plan" { "Preview what this command would change" } } }
                }
                (notices(warnings))
                @if warnings.iter().any(|text| text.contains("kubectl")) { small { (OWN_CONTEXT) } }
                (command(&main, true))
                small {
                    "This command prints the plan and changes nothing. Add " code { "--yes" }
                    " to apply it with your own permissions. "
                    @if restore.at.time().is_some() { (APPROXIMATE) }
                }
                @if let Some(Ok(plan)) = plan { div { (markdown(context, plan, &main, warnings)) } }
            }
            @if let Some(Ok(plan)) = plan { (details(context, restore, plan, &link)) }
        }
    }
}

fn without_cluster(context: &PageContext, restore: &ProposedRestore<'_>) -> Markup {
    // The cluster may have been restored since these backups were taken.
    let main = restore.time.map(|time| {
        restore_command(&ProposedRestore {
            at: PointInTime::Time(time),
            ..*restore
        })
    });
    let get = ShellCommand::new(context.source.target.program).literal("get");
    let export = if restore.object.is_namespace() {
        with_point(
            get.literal("all").option("-n", &restore.object.name),
            restore.at,
        )
    } else {
        object_command(get, restore)
    };
    html! {
        div.body {
            p { "Without a cluster, the UI cannot check whether volumes still have their data." }
            @if let Some(main) = main {
                (command(&main, true))
                small {
                    "This prints the plan for the cluster in your current kubectl context. Add "
                    code { "--yes" } " to apply it. " (APPROXIMATE)
                }
            }
            small { "To print the manifests from these backups, including any Secrets:" }
            (command(&context.for_target(export.flag("-o yaml")), false))
        }
    }
}

fn is_skipped(item: &PlanItem) -> bool {
    matches!(item.action, ObjectAction::Skip(_))
}

fn count(plan: &PreparedRestore, is_counted: impl Fn(&PlanItem) -> bool) -> usize {
    plan.validated
        .plan
        .items
        .iter()
        .filter(|item| is_counted(item))
        .count()
}

fn headline(plan: &PreparedRestore) -> String {
    let (empty, manual) = (
        count(plan, |item| item.is_empty_volume),
        count(plan, |item| is_skipped(item) && !item.notes.is_empty()),
    );
    let limits = [
        (empty > 0).then(|| format!("{} will be empty", counted(empty, "volume"))),
        (manual > 0).then(|| format!("{} will need manual steps", counted(manual, "object"))),
        (!plan.problems.is_empty()).then(|| "the plan is incomplete".into()),
    ];
    let limits = Vec::from_iter(limits.into_iter().flatten()).join(" and ");
    match (count(plan, |item| !is_skipped(item)), limits.as_str()) {
        (0, "") => "This command would not change anything.".into(),
        (0, _) => format!("Nothing can be restored automatically: {limits}."),
        (restored, "") => format!("{} can be restored.", counted(restored, "object")),
        (restored, _) => format!(
            "{} can be restored, but {limits}.",
            counted(restored, "object")
        ),
    }
}

fn markdown(
    context: &PageContext,
    plan: &PreparedRestore,
    main: &ShellCommand,
    warnings: &[String],
) -> Markup {
    let empty = plan
        .validated
        .plan
        .items
        .iter()
        .filter(|item| item.is_empty_volume);
    let items = [
        headline(plan),
        format!("Command: {}", code(&main.to_string())),
    ]
    .into_iter()
    .chain(
        plan.at
            .map(|at| format!("Recovery point: {}", context.format(at, "%F %T"))),
    )
    .chain(empty.map(|item| format!("Empty volume: {}", code(&item.id.name))))
    .chain(warnings.iter().map(|warning| code(warning)));
    copy_button(context, "Restore plan", items)
}

fn outcome(item: &PlanItem) -> Markup {
    match item.action {
        _ if item.is_empty_volume => Tone::Bad.label("Empty volume"),
        ObjectAction::Create => html! { "Create" },
        ObjectAction::Overwrite | ObjectAction::Patch(_) => html! { "Update" },
        ObjectAction::Skip(_) => Tone::Warning.label("Manual step"),
    }
}

fn details(
    context: &PageContext,
    restore: &ProposedRestore<'_>,
    plan: &PreparedRestore,
    link: &Link,
) -> Markup {
    let (skipped, mut listed): (Vec<_>, Vec<_>) = plan
        .validated
        .plan
        .items
        .iter()
        .partition(|item| is_skipped(item) && item.notes.is_empty());
    listed.sort_by_key(|item| {
        (
            !item.is_empty_volume,
            item.id.kind != "PersistentVolumeClaim",
            item.notes.is_empty(),
        )
    });
    let mut reasons: BTreeMap<_, usize> = BTreeMap::new();
    for item in &skipped {
        if let ObjectAction::Skip(reason) = &item.action {
            *reasons.entry((&item.id.kind, reason)).or_default() += 1;
        }
    }
    let (rows, pager) = paginate(
        &listed,
        PAGE_SIZE,
        &link.with("items", context.link.get("items").unwrap_or("1")),
        "items",
    );
    let empty = count(plan, |item| item.is_empty_volume);
    let created = count(plan, |item| item.action == ObjectAction::Create);
    let updated = count(plan, |item| !is_skipped(item)) - created;
    html! {
        @if !restore.overwrite {
            ul.stats.totals {
                li.body { span.value { (created) } " to create" }
                li.body { span.value { (updated) } " to update" }
                li.body { span.value { (count(plan, is_skipped)) } " to skip" }
                li.body.bad[empty > 0] { span.value { (empty) } " empty volume" @if empty != 1 { "s" } }
            }
        }
        @for changes in plan.validated.changes.iter().take(PAGE_SIZE) {
            div.body {
                h3 { "Changes to " (changes.id) }
                (diff(&FieldExcerpt::from_changes(changes.fields.clone(), changes.id.kind == "Secret", 300)))
                @for kept in &changes.kept {
                    small {
                        code { (kept.field) } " is kept because " (kept.manager) " wrote it last. "
                        "To restore it too, use " code { "--overwrite=all" } "."
                    }
                }
            }
        }
        @for item in rows {
            div.item {
                p { b { (item.id.name) } " " small { (item.id.kind) } }
                p { (outcome(item)) }
                @for note in &item.notes {
                    p.full.soft { (sentence(&pin_commands(note, plan.at, restore.at))) }
                }
            }
        }
        (pager)
        @if rows.iter().flat_map(|item| &item.notes).any(|note| note.contains("kubectl")) {
            small.body { (OWN_CONTEXT) }
        }
        @if !reasons.is_empty() {
            div.body {
                h3 { "Will be skipped" }
                dl.kinds {
                    @for ((kind, reason), count) in reasons {
                        dt { (counted_kind(count, kind)) } dd { (sentence(reason)) }
                    }
                }
            }
        }
    }
}
