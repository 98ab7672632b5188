//! Compares a segment with the uncompacted records of a database, in both directions.
//!
//! Records up to the compaction revision prove nothing: etcd removes them gradually, and a database
//! that was rolled forward has superseded ones without their values.

use crate::record::{LogRecordKind, has_any_prefix};
use crate::source_database::{IngestError, SourceDatabase};
use crate::{LogPosition, Segment, SegmentName};
use etcd_file::{FileAccessError, ProgressCallback};

/// How a segment differs from a database. Keys are not named, because messages reach people who
/// may not read them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LogMismatch {
    #[error("the change at revision {0} differs from the one in the backup")]
    Different(i64),
    #[error("a change at revision {0} is not in the backup")]
    Extra(i64),
    #[error("{count} of the backup's changes in revisions {first} to {last} were not recorded")]
    Missing { count: u64, first: i64, last: i64 },
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SegmentComparison {
    /// The number of changes that are identical in both.
    pub matching: u64,
    /// Whether one of those is from the database's newest revision.
    pub has_newest: bool,
    pub mismatch: Option<LogMismatch>,
}

impl SourceDatabase<'_> {
    /// Compares the changes that follow `after` and that both this database and the segment should
    /// have. The caller decides whether the two are from the same incarnation.
    pub fn compare_segment(
        &self,
        (name, segment): (&SegmentName, &Segment<'_>),
        after: LogPosition,
        progress: ProgressCallback<'_>,
    ) -> Result<SegmentComparison, IngestError> {
        let mut result = SegmentComparison::default();
        let newest = self.revision()?;
        let start = after.max(name.after).max(self.compacted());
        let end = name.to.min(LogPosition::end_of(newest));
        let Some(mut stored) = self.records()?.filter(|_| start < end) else {
            return Ok(result);
        };
        // Only the marker of a revision bump has no key.
        let is_logged =
            |key: &[u8]| !key.is_empty() && !has_any_prefix(key, &segment.head().left_out);
        let mut expected = 0;
        self.for_each_key(Some(start), end, progress, |key, _| {
            expected += u64::from(is_logged(key));
            Ok(())
        })?;
        let (mut records, mut previous) = (segment.records(b"")?, None);
        while let Some(record) = records.current() {
            if progress(record.stored.len() as u64).is_break() {
                return Err(FileAccessError::Cancelled.into());
            }
            let revision = record.revision;
            // This includes the records that the segment's changes replaced, which queries use.
            if is_logged(record.key)
                && end.includes(revision)
                && !self.compacted().includes(revision)
            {
                let is_repeated = previous.replace(revision) == Some(revision);
                let is_same = |(kind, actual): (LogRecordKind, Vec<u8>)| {
                    kind == record.kind && actual == record.stored
                };
                let found = self.record(&mut stored, revision)?;
                let mismatch = match found.filter(|_| !is_repeated).map(is_same) {
                    None => Some(LogMismatch::Extra(revision.main)),
                    Some(false) => Some(LogMismatch::Different(revision.main)),
                    Some(true) => None,
                };
                if mismatch.is_none() && !start.includes(revision) {
                    result.matching += 1;
                    result.has_newest |= revision.main == newest;
                }
                result.mismatch = result.mismatch.or(mismatch);
            }
            records.advance()?;
        }
        if result.matching < expected {
            result.mismatch.get_or_insert(LogMismatch::Missing {
                count: expected - result.matching,
                first: start.next().main,
                last: end.main(),
            });
        }
        Ok(result)
    }
}
