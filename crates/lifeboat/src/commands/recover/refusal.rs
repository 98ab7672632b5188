//! Explains why `recover` cannot go on, and what to do instead.

use super::terminal::recovery_point;
use recovery::decision::facts::NodeFacts;
use recovery::decision::{Refusal, is_reset};
use recovery::instructions::cluster_restore::{COMMAND, fence_command};
use recovery::journal::plan::Selection;
use text::shell::ShellCommand;

pub(super) struct Explanation {
    pub(super) lines: Vec<String>,
    /// Whether the user has to run `etcd-lifeboat` on a node.
    pub(super) needs_node: bool,
}

fn from_flag(node: &str) -> ShellCommand {
    ShellCommand::fragment().option("--from", node)
}

pub(super) fn explain(
    refusal: &Refusal,
    nodes: &[NodeFacts],
    selection: &Selection,
) -> Explanation {
    let mut lines = vec![summary(refusal, selection)];
    for node in nodes {
        let detail = match refusal {
            Refusal::DataIntact(_) | Refusal::RestoredClusterDown(_) => node.etcd_error.as_ref(),
            Refusal::NothingToRestore => node.options.as_ref().and_then(|one| one.problem.as_ref()),
            _ => None,
        };
        lines.extend(detail.map(|detail| format!("  {}: {detail}", node.name)));
    }
    let reset = nodes.iter().filter(|node| is_reset(nodes, node));
    let reset: Vec<_> = reset.map(|node| node.name.as_str()).collect();
    if !reset.is_empty() {
        lines.push(format!(
            "The empty cluster on {} is still running, and its controllers may delete real \
             resources. If you cannot recover right away, run `{}` there.",
            reset.join(", "),
            fence_command()
        ));
    }
    let needs_node = !reset.is_empty()
        || matches!(
            refusal,
            Refusal::CorruptAlarm(_)
                | Refusal::TwoClusters(_)
                | Refusal::Disputed { .. }
                | Refusal::Unverifiable(_)
                | Refusal::Unfinished(_)
                | Refusal::RollbackInProgress(_)
        );
    Explanation { lines, needs_node }
}

fn summary(refusal: &Refusal, selection: &Selection) -> String {
    match refusal {
        Refusal::Duplicate(node) => {
            format!("two of the hosts are both member {node}. List each node once")
        }
        Refusal::DifferentCas(one, other) => {
            format!("{one} and {other} have different etcd CAs. List only the nodes of one cluster")
        }
        Refusal::Unrelated(one, other) => format!(
            "{one} and {other} have no member in common. List only the nodes of one cluster"
        ),
        Refusal::UnknownQuorum { node, problem } => format!(
            "cannot determine whether etcd on {node} has quorum: {problem}. If etcd requires \
             authentication, check --user"
        ),
        Refusal::CorruptAlarm(node) => format!(
            "etcd has a CORRUPT alarm. Run `{COMMAND}` on {node} to see how to find and replace \
             the corrupt member"
        ),
        Refusal::NoSpaceAlarm => "etcd has quorum, but rejects writes because of a NOSPACE alarm. \
             No restore is needed; see docs/runbooks/quota-exceeded.md"
            .into(),
        Refusal::Unverifiable(node) => format!(
            "the running cluster does not know {node}, and may have restarted with an empty \
             database. No node has a backup to check that; if your backups are elsewhere, pass \
             --backup-dir. If the cluster has your data, run `{COMMAND} --join` on {node}"
        ),
        Refusal::NeededForQuorum(nodes) => format!(
            "the cluster has quorum, but could lose it if these nodes were stopped: {}. Check \
             their etcd logs, and repeat this command once one of them responds",
            nodes.join(", ")
        ),
        Refusal::TwoClusters(clusters) => {
            let clusters: Vec<_> = clusters.iter().map(|names| names.join(", ")).collect();
            format!(
                "separate clusters have quorum: one on {}. Decide which to keep, run `{}` on the \
                 other nodes, and repeat this command",
                clusters.join(", and one on "),
                fence_command()
            )
        }
        Refusal::Disputed { running, node } => format!(
            "{node} has data that is missing from the cluster on {}, which may have been reset or \
             replaced by a restore. To restore that data, add `{}`. To keep the running cluster, \
             run `{COMMAND} --join --force` on {node} instead",
            running.join(", "),
            from_flag(node)
        ),
        Refusal::ConflictingPlans(nodes) => format!(
            "separate recoveries were started on {}. To start over, add --newest, --at or --from",
            nodes.join(" and ")
        ),
        Refusal::Unfinished(node) => format!(
            "{node} has an unfinished operation. If `recover` started it, repeat that command \
             with the same flags. Otherwise, run `{COMMAND}` there to finish or undo it"
        ),
        Refusal::RollbackInProgress(plan) => format!(
            "{} has been rolled back to {}. To finish the rollback, omit --newest. To undo it, \
             see docs/runbooks/roll-back.md#undo-a-rollback",
            plan.node,
            recovery_point(plan)
        ),
        Refusal::RestoredClusterDown(node) => format!(
            "{node} has been restored, but is no longer serving. Repair etcd there and repeat \
             this command, or repeat it without --at and --from to recover from this failure"
        ),
        Refusal::Partitioned(node) => format!(
            "the cluster has quorum, but {node} cannot reach it. Repair the network; no restore \
             is needed"
        ),
        Refusal::MembersDown { down, blocked } => format!(
            "the cluster has quorum, so no restore is needed{}. These members are down and not \
             among the hosts: {}. Add their hosts, or see \
             docs/runbooks/replace-member.md#replace-a-destroyed-machine",
            if blocked.is_empty() {
                ""
            } else {
                ", but etcd adds no member while another is down"
            },
            down.join(", ")
        ),
        Refusal::NotRunning { node, components } => format!(
            "etcd is healthy, so no restore is needed, but {node} is not running {}. Check the \
             kubelet and the logs there, then repeat this command",
            components.join(", ")
        ),
        Refusal::Unreachable(members) => format!(
            "the state of {} is unknown. Add the missing hosts. Only if they are powered off or \
             destroyed, add `{}`",
            members.join(", "),
            ShellCommand::fragment().option("--without", members.join(","))
        ),
        Refusal::NotGone(member) => format!(
            "{member} is listed in --without, but it is not gone. List it only as a host, so \
             that it can be fenced"
        ),
        Refusal::DataIntact(members) => format!(
            "{} can regain quorum without losing data. Restart etcd or repair the network first. \
             If that fails, add --newest to restore the most recent data",
            members.join(", ")
        ),
        Refusal::FencedWhileHealthy(node) => format!(
            "{node} was fenced while the cluster was working, so the most recent data may be \
             unwanted. Choose the data with --at, --from or --newest"
        ),
        Refusal::NoSuchNode(node) => {
            format!("no host has a member named {node}. In --from, use a name from the NODE column")
        }
        Refusal::Ambiguous(nodes) => {
            let flags: Vec<_> = nodes
                .iter()
                .map(|node| from_flag(node).to_string())
                .collect();
            format!(
                "the nodes have data from different histories, because etcd was reset or \
                 restored. Preview each with --dry-run, and choose one: {}",
                flags.join(" or ")
            )
        }
        Refusal::Replaced(node) => format!(
            "the only remaining data predates the last restore, and may contain changes that it \
             rolled back. Choose a point in time with --at, or accept that data with `{}`",
            from_flag(node)
        ),
        Refusal::NothingToRestore if selection.is_specific() => {
            "cannot restore the requested data. Check the time, backup name and --backup-dir".into()
        }
        Refusal::NothingToRestore => "no node has the data to restore. If you have off-site \
             backups, see docs/runbooks/restore-offsite.md"
            .into(),
    }
}
