//! Reads the newest record of each key in a database, or of selected keys.

use super::error::KeyspaceError;
use super::key_state::{KeyMetadata, MAX_KEY_BYTES};
use super::sorted_keys_file::{KeySorter, SortedKeys};
use crate::bolt::BoltFile;
use crate::keyspace::value_fingerprints::{PREFIX_BYTES, ValueFingerprinter};
use crate::mvcc::{decode_record, for_each_record};
use crate::{FileAccessError, ProgressCallback, ReadAhead, ReadAt, ScratchFileFactory};

/// [`select`] skips longer keys. Kubernetes keys are under 1 KiB.
const MAX_SELECTED_KEY_BYTES: u64 = 4096;

/// Reads a database's live keys and fingerprints their values.
pub fn read(
    database: &dyn ReadAt,
    fingerprints: &mut ValueFingerprinter,
    scratch: &dyn ScratchFileFactory,
    progress: ProgressCallback<'_>,
) -> Result<SortedKeys, KeyspaceError> {
    let database = ReadAhead::new(database).map_err(FileAccessError::read(0))?;
    let bolt = &BoltFile::open(&database)?;
    let mut sorter = KeySorter::new(scratch);
    for_each_record(bolt, i64::MAX, progress, |key, _, value| {
        let record = decode_record(&key, value)?;
        let found_bytes = record.key.end - record.key.start;
        if found_bytes > MAX_KEY_BYTES as u64 {
            return Err(KeyspaceError::LongKey {
                revision: key.revision,
                found_bytes,
            });
        }
        let mut state = KeyMetadata::new(value.read_range(record.key.clone())?, key, &record);
        let (at, end) = (record.value.start, record.value.end);
        state.fingerprint = fingerprints.fingerprint(value, at, end)?;
        state.label = fingerprints.intern_label(value.chunk(at, (end - at).min(PREFIX_BYTES))?);
        Ok::<_, KeyspaceError>(sorter.push(&state)?)
    })?;
    Ok(sorter.finish()?)
}

/// Reads the live keys that match `is_wanted`. Skips values, so it is much faster than
/// [`read`].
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
        let state = KeyMetadata::new(key.to_vec(), record_key, &record);
        Ok(sorter.push(&state)?)
    })?;
    Ok(sorter.finish()?)
}
