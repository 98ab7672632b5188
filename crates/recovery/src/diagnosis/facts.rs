//! What a diagnosis is based on, and its result.

use crate::journal::rollback_action::WayBack;
use crate::journal::{Operation, Step};
use jiff::Timestamp;
use restore::options::ranking::RecoveryOption;
use serde::Serialize;
use text::shell::ShellCommand;

/// What is known on a node.
#[derive(Debug, Clone, Serialize)]
pub struct NodeFacts {
    /// What was begun here and is not ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unfinished: Option<Unfinished>,
    /// The node's own member.
    pub member: MemberState,
    /// Its data directory.
    pub disk: DiskState,
    /// All other members of its cluster.
    pub peers: Vec<PeerFacts>,
    /// The best proven backup that this node can see.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupFacts>,
    /// Other members whose cluster has a quorum, and is not that of this node: an old cluster beside the restored one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub in_other_cluster: Vec<String>,
    /// Whether the member serves older data of the same cluster than that backup has: somebody has restored it.
    pub serves_older_data: bool,
    /// What this node can restore from. Empty unless the advice depends on it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub options: Vec<RecoveryOption>,
    /// The `CORRUPT` alarms of a cluster that has a quorum.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub corrupt_alarms: Vec<CorruptAlarm>,
    /// The last fatal error in the log of a member that does not answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_error: Option<String>,
    /// `etcdctl` with the flags that connect to this node's member.
    #[serde(skip)]
    pub etcdctl: ShellCommand,
}

/// A `CORRUPT` alarm. While it is raised, etcd refuses all writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CorruptAlarm {
    /// The ID of the member that diverged, in hex. It is 0 if etcd could not tell which one did.
    pub member_id: String,
    /// Its name. `None` if the cluster has no such member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// Whether the cluster has no other voting member.
    pub is_only_member: bool,
}

/// What was begun on a node and is not ended.
#[derive(Debug, Clone, Serialize)]
pub struct Unfinished {
    /// What was begun.
    pub operation: Operation,
    /// The next step.
    pub next: Step,
    /// How it can be undone. The JSON says whether it can.
    #[serde(rename = "can_be_undone", serialize_with = "WayBack::exists")]
    pub way_back: WayBack,
    /// Whether it is being undone.
    pub is_undone: bool,
    /// Whether the cluster had a quorum when this node was stood down. Then its data was probably wrong.
    pub had_quorum: bool,
}

/// The state of the node's own member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum MemberState {
    /// It answers, and the cluster has a quorum.
    Quorum {
        /// Whether it has no vote yet.
        learner: bool,
        /// The revision that the cluster has agreed on.
        revision: i64,
    },
    /// It answers, but the cluster has no quorum.
    NoQuorum {
        /// The revision that it has.
        revision: i64,
    },
    /// It answers, but does not say whether the cluster has a quorum.
    Unknown {
        /// Why.
        problem: String,
    },
    /// It does not answer.
    Silent {
        /// Why.
        problem: String,
    },
}

/// The state of a data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum DiskState {
    /// There is no member in it.
    Missing,
    /// etcd runs in it.
    InUse,
    /// It can be read.
    Readable {
        /// The highest revision that it can have.
        revision: i64,
        /// Entries of the log that are not in the database.
        unapplied_entries: u64,
        /// The term of the last entry of the log.
        last_term: u64,
        /// The index of the last entry. Of several disks, the one with the highest term and then the highest index has the newest data.
        last_index: u64,
        /// Whether its member had no vote.
        learner: bool,
        /// Whether the cluster had removed its member.
        removed: bool,
        /// Whether its data differed from that of other members.
        corrupt: bool,
    },
    /// It cannot be read.
    Damaged {
        /// Why.
        problem: String,
    },
}

/// Another member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PeerFacts {
    /// Its name.
    pub name: String,
    /// Where it is looked for.
    pub urls: Vec<String>,
    /// What is there.
    pub state: PeerState,
}

/// The state of another member, seen from this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum PeerState {
    /// It answers, and its cluster has a quorum.
    Quorum,
    /// Something answers at its address.
    Answers,
    /// Its machine answers, but nothing listens: etcd is stopped there.
    Stopped,
    /// Nothing answers: its machine may be off, or cut off and at work.
    Unreachable,
}

impl PeerState {
    /// For people.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            PeerState::Quorum => "responding, has quorum",
            PeerState::Answers => "responding, no quorum",
            PeerState::Stopped => "etcd is stopped",
            PeerState::Unreachable => "unreachable (down or partitioned from this node)",
        }
    }
}

/// A proven backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct BackupFacts {
    /// Its name.
    pub name: String,
    /// Its revision.
    pub revision: i64,
    /// When it was complete.
    pub finished_at: Timestamp,
}

/// What to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Advice {
    /// What is the case.
    pub situation: Situation,
    /// The same for people, with the reasons.
    pub text: String,
    /// What to run next, on this node if nothing else is said.
    pub next: Vec<String>,
}

/// What is the case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Situation {
    /// Something was begun here.
    Unfinished,
    /// This node waits for a restore elsewhere, or for one here.
    StoodDown,
    /// The node's member works.
    Healthy,
    /// etcd has a quorum, but refuses writes because of a `CORRUPT` alarm.
    Corrupt,
    /// etcd works, and another cluster with members of this one does, too.
    TwoClusters,
    /// etcd works, but without the data of the cluster.
    DataLost,
    /// The cluster works, this member does not.
    MemberLost,
    /// Whether there is a quorum is not known.
    Unknown,
    /// There is no quorum, and this node has data.
    QuorumLost,
    /// There is no quorum, and nothing to restore from on this node.
    NothingHere,
}
