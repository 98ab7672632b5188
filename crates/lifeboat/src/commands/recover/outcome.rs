//! Prints how a recovery ended, and the next step.

use super::refusal::explain;
use super::sessions::Hosts;
use super::terminal::{RUNBOOK, node_table, print_lines, recovery_point};
use crate::cli::output::{self, one_line};
use recovery::coordinator::protocol::ManagedNode;
use recovery::coordinator::{Outcome, Proposal, Report, Sessions};
use recovery::decision::Request;
use std::collections::BTreeSet;
use text::escape::printable;

/// Returns whether the command succeeded.
pub(super) fn print(report: &Report, request: &Request, hosts: &Hosts) -> bool {
    let state = if report.has_changed {
        "The recovery is unfinished. Repeat this command to resume it."
    } else {
        "No changes were made."
    };
    let outcome = match &report.outcome {
        Ok(outcome) => outcome,
        Err(failure) => {
            output::error(&format!(
                "{}: {}",
                hosts.name(failure.host),
                failure.problem
            ));
            output::note(state);
            return false;
        }
    };
    match outcome {
        Outcome::Healthy => print_healthy(report),
        Outcome::Proposed => print_lines(["This was a dry run. No changes were made."]),
        Outcome::NotConfirmed if report.has_changed => output::note(state),
        Outcome::NotConfirmed => {}
        Outcome::Paused(node) => print_lines([
            format!("Paused. Inspect the cluster through the API server on {node}."),
            "To finish, repeat this command with --continue. To restore other data, repeat it \
             with another --at or --from."
                .into(),
        ]),
        Outcome::Refused(refusal) => {
            output::print(&(node_table(&report.nodes) + "\n"));
            let explanation = explain(refusal, &report.nodes, &request.selection);
            let lines: Vec<_> = explanation
                .lines
                .iter()
                .map(|line| one_line(line))
                .collect();
            output::error(&lines.join("\n"));
            if explanation.needs_node {
                note_binary(&hosts.binaries);
            }
            output::note(state);
        }
        Outcome::Unexpected => {
            output::print(&(node_table(&report.nodes) + "\n"));
            output::error("the nodes are not in the expected state; check the etcd logs");
            output::note(state);
        }
        Outcome::Busy { node, holder } => output::error(&one_line(&format!(
            "{} is already recovering {node}; no changes were made. If that connection was lost, \
             try again in a minute",
            holder.as_deref().unwrap_or("another process")
        ))),
        Outcome::Blank(host) => output::error(&format!(
            "etcd is not set up on {}; no changes were made. If other nodes remain, recover them \
             first, without this host. Otherwise, see docs/runbooks/all-nodes-lost.md",
            hosts.name(*host)
        )),
        Outcome::Managed(nodes) => return print_managed(nodes, request, hosts),
    }
    matches!(outcome, Outcome::Healthy | Outcome::Proposed)
}

fn note_binary(paths: &[String]) {
    let paths: BTreeSet<_> = paths.iter().map(|path| one_line(path)).collect();
    let paths = Vec::from_iter(paths).join(" or ");
    output::note(&format!(
        "On the nodes, the path of `etcd-lifeboat` is {paths}"
    ));
}

fn print_healthy(report: &Report) {
    let mut names: Vec<_> = report.nodes.iter().map(|node| node.name.as_str()).collect();
    names.sort_unstable();
    let healthy = format!("etcd is healthy on {}.", names.join(", "));
    match &report.confirmed {
        Some(Proposal::Resume(plan)) if report.has_changed => {
            print_lines([format!("Restored to {}. {healthy}", recovery_point(plan))]);
            if plan.running.is_some() {
                print_lines(["To undo this, see docs/runbooks/roll-back.md#undo-a-rollback"]);
            }
            let gone = plan
                .without
                .iter()
                .filter(|name| !names.contains(&name.as_str()));
            let gone: Vec<_> = gone.map(String::as_str).collect();
            if !gone.is_empty() {
                print_lines([format!(
                    "Keep {} powered off. To bring one back, start only that node and repeat this \
                     command with its host, and without --at or --from.",
                    gone.join(", ")
                )]);
            }
            print_lines([format!(
                "Next, restart etcd's clients, such as the kubelets on worker nodes and your \
                 operators: {RUNBOOK}#restart-clients"
            )]);
        }
        _ if report.has_changed => print_lines([healthy]),
        _ => {
            output::print(&(node_table(&report.nodes) + "\n"));
            print_lines([if report.nodes.iter().any(|node| node.backup.is_some()) {
                "etcd is healthy, so no restore is needed. No changes were made."
            } else {
                "etcd is healthy, but no node has a backup to show that it still has your data. \
                 If your backups are elsewhere, pass --backup-dir. No changes were made."
            }]);
        }
    }
}

/// Relays the steps of one node, because the platform's own tools must do the restore.
fn print_managed(nodes: &[(usize, ManagedNode)], request: &Request, hosts: &Hosts) -> bool {
    let rows = nodes.iter().map(|(host, node)| {
        let state = if node.has_quorum {
            "has quorum"
        } else {
            "no quorum"
        };
        let revision = node.revision.map(|revision| format!("revision {revision}"));
        [hosts.name(*host), state.into(), output::or_dash(revision)]
    });
    output::print(&(output::table(["HOST", "ETCD", "BEST DATA"], rows) + "\n"));
    if nodes.len() < hosts.count() {
        output::error("the hosts run different platforms. List only the nodes of one cluster");
        return false;
    }
    let selection = &request.selection;
    // A node that repairs only its own member has seen the others' quorum.
    let has_quorum = nodes
        .iter()
        .any(|(_, node)| node.has_quorum || node.is_member_lost);
    let shown: Vec<_> = if has_quorum && !selection.is_specific() {
        if nodes.iter().all(|(_, node)| node.has_quorum) {
            print_lines(["etcd has quorum on every host, so no restore is needed."]);
            return true;
        }
        print_lines(["The cluster has quorum. Do not restore it; repair only the failed members."]);
        nodes
            .iter()
            .filter(|(_, node)| node.is_member_lost)
            .collect()
    } else {
        let is_selected = |host: usize| {
            let name = hosts.name(host);
            (selection.node.as_deref()).is_none_or(|node| name.rsplit('@').next() == Some(node))
        };
        let selected = nodes.iter().rev().filter(|(host, _)| is_selected(*host));
        let Some(best) = selected.max_by_key(|(_, node)| node.revision) else {
            output::error("on this platform, the node in --from must be one of the hosts");
            return false;
        };
        vec![best]
    };
    for (host, node) in shown {
        output::print(&printable(&format!(
            "On {}: {}\n",
            hosts.name(*host),
            node.steps
        )));
    }
    note_binary(&hosts.binaries);
    false
}
