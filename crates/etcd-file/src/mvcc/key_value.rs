//! Decodes and iterates over `mvccpb.KeyValue`, the values in the `key` bucket (etcd-io/etcd:
//! `api/mvccpb/kv.proto`).
//!
//! Decoding is hand-written and zero-copy, because a value can exceed the memory budget and only
//! the numeric fields and the key's position are needed.

use super::RevisionKey;
use super::bucket_names::KEY_BUCKET;
use crate::bolt::{BoltFile, CursorError, ElementValue};
use crate::file_access::report_progress;
use crate::protobuf_wire::{MAX_FIELD_NUMBER, varint};
use crate::{FileAccessError, ProgressCallback};
use std::collections::BTreeMap;
use std::ops::Range;

/// The maximum size of a field's tag and length, which are both varints.
const FIELD_HEAD_BYTES: u64 = 20;

/// A decoded record. The user's key and value are byte ranges within the encoded message.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyValue {
    /// The byte range of the user's key.
    pub key: Range<u64>,
    pub create_revision: i64,
    pub mod_revision: i64,
    /// Number of changes of the key since it was created; 1 for the first.
    pub version: i64,
    /// The byte range of the user's value.
    pub value: Range<u64>,
    /// The lease that the key is attached to, or 0.
    pub lease: i64,
}

#[derive(Debug, thiserror::Error)]
pub enum KeyValueDecodeError {
    #[error("malformed record at byte {at_bytes}: {problem}")]
    Malformed {
        at_bytes: u64,
        problem: &'static str,
    },
    #[error(transparent)]
    Failed(#[from] FileAccessError),
}

impl KeyValue {
    /// Decodes a record. Unknown fields are skipped, and the last of any repeated field wins.
    pub fn decode(value: &mut ElementValue<'_>) -> Result<Self, KeyValueDecodeError> {
        const VARINT: u64 = 0;
        const FIXED64: u64 = 1;
        const BYTES: u64 = 2;
        const FIXED32: u64 = 5;

        let len = value.len();
        let mut out = KeyValue::default();
        let mut at = 0;
        while at < len {
            let malformed = |problem| KeyValueDecodeError::Malformed {
                at_bytes: at,
                problem,
            };
            let head = value.chunk(at, FIELD_HEAD_BYTES)?;
            let (tag, rest) = varint(head).ok_or_else(|| malformed("missing field number"))?;
            let number = varint(rest);
            let offset_after = |rest: &[u8]| at + (head.len() - rest.len()) as u64;
            let (wire_type, field) = (tag & 7, tag >> 3);
            if !(1..=MAX_FIELD_NUMBER).contains(&field) {
                return Err(malformed("invalid field number"));
            }
            if matches!(field, 1 | 5) != (wire_type == BYTES) && field <= 6
                || matches!(field, 2 | 3 | 4 | 6) && wire_type != VARINT
            {
                return Err(malformed("wrong wire type for field"));
            }
            at = match wire_type {
                VARINT => {
                    let (number, rest) = number.ok_or_else(|| malformed("truncated varint"))?;
                    let number = number.cast_signed();
                    match field {
                        2 => out.create_revision = number,
                        3 => out.mod_revision = number,
                        4 => out.version = number,
                        6 => out.lease = number,
                        _ => {}
                    }
                    offset_after(rest)
                }
                BYTES => {
                    let (bytes, rest) =
                        number.ok_or_else(|| malformed("truncated field length"))?;
                    let start = offset_after(rest);
                    if bytes > len - start {
                        return Err(malformed("field extends past the end of the record"));
                    }
                    let range = start..start + bytes;
                    match field {
                        1 => out.key = range.clone(),
                        5 => out.value = range.clone(),
                        _ => {}
                    }
                    range.end
                }
                FIXED64 => offset_after(rest) + 8,
                FIXED32 => offset_after(rest) + 4,
                _ => return Err(malformed("unknown wire type")),
            };
        }
        if at > len {
            return Err(KeyValueDecodeError::Malformed {
                at_bytes: len,
                problem: "field extends past the end of the record",
            });
        }
        Ok(out)
    }
}

#[derive(Debug, thiserror::Error)]
pub enum KeyBucketError {
    #[error(transparent)]
    Cursor(#[from] CursorError),
    #[error("bucket \"key\": {0}")]
    Record(String),
}

impl From<FileAccessError> for KeyBucketError {
    fn from(failure: FileAccessError) -> Self {
        KeyBucketError::Cursor(CursorError::Failed(failure))
    }
}

/// Calls `each` with the parsed key, raw key and value of every record up to `revision`.
pub(crate) fn for_each_record<E: From<KeyBucketError>>(
    bolt: &BoltFile<'_>,
    revision: i64,
    progress: ProgressCallback<'_>,
    mut each: impl FnMut(RevisionKey, &[u8], &mut ElementValue<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let Some(mut records) = bolt.cursor(KEY_BUCKET).map_err(KeyBucketError::from)? else {
        return Ok(());
    };
    while let Some(mut item) = records.next().map_err(KeyBucketError::from)? {
        let key = RevisionKey::parse(item.key)
            .map_err(|error| KeyBucketError::Record(error.to_string()))?;
        if key.revision.main > revision {
            break;
        }
        report_progress(progress, item.value.len()).map_err(KeyBucketError::from)?;
        each(key, item.key, &mut item.value)?;
    }
    Ok(())
}

/// Decodes a record, naming its revision in any error.
pub(crate) fn decode_record(
    key: &RevisionKey,
    value: &mut ElementValue<'_>,
) -> Result<KeyValue, KeyBucketError> {
    KeyValue::decode(value).map_err(|error| match error {
        KeyValueDecodeError::Failed(failure) => failure.into(),
        malformed @ KeyValueDecodeError::Malformed { .. } => {
            KeyBucketError::Record(format!("record at revision {}: {malformed}", key.revision))
        }
    })
}

const MAX_CAPTURED_BYTES: u64 = 64 << 10;

/// The newest values of selected keys, captured while a check scans the records. A value is `None`
/// if the key is absent or the value is too long.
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
        let is_kept = !is_deletion && value_bytes <= MAX_CAPTURED_BYTES;
        let value = is_kept.then(|| stored.read_range(record.value.clone()));
        *newest = value.transpose()?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(bytes: &[u8]) -> Result<KeyValue, String> {
        KeyValue::decode(&mut ElementValue::from_slice(bytes)).map_err(|error| error.to_string())
    }

    #[test]
    fn every_field_is_read() {
        let bytes = b"\x0a\x03foo\x10\x02\x18\x80\x01\x20\x05\x2a\x02hi\x30\x7b";
        let kv = decode(bytes).unwrap();
        assert_eq!(kv.key, 2..5);
        assert_eq!(
            &bytes[kv.value.start as usize..kv.value.end as usize],
            b"hi"
        );
        assert_eq!(
            (kv.create_revision, kv.mod_revision, kv.version, kv.lease),
            (2, 128, 5, 123)
        );
    }

    #[test]
    fn empty_value_decodes_to_default() {
        assert_eq!(decode(b"").unwrap(), KeyValue::default());
    }

    #[test]
    fn negative_numbers_take_ten_bytes() {
        let kv = decode(b"\x30\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01").unwrap();
        assert_eq!(kv.lease, -1);
    }

    #[test]
    fn skips_unknown_fields() {
        let kv = decode(b"\x38\x01\x42\x02ab\x49\0\0\0\0\0\0\0\0\x55\0\0\0\0\x20\x09").unwrap();
        assert_eq!(kv.version, 9);
    }

    #[test]
    fn rejects_truncated_and_malformed_records() {
        for (bytes, problem) in [
            (&b"\x0a\x05foo"[..], "past the end of the record"),
            (b"\x0a", "truncated field length"),
            (b"\x10", "truncated varint"),
            (b"\x10\x80", "truncated varint"),
            (b"\x80", "missing field number"),
            (b"\x02\x00", "invalid field number"),
            (b"\x80\x80\x80\x80\x10\x01", "invalid field number"),
            (b"\x08\x01", "wrong wire type"),
            (b"\x12\x00", "wrong wire type"),
            (b"\x49\0\0", "past the end of the record"),
            (b"\x3b", "unknown wire type"),
            (
                b"\x10\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02",
                "truncated varint",
            ),
        ] {
            let error = decode(bytes).unwrap_err();
            assert!(error.contains(problem), "{bytes:?}: {error}");
        }
    }
}
