//! Writes a new database at a later or earlier revision than that of an existing one.
//!
//! etcd's quota counts superseded records and free pages, and compaction does not shrink the file.
//! The new database therefore has neither, as if etcd had been compacted at that revision and then
//! defragmented. etcd takes a key's version and creation revision from its first stored record, so
//! the newest one is enough (etcd-io/etcd: `restoreIntoIndex` in `server/storage/mvcc/kvstore.go`).
//!
//! One pass over the records finds the survivors, and a second one writes them.

use crate::bolt::page_bitmap::Bitmap;
use crate::bolt::{
    BoltFile, BoltRewrite, BoltRewriteOutput, BucketAppender, CursorError, ElementValue,
    PagesToWrite, RewriteError,
};
use crate::external_sort::{ExternalSorter, SortedRecords};
use crate::mvcc::bucket_names::{KEY_BUCKET, LEASE_BUCKET, META_BUCKET, SCHEDULED_COMPACTION};
use crate::mvcc::{
    Compaction, KeyBucketError, Revision, RevisionKey, decode_record, for_each_record,
};
use crate::{FileAccessError, ProgressCallback, ScratchFileFactory, protobuf_wire};
use std::collections::BTreeSet;
use std::io;

/// Many keys share a lease, so this many leases are remembered instead of being looked up again.
const RECENT_LEASES: usize = 4096;

#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    #[error(transparent)]
    Records(#[from] KeyBucketError),
    #[error(transparent)]
    Rewrite(#[from] RewriteError),
    #[error("the change log is inconsistent with the backup: {0}")]
    Inconsistent(String),
    /// The later changes cannot be read.
    #[error(transparent)]
    Changes(io::Error),
    #[error(transparent)]
    Write(io::Error),
}

impl From<CursorError> for RebuildError {
    fn from(error: CursorError) -> Self {
        RebuildError::Records(error.into())
    }
}

impl From<FileAccessError> for RebuildError {
    fn from(failure: FileAccessError) -> Self {
        RebuildError::Records(failure.into())
    }
}

/// Receives the pages of a new database as they are completed.
pub type PageSink<'s> = &'s mut dyn FnMut(PagesToWrite) -> Result<(), RebuildError>;

/// The changes after a database's revision, in revision order and in etcd's format. A superseded
/// change may omit its value.
pub trait LaterChanges {
    /// Returns to the first change.
    fn rewind(&mut self) -> io::Result<()>;
    fn next_change(&mut self) -> io::Result<Option<(RevisionKey, &[u8])>>;
}

/// The records of a database up to `revision`, which must not have been compacted, followed by any
/// later changes that lead there.
pub struct RecordsUpTo<'r> {
    pub bolt: &'r BoltFile<'r>,
    pub later: Option<Box<dyn LaterChanges>>,
    pub revision: i64,
}

impl RecordsUpTo<'_> {
    fn for_each(
        &mut self,
        progress: ProgressCallback<'_>,
        mut each: impl FnMut(RevisionKey, &mut ElementValue<'_>) -> Result<(), RebuildError>,
    ) -> Result<(), RebuildError> {
        for_each_record(self.bolt, self.revision, progress, |key, _, value| {
            each(key, value)
        })?;
        let Some(later) = &mut self.later else {
            return Ok(());
        };
        later.rewind().map_err(RebuildError::Changes)?;
        while let Some((key, stored)) = later.next_change().map_err(RebuildError::Changes)? {
            crate::file_access::report_progress(progress, stored.len() as u64)?;
            each(key, &mut ElementValue::from_slice(stored))?;
        }
        Ok(())
    }
}

/// A database whose surviving records are known, but which has not been written yet.
pub struct CompactedDatabase<'r> {
    records: RecordsUpTo<'r>,
    survivors: Bitmap,
    max_bytes: u64,
    scratch: &'r dyn ScratchFileFactory,
}

impl<'r> CompactedDatabase<'r> {
    /// Finds the surviving records, and checks that each record continues its key's history.
    pub fn new(
        mut records: RecordsUpTo<'r>,
        scratch: &'r dyn ScratchFileFactory,
        progress: ProgressCallback<'_>,
    ) -> Result<Self, RebuildError> {
        let mut compaction = Compaction::new(scratch);
        // The revision, a lease, and their elements in leaves and branches.
        const RECORD_OVERHEAD_BYTES: u64 = 128;
        let mut max_bytes = records.bolt.logical_bytes();
        records.for_each(progress, |key, value| {
            // On average, pages are at least half full.
            max_bytes += 2 * (value.len() + RECORD_OVERHEAD_BYTES);
            Ok(compaction.push(key, value)?)
        })?;
        match compaction.finish(records.revision)? {
            (_, Some(problem)) => Err(RebuildError::Inconsistent(problem)),
            (survivors, None) => Ok(CompactedDatabase {
                records,
                survivors,
                max_bytes,
                scratch,
            }),
        }
    }

    /// Returns a generous upper bound on the size of the new file.
    pub fn max_bytes(&self) -> u64 {
        self.max_bytes
    }

    /// Produces the pages of a new file, which are the same on every call. `lease_ttl_s` supplies
    /// the TTL of each lease that a surviving key has and the database lacks, or `None` to omit it.
    pub fn write(
        &mut self,
        lease_ttl_s: &dyn Fn(i64) -> Option<i64>,
        sink: PageSink<'_>,
        progress: ProgressCallback<'_>,
    ) -> Result<BoltRewriteOutput, RebuildError> {
        let (bolt, end) = (self.records.bolt, Revision::first_of(self.records.revision));
        let mut rewrite = copy_buckets(bolt, &[KEY_BUCKET, LEASE_BUCKET, META_BUCKET], sink)?;
        let mut bucket = rewrite.start_empty(KEY_BUCKET);
        let mut leases = ExternalSorter::keep_last(self.scratch);
        let (mut stored_leases, mut recent) = (bolt.cursor(LEASE_BUCKET)?, BTreeSet::new());
        let (mut position, mut last) = (0, 0);
        self.records.for_each(progress, |key, value| {
            position += 1;
            if !self.survivors.contains(position - 1) {
                return Ok(());
            }
            let lease = decode_record(&key, value)?.lease;
            if recent.len() == RECENT_LEASES {
                recent.clear();
            }
            if lease != 0 && recent.insert(lease) {
                let id = lease.to_be_bytes();
                let stored = stored_leases.as_mut().map(|cursor| cursor.find(&id));
                if stored.transpose()?.flatten().is_none() {
                    leases.push(&id, b"").map_err(FileAccessError::scratch)?;
                }
            }
            last = key.revision.main;
            push(&mut bucket, &key.to_bytes(), value.read_all()?, sink)
        })?;
        if last < end.main {
            // Write the same marker as a revision bump.
            bucket.push(&end.to_key(), b"")?;
        }
        bucket.finish()?;
        let leases = leases.finish().map_err(FileAccessError::scratch)?;
        write_leases(
            bolt,
            rewrite.start_empty(LEASE_BUCKET),
            leases,
            lease_ttl_s,
            sink,
        )?;
        let mut meta = rewrite.read(META_BUCKET)?;
        meta.insert(SCHEDULED_COMPACTION.into(), end.to_key());
        rewrite.replace(META_BUCKET, meta)?;
        Ok(rewrite.finish()?)
    }
}

/// Produces the pages of a new file with the same contents as `bolt`, including its history.
pub fn defragment(
    bolt: &BoltFile<'_>,
    sink: PageSink<'_>,
) -> Result<BoltRewriteOutput, RebuildError> {
    Ok(copy_buckets(bolt, &[], sink)?.finish()?)
}

/// Starts a new file with all buckets but those in `except`, which the caller must write. The
/// database must have passed the content check, which rejects nested buckets.
fn copy_buckets<'b, 'f>(
    bolt: &'b BoltFile<'f>,
    except: &[&[u8]],
    sink: PageSink<'_>,
) -> Result<BoltRewrite<'b, 'f>, RebuildError> {
    let (mut rewrite, names) = BoltRewrite::for_new_file(bolt)?;
    for name in names
        .iter()
        .filter(|name| !except.contains(&name.as_slice()))
    {
        let Some(mut cursor) = bolt.cursor(name)? else {
            continue;
        };
        let mut bucket = rewrite.start_empty(name);
        while let Some(mut item) = cursor.next()? {
            push(&mut bucket, item.key, item.value.read_all()?, sink)?;
        }
        bucket.finish()?;
    }
    Ok(rewrite)
}

/// Merges the stored leases with the missing ones that are `attached` to keys.
fn write_leases(
    bolt: &BoltFile<'_>,
    mut bucket: BucketAppender<'_, '_, '_>,
    mut attached: SortedRecords,
    ttl_s: &dyn Fn(i64) -> Option<i64>,
    sink: PageSink<'_>,
) -> Result<(), RebuildError> {
    let mut next_attached = || -> Result<Option<[u8; 8]>, FileAccessError> {
        let next = attached.next().map_err(FileAccessError::scratch)?;
        Ok(next.and_then(|(id, _)| id.try_into().ok()))
    };
    let mut pending = next_attached()?;
    let mut cursor = bolt.cursor(LEASE_BUCKET)?;
    loop {
        let stored = match &mut cursor {
            Some(cursor) => cursor.next()?,
            None => None,
        };
        let stored_key = stored.as_ref().map(|item| item.key);
        while let Some(key) =
            pending.filter(|key| stored_key.is_none_or(|stored| key.as_slice() < stored))
        {
            let id = i64::from_be_bytes(key);
            if let Some(ttl_s) = ttl_s(id) {
                let fields = [id, ttl_s].map(i64::cast_unsigned);
                push(
                    &mut bucket,
                    &key,
                    protobuf_wire::write_varint_fields(&fields),
                    sink,
                )?;
            }
            pending = next_attached()?;
        }
        let Some(mut item) = stored else { break };
        push(&mut bucket, item.key, item.value.read_all()?, sink)?;
    }
    bucket.finish()?;
    Ok(())
}

fn push(
    bucket: &mut BucketAppender<'_, '_, '_>,
    key: &[u8],
    value: Vec<u8>,
    sink: PageSink<'_>,
) -> Result<(), RebuildError> {
    bucket.push_owned(key, value)?;
    bucket.take_completed_pages().map_or(Ok(()), sink)
}
