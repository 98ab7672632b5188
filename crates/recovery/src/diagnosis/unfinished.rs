//! Advises on a node with an unfinished recovery operation.

use super::facts::{
    DataDirState, MemberState, NodeFacts, NodeSituation, PeerFacts, PeerState, RecoveryAdvice,
    UnfinishedOperation,
};
use super::without_quorum::{
    NEWEST_FLAG, describe_best_option, fence_and_restore_commands, peer_names_in_state,
};
use crate::instructions::cluster_restore;
use crate::instructions::cluster_restore::COMMAND;
use crate::journal::rollback_action::RollbackAction;
use crate::journal::{NodeOperation, OperationStep};
use restore::options::ranking::best_recovery_option;
use text::shell::ShellCommand;

pub(super) fn unfinished_advice(
    facts: &NodeFacts,
    unfinished: &UnfinishedOperation,
) -> RecoveryAdvice {
    let begun = unfinished.operation.name();
    let undo = rollback_command(facts, unfinished);
    let if_restored = match (unfinished.operation, unfinished.way_back) {
        (NodeOperation::Restore | NodeOperation::RestoreFromDisk, RollbackAction::OldMember) => {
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
        (NodeOperation::StandDown, OperationStep::Done) => return fenced_advice(facts, unfinished),
        (_, OperationStep::StartApiServer | OperationStep::Continue) => {
            after_etcd_served(facts, unfinished)
        }
        (_, step) => {
            let mut text = format!(
                "A {begun} operation was started on this node but did not complete. When resumed, \
                 its next step will be {}.{if_restored}",
                step.description()
            );
            let mut next = vec![format!("{COMMAND} --resume")];
            match unfinished.way_back {
                RollbackAction::Closed => text += " The operation can no longer be rolled back.",
                RollbackAction::GiveUp => {
                    text += " etcd has already been started with the restored data, so this node \
                     cannot return to its previous data. If etcd cannot serve the restored \
                     data, abandon the restore with --rollback. This leaves the node fenced \
                     (as with --stand-down) and ready for another restore.";
                    next.push(undo);
                }
                RollbackAction::Forget | RollbackAction::OldMember | RollbackAction::StandDown => {
                    next.push(undo)
                }
            }
            (text, next)
        }
    };
    RecoveryAdvice {
        situation: NodeSituation::Unfinished,
        text,
        next,
    }
}

/// Returns the rollback command. To restart the old member, the user must confirm that no other
/// node was restored.
fn rollback_command(facts: &NodeFacts, unfinished: &UnfinishedOperation) -> String {
    let is_silent =
        |peer: &PeerFacts| matches!(peer.state, PeerState::Unreachable | PeerState::Stopped);
    // Use a placeholder, because only the user can know these names.
    let needs_names = matches!(unfinished.way_back, RollbackAction::OldMember)
        && facts.peers.iter().any(is_silent);
    ShellCommand::new(COMMAND)
        .flag("--rollback")
        .flag_if(needs_names, "--without UNRESTORED-MEMBERS")
        .into()
}

/// Returns a warning if the data on disk is older than the backup, which suggests a reset.
#[must_use]
pub fn stale_data_warning(facts: &NodeFacts) -> Option<String> {
    let (DataDirState::Readable { revision, .. }, Some(backup)) = (&facts.disk, &facts.backup)
    else {
        return None;
    };
    (*revision < backup.revision).then(|| {
        format!(
            "This node's previous data (revision {revision} or lower) is older than backup {} \
             (revision {}), so etcd was probably wiped. Restore the backup instead of using \
             --rollback. Otherwise, Kubernetes may treat running pods and other resources as \
             orphaned and delete them. ",
            backup.name, backup.revision
        )
    })
}

/// Advises on a node whose new member has already served the cluster's data. Any later operation
/// treats that member as the node's own.
fn after_etcd_served(facts: &NodeFacts, unfinished: &UnfinishedOperation) -> (String, Vec<String>) {
    let answers = !matches!(facts.member, MemberState::Silent { .. });
    let (mut text, go_on) = match unfinished.next {
        OperationStep::Continue if answers => (
            String::from(
                "etcd and the API server have been started. The controller manager and \
                 scheduler on this node are still stopped so that you can inspect the \
                 cluster. When you are ready, start them with --continue.",
            ),
            "--continue",
        ),
        OperationStep::Continue => (
            String::from(
                "The controller manager and scheduler on this node are still stopped so \
                 that you can inspect the cluster. You can start them with --continue.",
            ),
            "--continue",
        ),
        step => (
            format!(
                "A {} operation was started on this node but did not complete. When resumed, its \
                 next step will be {}.",
                unfinished.operation.name(),
                step.description()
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
            cluster_restore::fence_command(),
        ],
    )
}

/// Returns whether the node was fenced while etcd was healthy, which suggests unwanted data.
pub(super) fn is_newest_data_suspect(facts: &NodeFacts) -> bool {
    let had_alarm = matches!(facts.disk, DataDirState::Readable { corrupt: true, .. });
    !had_alarm && facts.unfinished.as_ref().is_some_and(|one| one.had_quorum)
}

fn fenced_advice(facts: &NodeFacts, unfinished: &UnfinishedOperation) -> RecoveryAdvice {
    let mut next = Vec::new();
    let mut text =
        "This node is fenced (see --stand-down). Its control plane is stopped and its etcd \
         data has been moved aside."
            .to_string();
    let with_quorum = peer_names_in_state(facts, PeerState::Quorum);
    if with_quorum.is_empty() {
        text += " No reachable member has quorum. Restore etcd on one node first (this one or \
         another), then rejoin the remaining nodes.";
        if is_newest_data_suspect(facts) {
            text += " The cluster still had quorum when this node was fenced. If you are trying \
             to undo an unwanted change, choose a backup taken before that change. The most \
             recent backup and this node's previous data probably include the change.";
            next.push("etcd-lifeboat list".into());
            next.extend(fence_and_restore_commands(facts, "BACKUP-NAME"));
        } else if let Some(best) = best_recovery_option(&facts.options) {
            text += &describe_best_option(facts, best);
            next.extend(fence_and_restore_commands(facts, NEWEST_FLAG));
        } else {
            text += " This node has no usable data or backup to restore from. To restore on this \
             node, first copy a backup to it.";
            next.extend(fence_and_restore_commands(facts, "BACKUP-PATH"));
        }
        if unfinished.way_back == RollbackAction::Closed {
            text += " If you abandoned a restore on this node because etcd could not serve the \
             restored data, choose a different backup.";
        } else {
            if let Some(warning) = stale_data_warning(facts) {
                text += &format!(" {}", warning.trim_end());
            }
            next.push(format!(
                "{}    # only if no node has been restored",
                rollback_command(facts, unfinished)
            ));
        }
    } else {
        text += &format!(
            " The cluster has quorum (reported by {}), so this node can rejoin it.",
            with_quorum.join(", ")
        );
        next.push(cluster_restore::join_command());
    }
    RecoveryAdvice {
        situation: NodeSituation::StoodDown,
        text,
        next,
    }
}
