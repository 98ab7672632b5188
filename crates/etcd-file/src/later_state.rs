//! A later state of a database: the changes that were made since are added to it, as etcd stored them.
//!
//! Everything before the last revision is marked as compacted, as after a raise of the revision. etcd removes it when it starts. So a change that
//! another one has replaced can come without its value: etcd only counts it.

use crate::bolt::{Appending, Bolt, FullPages, Rewrite, RewriteError};
use crate::keyspace::KeyspaceError;
use crate::mvcc::buckets::{KEY_BUCKET, LEASE_BUCKET, META_BUCKET};
use crate::mvcc::{RecordKey, Revision, each_record, user_record};
use crate::wire;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";

/// The opposite direction: removes the changes after a revision, which must not be compacted. Leases
/// that have ended since get a TTL of `ended_lease_ttl_s`, so that their keys still expire.
///
/// # Errors
/// The database can't be read.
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

/// A database to which changes are added.
pub struct LaterState<'r, 'b, 'f> {
    records: Appending<'r, 'b, 'f>,
    last: i64,
}

impl<'r, 'b, 'f> LaterState<'r, 'b, 'f> {
    /// Begins after the last record.
    ///
    /// # Errors
    /// The records can't be read.
    pub fn after(rewrite: &'r mut Rewrite<'b, 'f>) -> Result<Self, RewriteError> {
        Ok(LaterState {
            records: rewrite.appending(KEY_BUCKET)?,
            last: 0,
        })
    }

    /// Adds a change, and returns the pages that are complete and must be written now. Changes come in the order of their revisions.
    ///
    /// # Errors
    /// It is not after all others, or there are too many pages.
    pub fn push(
        &mut self,
        key: RecordKey,
        stored: &[u8],
    ) -> Result<Option<FullPages>, RewriteError> {
        self.records.push(&key.to_bytes(), stored)?;
        self.last = key.revision.main;
        Ok(self.records.full_pages())
    }

    /// Ends at a revision. `leases` says how many seconds the leases live that the new records have. Those that the database knows stay as they are.
    ///
    /// # Errors
    /// The leases can't be read, or there are too many pages.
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
            // The same marker as after a raise of the revision.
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
