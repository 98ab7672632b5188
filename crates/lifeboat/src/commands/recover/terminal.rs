//! Shows the state of the nodes, the plan and the progress, and asks the administrator.

use crate::cli::output::{self, one_line, table, with_causes};
use crate::cli::prompt::{Confirmation, ask_yes_or_no, report_step};
use jiff::tz::TimeZone;
use recovery::coordinator::protocol::ClusterContents;
use recovery::coordinator::{Activity, Administrator, Proposal};
use recovery::decision::facts::{MemberState, NodeFacts, OtherBackup};
use recovery::decision::{Step, best_on_node, is_reset};
use recovery::journal::plan::RecoveryPlan;
use restore::format_utc_and_local;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use text::escape::counted;
use text::shell::ShellCommand;

pub(super) const RUNBOOK: &str = "docs/runbooks/quorum-loss.md";

pub(super) struct Terminal {
    pub(super) confirmation: Confirmation,
    /// The answer at the pause, if it was given in advance.
    pub(super) release: Option<bool>,
}

/// Prints lines that may contain text from the nodes.
pub(super) fn print_lines(lines: impl IntoIterator<Item = impl AsRef<str>>) {
    for line in lines {
        output::print(&format!("{}\n", one_line(line.as_ref())));
    }
}

impl Administrator for Terminal {
    fn propose(&mut self, nodes: &[NodeFacts], proposal: &Proposal, warnings: &[String]) {
        output::print(&(node_table(nodes) + "\n"));
        let pauses = self.release != Some(true);
        let (mut lines, planned) = match proposal {
            Proposal::Restore(plan) => {
                (restore_lines(nodes, plan, pauses), plan.warnings.as_slice())
            }
            Proposal::Resume(plan) => (resume_lines(nodes, plan, pauses), plan.warnings.as_slice()),
            Proposal::Rejoin(members) => (rejoin_lines(nodes, members), [].as_slice()),
        };
        let warnings: BTreeSet<_> = planned.iter().chain(warnings).collect();
        lines.extend(
            warnings
                .iter()
                .map(|warning| format!("Warning: {warning}.")),
        );
        print_lines(lines);
    }

    fn confirm(&mut self, proposal: &Proposal) -> bool {
        let (label, word) = match proposal {
            Proposal::Restore(plan) | Proposal::Resume(plan) => {
                ("the name of the node to restore", plan.node.as_str())
            }
            Proposal::Rejoin(members) => (
                "the name of a node in the plan",
                members.first().map_or("", String::as_str),
            ),
        };
        // A script that retries until it succeeds must not roll back twice.
        if self.confirmation.is_given
            && matches!(proposal, Proposal::Restore(plan) if plan.is_repeat)
        {
            output::error(
                "a recovery with these flags has already finished; no changes were made. To roll \
                 back again, omit --yes",
            );
            return false;
        }
        let message = "The control plane on each node in the plan will be restarted.";
        let confirmed = self
            .confirmation
            .confirm_word(label, &one_line(word), message);
        match &confirmed {
            Ok(()) => output::note("If this command is interrupted, run it again to resume."),
            Err(error) => output::error(&with_causes(error)),
        }
        confirmed.is_ok()
    }

    fn release(&mut self, node: &str, contents: &ClusterContents) -> bool {
        let is_complete = contents.nodes.len() as u64 == contents.node_count;
        let serving = format!(
            "{node} is serving {} and {}: {}{}.",
            counted(contents.pod_count, "pod"),
            counted(contents.node_count, "node"),
            contents.nodes.join(", "),
            if is_complete { "" } else { " and others" }
        );
        let missing =
            "Power off any node that is missing from the cluster; its pods may still use volumes.";
        if self.release == Some(true) {
            print_lines([&serving, missing]);
            return true;
        }
        let paused = "The controllers are paused, but kubelets and operators are already running.";
        print_lines(["", &serving, paused, missing]);
        let ask = || ask_yes_or_no("Start the controllers and rejoin the other nodes?");
        self.release.unwrap_or_else(ask)
    }

    fn report(&mut self, activity: Activity<'_>) {
        report_step(&match activity {
            Activity::WaitingForLock(node) => {
                format!("waiting for an earlier operation on {node} to finish")
            }
            Activity::Validating => "verifying the data and backups on the nodes".into(),
            Activity::BackingUp(node) => format!("backing up {node}"),
            Activity::BackupFailed { node, problem } => {
                format!("warning: cannot back up {node}: {problem}; continuing without a backup")
            }
            Activity::Verifying => "waiting for the control plane to become healthy".into(),
            Activity::Step(Step::Fence(nodes)) => format!("fencing {}", nodes.join(", ")),
            Activity::Step(Step::Restore { node, .. }) => format!("restoring {node}"),
            Activity::Step(Step::Resume { node, .. }) => {
                format!("resuming the operation on {node}")
            }
            Activity::Step(Step::Join { node, .. }) => format!("rejoining {node}"),
            Activity::Step(
                Step::Release(_) | Step::Wait(_) | Step::Continue(_) | Step::Finish(_),
            ) => return,
        });
    }

    fn wait(&mut self) {
        std::thread::sleep(Duration::from_secs(1));
    }
}

pub(super) fn node_table(nodes: &[NodeFacts]) -> String {
    let has_options = nodes.iter().any(|node| node.options.is_some());
    let mut rows = BTreeMap::new();
    for peer in nodes.iter().flat_map(|node| &node.peers) {
        if !nodes
            .iter()
            .any(|node| node.is_member(&peer.name, &peer.urls))
        {
            let row = rows
                .entry(&peer.name)
                .or_insert(("unknown, not connected", "-".into()));
            if peer.answers {
                row.0 = "running, not connected";
            }
        }
    }
    for node in nodes {
        rows.insert(
            &node.name,
            (describe_member(nodes, node), describe_data(nodes, node)),
        );
    }
    let columns = if has_options { 3 } else { 2 };
    let rows = rows.into_iter().map(|(name, (member, data))| {
        [one_line(name), member.into(), one_line(&data)]
            .into_iter()
            .take(columns)
    });
    table(
        ["NODE", "ETCD", "BEST DATA"].into_iter().take(columns),
        rows,
    )
}

fn describe_member(nodes: &[NodeFacts], node: &NodeFacts) -> &'static str {
    match &node.member {
        MemberState::Quorum(_) if is_reset(nodes, node) => "restarted empty",
        MemberState::Quorum(_) => "has quorum",
        MemberState::NoQuorum => "no quorum",
        MemberState::Unknown(_) => "running, quorum unknown",
        MemberState::Down if node.is_fenced() => "fenced",
        MemberState::Down if node.data.is_some() => "down",
        MemberState::Down => "down, no usable data",
    }
}

fn describe_data(nodes: &[NodeFacts], node: &NodeFacts) -> String {
    match (best_on_node(nodes, node), &node.options) {
        (Some(best), _) => format!("{}, revision {}", best.candidate.label, best.complete_to),
        (None, Some(_)) => "none".into(),
        (None, None) => "-".into(),
    }
}

pub(super) fn recovery_point(plan: &RecoveryPlan) -> String {
    let revision = plan.complete_to;
    match plan.time {
        Some(time) => format!(
            "{} (revision {revision})",
            format_utc_and_local(time, &TimeZone::system())
        ),
        None => format!("revision {revision}"),
    }
}

fn restore_lines(nodes: &[NodeFacts], plan: &RecoveryPlan, pauses: bool) -> Vec<String> {
    let others = plan.members.iter().filter(|name| **name != plan.node);
    let others: Vec<_> = others.map(String::as_str).collect();
    let can_pause = (nodes.iter()).any(|node| node.name == plan.node && node.has_controllers);
    let mut lines = vec![format!(
        "Plan: fence {}, restore {} from {}{}{}{}.",
        plan.members.join(", "),
        plan.node,
        plan.label,
        if can_pause && pauses { ", pause" } else { "" },
        if others.is_empty() { "" } else { ", rejoin " },
        others.join(", ")
    )];
    let has_reset = nodes.iter().any(|node| is_reset(nodes, node));
    lines.push(format!(
        "You lose all changes after {}{}. The existing data is kept on each node.",
        recovery_point(plan),
        if has_reset {
            ", and those in the empty cluster"
        } else {
            ""
        }
    ));
    let is_other = plan
        .running
        .as_ref()
        .is_some_and(|id| *id != plan.history.cluster_id);
    if is_other
        || nodes
            .iter()
            .any(|node| node.has_later_restore(&plan.history, plan.revision))
    {
        lines.push(
            "Warning: this data is not from the latest cluster history. You also lose every change \
             that only the latest history has, even if it was made before that time."
                .into(),
        );
    }
    let running = nodes.iter().filter_map(NodeFacts::cluster);
    let running = running.filter(|one| Some(&one.history.cluster_id) == plan.running.as_ref());
    if let Some(revision) = running.map(|cluster| cluster.revision).max() {
        lines.push(format!(
            "The cluster has quorum, at revision {revision}. Its control plane will be stopped."
        ));
    }
    if plan.is_repeat {
        lines.push(
            "Warning: a recovery with these flags has already finished. This is a new one.".into(),
        );
    }
    if !can_pause {
        lines.push(
            "This recovery cannot pause: clients act on the restored data as soon as etcd starts. \
             To inspect it first, stop any API servers and controllers now."
                .into(),
        );
    }
    if !plan.without.is_empty() {
        lines.push(format!(
            "Warning: excluded members ({}) may have newer data. If they are not powered off or \
             destroyed, you may end up with two clusters.",
            plan.without.join(", ")
        ));
    }
    lines.extend(passed_over(nodes, plan));
    lines
}

/// Describes data that the user might expect, but that the plan does not restore.
fn passed_over(nodes: &[NodeFacts], plan: &RecoveryPlan) -> Vec<String> {
    let mut lines = Vec::new();
    for node in nodes.iter().filter(|_| !plan.selection.is_specific()) {
        let newer = node.candidates().filter(|one| {
            !one.is_valid && one.revision > plan.complete_to && one.history.matches(&plan.history)
        });
        let problem = node.options.as_ref().and_then(|one| one.problem.as_ref());
        if let (Some(revision), Some(problem)) = (newer.map(|one| one.revision).max(), problem) {
            lines.push(format!(
                "Warning: {} may have reached revision {revision}, but {problem}.",
                node.name
            ));
        }
    }
    let source = nodes.iter().filter(|node| node.name == plan.node);
    let others = source.flat_map(|node| &node.other_backups);
    // The loss of an empty cluster that is still running has been announced.
    let has_reset = nodes.iter().any(|node| is_reset(nodes, node));
    let others =
        others.filter(|other| !(other.is_reset && has_reset || plan.selection.is_specific()));
    for OtherBackup {
        name, description, ..
    } in others
    {
        let flags = ShellCommand::fragment().option("--from", format!("{}:{name}", plan.node));
        lines.push(format!(
            "Another history has a backup too ({description}). To restore it instead, add {}",
            flags.flag("--newest")
        ));
    }
    lines
}

fn resume_lines(nodes: &[NodeFacts], plan: &RecoveryPlan, pauses: bool) -> Vec<String> {
    let mut source = nodes.iter().filter(|node| node.name == plan.node);
    if source.any(|node| node.operation.as_ref().is_some_and(|one| one.has_served())) {
        return vec![format!(
            "Plan: finish the earlier recovery. {} has already been restored to {}.",
            plan.node,
            recovery_point(plan)
        )];
    }
    let mut lines = restore_lines(nodes, plan, pauses);
    lines.insert(
        0,
        "An earlier recovery was interrupted, and will be resumed.".into(),
    );
    lines
}

fn rejoin_lines(nodes: &[NodeFacts], members: &[String]) -> Vec<String> {
    let (mut serving, mut failed) = (Vec::new(), Vec::new());
    for node in nodes.iter().filter(|node| members.contains(&node.name)) {
        let is_serving = node.cluster().is_some() && !is_reset(nodes, node);
        (if is_serving {
            &mut serving
        } else {
            &mut failed
        })
        .push(node.name.as_str());
    }
    let actions = [("finish the operation on", serving), ("rejoin", failed)];
    let actions = actions.iter().filter(|(_, names)| !names.is_empty());
    let actions: Vec<_> = actions
        .map(|(action, names)| format!("{action} {}", names.join(", ")))
        .collect();
    let mut lines = vec![format!(
        "Plan: {}. The cluster has quorum and loses no data. The existing data is kept on each node.",
        actions.join(", and ")
    )];
    for node in nodes.iter().filter(|node| members.contains(&node.name)) {
        if is_reset(nodes, node) {
            lines.push(format!(
                "You lose any writes to the empty cluster on {}.",
                node.name
            ));
        }
        let errors = node.etcd_error.iter();
        lines.extend(errors.map(|error| format!("etcd on {} failed with: {error}", node.name)));
    }
    lines
}
