//! Reports the size of each live key.
//!
//! The content check has already marked the live records, so one pass is enough, and large values
//! need not be read.

use super::Summary;
use super::content::LiveRecords;
use super::records::{RecordsError, each_record, user_record};
use crate::Progress;
use crate::bolt::Bolt;

/// The length of the key prefix that is reported, which is enough to identify the resource.
const KEY_BYTES: u64 = 512;
/// Longer values are not read. etcd's default request limit is 1.5 MiB.
const MAX_VALUE_BYTES: u64 = 2 << 20;

/// Receives a key prefix, the combined size of key and value, and the value if it was requested.
pub type EachKey<'e> = &'e mut dyn FnMut(&[u8], u64, Option<&[u8]>) -> bool;

/// Calls `each` for every live key in revision order. If it returns `true`, it is called again with
/// the value.
///
/// Returns `false` if there are too many records to know which are live. `summary` must describe
/// the same database.
pub fn each_live_key(
    bolt: &Bolt<'_>,
    summary: &Summary,
    progress: Progress<'_>,
    each: EachKey<'_>,
) -> Result<bool, RecordsError> {
    if summary.records > LiveRecords::MAX {
        return Ok(false);
    }
    let mut index = 0;
    let (mut key, mut content) = (Vec::new(), Vec::new());
    each_record(bolt, i64::MAX, progress, |record, _, value| {
        let is_live = summary.live_records.contains(index) == Some(true);
        index += 1;
        if !is_live {
            return Ok(());
        }
        let stored = user_record(&record, value)?;
        let bytes = |range: &std::ops::Range<u64>| range.end.saturating_sub(range.start);
        let end = stored.key.end.min(stored.key.start + KEY_BYTES);
        key.clear();
        value.pieces(stored.key.start, end, |piece| key.extend_from_slice(piece))?;
        let all_bytes = bytes(&stored.key) + bytes(&stored.value);
        if each(&key, all_bytes, None) && bytes(&stored.value) <= MAX_VALUE_BYTES {
            content.clear();
            let (start, end) = (stored.value.start, stored.value.end);
            value.pieces(start, end, |piece| content.extend_from_slice(piece))?;
            each(&key, all_bytes, Some(&content));
        }
        Ok::<_, RecordsError>(())
    })?;
    Ok(true)
}
