//! Lists selected live keys in key order, and fetches their records by revision.

use super::error::KeyspaceError;
use super::key_sorter::KeySorter;
use super::key_state::KeyMetadata;
use super::sorted_keys_file::SortedKeys;
use crate::bolt::{BoltFile, Cursor};
use crate::mvcc::bucket_names::KEY_BUCKET;
use crate::mvcc::{KeyHash, Revision, decode_record, for_each_record};
use crate::{FileAccessError, ProgressCallback, ReadAhead, ReadAt, ScratchFileFactory};

/// Longer keys are skipped. Kubernetes keys are under 1 KiB.
const MAX_SELECTED_KEY_BYTES: u64 = 4096;

/// Reads the live keys that match `is_wanted`. Skips values, so it is much faster than
/// [`super::read`].
pub fn select(
    database: &dyn ReadAt,
    is_wanted: &dyn Fn(&[u8]) -> bool,
    scratch: &dyn ScratchFileFactory,
    progress: ProgressCallback<'_>,
) -> Result<SortedKeys, KeyspaceError> {
    let database = ReadAhead::new(database).map_err(FileAccessError::read(0))?;
    let bolt = &BoltFile::open(&database)?;
    let mut sorter = KeySorter::new(scratch);
    for_each_record(bolt, i64::MAX, progress, |record_key, _, value| {
        let record = decode_record(&record_key, value)?;
        let key_bytes = record.key.end - record.key.start;
        if key_bytes > MAX_SELECTED_KEY_BYTES {
            return Ok::<_, KeyspaceError>(());
        }
        let key = value.chunk(record.key.start, key_bytes)?;
        if !is_wanted(key) {
            return Ok(());
        }
        let state = KeyMetadata {
            key: key.to_vec(),
            mod_revision: record_key.revision,
            create_revision: record.create_revision,
            version: record.version,
            lease: record.lease,
            value_bytes: record.value.end - record.value.start,
            fingerprint: KeyHash { high: 0, low: 0 },
            label: 0,
            is_deleted: record_key.tombstone,
        };
        Ok(sorter.push(&state)?)
    })?;
    Ok(sorter.finish()?)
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
        let key = revision.to_key();
        records.seek(&key)?;
        let Some(mut item) = records.next()? else {
            return Ok(None);
        };
        if item.key != key || item.value.len() > self.max_bytes {
            return Ok(None);
        }
        Ok(Some(item.value.read_all()?))
    }
}
