//! Reads the newest record of each key in a database, or of selected keys.

use super::error::KeyspaceError;
use super::key_state::{KeyMetadata, MAX_KEY_BYTES};
use super::sorted_keys_file::{KeySorter, SortedKeys};
use crate::bolt::{BoltFile, ElementValue};
use crate::keyspace::value_fingerprints::{PREFIX_BYTES, ValueFingerprinter};
use crate::mvcc::{KeyHash, KeyValue, Revision, RevisionKey, decode_record, for_each_record};
use crate::{FileAccessError, ProgressCallback, ReadAhead, ReadAt, ScratchFileFactory};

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
        let user_key = user_key(value, &record, key.revision)?;
        let state = to_key_state(&key, &record, user_key, value, fingerprints)?;
        Ok::<_, KeyspaceError>(sorter.push(&state)?)
    })?;
    Ok(sorter.finish()?)
}

fn user_key(
    value: &mut ElementValue<'_>,
    record: &KeyValue,
    revision: Revision,
) -> Result<Vec<u8>, KeyspaceError> {
    let found_bytes = record.key.end - record.key.start;
    if found_bytes > MAX_KEY_BYTES as u64 {
        return Err(KeyspaceError::LongKey {
            revision,
            found_bytes,
        });
    }
    Ok(value.read_range(record.key.clone())?)
}

fn to_key_state(
    record_key: &RevisionKey,
    record: &KeyValue,
    key: Vec<u8>,
    value: &mut ElementValue<'_>,
    fingerprints: &mut ValueFingerprinter,
) -> Result<KeyMetadata, FileAccessError> {
    let (at, end) = (record.value.start, record.value.end);
    let fingerprint = fingerprints.fingerprint(value, at, end)?;
    let prefix = value.chunk(at, (end - at).min(PREFIX_BYTES))?;
    Ok(KeyMetadata {
        key,
        mod_revision: record_key.revision,
        create_revision: record.create_revision,
        version: record.version,
        lease: record.lease,
        value_bytes: end - at,
        fingerprint,
        label: fingerprints.intern_label(prefix),
        is_deleted: record_key.tombstone,
    })
}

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
