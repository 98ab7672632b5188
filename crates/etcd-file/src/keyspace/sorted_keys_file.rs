//! Sorts a database's live keys into a scratch file. Blocks have a fixed size and records never
//! span them, which allows binary search.

use super::error::KeyspaceError;
use super::key_state::{
    KEY_LENGTH_BYTES, KeyMetadata, MAX_KEY_BYTES, corrupt_scratch_error, encoded_key, is_deleted,
    split_first,
};
use crate::bolt::BoltFile;
use crate::external_sort::ExternalSorter;
use crate::keyspace::value_fingerprints::{PREFIX_BYTES, ValueFingerprinter};
use crate::mvcc::{decode_record, for_each_record};
use crate::{
    FileAccessError, ProgressCallback, ReadAhead, ReadAt, ScratchFileFactory, ScratchStorage,
};

const BLOCK_BYTES: usize = 2 * MAX_KEY_BYTES;
const USED_BYTES: usize = 4;

/// The newest record of each key, in key order.
pub struct SortedKeys {
    file: Box<dyn ScratchStorage>,
    blocks: u64,
}

struct SortedWriter {
    sorted: SortedKeys,
    block: Vec<u8>,
}

impl SortedWriter {
    /// Appends a record, whose key must be greater than the previous one.
    fn push(&mut self, key: &[u8], numbers: &[u8]) -> Result<(), FileAccessError> {
        if self.block.len() + KEY_LENGTH_BYTES + key.len() + numbers.len() > BLOCK_BYTES {
            self.flush()?;
        }
        self.block.extend((key.len() as u32).to_le_bytes());
        self.block.extend(key);
        self.block.extend(numbers);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), FileAccessError> {
        let used = (self.block.len() as u32).to_le_bytes();
        if let Some(header) = self.block.first_chunk_mut() {
            *header = used;
        }
        self.block.resize(BLOCK_BYTES, 0);
        let written = self.sorted.file.append(&self.block);
        written.map_err(FileAccessError::scratch)?;
        self.sorted.blocks += 1;
        self.block.truncate(USED_BYTES);
        Ok(())
    }
}

impl SortedKeys {
    pub(super) fn reader(&self) -> SortedReader<'_> {
        SortedReader {
            sorted: self,
            next_block: 0,
            block: Vec::new(),
            at: 0,
            used: 0,
        }
    }

    /// Returns a reader at the first key that is at least `key`.
    pub(super) fn reader_from(&self, key: &[u8]) -> Result<SortedReader<'_>, FileAccessError> {
        let mut reader = self.reader();
        // Find the last block whose first key is at most `key`.
        let (mut low, mut high) = (0, self.blocks);
        while low < high {
            let middle = low + (high - low) / 2;
            reader.load_start(middle)?;
            if encoded_key(reader.rest()) <= key {
                low = middle + 1
            } else {
                high = middle
            }
        }
        reader.at = 0;
        reader.used = 0;
        reader.next_block = low.saturating_sub(1);
        while let Some(record) = reader.peek()? {
            if encoded_key(record) >= key {
                break;
            }
            reader.next()?;
        }
        Ok(reader)
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<KeyMetadata>, FileAccessError> {
        let mut reader = self.reader_from(key)?;
        match reader.next()? {
            Some(record) if encoded_key(record) == key => KeyMetadata::decode(record).map(Some),
            _ => Ok(None),
        }
    }
}

/// Reads encoded records in order.
pub(super) struct SortedReader<'k> {
    sorted: &'k SortedKeys,
    next_block: u64,
    block: Vec<u8>,
    at: usize,
    used: usize,
}

impl SortedReader<'_> {
    fn read(&mut self, block: u64, bytes: usize) -> Result<(), FileAccessError> {
        self.block.resize(bytes, 0);
        let offset = block * BLOCK_BYTES as u64;
        let read = self.sorted.file.read_exact_at(&mut self.block, offset);
        read.map_err(FileAccessError::scratch)
    }

    fn load(&mut self, block: u64) -> Result<(), FileAccessError> {
        self.read(block, BLOCK_BYTES)?;
        let used = self.block.first_chunk().copied().unwrap_or_default();
        self.used = u32::from_le_bytes(used) as usize;
        if self.used > BLOCK_BYTES {
            return Err(corrupt_scratch_error());
        }
        self.at = USED_BYTES;
        self.next_block = block + 1;
        Ok(())
    }

    /// Loads the first record of a block, which is enough to compare its key.
    fn load_start(&mut self, block: u64) -> Result<(), FileAccessError> {
        const START_BYTES: usize = 1024;
        self.read(block, START_BYTES)?;
        self.at = USED_BYTES;
        self.used = START_BYTES;
        match split_first(self.rest()) {
            Ok(_) => Ok(()),
            Err(_) => self.load(block),
        }
    }

    fn rest(&self) -> &[u8] {
        self.block.get(self.at..self.used).unwrap_or_default()
    }

    pub(super) fn peek(&mut self) -> Result<Option<&[u8]>, FileAccessError> {
        if self.at >= self.used {
            if self.next_block >= self.sorted.blocks {
                return Ok(None);
            }
            self.load(self.next_block)?;
        }
        let (record, _) = split_first(self.rest())?;
        Ok(Some(record))
    }

    pub(super) fn next(&mut self) -> Result<Option<&[u8]>, FileAccessError> {
        let Some(len) = self.peek()?.map(<[u8]>::len) else {
            return Ok(None);
        };
        let start = self.at;
        self.at += len;
        Ok(self.block.get(start..self.at))
    }
}

/// Builds [`SortedKeys`] from records that arrive in revision order, keeping the newest of each key.
struct KeySorter<'s> {
    scratch: &'s dyn ScratchFileFactory,
    sorter: ExternalSorter<'s>,
}

impl<'s> KeySorter<'s> {
    fn new(scratch: &'s dyn ScratchFileFactory) -> Self {
        KeySorter {
            scratch,
            sorter: ExternalSorter::keep_last(scratch),
        }
    }

    /// Adds a record, which must be newer than all previous ones.
    fn push(&mut self, state: &KeyMetadata) -> Result<(), FileAccessError> {
        let pushed = self.sorter.push(&state.key, &state.encode_numbers());
        pushed.map_err(FileAccessError::scratch)
    }

    /// Returns the sorted keys, omitting those whose newest record is a tombstone.
    fn finish(self) -> Result<SortedKeys, FileAccessError> {
        let mut sorted = self.sorter.finish().map_err(FileAccessError::scratch)?;
        let file = self.scratch.create().map_err(FileAccessError::scratch)?;
        let mut keys = SortedWriter {
            sorted: SortedKeys { file, blocks: 0 },
            block: vec![0; USED_BYTES],
        };
        while let Some((key, numbers)) = sorted.next().map_err(FileAccessError::scratch)? {
            if !is_deleted(numbers) {
                keys.push(key, numbers)?;
            }
        }
        if keys.block.len() > USED_BYTES {
            keys.flush()?;
        }
        Ok(keys.sorted)
    }
}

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

/// Reads the keys that match `is_wanted` and are live at `revision`, which must not be compacted.
/// Skips values, so it is much faster than [`read`].
pub fn select(
    database: &dyn ReadAt,
    revision: i64,
    is_wanted: &dyn Fn(&[u8]) -> bool,
    scratch: &dyn ScratchFileFactory,
    progress: ProgressCallback<'_>,
) -> Result<SortedKeys, KeyspaceError> {
    let database = ReadAhead::new(database).map_err(FileAccessError::read(0))?;
    let bolt = &BoltFile::open(&database)?;
    let mut sorter = KeySorter::new(scratch);
    for_each_record(bolt, revision, progress, |record_key, _, value| {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ScratchStorage;
    use crate::mvcc::{KeyHash, Revision};
    use std::collections::BTreeMap;

    #[test]
    fn keeps_newest_state_of_live_keys() {
        let scratch =
            || -> std::io::Result<Box<dyn ScratchStorage>> { Ok(Box::new(Vec::<u8>::new())) };
        for records in [0, 1, 40, 700u64] {
            let mut sorter = KeySorter::new(&scratch);
            let mut wanted = BTreeMap::new();
            for number in 0..records {
                let key = format!("key-{}", number * 7919 % 257).into_bytes();
                let is_deleted = number % 5 == 0;
                let state = KeyMetadata {
                    key: key.clone(),
                    mod_revision: Revision {
                        main: number.cast_signed(),
                        sub: 0,
                    },
                    create_revision: 1,
                    version: 1,
                    lease: 0,
                    value_bytes: 0,
                    fingerprint: KeyHash { high: 0, low: 0 },
                    label: 0,
                    is_deleted,
                };
                sorter.push(&state).unwrap();
                wanted.insert(key, (!is_deleted).then_some(state));
            }
            let sorted = sorter.finish().unwrap();
            let mut reader = sorted.reader();
            let mut found = Vec::new();
            while let Some(record) = reader.next().unwrap() {
                found.push(KeyMetadata::decode(record).unwrap());
            }
            for (key, state) in &wanted {
                assert_eq!(sorted.get(key).unwrap(), *state);
            }
            let wanted: Vec<_> = wanted.into_values().flatten().collect();
            assert_eq!(found, wanted, "{records}");
        }
    }
}
