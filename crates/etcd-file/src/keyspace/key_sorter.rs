//! Builds [`SortedKeys`] from records that arrive in revision order.

use super::key_state::{KeyMetadata, is_deleted};
use super::sorted_keys_file::{SortedKeys, SortedWriter};
use crate::external_sort::ExternalSorter;
use crate::{FileAccessError, ScratchFileFactory};

/// Keeps the newest record of each key.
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
        let mut keys = SortedWriter::new(self.scratch)?;
        while let Some((key, numbers)) = sorted.next().map_err(FileAccessError::scratch)? {
            if !is_deleted(numbers) {
                keys.push(key, numbers)?;
            }
        }
        keys.finish()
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
