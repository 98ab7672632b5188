//! Defines the inputs and the result of a diagnosis.

use crate::decision::facts::{
    BackupFacts, JournaledRestore, MemberData, MemberState, NodeFacts, PeerFacts, RunningCluster,
};
use crate::decision::is_reset;
use crate::journal::plan::History;
use crate::journal::rollback_action::RollbackAction;
use crate::journal::{OperationStep, RecoveryOperation};
use jiff::Timestamp;
use restore::recovery_options::ranking::RecoveryOption;
use serde::Serialize;
use text::shell::ShellCommand;

#[derive(Debug, Clone, Serialize)]
pub struct DiagnosisInputs {
    /// The name of this node's member.
    #[serde(skip)]
    pub name: String,
    /// What this node's member reports, if it responds.
    #[serde(skip)]
    pub cluster: RunningCluster,
    /// The history of the member's data. It is slow to read, so a survey leaves it out.
    #[serde(skip)]
    pub data: Option<MemberData>,
    /// The restores on this node. A survey leaves them out too.
    #[serde(skip)]
    pub restores: Vec<JournaledRestore>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unfinished: Option<UnfinishedOperation>,
    pub member: LocalMemberState,
    pub disk: DataDirState,
    /// All other members of the cluster.
    pub peers: Vec<ProbedPeer>,
    /// The best verified backup on this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<BestLocalBackup>,
    /// Peers that have quorum in a different cluster, such as the old cluster after a restore.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub in_other_cluster: Vec<String>,
    /// Whether the member was restored to a state of the same cluster that predates `backup`.
    pub serves_older_data: bool,
    /// The node's recovery options. Empty unless the advice depends on them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub options: Vec<RecoveryOption>,
    /// The `CORRUPT` alarms, if the cluster has quorum.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub corrupt_alarms: Vec<CorruptAlarm>,
    /// The last fatal error in the log of a member that does not answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_error: Option<String>,
    /// `etcdctl` with the flags that connect to this node's member.
    #[serde(skip)]
    pub etcdctl: ShellCommand,
}

impl DiagnosisInputs {
    /// Returns the facts for a decision about the whole cluster, as far as a diagnosis has them.
    #[must_use]
    pub fn to_facts(&self) -> NodeFacts {
        let peers = self.peers.iter().map(|peer| PeerFacts {
            name: peer.name.clone(),
            urls: peer.urls.clone(),
            answers: peer.state <= PeerState::Answers,
            cluster: (peer.state < PeerState::Answers).then(|| peer.cluster.clone()),
        });
        NodeFacts {
            name: self.name.clone(),
            member: match &self.member {
                LocalMemberState::Quorum { revision, .. } => MemberState::Quorum(RunningCluster {
                    revision: *revision,
                    ..self.cluster.clone()
                }),
                LocalMemberState::NoQuorum { .. } => MemberState::NoQuorum,
                LocalMemberState::Unknown { problem } => MemberState::Unknown(problem.clone()),
                LocalMemberState::Silent { .. } => MemberState::Down,
            },
            backup: self.backup.as_ref().map(BestLocalBackup::to_facts),
            data: self.data.clone(),
            restores: self.restores.clone(),
            peers: peers.collect(),
            has_corrupt_alarm: !self.corrupt_alarms.is_empty(),
            etcd_error: self.etcd_error.clone(),
            ..NodeFacts::default()
        }
    }

    /// Returns whether this node's member has quorum, but without the data of the backup.
    pub(crate) fn is_reset(&self) -> bool {
        let nodes = [self.to_facts()];
        is_reset(&nodes, &nodes[0])
    }
}

/// A `CORRUPT` alarm. While it is raised, etcd refuses all writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CorruptAlarm {
    /// The ID of the diverged member in hex, or 0 if etcd could not identify it.
    pub member_id: String,
    /// The member's name, or `None` if the cluster has no such member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// Whether the cluster has no other voting member.
    pub is_only_member: bool,
}

/// A recovery operation that was started on this node and has not finished.
#[derive(Debug, Clone, Serialize)]
pub struct UnfinishedOperation {
    pub operation: RecoveryOperation,
    pub next: OperationStep,
    /// How the operation can be rolled back. The JSON only says whether it can.
    #[serde(
        rename = "can_be_undone",
        serialize_with = "RollbackAction::serialize_is_possible"
    )]
    pub way_back: RollbackAction,
    /// Whether a rollback is in progress.
    pub is_undone: bool,
    /// Whether the cluster had quorum when this node was fenced, which suggests unwanted data.
    pub had_quorum: bool,
    /// Whether `recover` started the operation.
    #[serde(skip)]
    pub is_planned: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum LocalMemberState {
    /// The member responds, and the cluster has quorum.
    Quorum {
        learner: bool,
        /// The cluster's committed revision.
        revision: i64,
    },
    /// The member responds, but the cluster has no quorum.
    NoQuorum {
        /// The member's local revision.
        revision: i64,
    },
    /// The member responds, but its quorum status cannot be determined.
    Unknown { problem: String },
    /// The member does not respond.
    Silent { problem: String },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum DataDirState {
    /// The directory contains no member.
    Missing,
    /// etcd is running in the directory.
    InUse,
    Readable {
        /// An upper bound on the revision.
        revision: i64,
        /// The number of WAL entries that are not yet in the database.
        unapplied_entries: u64,
        /// The term of the last WAL entry.
        last_term: u64,
        /// The index of the last WAL entry. The highest term, then index, marks the newest disk.
        last_index: u64,
        learner: bool,
        /// Whether the member was removed from the cluster.
        removed: bool,
        /// Whether the database has a `CORRUPT` alarm.
        corrupt: bool,
    },
    /// The member's files are unreadable.
    Damaged { problem: String },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ProbedPeer {
    pub name: String,
    /// The URLs at which the peer is probed.
    pub urls: Vec<String>,
    pub state: PeerState,
    /// In hexadecimal, if known.
    #[serde(skip)]
    pub id: Option<String>,
    /// What the peer reports, if it has quorum.
    #[serde(skip)]
    pub cluster: RunningCluster,
}

impl ProbedPeer {
    pub(crate) fn is_called(&self, name_or_id: &str) -> bool {
        self.name == name_or_id || self.id.as_deref() == Some(name_or_id)
    }
}

/// Ordered from the most to the least conclusive result of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum PeerState {
    /// The peer responds, and its cluster has quorum.
    Quorum,
    /// The peer has quorum, but this node's backup shows that its cluster has lost the data.
    Reset,
    /// Something responds at the peer's address.
    Answers,
    /// The host responds, but nothing is listening, so etcd is stopped.
    Stopped,
    /// Nothing responds. The host may be down, or partitioned and still running.
    Unreachable,
}

impl PeerState {
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            Self::Quorum => "responding, has quorum",
            Self::Reset => "responding, but has lost its data",
            Self::Answers => "responding, no quorum",
            Self::Stopped => "etcd is stopped",
            Self::Unreachable => "unreachable (down or partitioned from this node)",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct BestLocalBackup {
    pub name: String,
    pub revision: i64,
    pub finished_at: Timestamp,
    #[serde(skip)]
    pub history: History,
    #[serde(skip)]
    pub keys: u64,
}

impl BestLocalBackup {
    pub(crate) fn to_facts(&self) -> BackupFacts {
        BackupFacts {
            history: self.history.clone(),
            revision: self.revision,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RecoveryAdvice {
    pub situation: DiagnosedSituation,
    pub text: String,
    /// The commands to run next, on this node unless stated otherwise.
    pub next: Vec<String>,
}

impl RecoveryAdvice {
    pub(super) fn new(situation: DiagnosedSituation, text: String, next: Vec<String>) -> Self {
        RecoveryAdvice {
            situation,
            text,
            next,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiagnosedSituation {
    /// A recovery operation on this node has not finished.
    Unfinished,
    /// This node is fenced and is waiting for a restore here or elsewhere.
    StoodDown,
    Healthy,
    /// etcd has quorum, but rejects writes because of a `CORRUPT` alarm.
    Corrupt,
    /// Split brain: some of this cluster's members have quorum in another cluster.
    TwoClusters,
    /// etcd is running, but has lost the cluster's data.
    DataLost,
    /// The cluster has quorum, but this member is unhealthy.
    MemberLost,
    /// The quorum status cannot be determined.
    Unknown,
    /// There is no quorum, and this node has data.
    QuorumLost,
    /// There is no quorum, and nothing to restore from on this node.
    NothingHere,
}
