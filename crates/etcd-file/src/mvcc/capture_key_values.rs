//! Captures the values of a few keys while a check scans the records.

use super::KeyValue;
use crate::FileAccessError;
use crate::bolt::ElementValue;
use std::collections::BTreeMap;

const MAX_VALUE_BYTES: u64 = 64 << 10;

/// The newest values of selected keys. A value is `None` if the key is absent or the value is too
/// long.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CapturedKeyValues(BTreeMap<Vec<u8>, Option<Vec<u8>>>);

impl CapturedKeyValues {
    /// Selects the keys to capture.
    #[must_use]
    pub fn for_keys<K: Into<Vec<u8>>>(keys: impl IntoIterator<Item = K>) -> Self {
        CapturedKeyValues(keys.into_iter().map(|key| (key.into(), None)).collect())
    }

    /// Returns the captured values in key order.
    pub fn values(&self) -> impl Iterator<Item = &[u8]> {
        self.0.values().filter_map(Option::as_deref)
    }

    /// Observes a record. Records arrive in revision order, so the last one for a key wins.
    pub(super) fn record(
        &mut self,
        record: &KeyValue,
        is_deletion: bool,
        stored: &mut ElementValue<'_>,
    ) -> Result<(), FileAccessError> {
        let key_bytes = record.key.end - record.key.start;
        // Comparing lengths first avoids reading most keys.
        if !self.0.keys().any(|key| key.len() as u64 == key_bytes) {
            return Ok(());
        }
        let key = stored.read_range(record.key.clone())?;
        let Some(newest) = self.0.get_mut(&key) else {
            return Ok(());
        };
        let value_bytes = record.value.end - record.value.start;
        let is_kept = !is_deletion && value_bytes <= MAX_VALUE_BYTES;
        let value = is_kept.then(|| stored.read_range(record.value.clone()));
        *newest = value.transpose()?;
        Ok(())
    }
}
