//! Merges a database's keys with the changes replayed from its WAL, and compares two such keyspaces
//! in a single merge pass.

use super::WalReplayOutcome;
use super::key_state::{KeyMetadata, encoded_key};
use super::sorted_keys_file::{SortedKeys, SortedReader};
use super::wal_replay::ReplayedKey;
use crate::file_access::report_progress;
use crate::{FileAccessError, ProgressCallback};
use serde::Serialize;
use std::cmp::Ordering;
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

    /// Returns the next key. Skips the empty key, which marks a revision bump and is invisible to
    /// clients.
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
            if key.is_empty() {
                self.base.next()?;
                continue;
            }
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

/// The effect on a key of replacing one database with another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyDifference {
    /// Only the first database has it.
    Vanishes(KeyMetadata),
    /// Only the second database has it.
    Returns(KeyMetadata),
    /// Both have it, with different values.
    Differs { from: KeyMetadata, to: KeyMetadata },
}

/// The kind of a [`KeyDifference`], without the key's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyDifferenceKind {
    /// Only the first database has it.
    Vanishes,
    /// Only the second database has it.
    Returns,
    /// Both have it, with different values.
    Differs,
}

/// Reports, in key order, the changes from replacing `from` with `to`. Returns the number of
/// unchanged keys.
pub fn compare(
    from: &mut LiveKeys<'_>,
    to: &mut LiveKeys<'_>,
    on_change: &mut dyn FnMut(KeyDifference),
    progress: ProgressCallback<'_>,
) -> Result<u64, FileAccessError> {
    let mut unchanged = 0;
    let (mut left, mut right) = (from.next()?, to.next()?);
    loop {
        report_progress(progress, 1)?;
        let order = match (&left, &right) {
            (None, None) => return Ok(unchanged),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(left), Some(right)) => left.key.cmp(&right.key),
        };
        let (old, new) = (
            left.take_if(|_| order.is_le()),
            right.take_if(|_| order.is_ge()),
        );
        if order.is_le() {
            left = from.next()?;
        }
        if order.is_ge() {
            right = to.next()?;
        }
        match (old, new) {
            (Some(key), None) => on_change(KeyDifference::Vanishes(key)),
            (None, Some(key)) => on_change(KeyDifference::Returns(key)),
            (Some(from), Some(to)) if !from.has_same_value(&to) => {
                on_change(KeyDifference::Differs { from, to });
            }
            _ => unchanged += 1,
        }
    }
}
