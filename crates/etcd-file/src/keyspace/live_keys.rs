//! Merges a database's keys with the changes replayed from its WAL.

use super::WalReplayOutcome;
use super::key_state::{KeyMetadata, encoded_key};
use super::sorted_keys_file::{SortedKeys, SortedReader};
use super::wal_replay::ReplayedKey;
use crate::FileAccessError;
use std::collections::btree_map::Range;
use std::iter::Peekable;

/// Iterates over live keys in key order.
pub struct LiveKeys<'k> {
    base: SortedReader<'k>,
    changed: Peekable<Range<'k, Vec<u8>, Option<ReplayedKey>>>,
}

impl<'k> LiveKeys<'k> {
    /// Iterates over `base` with the changes in `replayed` applied.
    #[must_use]
    pub fn new(base: &'k SortedKeys, replayed: &'k WalReplayOutcome) -> Self {
        LiveKeys {
            base: base.reader(),
            changed: replayed.changed.range::<[u8], _>(..).peekable(),
        }
    }

    /// Returns the next key.
    // Not an `Iterator`, because iteration cannot continue after an error.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Option<KeyMetadata>, FileAccessError> {
        loop {
            let Some(record) = self.base.peek()? else {
                match self.changed.next() {
                    None => return Ok(None),
                    Some((_, None)) => continue,
                    Some((key, Some(changed))) => return Ok(Some(changed.state(key))),
                }
            };
            let key = encoded_key(record);
            let is_stored = |changed: &(&Vec<u8>, _)| changed.0.as_slice() <= key;
            let Some((changed_key, changed)) = self.changed.next_if(is_stored) else {
                return self.base.next()?.map(KeyMetadata::decode).transpose();
            };
            if changed_key == key {
                self.base.next()?;
            }
            if let Some(changed) = changed {
                return Ok(Some(changed.state(changed_key)));
            }
        }
    }
}
