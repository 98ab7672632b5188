//! Diagnoses a node's etcd and recommends the next command, since the wrong one can lose data.
//!
//! [`advise`] is a pure function of [`DiagnosisInputs`]. It words what [`decide`] concludes from
//! this node's facts, so it cannot contradict `recover`.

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

use crate::decision::{Decision, Refusal, Request, decide};
use crate::instructions::cluster_restore::{COMMAND, fence_command, join_command};
use quorum_loss::{
    NEWEST_FLAG, describe_quorum_loss, describe_reset_peers, fence_and_restore_commands,
    peer_names_in_state,
};
use restore::recovery_options::ranking::best_recovery_option;
use unfinished_operation::{is_newest_data_suspect, unfinished_advice};

/// The revision of an etcd that has never been written to.
const EMPTY_REVISION: i64 = 1;

/// Returns whether the advice depends on the recovery options, which are slow to validate.
#[must_use]
pub fn needs_options(inputs: &DiagnosisInputs) -> bool {
    match advise(inputs).situation {
        DiagnosedSituation::QuorumLost | DiagnosedSituation::NothingHere => true,
        DiagnosedSituation::DataLost => peer_names_in_state(inputs, PeerState::Quorum).is_empty(),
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
    let has_quorum = match decide(&[inputs.to_facts()], &Request::default()) {
        Decision::Refuse(Refusal::UnknownQuorum { problem, .. }) => {
            return unknown_advice(&problem);
        }
        Decision::Refuse(Refusal::TwoClusters(clusters)) => return split_brain_advice(&clusters),
        Decision::Refuse(Refusal::CorruptAlarm(_)) => return corrupt_alarm::advise(inputs),
        Decision::Refuse(Refusal::Disputed { running, .. }) => return disputed_advice(&running),
        Decision::Healthy
        | Decision::Rejoin { .. }
        | Decision::Refuse(
            Refusal::MembersDown { .. }
            | Refusal::Partitioned(_)
            | Refusal::NeededForQuorum(_)
            | Refusal::Unverifiable(_),
        ) => true,
        // The rest of the decision needs the facts of the other nodes.
        _ => false,
    };
    match (&inputs.member, &inputs.backup) {
        (LocalMemberState::Quorum { revision, .. }, Some(backup)) if inputs.is_reset() => {
            data_loss_advice(inputs, *revision, backup, has_quorum)
        }
        // The other cluster was reset, or is the one that a restore replaced.
        (LocalMemberState::Quorum { .. }, _) if !inputs.in_other_cluster.is_empty() => {
            split_brain_advice(&[vec![inputs.name.clone()], inputs.in_other_cluster.clone()])
        }
        (LocalMemberState::Quorum { learner, revision }, _) => {
            healthy_advice(inputs, *learner, *revision)
        }
        _ if has_quorum => member_loss_advice(inputs),
        _ => quorum_loss_advice(inputs),
    }
}

fn healthy_advice(inputs: &DiagnosisInputs, learner: bool, revision: i64) -> RecoveryAdvice {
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
    let reset = peer_names_in_state(inputs, PeerState::Reset);
    let next = reset.iter().flat_map(|name| {
        [fence_command(), join_command()].map(|command| format!("on {name}: {command}"))
    });
    RecoveryAdvice::new(
        DiagnosedSituation::Healthy,
        describe_reset_peers(inputs) + &text,
        next.collect(),
    )
}

fn unknown_advice(problem: &str) -> RecoveryAdvice {
    let text = format!(
        "etcd is responding on this node, but its quorum status cannot be determined: {problem}. \
         Resolve this error before restoring on this node. If etcd requires authentication, pass \
         --user."
    );
    RecoveryAdvice::new(DiagnosedSituation::Unknown, text, Vec::new())
}

fn disputed_advice(running: &[String]) -> RecoveryAdvice {
    let text = format!(
        "A cluster has quorum on {}, but this node has data that is missing there. That cluster \
         may have restarted with an empty database, or may be one that a restore has replaced. If \
         so, fence its nodes with --stand-down and run this command again. To keep that cluster \
         instead, rejoin this node with --join --force.",
        running.join(", ")
    );
    RecoveryAdvice::new(DiagnosedSituation::TwoClusters, text, Vec::new())
}

fn member_loss_advice(inputs: &DiagnosisInputs) -> RecoveryAdvice {
    let mut text = format!(
        "The cluster has quorum (reported by {}), but the etcd member on this node is unhealthy. \
         Do not restore a backup: doing so would create a second cluster. Repair etcd on this \
         node, or use --join to rejoin the cluster and resync from the other members.",
        peer_names_in_state(inputs, PeerState::Quorum).join(", ")
    );
    if inputs.backup.is_none() {
        text += " This node has no backup to compare that cluster with, so first check that it \
                 has your data.";
    }
    RecoveryAdvice::new(DiagnosedSituation::MemberLost, text, vec![join_command()])
}

fn quorum_loss_advice(inputs: &DiagnosisInputs) -> RecoveryAdvice {
    let Some(best) = best_recovery_option(&inputs.options) else {
        return RecoveryAdvice {
            situation: DiagnosedSituation::NothingHere,
            text: describe_reset_peers(inputs)
                + "No reachable member has quorum, and this node has no usable data or backup to \
             restore from. Check the other nodes by running `etcd-lifeboat cluster-restore` \
             on each one, or copy a backup to this node. If you have off-site backups, use \
             the following command to restore the most recent data from them.",
            next: vec![format!(
                "{COMMAND} 's3://BUCKET/PREFIX#NODE' {NEWEST_FLAG} --offsite-key FILE"
            )],
        };
    };
    RecoveryAdvice {
        situation: DiagnosedSituation::QuorumLost,
        text: describe_reset_peers(inputs) + &describe_quorum_loss(inputs, best),
        next: fence_and_restore_commands(inputs, NEWEST_FLAG),
    }
}

/// Members left out of a restore can revive the old cluster if they start together.
fn split_brain_advice(clusters: &[Vec<String>]) -> RecoveryAdvice {
    let clusters: Vec<_> = clusters.iter().map(|names| names.join(", ")).collect();
    RecoveryAdvice {
        situation: DiagnosedSituation::TwoClusters,
        text: format!(
            "Split brain detected: separate etcd clusters are running, and their data is \
             diverging. One cluster includes {}. Decide which cluster to keep (after a recent \
             restore, keep the restored one). Immediately fence every node outside that cluster \
             with --stand-down, then rejoin those nodes. Changes made only in the discarded \
             cluster will be lost. If you moved the other nodes to a separate cluster on purpose, \
             no action is needed.",
            clusters.join("; the other cluster includes ")
        ),
        next: vec![
            format!(
                "on each node outside the cluster you are keeping: {}",
                fence_command()
            ),
            format!("then, on the same nodes, one at a time: {}", join_command()),
        ],
    }
}

/// Advises on a member that restarted with a wiped data directory. With the manifest from `kubeadm
/// init`, it even has the same cluster ID as before.
fn data_loss_advice(
    inputs: &DiagnosisInputs,
    revision: i64,
    backup: &BestLocalBackup,
    others_have_quorum: bool,
) -> RecoveryAdvice {
    let evidence = if revision < backup.revision {
        format!(
            "etcd on this node is at revision {revision}, but a verified backup is at revision \
             {}. Revisions never decrease",
            backup.revision
        )
    } else {
        "The data in etcd on this node does not continue its backups".into()
    };
    let mut text = format!(
        "{evidence}, so the data directory was probably wiped and etcd started with an empty \
         database. Fence this node with --stand-down immediately; otherwise, Kubernetes may treat \
         running pods and other resources as orphaned and delete them."
    );
    let mut next = vec![fence_command()];
    if others_have_quorum {
        text += " The other members still have quorum and the data, so rejoin them afterward.";
        next.push(join_command());
    } else if best_recovery_option(&inputs.options).is_some() {
        next.extend(fence_and_restore_commands(inputs, NEWEST_FLAG));
    } else {
        next.push(COMMAND.into());
    }
    RecoveryAdvice::new(DiagnosedSituation::DataLost, text, next)
}
