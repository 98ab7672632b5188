//! Renders the plans and results of a restore and an undo.

use super::field_diff::diff;
use crate::cli::output;
use crate::cli::prompt::report_step;
use crate::commands::objects::object_output::{escape_if_terminal, yaml};
use jiff::Timestamp;
use object_restore::cluster::{
    ApplyOutcome, ExportedManifest, ObjectRestoreEvent, UndoPlan, counted_kind, pin_commands,
};
use object_restore::plan::{ObjectAction, ObjectId, ObjectRestorePlan, PlanItem};
use queries::PointInTime;
use std::collections::BTreeMap;
use text::display::format_local;

fn row(action: &str, id: &ObjectId, note: &str) -> [String; 4] {
    let namespace = match id.namespace.as_str() {
        "" => "-",
        namespace => namespace,
    };
    [action, namespace, &id.to_string(), note].map(output::one_line)
}

/// Renders the planned actions and the reasons for skipping the other objects.
pub(super) fn restore_plan(
    plan: &ObjectRestorePlan,
    at: Option<Timestamp>,
    requested: PointInTime,
) -> String {
    let mut text = String::new();
    if let PointInTime::Revision(revision) = requested {
        text += &format!("Restore plan for objects as of revision {revision}:\n");
    } else if let Some(at) = at {
        text += &format!("Restore plan for objects as of {}:\n", format_local(at));
    }
    let mut reasons: BTreeMap<&str, BTreeMap<&str, usize>> = BTreeMap::new();
    let mut rows = Vec::new();
    for item in &plan.items {
        let label = match &item.action {
            ObjectAction::Create => "create",
            ObjectAction::Overwrite => "overwrite",
            ObjectAction::Patch(_) => "patch",
            // The notes describe manual steps, so the object gets its own row.
            ObjectAction::Skip(_) if !item.notes.is_empty() => "skip",
            ObjectAction::Skip(reason) => {
                let kind = item.id.kind.as_str();
                // Nobody expects Events to be restored, so they need no explanation.
                let is_event = kind == "Event" && !item.id.is_custom();
                let reason = if is_event { "" } else { reason.as_str() };
                *reasons.entry(reason).or_default().entry(kind).or_default() += 1;
                continue;
            }
        };
        let notes = pin_commands(&item.notes.join("; "), at, requested);
        rows.push(row(label, &item.id, &notes));
    }
    if !rows.is_empty() {
        text += &output::table(["ACTION", "NAMESPACE", "OBJECT", "NOTE"], rows);
    }
    for (reason, kinds) in reasons {
        let kinds = kinds.iter().map(|(kind, count)| counted_kind(*count, kind));
        let kinds = output::one_line(&Vec::from_iter(kinds).join(", "));
        text += &match reason {
            "" => format!("{kinds} skipped\n"),
            reason => format!("{kinds} skipped: {reason}\n"),
        };
    }
    text
}

pub(super) fn print_outcome(outcome: &ApplyOutcome) {
    output::print(&format!(
        "{} created, {} updated\n",
        outcome.created, outcome.changed
    ));
    for (id, problem) in &outcome.failed {
        let namespace = match id.namespace.as_str() {
            "" => String::new(),
            namespace => format!(" in {namespace}"),
        };
        output::error(&format!("{id}{namespace}: {problem}"));
    }
}

pub(super) fn summary(plan: &ObjectRestorePlan) -> String {
    let count = |is: fn(&PlanItem) -> bool| plan.items.iter().filter(|item| is(item)).count();
    let creates = count(|item| item.action == ObjectAction::Create);
    let overwrites = count(|item| item.action == ObjectAction::Overwrite);
    let patches = count(|item| matches!(item.action, ObjectAction::Patch(_)));
    let manual =
        count(|item| matches!(item.action, ObjectAction::Skip(_)) && !item.notes.is_empty());
    let parts = [
        (creates, "to create"),
        (overwrites + patches, "to update"),
        (count(|item| item.is_empty_volume), "with an empty volume"),
        (manual, "requiring manual action (see the notes)"),
    ];
    let parts = parts.iter().filter(|(count, _)| *count > 0);
    let parts: Vec<_> = parts
        .map(|(count, label)| format!("{count} {label}"))
        .collect();
    parts.join(", ")
}

pub(super) fn undo_plan(plan: &UndoPlan) -> String {
    let mut rows: Vec<_> = plan
        .changes
        .iter()
        .map(|item| row("revert", &item.id, &item.summary()))
        .collect();
    rows.extend(plan.delete.iter().map(|item| row("delete", &item.id(), "")));
    for (label, all) in [("keep", &plan.kept), ("cannot undo", &plan.refused)] {
        rows.extend(all.iter().map(|(id, reason)| row(label, id, reason)));
    }
    let mut text = format!(
        "Plan to undo the restore performed at {}:\n",
        format_local(plan.restored_at)
    );
    text += &output::table(["ACTION", "NAMESPACE", "OBJECT", "NOTE"], rows);
    text + &plan.changes.iter().map(diff).collect::<String>()
}

pub(super) fn manifests_yaml(manifests: &[ExportedManifest]) -> anyhow::Result<String> {
    let mut text = String::new();
    for manifest in manifests {
        text += &match manifest {
            ExportedManifest::Object(object) => format!("---\n{}", yaml(object)?),
            ExportedManifest::Skipped { id, reason } => {
                let name = output::one_line(&format!("{id} {}", id.namespace));
                let reason = reason.map_or_else(String::new, |reason| format!(": {reason}"));
                format!("# skipped: {name}{reason}\n")
            }
        };
    }
    Ok(escape_if_terminal(text))
}

pub(super) fn print_event(event: ObjectRestoreEvent<'_>) {
    let print = match event {
        ObjectRestoreEvent::Changed(..) | ObjectRestoreEvent::Adjusted(..) => report_step,
        ObjectRestoreEvent::VolumeNotRetained { .. } => output::error,
        _ => output::note,
    };
    print(&event.to_string());
}
