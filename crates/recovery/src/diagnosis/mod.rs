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
    Advice, BackupFacts, CorruptAlarm, DiskState, MemberState, NodeFacts, PeerFacts, PeerState,
    Situation, Unfinished,
};
pub use unfinished::older_than_backup;

use crate::instructions::cluster_restore;
use crate::instructions::cluster_restore::COMMAND;
use restore::options::ranking::best;
use unfinished::{go_on, suspects_data};
use without_quorum::{NEWEST, names, next_without_quorum, quorum_lost};

/// The revision of an etcd that has never been written to.
const EMPTY: i64 = 1;

/// Returns whether the advice depends on the recovery options, which are slow to validate.
#[must_use]
pub fn needs_options(facts: &NodeFacts) -> bool {
    match advise(facts).situation {
        Situation::DataLost | Situation::QuorumLost | Situation::NothingHere => true,
        Situation::StoodDown => !suspects_data(facts) && names(facts, PeerState::Quorum).is_empty(),
        Situation::Unfinished
        | Situation::Healthy
        | Situation::Corrupt
        | Situation::TwoClusters
        | Situation::MemberLost
        | Situation::Unknown => false,
    }
}

/// Classifies the node's situation and recommends the next steps.
#[must_use]
pub fn advise(facts: &NodeFacts) -> Advice {
    if let Some(unfinished) = &facts.unfinished {
        return go_on(facts, unfinished);
    }
    let serious = two_clusters(facts).or_else(|| corrupt::advise(facts));
    if let Some(advice) = serious.or_else(|| began_again(facts)) {
        return advice;
    }
    if let MemberState::Quorum { learner, revision } = facts.member {
        let mut text = match revision <= EMPTY && facts.backup.is_none() {
            true => {
                "etcd is responding on this node, but its database is empty. This node has \
                 no backup to compare against, so data loss cannot be ruled out. If etcd \
                 previously held data, stop all writes and copy a backup to this node (for \
                 example with `etcd-lifeboat offsite fetch`). Then run `etcd-lifeboat \
                 cluster-restore` again."
            }
            false => {
                "etcd is responding on this node and the cluster has quorum. No restore is needed."
            }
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
        return Advice {
            situation: Situation::Healthy,
            text,
            next: Vec::new(),
        };
    }
    if let MemberState::Unknown { problem } = &facts.member {
        return Advice {
            situation: Situation::Unknown,
            text: format!(
                "etcd is responding on this node, but its quorum status cannot be \
                 determined: {problem}. Resolve this error before restoring on this node. \
                 If etcd requires authentication, pass --user."
            ),
            next: Vec::new(),
        };
    }
    let with_quorum: Vec<_> = names(facts, PeerState::Quorum);
    if !with_quorum.is_empty() {
        return Advice {
            situation: Situation::MemberLost,
            text: format!(
                "The cluster has quorum (reported by {}), but the etcd member on this node \
                 is unhealthy. Do not restore a backup: doing so would create a second \
                 cluster. Repair etcd on this node, or use --join to rejoin the cluster and \
                 resync from the other members.",
                with_quorum.join(", ")
            ),
            next: vec![cluster_restore::join()],
        };
    }
    let Some(best) = best(&facts.options) else {
        return Advice {
            situation: Situation::NothingHere,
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
    Advice {
        situation: Situation::QuorumLost,
        text: quorum_lost(facts, best),
        next: next_without_quorum(facts, NEWEST),
    }
}

/// Detects split brain: members left out of a restore can revive the old cluster if they start
/// together.
fn two_clusters(facts: &NodeFacts) -> Option<Advice> {
    let MemberState::Quorum { revision, .. } = facts.member else {
        return None;
    };
    let others = facts.in_other_cluster.join(", ");
    (!others.is_empty()).then(|| Advice {
        situation: Situation::TwoClusters,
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
                cluster_restore::stand_down()
            ),
            format!(
                "then, on the same nodes, one at a time: {}",
                cluster_restore::join()
            ),
        ],
    })
}

/// Detects a member that restarted with a wiped data directory. With the manifest from `kubeadm
/// init`, it even has the same cluster ID as before.
fn began_again(facts: &NodeFacts) -> Option<Advice> {
    let MemberState::Quorum { revision, .. } = facts.member else {
        return None;
    };
    let backup = facts.backup.as_ref()?;
    if revision >= backup.revision || facts.serves_older_data {
        return None;
    }
    let mut next = vec![cluster_restore::stand_down()];
    match best(&facts.options) {
        Some(_) => next.extend(next_without_quorum(facts, NEWEST)),
        None => next.push(COMMAND.into()),
    }
    Some(Advice {
        situation: Situation::DataLost,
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
