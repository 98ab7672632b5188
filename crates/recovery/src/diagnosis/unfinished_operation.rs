//! Advises on a node with an unfinished recovery operation.

use super::quorum_loss::{
    NEWEST_FLAG, describe_best_option, describe_reset_peers, fence_and_restore_commands,
    peer_names_in_state,
};
use super::types::{
    DataDirState, DiagnosedSituation, DiagnosisInputs, LocalMemberState, PeerState, ProbedPeer,
    RecoveryAdvice, UnfinishedOperation,
};
use crate::instructions::cluster_restore::{COMMAND, fence_command, join_command};
use crate::journal::rollback_action::RollbackAction;
use crate::journal::{OperationStep, RecoveryOperation};
use restore::recovery_options::ranking::best_recovery_option;
use text::shell::ShellCommand;

pub(super) fn unfinished_advice(
    inputs: &DiagnosisInputs,
    unfinished: &UnfinishedOperation,
) -> RecoveryAdvice {
    let mut advice = manual_advice(inputs, unfinished);
    advice.text.insert_str(0, &describe_reset_peers(inputs));
    if unfinished.is_planned {
        advice.text.insert_str(
            0,
            "A `recover` command has not finished on this node. Run the same command again to \
             finish it, or proceed manually as follows. ",
        );
    }
    advice
}

fn manual_advice(inputs: &DiagnosisInputs, unfinished: &UnfinishedOperation) -> RecoveryAdvice {
    let operation = unfinished.operation.name();
    let undo = rollback_command(inputs, unfinished);
    let if_restored = match (unfinished.operation, unfinished.way_back) {
        (
            RecoveryOperation::Restore | RecoveryOperation::RestoreFromDisk,
            RollbackAction::RestartOldMember,
        ) => {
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
                "The rollback of a {operation} operation on this node did not complete.{if_restored}"
            ),
            vec![undo],
        ),
        (RecoveryOperation::StandDown, OperationStep::Done) => {
            return fenced_advice(inputs, unfinished);
        }
        (_, OperationStep::StartApiServer | OperationStep::Continue) => {
            after_etcd_served(inputs, unfinished)
        }
        (_, step) => {
            let mut text = format!(
                "A {operation} operation was started on this node but did not complete. When resumed, \
                 its next step will be {}.{if_restored}",
                step.description()
            );
            let mut next = vec![format!("{COMMAND} --resume")];
            match unfinished.way_back {
                RollbackAction::Unavailable => {
                    text += " The operation can no longer be rolled back."
                }
                RollbackAction::Abandon => {
                    text += " etcd has already been started with the restored data, so this node \
                     cannot return to its previous data. If etcd cannot serve the restored \
                     data, abandon the restore with --rollback. This leaves the node fenced \
                     (as with --stand-down) and ready for another restore.";
                    next.push(undo);
                }
                RollbackAction::Discard
                | RollbackAction::RestartOldMember
                | RollbackAction::Fence => next.push(undo),
            }
            (text, next)
        }
    };
    RecoveryAdvice::new(DiagnosedSituation::Unfinished, text, next)
}

/// Returns the rollback command. To restart the old member, the user must confirm that no other
/// node was restored.
fn rollback_command(inputs: &DiagnosisInputs, unfinished: &UnfinishedOperation) -> String {
    let is_silent =
        |peer: &ProbedPeer| matches!(peer.state, PeerState::Unreachable | PeerState::Stopped);
    // Use a placeholder, because only the user can know these names.
    let needs_names = matches!(unfinished.way_back, RollbackAction::RestartOldMember)
        && inputs.peers.iter().any(is_silent);
    ShellCommand::new(COMMAND)
        .flag("--rollback")
        .flag_if(needs_names, "--without UNRESTORED-MEMBERS")
        .into()
}

/// Returns a warning if the data on disk is older than the backup, which suggests a reset.
#[must_use]
pub fn stale_data_warning(inputs: &DiagnosisInputs) -> Option<String> {
    let (DataDirState::Readable { revision, .. }, Some(backup)) = (&inputs.disk, &inputs.backup)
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
fn after_etcd_served(
    inputs: &DiagnosisInputs,
    unfinished: &UnfinishedOperation,
) -> (String, Vec<String>) {
    let responds = !matches!(inputs.member, LocalMemberState::Silent { .. });
    let (mut text, flag) = match unfinished.next {
        OperationStep::Continue if responds => (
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
    if !responds {
        text += " However, etcd is no longer responding. Check the etcd logs and fix the problem first.";
    }
    text += " If you cannot proceed or the restored data is incorrect, fence this node with \
     --stand-down. You can then start another restore or rejoin the cluster.";
    let proceed = ShellCommand::new(COMMAND).flag(flag);
    (text, vec![proceed.into(), fence_command()])
}

/// Returns whether the node was fenced while etcd was healthy, which suggests unwanted data.
pub(super) fn is_newest_data_suspect(inputs: &DiagnosisInputs) -> bool {
    let had_alarm = matches!(inputs.disk, DataDirState::Readable { corrupt: true, .. });
    let fence = inputs.unfinished.as_ref();
    !had_alarm && fence.is_some_and(|fence| fence.had_quorum)
}

fn fenced_advice(inputs: &DiagnosisInputs, unfinished: &UnfinishedOperation) -> RecoveryAdvice {
    let mut next = Vec::new();
    let mut text =
        "This node is fenced (see --stand-down). Its control plane is stopped and its etcd \
         data has been moved aside."
            .to_string();
    let with_quorum = peer_names_in_state(inputs, PeerState::Quorum);
    if with_quorum.is_empty() {
        text += " No reachable member has quorum. Restore etcd on one node first (this one or \
         another), then rejoin the remaining nodes.";
        if is_newest_data_suspect(inputs) {
            text += " The cluster still had quorum when this node was fenced. If you are trying \
             to undo an unwanted change, choose a backup taken before that change. The most \
             recent backup and this node's previous data probably include the change.";
            next.push("etcd-lifeboat list".into());
            next.extend(fence_and_restore_commands(inputs, "BACKUP-NAME"));
        } else if let Some(best) = best_recovery_option(&inputs.options) {
            text += &describe_best_option(inputs, best);
            next.extend(fence_and_restore_commands(inputs, NEWEST_FLAG));
        } else {
            text += " This node has no usable data or backup to restore from. To restore on this \
             node, first copy a backup to it.";
            next.extend(fence_and_restore_commands(inputs, "BACKUP-PATH"));
        }
        if unfinished.way_back == RollbackAction::Unavailable {
            text += " If you abandoned a restore on this node because etcd could not serve the \
             restored data, choose a different backup.";
        } else {
            if let Some(warning) = stale_data_warning(inputs) {
                text += &format!(" {}", warning.trim_end());
            }
            next.push(format!(
                "{}    # only if no node has been restored",
                rollback_command(inputs, unfinished)
            ));
        }
    } else {
        text += &format!(
            " The cluster has quorum (reported by {}), so this node can rejoin it.",
            with_quorum.join(", ")
        );
        next.push(join_command());
    }
    RecoveryAdvice::new(DiagnosedSituation::StoodDown, text, next)
}
