//! Diagnoses a node's etcd and recommends the next command, since the wrong one can lose data.
//!
//! [`advise`] is a pure function of [`NodeFacts`]. `corrupt`, `unfinished` and `without_quorum`
//! each handle one kind of situation.

mod corrupt;
mod facts;
#[cfg(test)]
mod tests;
mod unfinished;
mod without_quorum;

pub use facts::{
    BackupFacts, CorruptAlarm, DataDirState, MemberState, NodeFacts, NodeSituation, PeerFacts,
    PeerState, RecoveryAdvice, UnfinishedOperation,
};
pub use unfinished::stale_data_warning;

use crate::instructions::cluster_restore;
use crate::instructions::cluster_restore::COMMAND;
use restore::options::ranking::best_recovery_option;
use unfinished::{is_newest_data_suspect, unfinished_advice};
use without_quorum::{
    NEWEST_FLAG, describe_quorum_loss, fence_and_restore_commands, peer_names_in_state,
};

/// The revision of an etcd that has never been written to.
const EMPTY_REVISION: i64 = 1;

/// Returns whether the advice depends on the recovery options, which are slow to validate.
#[must_use]
pub fn needs_options(facts: &NodeFacts) -> bool {
    match advise(facts).situation {
        NodeSituation::DataLost | NodeSituation::QuorumLost | NodeSituation::NothingHere => true,
        NodeSituation::StoodDown => {
            !is_newest_data_suspect(facts)
                && peer_names_in_state(facts, PeerState::Quorum).is_empty()
        }
        NodeSituation::Unfinished
        | NodeSituation::Healthy
        | NodeSituation::Corrupt
        | NodeSituation::TwoClusters
        | NodeSituation::MemberLost
        | NodeSituation::Unknown => false,
    }
}

#[must_use]
pub fn advise(facts: &NodeFacts) -> RecoveryAdvice {
    if let Some(unfinished) = &facts.unfinished {
        return unfinished_advice(facts, unfinished);
    }
    let serious = split_brain_advice(facts).or_else(|| corrupt::advise(facts));
    if let Some(advice) = serious.or_else(|| data_loss_advice(facts)) {
        return advice;
    }
    if let MemberState::Quorum { learner, revision } = facts.member {
        let mut text = if revision <= EMPTY_REVISION && facts.backup.is_none() {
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
        if facts.serves_older_data
            && let Some(backup) = &facts.backup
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
        return RecoveryAdvice {
            situation: NodeSituation::Healthy,
            text,
            next: Vec::new(),
        };
    }
    if let MemberState::Unknown { problem } = &facts.member {
        return RecoveryAdvice {
            situation: NodeSituation::Unknown,
            text: format!(
                "etcd is responding on this node, but its quorum status cannot be \
                 determined: {problem}. Resolve this error before restoring on this node. \
                 If etcd requires authentication, pass --user."
            ),
            next: Vec::new(),
        };
    }
    let with_quorum: Vec<_> = peer_names_in_state(facts, PeerState::Quorum);
    if !with_quorum.is_empty() {
        return RecoveryAdvice {
            situation: NodeSituation::MemberLost,
            text: format!(
                "The cluster has quorum (reported by {}), but the etcd member on this node \
                 is unhealthy. Do not restore a backup: doing so would create a second \
                 cluster. Repair etcd on this node, or use --join to rejoin the cluster and \
                 resync from the other members.",
                with_quorum.join(", ")
            ),
            next: vec![cluster_restore::join_command()],
        };
    }
    let Some(best) = best_recovery_option(&facts.options) else {
        return RecoveryAdvice {
            situation: NodeSituation::NothingHere,
            text: "No reachable member has quorum, and this node has no usable data or backup to \
             restore from. Check the other nodes by running `etcd-lifeboat cluster-restore` \
             on each one, or copy a backup to this node. If you have off-site backups, use \
             the following commands to download and restore one."
                .into(),
            next: vec![
                "etcd-lifeboat offsite fetch s3://BUCKET/PREFIX latest --node NODE \
                 --offsite-key FILE --to /var/lib/etcd-auto-backup"
                    .into(),
                format!("{COMMAND} latest"),
            ],
        };
    };
    RecoveryAdvice {
        situation: NodeSituation::QuorumLost,
        text: describe_quorum_loss(facts, best),
        next: fence_and_restore_commands(facts, NEWEST_FLAG),
    }
}

/// Detects split brain: members left out of a restore can revive the old cluster if they start
/// together.
fn split_brain_advice(facts: &NodeFacts) -> Option<RecoveryAdvice> {
    let MemberState::Quorum { revision, .. } = facts.member else {
        return None;
    };
    let others = facts.in_other_cluster.join(", ");
    (!others.is_empty()).then(|| RecoveryAdvice {
        situation: NodeSituation::TwoClusters,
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
                cluster_restore::fence_command()
            ),
            format!(
                "then, on the same nodes, one at a time: {}",
                cluster_restore::join_command()
            ),
        ],
    })
}

/// Detects a member that restarted with a wiped data directory. With the manifest from `kubeadm
/// init`, it even has the same cluster ID as before.
fn data_loss_advice(facts: &NodeFacts) -> Option<RecoveryAdvice> {
    let MemberState::Quorum { revision, .. } = facts.member else {
        return None;
    };
    let backup = facts.backup.as_ref()?;
    if revision >= backup.revision || facts.serves_older_data {
        return None;
    }
    let mut next = vec![cluster_restore::fence_command()];
    match best_recovery_option(&facts.options) {
        Some(_) => next.extend(fence_and_restore_commands(facts, NEWEST_FLAG)),
        None => next.push(COMMAND.into()),
    }
    Some(RecoveryAdvice {
        situation: NodeSituation::DataLost,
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
