//! Compares the log with a backup, and finds the segments that must not be used.

use super::error::ChangeLogError;
use super::segment_files::ChangeLog;
use crate::directory::snapshot_read_tracker::ComparedSnapshot;
use change_log::{
    IncarnationId, IngestError, LogMismatch, LogPosition, SegmentError, SegmentName, SourceDatabase,
};
use disk::progress::ProgressMonitor;
use std::io;
use std::path::Path;

#[derive(Debug, Default)]
pub struct BackupComparison {
    /// The number of changes that are identical in both.
    pub matching: u64,
    /// Whether the log has the backup's newest change.
    pub has_newest: bool,
    pub mismatched: Vec<(SegmentName, LogMismatch)>,
    pub unreadable: Vec<(SegmentName, SegmentError)>,
}

impl ChangeLog {
    /// Compares the changes of an incarnation after a revision with the snapshot of a backup.
    /// Changes nothing, and fails rather than blame the log for a corrupt snapshot.
    pub fn compare_with_backup(
        &self,
        (incarnation, after): (IncarnationId, i64),
        snapshot: &Path,
        monitor: &dyn ProgressMonitor,
    ) -> Result<BackupComparison, ChangeLogError> {
        let unusable =
            |problem: &str| ChangeLogError::io("use", snapshot)(io::Error::other(problem));
        let file = ComparedSnapshot::open(snapshot);
        let file = file.ok_or_else(|| unusable("the file cannot be opened"))?;
        let compared = self.compare(incarnation, after, &SourceDatabase::open(&file)?, monitor);
        let is_mismatched = compared
            .as_ref()
            .is_ok_and(|own| !own.mismatched.is_empty());
        let beat = || {
            let _ = monitor.advance(0);
        };
        let dir = snapshot.parent().filter(|_| is_mismatched);
        let corruption = dir.and_then(|dir| file.find_corruption(dir, &beat));
        file.evict_from_cache();
        corruption.map_or(compared, |problem| Err(unusable(&problem)))
    }

    fn compare(
        &self,
        incarnation: IncarnationId,
        after: i64,
        database: &SourceDatabase<'_>,
        monitor: &dyn ProgressMonitor,
    ) -> Result<BackupComparison, ChangeLogError> {
        let mut result = BackupComparison::default();
        let mut after = LogPosition::end_of(after).max(database.compacted());
        let end = LogPosition::end_of(database.revision()?);
        let mut segments = self.live_segments(incarnation)?;
        while let Some(name) = segments
            .iter()
            .map(|own| own.name)
            .find(|own| own.to > after)
            && name.after.max(after) < end
        {
            let compared = match self.segment(&name) {
                Ok(segment) => {
                    let progress = &mut |bytes| monitor.advance(bytes);
                    database.compare_segment((&name, &segment), after, progress)
                }
                Err(ChangeLogError::Segment { source, .. }) => Err(source.into()),
                Err(error) => return Err(error),
            };
            match compared {
                Ok(compared) => {
                    result.matching += compared.matching;
                    result.has_newest |= compared.has_newest;
                    result
                        .mismatched
                        .extend(compared.mismatch.map(|how| (name, how)));
                }
                Err(IngestError::Segment(problem)) => {
                    segments = self.live_segments(incarnation)?;
                    if segments.iter().all(|own| own.name != name) {
                        // It has just been merged.
                        continue;
                    }
                    result.unreadable.push((name, problem));
                }
                Err(error) => return Err(error.into()),
            }
            after = name.to;
        }
        Ok(result)
    }
}
