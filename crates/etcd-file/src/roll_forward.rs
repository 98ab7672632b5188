//! Rolls a database forward by appending later changes in etcd's own format, or back by truncating.
//!
//! As after a revision bump, everything before the final revision is marked as compacted, and etcd
//! removes it at startup. A superseded change may therefore omit its value, since etcd only counts
//! it.

use crate::bolt::{BoltFile, BoltRewrite, BucketAppender, PagesToWrite, RewriteError};
use crate::keyspace::KeyspaceError;
use crate::mvcc::bucket_names::{KEY_BUCKET, LEASE_BUCKET, META_BUCKET, SCHEDULED_COMPACTION};
use crate::mvcc::{Revision, RevisionKey, decode_record, for_each_record};
use crate::protobuf_wire;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// Removes all changes after `revision`, which must not have been compacted. Leases that have ended
/// since get a TTL of `ended_lease_ttl_s`, so that their keys still expire.
pub fn roll_back_to<'b, 'f>(
    bolt: &'b BoltFile<'f>,
    rewrite: &mut BoltRewrite<'b, 'f>,
    revision: i64,
    ended_lease_ttl_s: i64,
) -> Result<(), KeyspaceError> {
    let (mut last, mut leases) = (0, BTreeMap::new());
    let no_progress = &mut |_| ControlFlow::Continue(());
    for_each_record(bolt, revision, no_progress, |key, _, value| {
        last = key.revision.main;
        leases.insert(decode_record(&key, value)?.lease, ended_lease_ttl_s);
        Ok::<_, KeyspaceError>(())
    })?;
    leases.remove(&0);
    let end = Revision::first_of(revision.saturating_add(1));
    let records = rewrite.truncate_and_append(KEY_BUCKET, &end.to_key())?;
    Ok(RollForwardWriter { records, last }.finish(revision, &leases)?)
}

/// Appends later changes to a database.
pub struct RollForwardWriter<'r, 'b, 'f> {
    records: BucketAppender<'r, 'b, 'f>,
    last: i64,
}

impl<'r, 'b, 'f> RollForwardWriter<'r, 'b, 'f> {
    /// Starts appending after the last record.
    pub fn new(rewrite: &'r mut BoltRewrite<'b, 'f>) -> Result<Self, RewriteError> {
        Ok(RollForwardWriter {
            records: rewrite.start_append(KEY_BUCKET)?,
            last: 0,
        })
    }

    /// Appends a change, in revision order. Returns any completed pages, which the caller must
    /// write now.
    pub fn push(
        &mut self,
        key: RevisionKey,
        stored: &[u8],
    ) -> Result<Option<PagesToWrite>, RewriteError> {
        self.records.push(&key.to_bytes(), stored)?;
        self.last = key.revision.main;
        Ok(self.records.take_completed_pages())
    }

    /// Finishes at `revision`. `leases` maps the new records' lease IDs to TTLs in seconds; leases
    /// already in the database are left unchanged.
    pub fn finish(
        mut self,
        revision: i64,
        leases: &BTreeMap<i64, i64>,
    ) -> Result<(), RewriteError> {
        let end = Revision::first_of(revision);
        if self.last < revision {
            // Write the same marker as a revision bump.
            self.records.push(&end.to_key(), b"")?;
        }
        let rewrite = self.records.finish()?;
        let mut known = rewrite.read(LEASE_BUCKET)?;
        for (id, ttl_s) in leases {
            let lease =
                || protobuf_wire::write_varint_fields(&[id.cast_unsigned(), ttl_s.cast_unsigned()]);
            known.entry(id.to_be_bytes().into()).or_insert_with(lease);
        }
        rewrite.replace(LEASE_BUCKET, known)?;
        let mut meta = rewrite.read(META_BUCKET)?;
        meta.insert(SCHEDULED_COMPACTION.into(), end.to_key());
        rewrite.replace(META_BUCKET, meta)
    }
}
