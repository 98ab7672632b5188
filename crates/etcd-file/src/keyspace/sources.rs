//! Fingerprints and labels values, so that databases can be compared without keeping their values.

use super::key_state::{KeyState, LabelNumber};
use crate::Failure;
use crate::bolt::Value;
use crate::mvcc::{KeyHash, KeyHasher};
use std::collections::HashMap;

/// The length of the value prefix that determines its label.
pub(super) const PREFIX_BYTES: u64 = 512;
/// More than any cluster has object kinds. Further labels are treated as empty.
const MAX_LABELS: usize = 4096;

/// Labels a value from its first 512 bytes. Returns `None` if the value is unrecognized, or an
/// empty label if it is recognized but has no name.
pub type LabelOf = fn(&[u8]) -> Option<&str>;

const NO_LABEL: LabelNumber = 0;
const EMPTY: LabelNumber = 1;
const FIRST_TEXT: LabelNumber = 2;

/// Computes fingerprints and labels for values. The hash key is random so that no tenant can craft
/// a collision, which means that only keys read with the same instance are comparable.
pub struct Fingerprints {
    hasher: KeyHasher,
    label_of: LabelOf,
    numbers: HashMap<String, LabelNumber>,
    texts: Vec<String>,
}

impl Default for Fingerprints {
    /// Creates an instance that assigns no labels.
    fn default() -> Self {
        Fingerprints::new(|_| None)
    }
}

impl Fingerprints {
    /// Creates an instance with a fresh random hash key.
    #[must_use]
    pub fn new(label_of: LabelOf) -> Self {
        Fingerprints {
            hasher: KeyHasher::new(),
            label_of,
            numbers: HashMap::new(),
            texts: Vec::new(),
        }
    }

    /// Hashes the bytes `at..end` of a value.
    pub(super) fn of(&self, value: &mut Value<'_>, at: u64, end: u64) -> Result<KeyHash, Failure> {
        self.hasher.hash(|each| value.pieces(at, end, each))
    }

    /// Returns the label ID for a value that starts with `prefix`.
    pub(super) fn number(&mut self, prefix: &[u8]) -> LabelNumber {
        let text = match (self.label_of)(prefix) {
            None => return NO_LABEL,
            Some("") => return EMPTY,
            Some(text) => text,
        };
        if let Some(number) = self.numbers.get(text) {
            return *number;
        }
        if self.texts.len() >= MAX_LABELS {
            return EMPTY;
        }
        let number = FIRST_TEXT + self.texts.len() as LabelNumber;
        self.texts.push(text.into());
        self.numbers.insert(text.into(), number);
        number
    }

    /// Returns the label of a key's value.
    #[must_use]
    pub fn label(&self, state: &KeyState) -> Option<&str> {
        let text = match state.label {
            NO_LABEL => return None,
            number => number.checked_sub(FIRST_TEXT),
        };
        let text = text.and_then(|index| self.texts.get(usize::from(index)));
        Some(text.map_or("", String::as_str))
    }
}
