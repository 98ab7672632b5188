//! What is wrong with the etcd of a node, and which command is right for it. The wrong one is how data is lost.

mod corrupt;
mod facts;
mod unfinished;
mod without_quorum;

pub use facts::{
    Advice, BackupFacts, CorruptAlarm, DiskState, MemberState, NodeFacts, PeerFacts, PeerState,
    Situation, Unfinished,
};
pub use unfinished::older_than_backup;

use super::instructions::ours::{self, COMMAND};
use super::options::best;
use unfinished::{go_on, suspects_data};
use without_quorum::{NEWEST, names, next_without_quorum, quorum_lost};

/// The revision of an etcd into which nobody has written.
const EMPTY: i64 = 1;

/// Whether the advice depends on the recovery options, which take a while to validate.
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

/// Decides what is the case, and what to do.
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
            true => "etcd answers on this node, and has no data. This node has no backup either, so whether something was lost is unknown. If it had data before: do not let anything write into it, bring a backup to this node, for example with `etcd-lifeboat offsite fetch`, and look again.",
            false => "etcd answers on this node, and its cluster has a quorum. Nothing has to be restored.",
        }
        .to_string();
        if learner {
            text += " This member is a learner: it has no vote yet.";
        }
        if facts.serves_older_data
            && let Some(backup) = &facts.backup
        {
            text += &format!(
                " Its data is older than that of the backup {}, which is of the same cluster: older data was restored here.",
                backup.name
            );
        }
        text += " If objects of Kubernetes were deleted or changed by mistake, bring only them back, without a restore. On your own machine, with the kubectl plugin, `kubectl lifeboat put-back namespace/NAME` shows how. Only if all of the data is wrong: make a backup of what is there now, and stand down all nodes, this one last. Then restore an older backup here.";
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
                "etcd answers on this node, but whether its cluster has a quorum is unknown: {problem}. As long as that is so, nothing can be restored here. If etcd asks for a user, give one with --user."
            ),
            next: Vec::new(),
        };
    }
    let with_quorum: Vec<_> = names(facts, PeerState::Quorum);
    if !with_quorum.is_empty() {
        return Advice {
            situation: Situation::MemberLost,
            text: format!(
                "The cluster has a quorum ({} answers), but the member of this node does not work. A restore would begin a second cluster. Repair etcd here, or let this node join again with an empty member.",
                with_quorum.join(", ")
            ),
            next: vec![ours::join()],
        };
    }
    let Some(best) = best(&facts.options) else {
        return Advice {
            situation: Situation::NothingHere,
            text: "No quorum answers, and this node has no valid recovery option. Run this command on the other nodes, or copy a backup to this node. If you have off-site backups, the following commands download and restore one.".into(),
            next: vec![
                "etcd-lifeboat offsite fetch s3://BUCKET/PREFIX latest --node NODE --key FILE --to /var/lib/etcd-auto-backup".into(),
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

/// Members that were lost in a restore, and are switched on together, go on with the old cluster.
fn two_clusters(facts: &NodeFacts) -> Option<Advice> {
    let MemberState::Quorum { revision, .. } = facts.member else {
        return None;
    };
    let others = facts.in_other_cluster.join(", ");
    (!others.is_empty()).then(|| Advice {
        situation: Situation::TwoClusters,
        text: format!(
            "TWO CLUSTERS are at work: this node is in one, and {others} in another one. What is written into one is not in the other. After a restore, the restored one is right. This one is at revision {revision}. Stand down the nodes of the wrong one at once, and let them join the right one. If these machines were given to another cluster on purpose, all is well."
        ),
        next: vec![
            format!("on each node of the wrong cluster: {}", ours::stand_down()),
            format!("then there, one after another: {}", ours::join()),
        ],
    })
}

/// A member whose data directory was emptied begins with nothing when it starts. With the manifest of `kubeadm init` its cluster even has
/// the same id again.
fn began_again(facts: &NodeFacts) -> Option<Advice> {
    let MemberState::Quorum { revision, .. } = facts.member else {
        return None;
    };
    let backup = facts.backup.as_ref()?;
    if revision >= backup.revision || facts.serves_older_data {
        return None;
    }
    let mut next = vec![ours::stand_down()];
    match best(&facts.options) {
        Some(_) => next.extend(next_without_quorum(facts, NEWEST)),
        None => next.push(COMMAND.into()),
    }
    Some(Advice {
        situation: Situation::DataLost,
        text: format!(
            "etcd answers on this node, but it is at revision {revision}, and the best proven backup is at revision {}. Revisions never fall by themselves: probably the data directory was emptied, and etcd started empty. Stand this node down at once, because controllers remove what they do not find.",
            backup.revision
        ),
        next,
    })
}
