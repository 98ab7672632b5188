//! Reads the values of selected keys.
//!
//! Records are ordered by revision, so a key can be looked up directly only if its revision is
//! known. Otherwise a full scan is needed.

use super::error::KeyspaceError;
use crate::bolt::{BoltFile, Cursor};
use crate::mvcc::bucket_names::KEY_BUCKET;
use crate::mvcc::{KeyBucketError, Revision, RevisionKey, decode_record, for_each_record};
use crate::{FileAccessError, ReadAhead, ReadAt};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

const MAX_KEYS: usize = 100_000;

/// Selects the keys to read.
pub struct KeyFilter<'w> {
    /// Returns whether to select a key.
    pub is_wanted: &'w dyn Fn(&[u8]) -> bool,
    /// The length of the longest selected key.
    pub max_key_bytes: u64,
    /// Longer values are omitted.
    pub max_value_bytes: u64,
}

/// Reads the newest values of `keys` in one scan, omitting deleted keys and values longer than
/// `max_bytes`.
pub fn newest_values(
    database: &dyn ReadAt,
    keys: &BTreeSet<Vec<u8>>,
    max_bytes: u64,
) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, KeyspaceError> {
    let longest = keys.iter().map(|key| key.len() as u64).max();
    let filter = KeyFilter {
        is_wanted: &|key| keys.contains(key),
        max_key_bytes: longest.unwrap_or_default(),
        max_value_bytes: max_bytes,
    };
    map_newest_values(database, &filter, <[u8]>::to_vec)
}

/// Reads the newest values of up to 100,000 selected keys in one scan, and maps each through
/// `map`.
pub fn map_newest_values<T>(
    database: &dyn ReadAt,
    filter: &KeyFilter<'_>,
    map: impl Fn(&[u8]) -> T,
) -> Result<BTreeMap<Vec<u8>, T>, KeyspaceError> {
    let database = ReadAhead::new(database).map_err(FileAccessError::read(0))?;
    let bolt = &BoltFile::open(&database)?;
    let mut values = BTreeMap::new();
    let no_progress = &mut |_| ControlFlow::Continue(());
    for_each_record(bolt, i64::MAX, no_progress, |record_key, _, value| {
        let record = decode_record(&record_key, value)?;
        let key_bytes = record.key.end - record.key.start;
        if key_bytes > filter.max_key_bytes {
            return Ok::<_, KeyspaceError>(());
        }
        let key = value.chunk(record.key.start, key_bytes)?.to_vec();
        if !(filter.is_wanted)(&key) {
            return Ok(());
        }
        let value_bytes = record.value.end - record.value.start;
        if record_key.tombstone || value_bytes > filter.max_value_bytes {
            values.remove(&key);
            return Ok(());
        }
        let content = value.read_range(record.value)?;
        if values.len() < MAX_KEYS || values.contains_key(&key) {
            values.insert(key, map(&content));
        }
        Ok(())
    })?;
    Ok(values)
}

/// Looks up each key at the given mod revision, without a scan. Omits keys that have no such record
/// and values longer than `max_bytes`.
pub fn values_at(
    database: &dyn ReadAt,
    keys: &BTreeMap<Vec<u8>, i64>,
    max_bytes: u64,
) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, KeyspaceError> {
    let bolt = &BoltFile::open(database)?;
    let mut values = BTreeMap::new();
    let Some(mut records) = bolt.cursor(KEY_BUCKET)? else {
        return Ok(values);
    };
    for (key, revision) in keys {
        let first = Revision::first_of(*revision);
        records.seek(&first.to_key())?;
        // One transaction can change many keys.
        while let Some(mut item) = records.next()? {
            let record_key = RevisionKey::parse(item.key)
                .map_err(|error| KeyBucketError::Record(error.to_string()))?;
            if record_key.revision.main != *revision {
                break;
            }
            let record = decode_record(&record_key, &mut item.value)?;
            let key_bytes = record.key.end - record.key.start;
            if key_bytes != key.len() as u64
                || item.value.chunk(record.key.start, key_bytes)? != key
            {
                continue;
            }
            if !record_key.tombstone && record.value.end - record.value.start <= max_bytes {
                values.insert(key.clone(), item.value.read_range(record.value)?);
            }
        }
    }
    Ok(values)
}

/// Looks up records by revision.
pub struct RecordsByRevision<'b, 'f> {
    records: Option<Cursor<'b, 'f>>,
    max_bytes: u64,
}

impl<'b, 'f> RecordsByRevision<'b, 'f> {
    /// Creates a reader that omits records larger than `max_bytes`.
    pub fn new(bolt: &'b BoltFile<'f>, max_bytes: u64) -> Result<Self, KeyspaceError> {
        let records = bolt.cursor(KEY_BUCKET)?;
        Ok(RecordsByRevision { records, max_bytes })
    }

    /// Returns the encoded `mvccpb.KeyValue` of the put at `revision`.
    pub fn get(&mut self, revision: Revision) -> Result<Option<Vec<u8>>, KeyspaceError> {
        let Some(records) = &mut self.records else {
            return Ok(None);
        };
        let item = records.find(&revision.to_key())?;
        let item = item.filter(|item| item.value.len() <= self.max_bytes);
        Ok(item.map(|mut item| item.value.read_all()).transpose()?)
    }
}
