//! A plan, and what was done, for people.

use super::apply::Outcome;
use crate::cli::output;
use crate::commands::objects::print::local;
use jiff::Timestamp;
use kubernetes_objects::put_back::{Action, Item, Plan};
use shell_command::ShellCommand;
use std::collections::BTreeMap;

/// The plan for people: what happens, and why the rest stays out.
pub(super) fn shown(plan: &Plan, at: Option<Timestamp>) -> String {
    let mut text = String::new();
    if let Some(at) = at {
        text += &format!("The objects as they were at {}:\n", local(at));
    }
    let mut reasons: BTreeMap<&str, usize> = BTreeMap::new();
    let mut rows = Vec::new();
    for item in &plan.items {
        let what = match &item.action {
            Action::Create => "create",
            Action::Overwrite => "overwrite",
            Action::Patch(_) => "change",
            // Its notes say what a person can do.
            Action::LeaveOut(_) if !item.notes.is_empty() => "leave out",
            Action::LeaveOut(reason) => {
                *reasons.entry(reason).or_default() += 1;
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
        text += &output::table(["DO", "NAMESPACE", "OBJECT", "NOTE"], rows);
    }
    for (reason, count) in reasons {
        text += &format!("leave out {count}: {reason}\n");
    }
    text
}

pub(super) fn report(outcome: &Outcome) {
    output::print(&format!(
        "created {}, changed {}\n",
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
            "to change",
        ),
        (count(&|item| item.is_empty_volume), "with an EMPTY volume"),
        (
            count(&|item| matches!(item.action, Action::LeaveOut(_)) && !item.notes.is_empty()),
            "waiting for you: see their notes",
        ),
    ];
    let parts = parts.iter().filter(|(count, _)| *count > 0);
    let parts: Vec<_> = parts
        .map(|(count, what)| format!("{count} {what}"))
        .collect();
    parts.join(", ")
}
