//! Collects the consecutive changes that become one segment. Changes from a database and from a
//! watch both pass through a batch, so they produce the same records.

use crate::LogPosition;
use crate::key_index::{KeyIndex, KeyIndexValue};
use crate::record::{LogRecord, LogRecordKind, has_any_prefix};
use crate::segment_header::{
    LastRecordChecksum, RaftProgress, SegmentHeader, TimestampedRevision, VERSION,
};
use crate::segment_name::IncarnationId;
use crate::segment_writer::SegmentWriter;
use crate::source_database::{IngestError, SourceDatabase, append_stored};
use etcd_file::FileAccessError;
use etcd_file::bolt::ElementValue;
use etcd_file::mvcc::{KeyValue, Revision, RevisionKey};
use etcd_file::origin::HexId;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::ops::Range;

/// The memory that one batch may use.
pub(crate) const MAX_BATCH_BYTES: usize = 6 << 20;
/// The memory overhead of one change, allowing for vector growth.
const ITEM_BYTES: usize = 2 * size_of::<Item>();

/// One change in a batch. The ranges refer to `Batch::bytes`.
struct Item {
    revision: Revision,
    kind: LogRecordKind,
    stored: Range<usize>,
    key: Range<usize>,
}

/// Options for writing a segment.
#[derive(Debug, Clone, Copy)]
pub struct SegmentWriteOptions<'w> {
    /// Keys with one of these prefixes are omitted.
    pub excluded: &'w [String],
    /// The zstd compression level.
    pub level: i32,
}

/// The header fields that the changes themselves do not determine.
pub(crate) struct SegmentOrigin {
    pub(crate) incarnation: IncarnationId,
    pub(crate) restore: Option<HexId>,
    pub(crate) marks: Vec<TimestampedRevision>,
    pub(crate) progress: RaftProgress,
}

/// Supplies the previous records and lease TTLs that a segment stores along with its changes.
pub(crate) trait BatchLookup {
    /// Returns the record that `key` had at `revision`, if it is still available.
    fn record(
        &mut self,
        key: &[u8],
        revision: Revision,
    ) -> Result<Option<(LogRecordKind, Vec<u8>)>, IngestError>;

    /// Returns the TTLs of these leases in seconds, omitting leases that no longer exist.
    fn lease_ttls(&self, ids: &BTreeSet<i64>) -> Result<BTreeMap<i64, i64>, IngestError>;
}

pub(crate) struct Batch {
    after: LogPosition,
    to: LogPosition,
    bytes: Vec<u8>,
    items: Vec<Item>,
    last: LastRecordChecksum,
}

impl Batch {
    pub(crate) fn new(after: LogPosition) -> Self {
        Batch {
            after,
            to: after,
            bytes: Vec::new(),
            items: Vec::new(),
            last: LastRecordChecksum::default(),
        }
    }

    /// Reads as many changes after a position as fit in one segment, or returns `None` if there are
    /// none. Records are ordered by revision, so the cost does not depend on the database size.
    pub(crate) fn from_database(
        database: &SourceDatabase<'_>,
        after: LogPosition,
        progress: etcd_file::ProgressCallback<'_>,
    ) -> Result<Option<Self>, IngestError> {
        let Some(mut records) = database.records()? else {
            return Ok(None);
        };
        records.seek(&after.next().to_key())?;
        let mut batch = Batch::new(after);
        batch.bytes.reserve_exact(MAX_BATCH_BYTES);
        while let Some(mut item) = records.next()? {
            let record = RevisionKey::parse(item.key)?;
            if progress(item.value.len()).is_break() {
                return Err(FileAccessError::Cancelled.into());
            }
            if !batch.is_empty() {
                if record.revision.main != batch.last.revision {
                    batch.end_revision();
                }
                if batch.memory_bytes() + item.value.len() as usize > MAX_BATCH_BYTES {
                    return Ok(Some(batch));
                }
            }
            batch.push(record.revision, record.tombstone, &mut item.value)?;
        }
        if batch.is_empty() {
            return Ok(None);
        }
        batch.end_revision();
        Ok(Some(batch))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes.len() + self.items.len() * ITEM_BYTES
    }

    pub(crate) fn to(&self) -> LogPosition {
        self.to
    }

    /// Appends a record as etcd stores it.
    pub(crate) fn push(
        &mut self,
        revision: Revision,
        is_deletion: bool,
        value: &mut ElementValue<'_>,
    ) -> Result<(), IngestError> {
        let start = self.bytes.len();
        let kind = append_stored(value, is_deletion, &mut self.bytes)?;
        let stored = self.bytes.get(start..).unwrap_or_default();
        let content = KeyValue::decode(&mut ElementValue::from_slice(stored))?;
        self.last = LastRecordChecksum {
            revision: revision.main,
            sub: revision.sub,
            crc32c: crc32c::crc32c(stored),
        };
        self.to = LogPosition::at(revision);
        self.items.push(Item {
            revision,
            kind,
            stored: start..self.bytes.len(),
            key: start + content.key.start as usize..start + content.key.end as usize,
        });
        Ok(())
    }

    /// Records that the last change completes its revision.
    pub(crate) fn end_revision(&mut self) {
        self.to = LogPosition::end_of(self.last.revision);
    }

    fn record(&self, item: &Item) -> LogRecord<'_> {
        let slice = |range: &Range<usize>| self.bytes.get(range.clone()).unwrap_or_default();
        LogRecord {
            revision: item.revision,
            kind: item.kind,
            key: slice(&item.key),
            stored: slice(&item.stored),
        }
    }

    /// Writes the segment. `index` must cover everything before the batch, and is updated to
    /// include it.
    pub(crate) fn write(
        mut self,
        origin: SegmentOrigin,
        index: &mut KeyIndex<'_>,
        lookup: &mut dyn BatchLookup,
        options: SegmentWriteOptions<'_>,
        out: &mut dyn Write,
    ) -> Result<SegmentHeader, IngestError> {
        let mut items = std::mem::take(&mut self.items);
        items.sort_unstable_by_key(|item| self.record(item).sort_key());
        let mut writer = SegmentWriter::new(out, options.level)?;
        let mut without_base = 0;
        for changes in items.chunk_by(|prev, next| self.record(prev).key == self.record(next).key) {
            let (Some(first), Some(last)) = (changes.first(), changes.last()) else {
                continue;
            };
            let first = self.record(first);
            if !has_any_prefix(first.key, options.excluded) {
                if first.has_predecessor() && !write_previous(&first, index, lookup, &mut writer)? {
                    without_base += 1;
                }
                for item in changes {
                    writer.push(&self.record(item))?;
                }
            }
            let newest = KeyIndexValue {
                revision: last.revision,
                is_deletion: last.kind == LogRecordKind::Deletion,
            };
            index.set(first.key, newest);
        }
        index.set_up_to(self.to);
        let mut header = SegmentHeader {
            version: VERSION,
            incarnation: origin.incarnation.number,
            cluster_id: format!("{:016x}", origin.incarnation.cluster_id),
            after: self.after.to_string(),
            to: self.to.to_string(),
            restore: origin.restore,
            marks: origin.marks,
            last: self.last,
            progress: origin.progress,
            records: 0,
            without_base,
            left_out: options.excluded.to_vec(),
            leases: lookup.lease_ttls(writer.leases())?,
        };
        writer.finish(&mut header)?;
        Ok(header)
    }
}

/// Writes the record that `next` replaced. Returns whether it was available.
fn write_previous(
    next: &LogRecord<'_>,
    index: &KeyIndex<'_>,
    lookup: &mut dyn BatchLookup,
    writer: &mut SegmentWriter<'_>,
) -> Result<bool, IngestError> {
    let Some(newest) = index.get(next.key)?.filter(|newest| !newest.is_deletion) else {
        return Ok(false);
    };
    let Some((kind, stored)) = lookup.record(next.key, newest.revision)? else {
        return Ok(false);
    };
    let record = LogRecord::parse(newest.revision, false, &stored)
        .map(|record| LogRecord { kind, ..record });
    let Some(record) = record.filter(|record| precedes(record, next)) else {
        return Ok(false);
    };
    writer.push(&record)?;
    Ok(true)
}

/// Returns whether `record` is the version of the same key immediately before `next`.
fn precedes(record: &LogRecord<'_>, next: &LogRecord<'_>) -> bool {
    let version = record.key_value().version;
    record.key == next.key
        && record.kind != LogRecordKind::Deletion
        && (next.kind == LogRecordKind::Deletion || next.key_value().version == version + 1)
}
