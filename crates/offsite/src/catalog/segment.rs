//! Splits a lineage into segments, each of which has one history and one writer.
//!
//! Usually the newest label vouches for the whole lineage. However, older versions could continue a
//! lineage across a restore, and two clones can upload at the same time before they notice.

use crate::catalog::backups::OffsiteBackup;
use crate::format::{LineageLabel, OffsiteObjectKey};
use jiff::Timestamp;
use std::collections::BTreeMap;

/// After this many unlabeled backups in a row, older ones are not read.
const MAX_UNLABELED_READS: usize = 3;

/// What could be read about the source of a backup. For an older version's backup, there is no
/// label without the private key.
#[derive(Debug, Clone, Default)]
pub struct Provenance {
    pub member: Option<String>,
    /// The fingerprint of the Kubernetes cluster.
    pub cluster: Option<String>,
    pub label: Option<LineageLabel>,
}

impl From<LineageLabel> for Provenance {
    fn from(label: LineageLabel) -> Self {
        Provenance {
            member: Some(label.member.clone()),
            cluster: label.cluster.clone(),
            label: Some(label),
        }
    }
}

#[derive(Debug, Clone)]
pub struct LineageSegment {
    pub(crate) last: OffsiteBackup,
    /// Newest first.
    earlier: Vec<OffsiteBackup>,
    /// Describes `last`.
    pub(crate) source: Provenance,
    /// Whether the segment lies in the middle of another one, from which it branches off.
    is_branch: bool,
}

impl LineageSegment {
    /// Returns the backups, newest first.
    pub(crate) fn backups(&self) -> impl Iterator<Item = &OffsiteBackup> {
        std::iter::once(&self.last).chain(&self.earlier)
    }

    pub(crate) fn first(&self) -> &OffsiteBackup {
        self.earlier.last().unwrap_or(&self.last)
    }

    pub(crate) fn label(&self) -> Option<&LineageLabel> {
        self.source.label.as_ref()
    }

    /// Returns the time of the first upload, which may have expired since.
    pub(crate) fn first_time(&self) -> Timestamp {
        let labeled = self
            .label()
            .and_then(|label| label.first.filter(|_| !self.is_branch));
        labeled
            .unwrap_or(Timestamp::MAX)
            .min(self.first().created)
            .min(self.last.created)
    }

    /// Returns the manifest that the node uploaded before this segment.
    pub(crate) fn after(&self) -> Option<&OffsiteObjectKey> {
        let label = self.label()?;
        label
            .previous
            .as_ref()
            .filter(|_| self.is_branch)
            .or(label.after.as_ref())
    }

    pub(crate) fn continues(&self) -> bool {
        self.is_branch || self.label().is_some_and(|label| label.continues)
    }

    fn covers(&self, older: &OffsiteBackup) -> bool {
        // A disk never uses a name twice.
        if older.backup == self.first().backup {
            return older.revision == self.first().revision;
        }
        let has_advanced = older.revision <= self.first().revision;
        let Some(label) = self.label() else {
            return has_advanced;
        };
        let is_own = label.previous.as_ref().is_none_or(|previous| {
            older.key.kind == previous.kind || *older.backup < *previous.backup_name()
        });
        let since = label.began.into_iter().chain(label.first).min();
        let is_inside = |since| older.named_at >= since && older.revision <= label.revision;
        is_own && since.map_or(has_advanced, is_inside)
    }
}

/// Groups backups by lineage, newest first within each.
pub fn group_by_lineage(backups: Vec<OffsiteBackup>) -> Vec<Vec<OffsiteBackup>> {
    let mut lineages: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for backup in backups {
        let lineage = lineages.entry(backup.key.lineage.clone()).or_default();
        lineage.push(backup);
    }
    for lineage in lineages.values_mut() {
        lineage.sort_by(|a, b| (&b.key.kind, b.key.expires).cmp(&(&a.key.kind, a.key.expires)));
    }
    lineages.into_values().collect()
}

/// Splits one group from [`group_by_lineage`]. Calls `read` only for backups that no label covers.
pub fn split_lineage<E>(
    backups: Vec<OffsiteBackup>,
    mut read: impl FnMut(&OffsiteBackup) -> Result<Provenance, E>,
) -> Result<Vec<LineageSegment>, E> {
    let mut segments: Vec<LineageSegment> = Vec::new();
    for backup in backups {
        let mut labeled = segments.iter_mut().filter(|own| own.label().is_some());
        if let Some(segment) = labeled.find(|segment| segment.covers(&backup)) {
            segment.earlier.push(backup);
            continue;
        }
        let unlabeled = segments.last_mut().filter(|last| last.covers(&backup));
        let source = match &unlabeled {
            Some(last) if last.earlier.len() + 1 >= MAX_UNLABELED_READS => last.source.clone(),
            _ => read(&backup)?,
        };
        match unlabeled {
            Some(last) if source.label.is_none() && source.cluster == last.source.cluster => {
                last.earlier.push(backup);
            }
            _ => segments.push(LineageSegment {
                last: backup,
                earlier: Vec::new(),
                is_branch: false,
                source,
            }),
        }
    }
    let mut oldest = Timestamp::MAX;
    for segment in &mut segments {
        let mut reached = 0;
        for backup in segment.earlier.iter_mut().rev() {
            reached = backup.revision.max(reached);
            backup.reached = reached;
        }
        if let Some(label) = &segment.source.label {
            segment.last.reached = label.revision;
            // The upload time stands in for a wrong name, but it can be much later. That of a final
            // backup is even after the start of the next history.
            let last = &mut segment.last;
            if last.arrived_at.is_some_and(|at| label.started_at <= at) {
                last.created = label.started_at;
            } else if last.arrived_at.is_some() && last.key.is_final_backup() {
                last.created = label
                    .began
                    .filter(|at| *at < last.created)
                    .unwrap_or_default();
            }
            segment.is_branch = oldest <= segment.last.named_at && label.previous.is_some();
        }
        oldest = oldest.min(segment.first().named_at);
    }
    Ok(segments)
}
