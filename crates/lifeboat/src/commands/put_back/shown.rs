//! A plan, and what was done, for people.

use super::apply::Outcome;
use crate::cli::output;
use jiff::Timestamp;
use object_restore::plan::{Action, Item, Plan};
use std::collections::BTreeMap;
use text::shell::ShellCommand;
use text::time::local;

/// The plan for people: what happens, and why the rest stays out.
pub(super) fn shown(plan: &Plan, at: Option<Timestamp>) -> String {
    let mut text = String::new();
    if let Some(at) = at {
        text += &format!("Restore plan for objects as of {}:\n", local(at));
    }
    let mut reasons: BTreeMap<&str, BTreeMap<&str, usize>> = BTreeMap::new();
    let mut rows = Vec::new();
    for item in &plan.items {
        let what = match &item.action {
            Action::Create => "create",
            Action::Overwrite => "overwrite",
            Action::Patch(_) => "patch",
            // Its notes say what a person can do.
            Action::LeaveOut(_) if !item.notes.is_empty() => "skip",
            Action::LeaveOut(reason) => {
                let kind = item.id.kind.as_str();
                // Nobody expects Events to be restored, so they need no explanation.
                let is_event = kind == "Event" && !item.id.is_custom();
                let reason = if is_event { "" } else { reason.as_str() };
                *reasons.entry(reason).or_default().entry(kind).or_default() += 1;
                continue;
            }
        };
        // Without a time, the next run would take the last deletion, which can be that of an empty successor.
        let again = "run this command again";
        let notes = item.notes.join("; ");
        let notes = match at {
            Some(at) => {
                let at = ShellCommand::fragment().option("--at", at);
                notes.replace(again, &format!("{again} with {at}"))
            }
            None => notes,
        };
        let notes = output::one_line(&notes);
        let namespace = match item.id.namespace.as_str() {
            "" => "-".into(),
            namespace => output::one_line(namespace),
        };
        rows.push([
            what.to_string(),
            namespace,
            output::one_line(&item.id.to_string()),
            notes,
        ]);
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

/// Such as `1 Event`, `2 Ingresses` or `3 NetworkPolicies`.
pub(super) fn counted_kind(count: usize, kind: &str) -> String {
    let ends_with = |endings: &[&str]| endings.iter().any(|ending| kind.ends_with(ending));
    let (stem, ending) = match kind.strip_suffix('y') {
        _ if count == 1 => (kind, ""),
        Some(stem) if !ends_with(&["ay", "ey", "oy"]) => (stem, "ies"),
        _ if ends_with(&["ss", "us", "is", "x", "ch", "sh"]) => (kind, "es"),
        // Already plural, such as Endpoints.
        _ if kind.ends_with('s') => (kind, ""),
        _ => (kind, "s"),
    };
    format!("{count} {stem}{ending}")
}

pub(super) fn report(outcome: &Outcome) {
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

/// The plan for tired people.
pub(super) fn summary(plan: &Plan) -> String {
    let count = |is: &dyn Fn(&Item) -> bool| plan.items.iter().filter(|item| is(item)).count();
    let parts = [
        (count(&|item| item.action == Action::Create), "to create"),
        (
            count(&|item| matches!(item.action, Action::Overwrite | Action::Patch(_))),
            "to update",
        ),
        (count(&|item| item.is_empty_volume), "with an empty volume"),
        (
            count(&|item| matches!(item.action, Action::LeaveOut(_)) && !item.notes.is_empty()),
            "requiring manual action (see the notes)",
        ),
    ];
    let parts = parts.iter().filter(|(count, _)| *count > 0);
    let parts: Vec<_> = parts
        .map(|(count, what)| format!("{count} {what}"))
        .collect();
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_pluralized() {
        for (count, kind, text) in [
            (1, "Event", "1 Event"),
            (30, "Event", "30 Events"),
            (2, "Ingress", "2 Ingresses"),
            (2, "NetworkPolicy", "2 NetworkPolicies"),
            (2, "Gateway", "2 Gateways"),
            (2, "Endpoints", "2 Endpoints"),
        ] {
            assert_eq!(counted_kind(count, kind), text);
        }
    }
}
