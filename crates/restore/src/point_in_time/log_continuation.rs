//! Finds how far a change log can roll a backup forward.

use crate::caveat::{Caveat, CaveatKind};
use crate::recovery_target::PointInTimeRevision;
use crate::source::RestoreSource;
use change_log::{LogPosition, SegmentName, covered_until};
use jiff::Timestamp;
use repository::change_log::{ChangeLog, ChangeLogError, ChangeLogSyncOutcome, SYNC_TIMEOUT};
use repository::directory::Repository;
use std::path::{Path, PathBuf};

/// The part of a change log that follows a backup.
pub(crate) struct LogContinuation {
    /// The directory that contains the log.
    pub(crate) dir: PathBuf,
    /// The last revision that can be restored.
    pub(crate) reached: i64,
    /// The intact segments, from the one that ends with the backup.
    pub(crate) intact: Vec<SegmentName>,
    /// The error in the segment after `intact`, if any.
    damage: Option<ChangeLogError>,
    pub(crate) last: SegmentName,
}

impl LogContinuation {
    /// Returns the log in `dirs` that takes `source`, which is at `revision`, the furthest.
    pub(crate) fn furthest(source: &RestoreSource, revision: i64, dirs: &[&Path]) -> Option<Self> {
        let found = dirs
            .iter()
            .filter_map(|dir| find_continuation(source, revision, dir));
        found.max_by_key(|continuation| continuation.reached)
    }

    pub(crate) fn end(&self) -> PointInTimeRevision {
        PointInTimeRevision {
            repository: self.dir.clone(),
            incarnation: self.last.incarnation.number,
            revision: self.reached,
        }
    }

    pub(crate) fn end_time(&self) -> Option<Timestamp> {
        let mut segments = self.intact.iter();
        Some(
            segments
                .rfind(|segment| segment.to.last_complete_revision() == self.reached)?
                .until,
        )
    }

    /// Returns why the end of the log cannot be restored, if it cannot.
    pub(crate) fn obstacle(&self) -> Option<String> {
        (self.last.to.last_complete_revision() > self.reached).then(|| match &self.damage {
            Some(damage) => damage.to_string(),
            None => format!("the change log has a gap after revision {}", self.reached),
        })
    }
}

/// Asks a running server to write the changes that it has buffered. Returns a caveat if that fails.
pub(crate) fn flush_change_log(root: &Path) -> Option<Caveat> {
    let repository = Repository::open(root).ok()?;
    match ChangeLog::inside(root).request_sync(&repository, SYNC_TIMEOUT) {
        ChangeLogSyncOutcome::Known | ChangeLogSyncOutcome::NoServer => None,
        ChangeLogSyncOutcome::Unknown(problem) => Some(CaveatKind::OmittedChanges.with(format!(
            "the last changes may be missing because the change log could not be brought up to date: {problem}"
        ))),
    }
}

/// Finds the segments that continue a backup. If etcd was restored to that backup, several
/// incarnations continue it, and the newest one has the cluster's last state.
fn find_continuation(source: &RestoreSource, revision: i64, dir: &Path) -> Option<LogContinuation> {
    let log = ChangeLog::inside(dir);
    let end = LogPosition::end_of(revision);
    let segments = log.list_segments().ok()?;
    let names: Vec<_> = segments.iter().map(|segment| segment.name).collect();
    let record = source.record.as_ref();
    let cluster_id = record.map(|record| &record.member.cluster_id);
    let mut histories = names
        .chunk_by(|segment, next| segment.incarnation == next.incarnation)
        .rev();
    histories.find_map(|names| {
        let last = *names.last()?;
        let later: Vec<_> = names.iter().filter(|name| name.to >= end).collect();
        let is_same_cluster = cluster_id == Some(&format!("{:x}", last.incarnation.cluster_id));
        names.first().filter(|first| first.after <= end)?;
        later.first()?;
        let (mut intact, mut damage) = (Vec::new(), None);
        for name in later {
            match log.verify(name) {
                Ok(()) => intact.push(*name),
                // The restore can do without the segment that ends with the backup.
                Err(_) if name.to == end => {}
                Err(error) => {
                    damage = Some(error);
                    break;
                }
            }
        }
        // If the segments around the backup are lost, only the cluster ID can be compared.
        let is_comparable = intact.first().is_some_and(|first| first.after <= end);
        let belongs = if is_comparable {
            let (history, _) = log.history_from_segments(intact.iter().take(2));
            source.is_continued_by(&history).unwrap_or(is_same_cluster)
        } else {
            is_same_cluster
        };
        belongs.then(|| LogContinuation {
            dir: dir.into(),
            reached: covered_until(&intact, revision),
            intact,
            damage,
            last,
        })
    })
}
