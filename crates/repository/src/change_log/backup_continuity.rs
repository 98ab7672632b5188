//! Checks whether the log can roll a backup forward, without replaying it.

use super::error::ChangeLogError;
use super::segment_files::ChangeLog;
use crate::directory::snapshot_read_tracker::ComparedSnapshot;
use change_log::compaction::SegmentFileInfo;
use change_log::{IncarnationId, LogPosition, SegmentName, SourceDatabase};
use std::path::Path;

impl ChangeLog {
    /// Lists the segments of an incarnation while a merge may be running.
    pub fn live_segments(
        &self,
        incarnation: IncarnationId,
    ) -> Result<Vec<SegmentFileInfo>, ChangeLogError> {
        // A single listing can miss both the result of a merge and its inputs.
        let mut segments = self.list_segments()?;
        while std::mem::replace(&mut segments, self.list_segments()?) != segments {}
        segments.retain(|segment| segment.name.incarnation == incarnation);
        Ok(segments)
    }

    /// Returns whether `segments` continue a snapshot, by the same test as a restore.
    pub fn continues_snapshot(&self, segments: &[SegmentName], snapshot: &Path) -> bool {
        let continues = || {
            let file = ComparedSnapshot::open(snapshot)?;
            let database = SourceDatabase::open(&file).ok()?;
            let end = LogPosition::end_of(database.revision().ok()?);
            let adjacent = segments
                .iter()
                .filter(|name| (name.after..=name.to).contains(&end));
            let continues = self.history_from_segments(adjacent).0.continues(&database);
            file.evict_from_cache();
            continues.ok()
        };
        continues() == Some(true)
    }
}
