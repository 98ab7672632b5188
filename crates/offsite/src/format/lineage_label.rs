//! Defines the label in which a node records where an upload comes from, and the rules that it
//! follows when it writes one.
//!
//! Only the node can compare snapshots, so only it knows whether a cluster's history continues. It
//! maintains one invariant: a lineage has one history and one writer. In doubt, it starts another.

use crate::format::object_key::{OffsiteObjectKey, UploadLineage};
use crate::format::short_hash::short_sha256;
use jiff::Timestamp;
use policy::incarnation::fit_one_raft_log;
use policy::metadata::BackupMetadata;
use policy::replacement::{HexId, RestoreOrigin};
use repository::directory::parse_backup_time;
use serde::{Deserialize, Serialize};

/// Describes a backup and its ancestry. It contains no secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LineageLabel {
    /// The last manifest that this disk had uploaded when the lineage began. Absent on a new disk.
    pub after: Option<OffsiteObjectKey>,
    /// Whether the lineage continues the history of `after`.
    pub continues: bool,
    /// The manifest that this disk uploaded to the lineage before this one.
    pub previous: Option<OffsiteObjectKey>,
    /// The time in the name of the node's first backup of this history.
    pub began: Option<Timestamp>,
    /// The time in the name of the lineage's first backup.
    pub first: Option<Timestamp>,
    /// When the upload of that backup started.
    pub opened_at: Option<Timestamp>,
    /// The last uploaded backup of this history that was taken with a quorum.
    pub quorum_at: Option<QuorumPoint>,
    pub member: String,
    /// The [`short_sha256`] of the Kubernetes cluster's UID.
    pub cluster: Option<String>,
    pub started_at: Timestamp,
    pub finished_at: Timestamp,
    pub sequence: u64,
    /// The highest revision reached. Compaction can lower the one in the manifest's name.
    pub revision: i64,
    /// The Raft index.
    pub index: Option<u64>,
    pub keys: u64,
    /// The backup's origin record. Older versions omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreOrigin>,
}

/// A time at which the whole cluster was at or below a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumPoint {
    pub time: Timestamp,
    pub revision: i64,
}

impl LineageLabel {
    /// Returns a label without ancestry. It also stands in for the labels that older versions did
    /// not write.
    pub fn from_metadata(record: &BackupMetadata) -> Self {
        let (time, revision) = (record.started_at, record.snapshot.reached_revision());
        let cluster = record.cluster.as_ref();
        LineageLabel {
            began: record.incarnation.as_deref().and_then(parse_backup_time),
            quorum_at: record.linearized.then_some(QuorumPoint { time, revision }),
            member: record.member.id.clone(),
            cluster: cluster.map(|cluster| short_sha256(cluster.uid.as_bytes())),
            started_at: time,
            finished_at: record.finished_at,
            sequence: record.sequence,
            revision,
            index: record.snapshot.consistent_index.filter(|index| *index > 0),
            keys: record.snapshot.total_keys,
            restore: record.restore.clone(),
            ..LineageLabel::default()
        }
    }

    /// Adds the ancestry for uploading this backup as `manifest`.
    pub fn with_ancestry(
        mut self,
        manifest: &OffsiteObjectKey,
        last: Option<&LabeledUpload>,
        now: Timestamp,
    ) -> Self {
        self.first = parse_backup_time(manifest.backup_name());
        self.opened_at = Some(now);
        let Some(last) = last else {
            return self;
        };
        let is_same_lineage = last.manifest.lineage == manifest.lineage;
        self.continues = last.manifest.lineage.cluster == manifest.lineage.cluster
            && last.is_continued_by(manifest.backup_name(), &self);
        if self.continues {
            self.began = self.began.or(last.label.began);
            self.quorum_at = self.quorum_at.or(last.label.quorum_at);
            self.cluster = self.cluster.or_else(|| last.label.cluster.clone());
        }
        if is_same_lineage {
            self.previous = Some(last.manifest.clone());
            self.opened_at = last.label.opened_at;
            self.after.clone_from(&last.label.after);
            (self.continues, self.first) = (last.label.continues, last.label.first);
        } else {
            self.after = Some(last.manifest.clone());
        }
        self
    }

    pub(crate) fn restore_id(&self) -> Option<HexId> {
        self.restore.as_ref().map(|origin| origin.id)
    }

    /// Returns whether both backups can be states of one Raft log.
    pub(crate) fn fits_raft_log(&self, other: &Self) -> bool {
        fit_one_raft_log((self.index, self.revision), (other.index, other.revision))
    }
}

/// The last backup that a disk has uploaded to a destination, in any lineage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabeledUpload {
    pub manifest: OffsiteObjectKey,
    pub label: LineageLabel,
}

impl LabeledUpload {
    /// Returns whether the backup `name` needs a new lineage instead of `current`. `untracked` are
    /// the manifests of `current` that the destination has, but the upload state does not.
    pub fn ends_lineage<'k>(
        &self,
        current: &UploadLineage,
        (name, next): (&str, &LineageLabel),
        mut untracked: impl Iterator<Item = &'k OffsiteObjectKey>,
    ) -> bool {
        if self.manifest.lineage != *current {
            return untracked.next().is_some();
        }
        // Another machine uses a clone of this disk, or the disk was rolled back. Clones share a
        // schedule, so the other upload can be concurrent with this disk's last one.
        let is_foreign = |key: &OffsiteObjectKey| {
            let previous = self.label.previous.as_ref();
            *key != self.manifest
                && (key.backup_name() >= self.manifest.backup_name()
                    || previous.is_some_and(|previous| key.backup_name() > previous.backup_name()))
        };
        // Readers order a lineage by name. Names go back if the newest backups were deleted.
        name < self.manifest.backup_name()
            || !self.is_continued_by(name, next)
            || untracked.any(is_foreign)
    }

    pub(crate) fn is_continued_by(&self, name: &str, next: &LineageLabel) -> bool {
        let last = &self.label;
        let has_advanced = next.revision >= last.revision;
        // An older backup is uploaded if the newest one has become corrupt.
        let is_older = name < self.manifest.backup_name();
        match (last.began, next.began) {
            (Some(before), Some(now)) if before == now => has_advanced || is_older,
            // A node that keeps no backups has nothing to compare with: each is its first.
            (Some(_), Some(_)) if (last.sequence, next.sequence) != (1, 1) => false,
            (None, Some(_)) => false,
            _ => {
                has_advanced
                    && next.cluster == last.cluster
                    && next.restore_id() == last.restore_id()
                    && next.fits_raft_log(last)
                    && next.keys >= last.keys / 2
            }
        }
    }
}
