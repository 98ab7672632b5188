//! Compares two sorted keyspaces in a single merge pass.

use super::key_state::KeyMetadata;
use super::live_keys::LiveKeys;
use crate::access_error::report_progress;
use crate::{FileAccessError, ProgressCallback};
use serde::Serialize;
use std::cmp::Ordering;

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
