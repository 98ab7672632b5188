//! Defines what a node knows about itself and the other members.

use crate::journal::plan::{History, PlannedSource, RecoveryPlan, Selection};
use crate::journal::{OperationStep, RecoveryOperation};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// The name of the node's etcd member.
    pub name: String,
    pub peer_urls: Vec<String>,
    /// A fingerprint of each CA certificate that etcd trusts.
    pub cas: Vec<u64>,
    /// Whether a restore on this node can keep the controllers stopped.
    pub has_controllers: bool,
    pub member: MemberState,
    /// The member's data, whether in use, stopped or moved aside. `None` if missing or unreadable.
    pub data: Option<MemberData>,
    /// The backup that `latest` selects. It was read before any member was probed.
    pub backup: Option<BackupFacts>,
    /// The newest backup of each other history that the user might mean.
    pub other_backups: Vec<OtherBackup>,
    pub peers: Vec<PeerFacts>,
    pub operation: Option<Operation>,
    /// The restores on this node that have served clients.
    pub restores: Vec<JournaledRestore>,
    pub has_corrupt_alarm: bool,
    pub has_no_space_alarm: bool,
    pub etcd_error: Option<String>,
    /// The control-plane components that have no process.
    pub stopped: Vec<String>,
    /// `None` until the options have been validated, which is slow.
    pub options: Option<ValidatedOptions>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberState {
    Quorum(RunningCluster),
    NoQuorum,
    /// The member responds, but does not say whether it has quorum.
    Unknown(String),
    #[default]
    Down,
}

/// What a member with quorum reports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningCluster {
    pub history: History,
    pub revision: i64,
    /// Whether it had other keys at the revision of the observing node's backup.
    pub contradicts_backup: bool,
    /// The client URL that answered.
    pub endpoint: String,
    /// Sorted by ID.
    pub members: Vec<ClusterMember>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterMember {
    pub id: u64,
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub is_learner: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberData {
    pub history: History,
    /// An upper bound.
    pub revision: i64,
    /// The revision of the database, which the cluster is known to have reached.
    pub applied: i64,
    /// The term of the last WAL entry, if the member is stopped.
    pub term: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFacts {
    pub history: History,
    pub revision: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherBackup {
    pub name: String,
    pub description: String,
    /// Whether it was taken after etcd was reset.
    pub is_reset: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerFacts {
    pub name: String,
    pub urls: Vec<String>,
    /// Whether anything responds at its addresses.
    pub answers: bool,
    /// Set if it has quorum.
    pub cluster: Option<RunningCluster>,
}

/// The unfinished operation in a node's journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    pub kind: RecoveryOperation,
    pub next: OperationStep,
    pub is_undone: bool,
    /// Whether the cluster worked when the node was fenced.
    pub had_quorum: bool,
    /// The restored or joined cluster.
    pub cluster_id: Option<String>,
    pub plan: Option<Box<RecoveryPlan>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournaledRestore {
    pub cluster_id: String,
    pub start_revision: i64,
    pub at: Timestamp,
    /// What was asked of `recover`, if it did the restore.
    pub selection: Option<Selection>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValidatedOptions {
    pub candidates: Vec<Candidate>,
    /// Why the node has nothing to offer, or nothing better.
    pub problem: Option<String>,
}

/// A recovery option, in a form that can be compared across nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    pub source: PlannedSource,
    pub label: String,
    pub history: History,
    pub revision: i64,
    /// The revision up to which the data is known to have been committed.
    pub committed: i64,
    pub time: Option<Timestamp>,
    /// The term of the member's last WAL entry.
    pub term: Option<u64>,
    pub is_valid: bool,
    /// Breaks ties as on a single node. Higher is better.
    pub preference: (bool, u8),
    /// Whether the keys may not be those of the requested point in time.
    pub is_inexact: bool,
    pub warnings: Vec<String>,
}

impl RunningCluster {
    /// Returns the revision to compare with the observing node's backup. A reset cluster can
    /// overtake the backup, but none of its revisions are those of the backup.
    #[must_use]
    pub fn comparable_revision(&self) -> i64 {
        if self.contradicts_backup {
            0
        } else {
            self.revision
        }
    }
}

impl BackupFacts {
    /// Returns whether data with this history has been reset since the backup. `revision` must
    /// have been read after the backup, from a member that cannot be lagging.
    #[must_use]
    pub fn shows_reset(&self, history: &History, revision: Option<i64>) -> bool {
        let has_fallen = revision.is_some_and(|revision| revision < self.revision);
        let own = &self.history;
        match (&own.uid, &history.uid) {
            (Some(own), Some(other)) if own == other => false,
            (Some(_), Some(_)) => {
                let times = history.created_at.zip(own.created_at);
                has_fallen || times.is_none_or(|(other, own)| other >= own)
            }
            (Some(_), None) => has_fallen,
            // The cluster that a restore replaced is also below the bumped revision.
            (None, _) => {
                let is_parent = own.restore.is_some_and(|restore| {
                    own.cluster_id != history.cluster_id && revision >= Some(restore.parent)
                });
                has_fallen && !is_parent
            }
        }
    }
}

impl Operation {
    pub fn is_restore(&self) -> bool {
        self.kind.is_restore() && !self.is_undone
    }

    /// Returns whether the new member has served clients.
    pub fn has_served(&self) -> bool {
        self.kind != RecoveryOperation::StandDown
            && self.next >= OperationStep::StartApiServer
            && !self.is_undone
    }
}

impl NodeFacts {
    pub fn cluster(&self) -> Option<&RunningCluster> {
        match &self.member {
            MemberState::Quorum(cluster) => Some(cluster),
            _ => None,
        }
    }

    pub fn is_fenced(&self) -> bool {
        self.operation.as_ref().is_some_and(|operation| {
            (operation.kind, operation.next, operation.is_undone)
                == (RecoveryOperation::StandDown, OperationStep::Done, false)
        })
    }

    pub fn plan(&self) -> Option<&RecoveryPlan> {
        let operation = self.operation.as_ref();
        operation.filter(|one| !one.is_undone)?.plan.as_deref()
    }

    /// Returns whether a member with this name or one of these peer URLs is this node's.
    pub fn is_member(&self, name: &str, peer_urls: &[String]) -> bool {
        self.name == name || peer_urls.iter().any(|url| self.peer_urls.contains(url))
    }

    /// Returns the name and cluster of each member that this node found to have quorum.
    pub fn observations(&self) -> impl Iterator<Item = (&str, &RunningCluster)> {
        let own = self.cluster().map(|cluster| (self.name.as_str(), cluster));
        let peers = self.peers.iter();
        own.into_iter()
            .chain(peers.filter_map(|peer| Some((peer.name.as_str(), peer.cluster.as_ref()?))))
    }

    /// Returns whether this node knows of a restore that came after data with this history and
    /// revision. The bump puts a restored cluster above every revision of its predecessors.
    pub fn has_later_restore(&self, history: &History, revision: i64) -> bool {
        // The machine may have belonged to another cluster before.
        let journaled = self
            .restores
            .iter()
            .filter(|one| Some(one.at) >= history.created_at);
        let stored = self.backup.iter().map(|backup| &backup.history);
        let stored = stored.chain(self.data.iter().map(|data| &data.history));
        journaled
            .map(|restore| (&restore.cluster_id, restore.start_revision))
            .chain(stored.filter_map(|own| Some((&own.cluster_id, own.restore?.start))))
            .any(|(id, start)| *id != history.cluster_id && start > revision)
    }

    pub fn candidates(&self) -> impl Iterator<Item = &Candidate> {
        self.options.iter().flat_map(|options| &options.candidates)
    }
}
