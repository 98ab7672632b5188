//! Diagnoses a node's etcd and recommends the next command, since the wrong one can lose data.
//!
//! [`advise`] is a pure function of [`DiagnosisInputs`].

mod corrupt_alarm;
mod quorum_loss;
#[cfg(test)]
mod tests;
mod types;
mod unfinished_operation;

pub use types::{
    BestLocalBackup, CorruptAlarm, DataDirState, DiagnosedSituation, DiagnosisInputs,
    LocalMemberState, PeerState, ProbedPeer, RecoveryAdvice, UnfinishedOperation,
};
pub use unfinished_operation::stale_data_warning;

use crate::instructions::cluster_restore::{COMMAND, fence_command, join_command};
use quorum_loss::{
    NEWEST_FLAG, describe_quorum_loss, fence_and_restore_commands, peer_names_in_state,
};
use restore::recovery_options::ranking::best_recovery_option;
use unfinished_operation::{is_newest_data_suspect, unfinished_advice};

/// The revision of an etcd that has never been written to.
const EMPTY_REVISION: i64 = 1;

/// Returns whether the advice depends on the recovery options, which are slow to validate.
#[must_use]
pub fn needs_options(inputs: &DiagnosisInputs) -> bool {
    match advise(inputs).situation {
        DiagnosedSituation::DataLost
        | DiagnosedSituation::QuorumLost
        | DiagnosedSituation::NothingHere => true,
        DiagnosedSituation::StoodDown => {
            !is_newest_data_suspect(inputs)
                && peer_names_in_state(inputs, PeerState::Quorum).is_empty()
        }
        DiagnosedSituation::Unfinished
        | DiagnosedSituation::Healthy
        | DiagnosedSituation::Corrupt
        | DiagnosedSituation::TwoClusters
        | DiagnosedSituation::MemberLost
        | DiagnosedSituation::Unknown => false,
    }
}

#[must_use]
pub fn advise(inputs: &DiagnosisInputs) -> RecoveryAdvice {
    if let Some(unfinished) = &inputs.unfinished {
        return unfinished_advice(inputs, unfinished);
    }
    let serious = split_brain_advice(inputs).or_else(|| corrupt_alarm::advise(inputs));
    if let Some(advice) = serious.or_else(|| data_loss_advice(inputs)) {
        return advice;
    }
    if let LocalMemberState::Quorum { learner, revision } = inputs.member {
        let mut text = if revision <= EMPTY_REVISION && inputs.backup.is_none() {
            "etcd is responding on this node, but its database is empty. This node has \
                 no backup to compare against, so data loss cannot be ruled out. If etcd \
                 previously held data, stop all writes and copy a backup to this node (for \
                 example with `etcd-lifeboat offsite fetch`). Then run `etcd-lifeboat \
                 cluster-restore` again."
        } else {
            "etcd is responding on this node and the cluster has quorum. No restore is needed."
        }
        .to_string();
        if learner {
            text += " This member is a learner and cannot vote yet.";
        }
        if inputs.serves_older_data
            && let Some(backup) = &inputs.backup
        {
            text += &format!(
                " etcd appears to have been restored to an earlier state. Its revision is \
                 lower than that of backup {}, which was taken from this cluster.",
                backup.name
            );
        }
        text += " If Kubernetes objects were deleted or changed by mistake, you can restore them \
         individually. For a preview, run `kubectl lifeboat restore namespace/NAME` on your \
         workstation. Rolling back the whole cluster discards every change made since the \
         backup, so do it only if the damage is cluster-wide. To roll back, take a backup \
         of the current state and fence every node with --stand-down (this node last). Then \
         restore an older backup on this node.";
        return RecoveryAdvice::new(DiagnosedSituation::Healthy, text, Vec::new());
    }
    if let LocalMemberState::Unknown { problem } = &inputs.member {
        return RecoveryAdvice {
            situation: DiagnosedSituation::Unknown,
            text: format!(
                "etcd is responding on this node, but its quorum status cannot be \
                 determined: {problem}. Resolve this error before restoring on this node. \
                 If etcd requires authentication, pass --user."
            ),
            next: Vec::new(),
        };
    }
    let with_quorum: Vec<_> = peer_names_in_state(inputs, PeerState::Quorum);
    if !with_quorum.is_empty() {
        return RecoveryAdvice {
            situation: DiagnosedSituation::MemberLost,
            text: format!(
                "The cluster has quorum (reported by {}), but the etcd member on this node \
                 is unhealthy. Do not restore a backup: doing so would create a second \
                 cluster. Repair etcd on this node, or use --join to rejoin the cluster and \
                 resync from the other members.",
                with_quorum.join(", ")
            ),
            next: vec![join_command()],
        };
    }
    let Some(best) = best_recovery_option(&inputs.options) else {
        return RecoveryAdvice {
            situation: DiagnosedSituation::NothingHere,
            text: "No reachable member has quorum, and this node has no usable data or backup to \
             restore from. Check the other nodes by running `etcd-lifeboat cluster-restore` \
             on each one, or copy a backup to this node. If you have off-site backups, use \
             the following command to restore the most recent data from them."
                .into(),
            next: vec![format!(
                "{COMMAND} 's3://BUCKET/PREFIX#NODE' {NEWEST_FLAG} --offsite-key FILE"
            )],
        };
    };
    RecoveryAdvice {
        situation: DiagnosedSituation::QuorumLost,
        text: describe_quorum_loss(inputs, best),
        next: fence_and_restore_commands(inputs, NEWEST_FLAG),
    }
}

/// Detects split brain: members left out of a restore can revive the old cluster if they start
/// together.
fn split_brain_advice(inputs: &DiagnosisInputs) -> Option<RecoveryAdvice> {
    let LocalMemberState::Quorum { revision, .. } = inputs.member else {
        return None;
    };
    let others = inputs.in_other_cluster.join(", ");
    (!others.is_empty()).then(|| RecoveryAdvice {
        situation: DiagnosedSituation::TwoClusters,
        text: format!(
            "Split brain detected: two separate etcd clusters are running, and their data is \
             diverging. This node's cluster is at revision {revision}; the other cluster \
             includes {others}. Decide which cluster to keep (after a recent restore, keep the \
             restored one). Immediately fence every node outside that cluster with \
             --stand-down, then rejoin those nodes. Changes made only in the discarded cluster \
             will be lost. If you moved the other nodes to a separate cluster on purpose, no \
             action is needed."
        ),
        next: vec![
            format!(
                "on each node outside the cluster you are keeping: {}",
                fence_command()
            ),
            format!("then, on the same nodes, one at a time: {}", join_command()),
        ],
    })
}

/// Detects a member that restarted with a wiped data directory. With the manifest from `kubeadm
/// init`, it even has the same cluster ID as before.
fn data_loss_advice(inputs: &DiagnosisInputs) -> Option<RecoveryAdvice> {
    let LocalMemberState::Quorum { revision, .. } = inputs.member else {
        return None;
    };
    let backup = inputs.backup.as_ref()?;
    if revision >= backup.revision || inputs.serves_older_data {
        return None;
    }
    let mut next = vec![fence_command()];
    match best_recovery_option(&inputs.options) {
        Some(_) => next.extend(fence_and_restore_commands(inputs, NEWEST_FLAG)),
        None => next.push(COMMAND.into()),
    }
    Some(RecoveryAdvice {
        situation: DiagnosedSituation::DataLost,
        text: format!(
            "etcd on this node is at revision {revision}, but a verified backup is at revision \
             {}. Revisions never decrease, so the data directory was probably wiped and etcd \
             started with an empty database. Fence this node with --stand-down immediately; \
             otherwise, Kubernetes may treat running pods and other resources as orphaned and \
             delete them.",
            backup.revision
        ),
        next,
    })
}
