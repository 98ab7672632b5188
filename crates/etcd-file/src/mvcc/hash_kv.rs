//! Computes HashKV, the hash that members compare to detect corruption (etcd-io/etcd:
//! `server/storage/mvcc/hash.go`).
//!
//! The hash excludes records that compaction removes, so it is the same before and after
//! compaction: a record up to the compact revision counts only if it is its key's newest put at the
//! hashed revision. The content check has already marked those, so one pass is enough.

use super::ContentSummary;
use super::bucket_names::KEY_BUCKET;
use super::content_check::LiveRecords;
use super::key_value::{KeyBucketError, for_each_record};
use crate::bolt::BoltFile;
use crate::{FileAccessError, ProgressCallback};
use crc32c::crc32c_append;

#[derive(Debug, thiserror::Error)]
pub enum HashKvError {
    #[error(transparent)]
    Records(#[from] KeyBucketError),
    #[error(
        "too many records to hash within the memory limit (more than {})",
        LiveRecords::MAX
    )]
    TooManyRecords,
}

impl From<FileAccessError> for HashKvError {
    fn from(failure: FileAccessError) -> Self {
        HashKvError::Records(failure.into())
    }
}

/// Computes HashKV at the current revision, as if compacted to `compact_revision` (-1 for never).
///
/// `summary` must describe the same database. Its own compact revision may be lower without
/// affecting the result.
pub fn hash_kv(
    bolt: &BoltFile<'_>,
    summary: &ContentSummary,
    compact_revision: i64,
    progress: ProgressCallback<'_>,
) -> Result<u32, HashKvError> {
    let mut hash = crc32c_append(0, KEY_BUCKET);
    let mut index = 0;
    for_each_record(bolt, i64::MAX, progress, |key, raw_key, value| {
        let main = key.revision.main;
        let dropped = main <= compact_revision && {
            let live = summary.live_records.contains(index);
            let live = live.ok_or(HashKvError::TooManyRecords)?;
            // If there are no live keys, etcd excludes no puts.
            !live && summary.live_keys > 0 || main == compact_revision && key.tombstone
        };
        index += 1;
        if !dropped {
            hash = crc32c_append(hash, raw_key);
            let len = value.len();
            value.for_each_chunk(0, len, |chunk| hash = crc32c_append(hash, chunk))?;
        }
        Ok::<_, HashKvError>(())
    })?;
    Ok(hash)
}
