//! Defines the plan of a recovery of the whole control plane, as the nodes journal it.
//!
//! A plan is in progress for as long as it is in the journal of the node that it restores. That
//! journal is written first and archived last, and any manual operation on the node drops the plan.

use jiff::Timestamp;
use restore::recovery_options::ranking::{RecoveryOption, RecoveryOptionSource};
use serde::{Deserialize, Serialize};

/// Identifies the data of a member or a backup. The cluster ID alone does not, because a wiped
/// member gets the same one again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// In hexadecimal.
    pub cluster_id: String,
    /// The UID of the `kube-system` namespace, which survives a restore but not a reset.
    pub uid: Option<String>,
    /// When that namespace was created.
    pub created_at: Option<Timestamp>,
    /// Set if etcd-lifeboat restored this cluster to replace another.
    pub restore: Option<RestoredRevisions>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredRevisions {
    /// The last revision that was restored.
    pub parent: i64,
    /// The first revision after the bump.
    pub start: i64,
}

impl History {
    /// Returns whether nothing shows that the two differ.
    #[must_use]
    pub fn matches(&self, other: &History) -> bool {
        let uids = self.uid.as_ref().zip(other.uid.as_ref());
        self.cluster_id == other.cluster_id && uids.is_none_or(|(own, other)| own == other)
    }
}

/// The data that the user asked for, as typed. Repeating it resumes the recovery, so that a
/// relative time is evaluated only once.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    pub newest: bool,
    pub at: Option<String>,
    pub at_revision: Option<i64>,
    pub node: Option<String>,
    /// A backup on `node`.
    pub backup: Option<String>,
}

impl Selection {
    #[must_use]
    pub fn is_point_in_time(&self) -> bool {
        self.at.is_some() || self.at_revision.is_some()
    }

    /// Returns whether the user wants particular data, even in place of a working cluster.
    #[must_use]
    pub fn is_specific(&self) -> bool {
        self.is_point_in_time() || self.node.is_some()
    }

    #[must_use]
    pub fn is_explicit(&self) -> bool {
        self.newest || self.is_specific()
    }
}

/// A point in time after the backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollForwardTarget {
    /// The cluster's incarnation number in the change log.
    #[serde(rename = "life")]
    pub incarnation: u64,
    /// The last revision that is restored.
    pub revision: i64,
    /// Whether the change log is in the backup's own directory, because it was downloaded with it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_downloaded: bool,
}

impl RollForwardTarget {
    pub(crate) fn from_option(option: &RecoveryOption) -> Option<Self> {
        match option.source {
            RecoveryOptionSource::BackupAndChangeLog {
                history,
                is_downloaded,
                ..
            } => Some(RollForwardTarget {
                incarnation: history,
                revision: option.revision?,
                is_downloaded,
            }),
            _ => None,
        }
    }

    pub(crate) fn from_resolved(resolved: &restore::ResolvedRecoveryPoint) -> Option<Self> {
        resolved.point.as_ref().map(|point| RollForwardTarget {
            incarnation: point.incarnation,
            revision: point.revision,
            is_downloaded: point.repository == resolved.backup,
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum PlannedSource {
    /// The member's own files.
    Member { database_only: bool },
    Backup {
        path: String,
        later: Option<RollForwardTarget>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryPlan {
    /// Random. Empty until the user has confirmed the plan.
    pub id: String,
    /// The IDs of unfinished plans that this one replaces.
    pub replaces: Vec<String>,
    pub selection: Selection,
    /// The member that is restored.
    pub node: String,
    pub source: PlannedSource,
    /// Describes `source` to the user.
    pub label: String,
    pub history: History,
    /// The revision of a backup source, or the least that the member's files must yield.
    pub revision: i64,
    /// The user accepted the loss of everything after this revision. It is below `revision` if
    /// the rest of the WAL may never have been committed.
    pub complete_to: i64,
    /// When the cluster was at that revision, if known.
    pub time: Option<Timestamp>,
    /// The highest revision on any node, which the restored cluster must exceed.
    pub highest_revision: i64,
    /// The members that are fenced, and then form the new cluster.
    pub members: Vec<String>,
    /// The members that the user confirmed are gone.
    pub without: Vec<String>,
    /// The ID of the working cluster that the plan replaces, if there is one.
    pub running: Option<String>,
    pub warnings: Vec<String>,
    /// Whether the same request produced that cluster. The user may be trying to resume a recovery
    /// that has finished.
    pub is_repeat: bool,
    /// Whether the controllers have been started after the pause.
    pub is_released: bool,
}

impl RecoveryPlan {
    /// Returns whether a confirmation of `self` covers `other`.
    #[must_use]
    pub fn covers(&self, other: &RecoveryPlan) -> bool {
        (&self.node, &self.source, &self.history) == (&other.node, &other.source, &other.history)
            && (&self.members, &self.without) == (&other.members, &other.without)
            && (&self.running, &self.replaces) == (&other.running, &other.replaces)
            && self.complete_to <= other.complete_to
    }
}
