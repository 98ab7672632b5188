//! Fingerprints and labels values, so that databases can be compared without keeping their values.

use super::key_state::{KeyMetadata, LabelId};
use crate::FileAccessError;
use crate::bolt::ElementValue;
use crate::mvcc::{KeyHash, KeyHasher};
use std::collections::HashMap;

/// The length of the value prefix that determines its label.
pub(super) const PREFIX_BYTES: u64 = 512;
/// More than any cluster has object kinds. Further labels are treated as empty.
const MAX_LABELS: usize = 4096;

/// Labels a value from its first 512 bytes. Returns `None` if the value is unrecognized, or an
/// empty label if it is recognized but has no name.
pub type ValueLabelFn = fn(&[u8]) -> Option<&str>;

const NO_LABEL: LabelId = 0;
const EMPTY: LabelId = 1;
const FIRST_TEXT: LabelId = 2;

/// Computes fingerprints and labels for values. The hash key is random so that no tenant can craft
/// a collision, which means that only keys read with the same instance are comparable.
pub struct ValueFingerprinter {
    hasher: KeyHasher,
    label_of: ValueLabelFn,
    label_ids: HashMap<String, LabelId>,
    labels: Vec<String>,
}

impl Default for ValueFingerprinter {
    /// Creates an instance that assigns no labels.
    fn default() -> Self {
        ValueFingerprinter::new(|_| None)
    }
}

impl ValueFingerprinter {
    /// Creates an instance with a fresh random hash key.
    #[must_use]
    pub fn new(label_of: ValueLabelFn) -> Self {
        ValueFingerprinter {
            hasher: KeyHasher::new(),
            label_of,
            label_ids: HashMap::new(),
            labels: Vec::new(),
        }
    }

    /// Hashes the bytes `at..end` of a value.
    pub(super) fn fingerprint(
        &self,
        value: &mut ElementValue<'_>,
        at: u64,
        end: u64,
    ) -> Result<KeyHash, FileAccessError> {
        self.hasher.hash(|each| value.for_each_chunk(at, end, each))
    }

    /// Returns the label ID for a value that starts with `prefix`.
    pub(super) fn intern_label(&mut self, prefix: &[u8]) -> LabelId {
        let text = match (self.label_of)(prefix) {
            None => return NO_LABEL,
            Some("") => return EMPTY,
            Some(text) => text,
        };
        if let Some(number) = self.label_ids.get(text) {
            return *number;
        }
        if self.labels.len() >= MAX_LABELS {
            return EMPTY;
        }
        let number = FIRST_TEXT + self.labels.len() as LabelId;
        self.labels.push(text.into());
        self.label_ids.insert(text.into(), number);
        number
    }

    /// Returns the label of a key's value.
    #[must_use]
    pub fn label(&self, state: &KeyMetadata) -> Option<&str> {
        let text = match state.label {
            NO_LABEL => return None,
            number => number.checked_sub(FIRST_TEXT),
        };
        let text = text.and_then(|index| self.labels.get(usize::from(index)));
        Some(text.map_or("", String::as_str))
    }
}
