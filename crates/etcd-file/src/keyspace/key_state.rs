//! Defines the newest state of a key and its encoding in scratch files.

use crate::FileAccessError;
use crate::mvcc::{KeyHash, KeyValue, Revision, RevisionKey};
use std::io;

/// The longest key that can be compared. Kubernetes keys are under 1 KiB.
pub const MAX_KEY_BYTES: usize = 64 * 1024;
pub(super) const KEY_LENGTH_BYTES: usize = 4;
const FIXED_BYTES: usize = 8 * NUMBERS;
const NUMBERS: usize = 9;

/// The ID of a label in [`super::ValueFingerprinter`].
pub(super) type LabelId = u16;

/// The newest record of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyMetadata {
    pub key: Vec<u8>,
    pub mod_revision: Revision,
    pub create_revision: i64,
    /// Number of changes since then.
    pub version: i64,
    /// The lease that the key is attached to, or 0.
    pub lease: i64,
    pub value_bytes: u64,
    pub(super) fingerprint: KeyHash,
    pub(super) label: LabelId,
    pub(super) is_deleted: bool,
}

impl KeyMetadata {
    /// Describes a record, without a fingerprint or label.
    pub(super) fn new(key: Vec<u8>, record_key: RevisionKey, record: &KeyValue) -> Self {
        KeyMetadata {
            key,
            mod_revision: record_key.revision,
            create_revision: record.create_revision,
            version: record.version,
            lease: record.lease,
            value_bytes: record.value.end - record.value.start,
            fingerprint: KeyHash { high: 0, low: 0 },
            label: 0,
            is_deleted: record_key.tombstone,
        }
    }

    /// Encodes every field except the key.
    pub(super) fn encode_numbers(&self) -> Vec<u8> {
        let numbers: [u64; NUMBERS] = [
            self.mod_revision.main.cast_unsigned(),
            self.mod_revision.sub.cast_unsigned(),
            self.create_revision.cast_unsigned(),
            self.version.cast_unsigned(),
            self.lease.cast_unsigned(),
            self.value_bytes,
            self.fingerprint.high,
            self.fingerprint.low,
            u64::from(self.label) << 1 | u64::from(self.is_deleted),
        ];
        numbers.map(u64::to_le_bytes).concat()
    }

    /// Decodes a record: the key's length, the key, and the output of `encode_numbers`.
    pub(super) fn decode(record: &[u8]) -> Result<Self, FileAccessError> {
        let key = encoded_key(record);
        let fixed = record.get(KEY_LENGTH_BYTES + key.len()..);
        let (fields, _) = fixed.unwrap_or_default().as_chunks::<8>();
        let Some(fields) = fields.first_chunk::<NUMBERS>() else {
            return Err(corrupt_scratch_error());
        };
        let [
            main,
            sub,
            create_revision,
            version,
            lease,
            value_bytes,
            high,
            low,
            last,
        ] = fields.map(u64::from_le_bytes);
        Ok(KeyMetadata {
            key: key.into(),
            mod_revision: Revision {
                main: main.cast_signed(),
                sub: sub.cast_signed(),
            },
            create_revision: create_revision.cast_signed(),
            version: version.cast_signed(),
            lease: lease.cast_signed(),
            value_bytes,
            fingerprint: KeyHash { high, low },
            label: (last >> 1) as LabelId,
            is_deleted: last & 1 != 0,
        })
    }

    /// Returns whether both records look the same to a client.
    pub fn is_same_version(&self, other: &Self) -> bool {
        let metadata = |state: &Self| {
            let modified = state.mod_revision.main;
            (modified, state.create_revision, state.version, state.lease)
        };
        metadata(self) == metadata(other) && self.has_same_value(other)
    }

    pub(super) fn has_same_value(&self, other: &Self) -> bool {
        self.value_bytes == other.value_bytes && self.fingerprint == other.fingerprint
    }
}

/// Returns whether the output of `encode_numbers` describes a tombstone.
pub(super) fn is_deleted(numbers: &[u8]) -> bool {
    let last = numbers.last_chunk();
    last.is_some_and(|last| u64::from_le_bytes(*last) & 1 != 0)
}

pub(super) fn encoded_key(record: &[u8]) -> &[u8] {
    let Some((len, rest)) = record.split_first_chunk::<KEY_LENGTH_BYTES>() else {
        return &[];
    };
    rest.get(..u32::from_le_bytes(*len) as usize)
        .unwrap_or_default()
}

pub(super) fn split_first(records: &[u8]) -> Result<(&[u8], &[u8]), FileAccessError> {
    let len = records.first_chunk::<KEY_LENGTH_BYTES>();
    let len = len.map(|len| u32::from_le_bytes(*len) as usize);
    len.filter(|len| *len <= MAX_KEY_BYTES)
        .and_then(|len| records.split_at_checked(KEY_LENGTH_BYTES + len + FIXED_BYTES))
        .ok_or_else(corrupt_scratch_error)
}

pub(super) fn corrupt_scratch_error() -> FileAccessError {
    FileAccessError::scratch(io::Error::new(
        io::ErrorKind::InvalidData,
        "the data read back differs from what was written",
    ))
}
