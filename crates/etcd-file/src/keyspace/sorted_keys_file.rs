//! Sorts keys into a scratch file. Blocks have a fixed size and records never span them, which
//! allows binary search.

use super::key_state::{
    KEY_LENGTH_BYTES, KeyMetadata, MAX_KEY_BYTES, corrupt_scratch_error, encoded_key, is_deleted,
    split_first,
};
use crate::external_sort::ExternalSorter;
use crate::{FileAccessError, ScratchFileFactory, ScratchStorage};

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
pub(super) struct KeySorter<'s> {
    scratch: &'s dyn ScratchFileFactory,
    sorter: ExternalSorter<'s>,
}

impl<'s> KeySorter<'s> {
    pub(super) fn new(scratch: &'s dyn ScratchFileFactory) -> Self {
        KeySorter {
            scratch,
            sorter: ExternalSorter::keep_last(scratch),
        }
    }

    /// Adds a record, which must be newer than all previous ones.
    pub(super) fn push(&mut self, state: &KeyMetadata) -> Result<(), FileAccessError> {
        let pushed = self.sorter.push(&state.key, &state.encode_numbers());
        pushed.map_err(FileAccessError::scratch)
    }

    /// Returns the sorted keys, omitting those whose newest record is a tombstone.
    pub(super) fn finish(self) -> Result<SortedKeys, FileAccessError> {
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
