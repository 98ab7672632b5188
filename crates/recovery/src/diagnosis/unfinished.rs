//! Advises on a node with an unfinished recovery operation.

use super::facts::{
    Advice, DiskState, MemberState, NodeFacts, PeerFacts, PeerState, Situation, Unfinished,
};
use super::without_quorum::{NEWEST, best_option, names, next_without_quorum};
use crate::instructions::cluster_restore;
use crate::instructions::cluster_restore::COMMAND;
use crate::journal::rollback_action::WayBack;
use crate::journal::{Operation, Step};
use restore::options::ranking::best;
use text::shell::ShellCommand;

pub(super) fn go_on(facts: &NodeFacts, unfinished: &Unfinished) -> Advice {
    let begun = unfinished.operation.name();
    let undo = undo(facts, unfinished);
    let if_restored = match (unfinished.operation, unfinished.way_back) {
        (Operation::Restore | Operation::RestoreFromDisk, WayBack::OldMember) => {
            " If another node has been restored in the meantime, do not resume or roll back \
             here, because that could create a second cluster. Instead, run `etcd-lifeboat \
             cluster-restore --stand-down` on this node, followed by `etcd-lifeboat \
             cluster-restore --join`."
        }
        _ => "",
    };
    let (text, next) = match (unfinished.operation, unfinished.next) {
        _ if unfinished.is_undone => (
            format!(
                "The rollback of a {begun} operation on this node did not complete.{if_restored}"
            ),
            vec![undo],
        ),
        (Operation::StandDown, Step::Done) => return is_stood_down(facts, unfinished),
        (_, Step::StartApiServer | Step::Continue) => after_etcd_served(facts, unfinished),
        (_, step) => {
            let mut text = format!(
                "A {begun} operation was started on this node but did not complete. The \
                 next step is {}.{if_restored}",
                step.name()
            );
            let mut next = vec![format!("{COMMAND} --resume")];
            match unfinished.way_back {
                WayBack::Closed => text += " The operation can no longer be rolled back.",
                WayBack::GiveUp => {
                    text += " etcd has already been started with the restored data, so this node \
                     cannot return to its previous data. If etcd cannot serve the restored \
                     data, abandon the restore with --rollback. This leaves the node fenced \
                     (as with --stand-down) and ready for another restore.";
                    next.push(undo);
                }
                WayBack::Forget | WayBack::OldMember | WayBack::StandDown => next.push(undo),
            }
            (text, next)
        }
    };
    Advice {
        situation: Situation::Unfinished,
        text,
        next,
    }
}

/// Returns the rollback command. To restart the old member, the user must confirm that no other
/// node was restored.
fn undo(facts: &NodeFacts, unfinished: &Unfinished) -> String {
    let is_silent =
        |peer: &PeerFacts| matches!(peer.state, PeerState::Unreachable | PeerState::Stopped);
    // Use a placeholder, because only the user can know these names.
    let needs_names =
        matches!(unfinished.way_back, WayBack::OldMember) && facts.peers.iter().any(is_silent);
    ShellCommand::new(COMMAND)
        .flag("--rollback")
        .flag_if(needs_names, "--without MEMBERS-THAT-WERE-NOT-RESTORED")
        .into()
}

/// Returns a warning if the data on disk is older than the backup, which suggests a reset.
#[must_use]
pub fn older_than_backup(facts: &NodeFacts) -> Option<String> {
    let (DiskState::Readable { revision, .. }, Some(backup)) = (&facts.disk, &facts.backup) else {
        return None;
    };
    (*revision < backup.revision).then(|| {
        format!(
            "This node's previous data is older than backup {} (revision {}), so etcd was \
             probably wiped. The previous data is at revision {revision} at most. Restore the \
             backup instead of using --rollback. Otherwise, Kubernetes may treat running pods \
             and other resources as orphaned and delete them. ",
            backup.name, backup.revision
        )
    })
}

/// Advises on a node whose new member has already served the cluster's data. Any later operation
/// treats that member as the node's own.
fn after_etcd_served(facts: &NodeFacts, unfinished: &Unfinished) -> (String, Vec<String>) {
    let answers = !matches!(facts.member, MemberState::Silent { .. });
    let (mut text, go_on) = match unfinished.next {
        Step::Continue if answers => (
            String::from(
                "etcd and the API server have been started. The controller manager and \
                 scheduler on this node are still stopped so that you can inspect the \
                 cluster. When you are ready, start them with --continue.",
            ),
            "--continue",
        ),
        Step::Continue => (
            String::from(
                "The controller manager and scheduler on this node are still stopped so \
                 that you can inspect the cluster. You can start them with --continue.",
            ),
            "--continue",
        ),
        step => (
            format!(
                "A {} operation was started on this node but did not complete. The next step is {}.",
                unfinished.operation.name(),
                step.name()
            ),
            "--resume",
        ),
    };
    if !answers {
        text += " However, etcd is no longer responding. Check the etcd logs and fix the problem first.";
    }
    text += " If you cannot proceed or the restored data is incorrect, fence this node with \
     --stand-down. You can then start another restore or rejoin the cluster.";
    (
        text,
        vec![
            ShellCommand::new(COMMAND).flag(go_on).into(),
            cluster_restore::stand_down(),
        ],
    )
}

/// Returns whether the node was fenced while etcd was healthy, which suggests unwanted data.
pub(super) fn suspects_data(facts: &NodeFacts) -> bool {
    let had_alarm = matches!(facts.disk, DiskState::Readable { corrupt: true, .. });
    !had_alarm && facts.unfinished.as_ref().is_some_and(|one| one.had_quorum)
}

fn is_stood_down(facts: &NodeFacts, unfinished: &Unfinished) -> Advice {
    let mut next = Vec::new();
    let mut text =
        "This node is fenced (see --stand-down). Its control plane is stopped and its etcd \
         data has been moved aside."
            .to_string();
    let with_quorum = names(facts, PeerState::Quorum);
    if with_quorum.is_empty() {
        text += " No reachable member has quorum. Restore etcd on one node first (this one or \
         another), then rejoin the remaining nodes.";
        if suspects_data(facts) {
            text += " The cluster still had quorum when this node was fenced. If you are trying \
             to undo an unwanted change, choose a backup taken before that change. The most \
             recent backup and this node's previous data probably include the change.";
            next.push("etcd-lifeboat list".into());
            next.extend(next_without_quorum(facts, "BACKUP-NAME"));
        } else if let Some(best) = best(&facts.options) {
            text += &best_option(facts, best);
            next.extend(next_without_quorum(facts, NEWEST));
        } else {
            text += " This node has no usable data or backup to restore from. To restore on this \
             node, first copy a backup to it.";
            next.extend(next_without_quorum(facts, "BACKUP-PATH"));
        }
        if unfinished.way_back == WayBack::Closed {
            text += " If you abandoned a restore on this node because etcd could not serve the \
             restored data, choose a different backup.";
        } else {
            if let Some(warning) = older_than_backup(facts) {
                text += &format!(" {}", warning.trim_end());
            }
            next.push(format!(
                "{}    # only if no node has been restored",
                undo(facts, unfinished)
            ));
        }
    } else {
        text += &format!(
            " The cluster has quorum (reported by {}), so this node can rejoin it.",
            with_quorum.join(", ")
        );
        next.push(cluster_restore::join());
    }
    Advice {
        situation: Situation::StoodDown,
        text,
        next,
    }
}
