//! Rolls a database forward by appending later changes in etcd's own format, or back by truncating.
//!
//! As after a revision bump, everything before the final revision is marked as compacted, and etcd
//! removes it at startup. A superseded change may therefore omit its value, since etcd only counts
//! it.

use crate::bolt::{Appending, Bolt, FullPages, Rewrite, RewriteError};
use crate::keyspace::KeyspaceError;
use crate::mvcc::buckets::{KEY_BUCKET, LEASE_BUCKET, META_BUCKET};
use crate::mvcc::{RecordKey, Revision, each_record, user_record};
use crate::wire;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";

/// Removes all changes after `revision`, which must not have been compacted. Leases that have ended
/// since get a TTL of `ended_lease_ttl_s`, so that their keys still expire.
pub fn go_back<'b, 'f>(
    bolt: &'b Bolt<'f>,
    rewrite: &mut Rewrite<'b, 'f>,
    revision: i64,
    ended_lease_ttl_s: i64,
) -> Result<(), KeyspaceError> {
    let (mut last, mut leases) = (0, BTreeMap::new());
    let go_on = &mut |_| ControlFlow::Continue(());
    each_record(bolt, revision, go_on, |key, _, value| {
        last = key.revision.main;
        leases.insert(user_record(&key, value)?.lease, ended_lease_ttl_s);
        Ok::<_, KeyspaceError>(())
    })?;
    leases.remove(&0);
    let end = Revision {
        main: revision.saturating_add(1),
        sub: 0,
    };
    let records = rewrite.truncating(KEY_BUCKET, &end.to_key())?;
    Ok(LaterState { records, last }.finish(revision, &leases)?)
}

/// Appends later changes to a database.
pub struct LaterState<'r, 'b, 'f> {
    records: Appending<'r, 'b, 'f>,
    last: i64,
}

impl<'r, 'b, 'f> LaterState<'r, 'b, 'f> {
    /// Starts appending after the last record.
    pub fn after(rewrite: &'r mut Rewrite<'b, 'f>) -> Result<Self, RewriteError> {
        Ok(LaterState {
            records: rewrite.appending(KEY_BUCKET)?,
            last: 0,
        })
    }

    /// Appends a change, in revision order. Returns any completed pages, which the caller must
    /// write now.
    pub fn push(
        &mut self,
        key: RecordKey,
        stored: &[u8],
    ) -> Result<Option<FullPages>, RewriteError> {
        self.records.push(&key.to_bytes(), stored)?;
        self.last = key.revision.main;
        Ok(self.records.full_pages())
    }

    /// Finishes at `revision`. `leases` maps the new records' lease IDs to TTLs in seconds; leases
    /// already in the database are left unchanged.
    pub fn finish(
        mut self,
        revision: i64,
        leases: &BTreeMap<i64, i64>,
    ) -> Result<(), RewriteError> {
        let end = Revision {
            main: revision,
            sub: 0,
        };
        if self.last < revision {
            // Write the same marker as a revision bump.
            self.records.push(&end.to_key(), b"")?;
        }
        let rewrite = self.records.finish()?;
        let mut known = rewrite.read(LEASE_BUCKET)?;
        for (id, ttl_s) in leases {
            let lease = || wire::write_numbers(&[id.cast_unsigned(), ttl_s.cast_unsigned()]);
            known.entry(id.to_be_bytes().into()).or_insert_with(lease);
        }
        rewrite.replace(LEASE_BUCKET, known)?;
        let mut meta = rewrite.read(META_BUCKET)?;
        meta.insert(SCHEDULED_COMPACTION.into(), end.to_key());
        rewrite.replace(META_BUCKET, meta)
    }
}
