//! HashKV: the hash of all records up to a revision that members of a cluster compare (etcd-io/etcd:
//! `server/storage/mvcc/hash.go`).
//!
//! It leaves out records that a compaction removes, so it is the same before and after a compaction: records up to
//! the compact revision count only if they are the newest put of their key at the hashed revision.
//!
//! The check of the content has left one bit for each record: whether it is the value of a live key. So the records are read only once
//! here.

use super::Summary;
use super::buckets::KEY_BUCKET;
use super::content::LiveRecords;
use super::records::{RecordsError, each_record};
use crate::bolt::Bolt;
use crate::{Failure, Progress};
use crc32c::crc32c_append;

/// Why the hash cannot be computed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HashKvError {
    /// A record can't be read.
    #[error(transparent)]
    Records(#[from] RecordsError),
    /// More records than fit in the memory budget.
    #[error(
        "too many records to hash within the memory limit (more than {})",
        LiveRecords::MAX
    )]
    TooManyRecords,
}

impl From<Failure> for HashKvError {
    fn from(failure: Failure) -> Self {
        HashKvError::Records(failure.into())
    }
}

/// Computes HashKV at the current revision of a database whose compact revision is `compact_revision`, -1 for none.
///
/// `summary` is the content of the same database, which may be compacted to a lower revision: the result is the same.
///
/// # Errors
/// Why it can't be computed.
pub fn hash_kv(
    bolt: &Bolt<'_>,
    summary: &Summary,
    compact_revision: i64,
    progress: Progress<'_>,
) -> Result<u32, HashKvError> {
    let mut hash = crc32c_append(0, KEY_BUCKET);
    let mut index = 0;
    each_record(bolt, i64::MAX, progress, |key, raw_key, value| {
        let main = key.revision.main;
        let dropped = main <= compact_revision && {
            let live = summary.live_records.contains(index);
            let live = live.ok_or(HashKvError::TooManyRecords)?;
            // Without any live key, etcd leaves out no put.
            !live && summary.live_keys > 0 || main == compact_revision && key.tombstone
        };
        index += 1;
        if !dropped {
            hash = crc32c_append(hash, raw_key);
            let len = value.len();
            value.pieces(0, len, |piece| hash = crc32c_append(hash, piece))?;
        }
        Ok::<_, HashKvError>(())
    })?;
    Ok(hash)
}
