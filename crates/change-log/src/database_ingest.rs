//! Finds where a database continues the log, and writes its new changes as segments.

use crate::change_batch::{Batch, BatchLookup, SegmentOrigin, SegmentWriteOptions};
use crate::key_index::KeyIndex;
use crate::record::LogRecordKind;
use crate::segment_header::{SegmentHeader, TimestampedRevision};
use crate::segment_name::IncarnationId;
use crate::source_database::{IngestError, SourceDatabase};
use crate::{LogPosition, SegmentName};
use etcd_file::ScratchFileFactory;
use etcd_file::bolt::Cursor;
use etcd_file::mvcc::Revision;
use etcd_file::origin::HexId;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

/// The point from which the log continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IngestStart {
    pub incarnation: IncarnationId,
    /// See [`SegmentHeader::restore`].
    pub restore: Option<HexId>,
    /// Everything up to here is in the log, or was compacted before it was read.
    pub after: LogPosition,
    /// The mark at which everything up to `after` had been read. `None` after a compaction gap.
    pub(crate) before: Option<TimestampedRevision>,
}

impl IngestStart {
    /// Compares a database with the newest segment. Starts a new incarnation if it does not
    /// continue it.
    pub fn for_database(
        database: &SourceDatabase<'_>,
        cluster_id: u64,
        newest: Option<&(SegmentName, SegmentHeader)>,
    ) -> Result<Self, IngestError> {
        let compacted = database.compacted();
        let number = newest.map_or(0, |(name, _)| name.incarnation.number);
        let fresh = IngestStart {
            incarnation: IncarnationId {
                number: number.saturating_add(1),
                cluster_id,
            },
            restore: Some(database.restore()),
            after: compacted,
            before: None,
        };
        let Some((name, header)) = newest else {
            return Ok(fresh);
        };
        if name.incarnation.cluster_id != cluster_id || !database.continues(header)? {
            return Ok(fresh);
        }
        Ok(IngestStart {
            incarnation: name.incarnation,
            restore: fresh.restore,
            after: name.to.max(compacted),
            before: header
                .marks
                .last()
                .copied()
                .filter(|_| name.to >= compacted),
        })
    }

    /// Returns the start of the segment that follows this one.
    #[must_use]
    pub fn after_segment(name: &SegmentName, header: &SegmentHeader) -> Self {
        IngestStart {
            incarnation: name.incarnation,
            restore: header.restore,
            after: name.to,
            before: header.marks.last().copied(),
        }
    }

    /// Notes that etcd was still at `revision` at time `at`, unless the start already has a mark.
    #[must_use]
    pub fn unchanged_at(self, revision: i64, at: Timestamp) -> Self {
        let before = self.before.or(Some(TimestampedRevision::new(revision, at)));
        IngestStart { before, ..self }
    }

    /// Returns whether the key index is from this incarnation and is not ahead of the log.
    #[must_use]
    pub fn can_use_index(&self, index: &KeyIndex<'_>) -> bool {
        index.incarnation() == self.incarnation && index.up_to() <= self.after
    }

    /// Writes the database's changes since this start, one segment per file from `create`, and
    /// returns the headers. `taken_at` is when the snapshot was taken.
    pub fn ingest<W: Write>(
        &self,
        (database, taken_at): (&SourceDatabase<'_>, Timestamp),
        index: &mut KeyIndex<'_>,
        options: SegmentWriteOptions<'_>,
        scratch: &dyn ScratchFileFactory,
        progress: etcd_file::ProgressCallback<'_>,
        create: &mut dyn FnMut() -> io::Result<W>,
    ) -> Result<Vec<SegmentHeader>, IngestError> {
        let indexed = Some(index.up_to());
        database.for_each_key(indexed, self.after, progress, |key, newest| {
            index.set(key, newest);
            Ok(index.limit_memory(scratch)?)
        })?;
        index.set_up_to(self.after);
        let mark = TimestampedRevision::new(database.revision()?, taken_at);
        let mut lookup = DatabaseLookup {
            database,
            records: database.records()?,
        };
        let mut headers = Vec::new();
        let mut after = self.after;
        while let Some(batch) = Batch::from_database(database, after, progress)? {
            after = batch.to();
            let origin = SegmentOrigin {
                incarnation: self.incarnation,
                restore: self.restore,
                marks: self.before.into_iter().chain([mark]).collect(),
                progress: database.progress(),
            };
            headers.push(batch.write(origin, index, &mut lookup, options, &mut create()?)?);
            index.limit_memory(scratch)?;
        }
        Ok(headers)
    }
}

/// Looks up previous records and leases in a database.
struct DatabaseLookup<'d, 'f> {
    database: &'d SourceDatabase<'f>,
    records: Option<Cursor<'d, 'f>>,
}

impl BatchLookup for DatabaseLookup<'_, '_> {
    fn record(
        &mut self,
        _: &[u8],
        revision: Revision,
    ) -> Result<Option<(LogRecordKind, Vec<u8>)>, IngestError> {
        match &mut self.records {
            Some(records) => self.database.record(records, revision),
            None => Ok(None),
        }
    }

    fn lease_ttls(&self, ids: &BTreeSet<i64>) -> Result<BTreeMap<i64, i64>, IngestError> {
        self.database.lease_ttls(ids.iter().copied())
    }
}
