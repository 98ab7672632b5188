//! Compares two sorted keyspaces in a single merge pass.

use super::key_state::KeyState;
use super::live_keys::LiveKeys;
use crate::access_error::report_progress;
use crate::{FileAccessError, Progress};
use serde::Serialize;
use std::cmp::Ordering;

/// The effect on a key of replacing one database with another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyDifference {
    /// Only the first database has it.
    Vanishes(KeyState),
    /// Only the second database has it.
    Returns(KeyState),
    /// Both have it, with different values.
    Differs { from: KeyState, to: KeyState },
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
    progress: Progress<'_>,
) -> Result<u64, FileAccessError> {
    let mut unchanged = 0;
    let (mut one, mut other) = (from.next()?, to.next()?);
    loop {
        report_progress(progress, 1)?;
        let order = match (&one, &other) {
            (None, None) => return Ok(unchanged),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(one), Some(other)) => one.key.cmp(&other.key),
        };
        let (taken, given) = (
            one.take_if(|_| order.is_le()),
            other.take_if(|_| order.is_ge()),
        );
        if order.is_le() {
            one = from.next()?;
        }
        if order.is_ge() {
            other = to.next()?;
        }
        match (taken, given) {
            (Some(key), None) => on_change(KeyDifference::Vanishes(key)),
            (None, Some(key)) => on_change(KeyDifference::Returns(key)),
            (Some(from), Some(to)) if !from.has_same_value(&to) => {
                on_change(KeyDifference::Differs { from, to });
            }
            _ => unchanged += 1,
        }
    }
}
