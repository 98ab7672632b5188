//! Reads records from an etcd database, and checks whether it is from the same incarnation of the
//! cluster as the log.

use crate::LogPosition;
use crate::key_index::{KeyIndexError, KeyIndexValue};
use crate::record::{LogRecord, LogRecordKind, MAX_RECORD_BYTES, has_any_prefix, without_value};
use crate::segment_header::{RaftProgress, SegmentHeader};
use crate::segment_reader::{Segment, SegmentError};
use etcd_file::bolt::{
    BoltFile, BoltOpenError, BoltRewrite, Cursor, CursorError, ElementValue, RewriteError,
};
use etcd_file::mvcc::bucket_names::{KEY_BUCKET, LEASE_BUCKET, META_BUCKET};
use etcd_file::mvcc::{KeyValue, KeyValueDecodeError, ParseRevisionError, Revision, RevisionKey};
use etcd_file::origin::{HexId, RestoreOrigin};
use etcd_file::protobuf_wire::first_number;
use etcd_file::{FileAccessError, ReadAt};
use std::collections::BTreeMap;
use std::io;

/// The only keys read from the `meta` bucket. Users cannot write there, but a file can be corrupt.
const META_KEYS: [&[u8]; 4] = [
    b"term",
    b"consistent_index",
    b"scheduledCompactRev",
    b"finishedCompactRev",
];

/// An error from reading changes out of a database or writing them to the log.
#[derive(Debug, thiserror::Error)]
pub enum IngestError {
    #[error("cannot read the database: {0}")]
    Open(#[from] BoltOpenError),
    #[error("cannot read the database: {0}")]
    Cursor(#[from] CursorError),
    #[error("cannot read the database: {0}")]
    Last(#[from] RewriteError),
    #[error("the database is corrupt: {0}")]
    Revision(#[from] ParseRevisionError),
    #[error("the database is corrupt: {0}")]
    Record(#[from] KeyValueDecodeError),
    #[error(transparent)]
    KeyIndex(#[from] KeyIndexError),
    #[error("cannot read a change log segment: {0}")]
    Segment(#[from] SegmentError),
    #[error("write failed: {0}")]
    Write(#[from] io::Error),
}

impl IngestError {
    /// Returns whether the database is corrupt, in which case retrying will not help.
    pub fn is_corruption(&self) -> bool {
        match self {
            IngestError::Open(error) => !matches!(error, BoltOpenError::Failed(_)),
            IngestError::Cursor(error) | IngestError::Last(RewriteError::Damaged(error)) => {
                matches!(error, CursorError::Damaged(_))
            }
            IngestError::Last(error) => !matches!(error, RewriteError::Failed(_)),
            IngestError::Revision(_) | IngestError::Record(_) => true,
            IngestError::KeyIndex(_) | IngestError::Segment(_) | IngestError::Write(_) => false,
        }
    }
}

impl From<FileAccessError> for IngestError {
    fn from(failure: FileAccessError) -> Self {
        IngestError::Cursor(failure.into())
    }
}

/// An etcd database from which changes are read.
pub struct SourceDatabase<'f> {
    bolt: BoltFile<'f>,
    /// The compaction revision. Earlier changes are missing.
    compacted: i64,
    progress: RaftProgress,
    restore: HexId,
}

/// Appends a record as etcd stored it, omitting the value if it is too large.
pub(crate) fn append_stored(
    value: &mut ElementValue<'_>,
    is_deletion: bool,
    out: &mut Vec<u8>,
) -> Result<LogRecordKind, IngestError> {
    if value.len() > MAX_RECORD_BYTES as u64 {
        let kv = KeyValue::decode(value)?;
        let key = value.read_range(kv.key.clone())?;
        out.extend(without_value(&key, &kv));
        return Ok(LogRecordKind::PutWithoutValue);
    }
    out.reserve(value.len() as usize);
    value.append_to(out, 0..value.len())?;
    Ok(LogRecordKind::new(is_deletion))
}

impl<'f> SourceDatabase<'f> {
    pub fn open(file: &'f dyn ReadAt) -> Result<Self, IngestError> {
        let bolt = BoltFile::open(file)?;
        let mut meta = BTreeMap::new();
        if let Some(mut cursor) = bolt.cursor(META_BUCKET)? {
            while let Some(item) = cursor.next()? {
                let value = item.value.in_memory().unwrap_or_default();
                if META_KEYS.contains(&item.key) && value.len() <= 32 {
                    meta.insert(item.key.to_vec(), value.to_vec());
                }
            }
        }
        let number = |name: &[u8]| {
            let value = meta.get(name)?.as_slice().try_into().ok()?;
            Some(u64::from_be_bytes(value))
        };
        let revision = |name: &[u8]| match meta.get(name) {
            Some(value) => RevisionKey::parse(value).map(|key| key.revision.main),
            None => Ok(0),
        };
        let compacted = revision(b"scheduledCompactRev")?.max(revision(b"finishedCompactRev")?);
        let origin = RestoreOrigin::read(&BoltRewrite::new(&bolt)?)?;
        Ok(SourceDatabase {
            restore: origin.map(|origin| origin.id).unwrap_or_default(),
            compacted,
            progress: RaftProgress {
                term: number(b"term").unwrap_or_default(),
                index: number(b"consistent_index").unwrap_or_default(),
            },
            bolt,
        })
    }

    /// Returns a cursor over all records, ordered by revision.
    pub(crate) fn records(&self) -> Result<Option<Cursor<'_, 'f>>, IngestError> {
        Ok(self.bolt.cursor(KEY_BUCKET)?)
    }

    /// Returns the ID in the origin record, or 0 if there is none.
    pub(crate) fn restore(&self) -> HexId {
        self.restore
    }

    /// Returns whether a restore lies between this database and the segment. Their records can
    /// still match, up to the point that was restored.
    pub(crate) fn is_across_restore(&self, header: &SegmentHeader) -> bool {
        header.restore.is_some_and(|id| id != self.restore)
    }

    pub fn progress(&self) -> RaftProgress {
        self.progress
    }

    /// Returns the compaction position. Up to there, only the newest change of each live key
    /// remains.
    pub fn compacted(&self) -> LogPosition {
        LogPosition::end_of(self.compacted)
    }

    fn last(&self) -> Result<Option<Revision>, IngestError> {
        let last = BoltRewrite::new(&self.bolt)?.last_key(KEY_BUCKET)?;
        let last = last.map(|key| RevisionKey::parse(&key)).transpose()?;
        Ok(last.map(|last| last.revision))
    }

    /// Returns the newest revision.
    pub fn revision(&self) -> Result<i64, IngestError> {
        let last = self.last()?.map_or(1, |last| last.main);
        Ok(last.max(self.compacted))
    }

    /// Returns whether this database is an earlier state of the incarnation that logged these two
    /// consecutive segments. Its newest revision must be in the second one.
    pub fn is_earlier_state(
        &self,
        before: Option<&SegmentHeader>,
        segment: &Segment<'_>,
    ) -> Result<bool, IngestError> {
        let index = |header: &SegmentHeader| header.progress.index;
        let (min, max) = (before.map_or(0, index), index(segment.head()));
        if !(min..=max).contains(&self.progress.index) || self.is_across_restore(segment.head()) {
            return Ok(false);
        }
        let (Some(last), Some(mut records)) = (self.last()?, self.records()?) else {
            return Ok(true);
        };
        let Some((kind, stored)) = self.record(&mut records, last)? else {
            return Ok(true);
        };
        let Some(newest) = LogRecord::parse(last, kind == LogRecordKind::Deletion, &stored) else {
            return Ok(false);
        };
        if has_any_prefix(newest.key, &segment.head().left_out) {
            return Ok(true);
        }
        let mut logged = segment.records(newest.key)?;
        while let Some(record) = logged.current() {
            if record.revision == last {
                return Ok(record.stored == stored);
            }
            logged.advance()?;
        }
        Ok(false)
    }

    /// Returns whether this database continues the log that ends with `header`, in the same
    /// incarnation.
    pub fn continues(&self, header: &SegmentHeader) -> Result<bool, IngestError> {
        let (before, now) = (header.progress, self.progress);
        // The Raft term and index never decrease.
        let is_later = before.term <= now.term && before.index <= now.index;
        Ok(self.has_last_record(header)?.unwrap_or(is_later))
    }

    /// Returns whether this database has the segment's last record, or `None` if it may be
    /// compacted.
    pub fn has_last_record(&self, header: &SegmentHeader) -> Result<Option<bool>, IngestError> {
        if self.is_across_restore(header) {
            return Ok(Some(false));
        }
        let last = Revision {
            main: header.last.revision,
            sub: header.last.sub,
        };
        let found = match &mut self.records()? {
            Some(records) => self.record(records, last)?,
            None => None,
        };
        Ok(match found {
            Some((_, stored)) => Some(crc32c::crc32c(&stored) == header.last.crc32c),
            None => (last.main > self.compacted).then_some(false),
        })
    }

    /// Returns whether the Raft index allows this database and the segment to be from one
    /// incarnation. The index never decreases, and each entry creates at most one revision.
    pub fn is_raft_consistent_with(&self, header: &SegmentHeader) -> bool {
        let entries = i128::from(header.progress.index) - i128::from(self.progress.index);
        let revision = self.revision().unwrap_or(i64::MAX);
        let revisions = i128::from(header.last.revision) - i128::from(revision);
        let revisions = if entries < 0 { -revisions } else { revisions };
        let min = if entries == 0 { -1 } else { 0 };
        (min..=entries.abs() + 1).contains(&revisions) && !self.is_across_restore(header)
    }

    pub(crate) fn record(
        &self,
        records: &mut Cursor<'_, 'f>,
        revision: Revision,
    ) -> Result<Option<(LogRecordKind, Vec<u8>)>, IngestError> {
        records.seek(&revision.to_key())?;
        let Some(mut item) = records.next()? else {
            return Ok(None);
        };
        let key = RevisionKey::parse(item.key)?;
        if key.revision != revision {
            return Ok(None);
        }
        let mut stored = Vec::new();
        let kind = append_stored(&mut item.value, key.tombstone, &mut stored)?;
        Ok(Some((kind, stored)))
    }

    /// Calls `each` with the key of every record between two positions, in revision order.
    pub(crate) fn for_each_key(
        &self,
        after: Option<LogPosition>,
        up_to: LogPosition,
        progress: etcd_file::ProgressCallback<'_>,
        mut each: impl FnMut(&[u8], KeyIndexValue) -> Result<(), IngestError>,
    ) -> Result<(), IngestError> {
        let Some(mut records) = self.records()? else {
            return Ok(());
        };
        if let Some(after) = after {
            records.seek(&after.next().to_key())?;
        }
        let mut key = Vec::new();
        while let Some(mut item) = records.next()? {
            let record = RevisionKey::parse(item.key)?;
            if !up_to.includes(record.revision) {
                break;
            }
            if progress(item.value.len()).is_break() {
                return Err(FileAccessError::Cancelled.into());
            }
            let kv = KeyValue::decode(&mut item.value)?;
            key.clear();
            item.value.append_to(&mut key, kv.key)?;
            let newest = KeyIndexValue {
                revision: record.revision,
                is_deletion: record.tombstone,
            };
            each(&key, newest)?;
        }
        Ok(())
    }

    /// Returns the TTLs of these leases in seconds, omitting leases that do not exist.
    pub fn lease_ttls(
        &self,
        ids: impl Iterator<Item = i64>,
    ) -> Result<BTreeMap<i64, i64>, IngestError> {
        let mut leases = BTreeMap::new();
        let Some(mut bucket) = self.bolt.cursor(LEASE_BUCKET)? else {
            return Ok(leases);
        };
        for id in ids {
            // The TTL is field 2 (etcd-io/etcd: `server/lease/leasepb/lease.proto`).
            if let Some(item) = bucket.find(&id.to_be_bytes())?
                && let Some(ttl_s) = first_number(item.value.in_memory().unwrap_or_default(), 2)
            {
                leases.insert(id, ttl_s.cast_signed());
            }
        }
        Ok(leases)
    }
}
