//! Reports the size of each live key.
//!
//! The content check has already marked the live records, so one pass is enough, and large values
//! need not be read.

use super::ContentSummary;
use super::content_check::LiveRecords;
use super::key_value::{KeyBucketError, decode_record, for_each_record};
use crate::ProgressCallback;
use crate::bolt::BoltFile;

/// The length of the key prefix that is reported, which is enough to identify the resource.
const KEY_PREFIX_BYTES: u64 = 512;
/// Longer values are not read. etcd's default request limit is 1.5 MiB.
const MAX_VALUE_BYTES: u64 = 2 << 20;

/// Receives a key prefix, the combined size of key and value, and the value if it was requested.
pub type LiveKeyCallback<'e> = &'e mut dyn FnMut(&[u8], u64, Option<&[u8]>) -> bool;

/// Calls `each` for every live key in revision order. If it returns `true`, it is called again with
/// the value.
///
/// Returns `false` if there are too many records to know which are live. `summary` must describe
/// the same database.
pub fn for_each_live_key(
    bolt: &BoltFile<'_>,
    summary: &ContentSummary,
    progress: ProgressCallback<'_>,
    each: LiveKeyCallback<'_>,
) -> Result<bool, KeyBucketError> {
    if summary.records > LiveRecords::MAX {
        return Ok(false);
    }
    let mut index = 0;
    let (mut key, mut content) = (Vec::new(), Vec::new());
    for_each_record(bolt, i64::MAX, progress, |record, _, value| {
        let is_live = summary.live_records.contains(index) == Some(true);
        index += 1;
        if !is_live {
            return Ok(());
        }
        let stored = decode_record(&record, value)?;
        let bytes = |range: &std::ops::Range<u64>| range.end.saturating_sub(range.start);
        let end = stored.key.end.min(stored.key.start + KEY_PREFIX_BYTES);
        key.clear();
        value.append_to(&mut key, stored.key.start..end)?;
        let total_bytes = bytes(&stored.key) + bytes(&stored.value);
        if each(&key, total_bytes, None) && bytes(&stored.value) <= MAX_VALUE_BYTES {
            content.clear();
            value.append_to(&mut content, stored.value)?;
            each(&key, total_bytes, Some(&content));
        }
        Ok::<_, KeyBucketError>(())
    })?;
    Ok(true)
}
