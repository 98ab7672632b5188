//! Encodes and decodes log records, each of which is one change to one key.

use etcd_file::bolt::ElementValue;
use etcd_file::mvcc::{KeyValue, Revision};
use etcd_file::protobuf_wire::{length_prefixed, varint, write_varint};
use std::ops::Range;

/// Larger records are stored without their value, to bound memory. etcd's default request limit is
/// 1.5 MiB.
pub const MAX_RECORD_BYTES: usize = 8 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogRecordKind {
    Put,
    Deletion,
    /// A put whose value was too large for the log.
    PutWithoutValue,
}

impl LogRecordKind {
    pub(crate) fn new(is_deletion: bool) -> Self {
        if is_deletion {
            Self::Deletion
        } else {
            Self::Put
        }
    }
}

/// One change to one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogRecord<'r> {
    pub revision: Revision,
    pub kind: LogRecordKind,
    pub key: &'r [u8],
    /// The `mvccpb.KeyValue` message as etcd stored it.
    pub stored: &'r [u8],
}

/// Record tags in a block. Only `PUT` takes its revision from the stored record.
const PUT: u64 = 0;
const PUT_WITH_REVISION: u64 = 1;
const DELETION: u64 = 2;
const PUT_WITHOUT_VALUE: u64 = 3;

/// Slices a record. The range comes from decoding it, so it is always in bounds.
fn part(bytes: &[u8], range: Range<u64>) -> &[u8] {
    let range = range.start as usize..range.end as usize;
    bytes.get(range).unwrap_or_default()
}

fn decode(stored: &[u8]) -> Option<KeyValue> {
    KeyValue::decode(&mut ElementValue::from_slice(stored)).ok()
}

impl<'r> LogRecord<'r> {
    /// Parses a record from the database. Returns `None` if it is corrupt.
    #[must_use]
    pub fn parse(revision: Revision, is_deletion: bool, stored: &'r [u8]) -> Option<Self> {
        Some(LogRecord {
            revision,
            kind: LogRecordKind::new(is_deletion),
            key: part(stored, decode(stored)?.key),
            stored,
        })
    }

    /// Decodes the numeric fields and the location of the value in `stored`.
    pub fn key_value(&self) -> KeyValue {
        decode(self.stored).unwrap_or_default()
    }

    /// Returns the value, or `None` for a deletion or a value that was too large for the log.
    pub fn value(&self) -> Option<&'r [u8]> {
        (self.kind == LogRecordKind::Put).then(|| part(self.stored, self.key_value().value))
    }

    /// Returns whether the key existed before this change.
    pub(crate) fn has_predecessor(&self) -> bool {
        self.kind == LogRecordKind::Deletion || self.key_value().version > 1
    }

    /// Returns the record's sort key within a segment.
    pub(crate) fn sort_key(&self) -> (&'r [u8], Revision) {
        (self.key, self.revision)
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let (main, sub) = (self.revision.main, self.revision.sub.cast_unsigned());
        let kind = match self.kind {
            LogRecordKind::Put if self.key_value().mod_revision == main => PUT,
            LogRecordKind::Put => PUT_WITH_REVISION,
            LogRecordKind::Deletion => DELETION,
            LogRecordKind::PutWithoutValue => PUT_WITHOUT_VALUE,
        };
        write_varint(out, sub << 2 | kind);
        if kind != PUT {
            write_varint(out, main.cast_unsigned());
        }
        write_varint(out, self.stored.len() as u64);
        out.extend_from_slice(self.stored);
    }
}

/// A copy of a record, held until it is known whether a later one supersedes it.
pub(crate) struct PendingRecord {
    revision: Revision,
    kind: LogRecordKind,
    pub(crate) key: Vec<u8>,
    stored: Vec<u8>,
}

impl PendingRecord {
    pub(crate) fn new(record: &LogRecord<'_>) -> Self {
        PendingRecord {
            revision: record.revision,
            kind: record.kind,
            key: record.key.to_vec(),
            stored: record.stored.to_vec(),
        }
    }

    pub(crate) fn record(&self) -> LogRecord<'_> {
        LogRecord {
            revision: self.revision,
            kind: self.kind,
            key: &self.key,
            stored: &self.stored,
        }
    }
}

/// The location of a record's fields in a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RecordLocation {
    revision: Revision,
    kind: LogRecordKind,
    key: Range<usize>,
    /// The last field of the record.
    stored: Range<usize>,
}

impl RecordLocation {
    /// Parses the record that starts at `start`.
    pub(crate) fn at(block: &[u8], start: usize) -> Option<Self> {
        let bytes = block.get(start..)?;
        let (head, rest) = varint(bytes)?;
        let (main, rest) = match head & 3 {
            PUT => (None, rest),
            _ => varint(rest).map(|(main, rest)| (Some(main), rest))?,
        };
        let (stored, rest) = length_prefixed(rest)?;
        let kv = decode(stored)?;
        let end = block.len() - rest.len();
        let stored = end - stored.len()..end;
        Some(RecordLocation {
            revision: Revision {
                main: main.map_or(kv.mod_revision, u64::cast_signed),
                sub: (head >> 2).cast_signed(),
            },
            kind: match head & 3 {
                DELETION => LogRecordKind::Deletion,
                PUT_WITHOUT_VALUE => LogRecordKind::PutWithoutValue,
                _ => LogRecordKind::Put,
            },
            key: stored.start + kv.key.start as usize..stored.start + kv.key.end as usize,
            stored,
        })
    }

    pub(crate) fn end(&self) -> usize {
        self.stored.end
    }

    pub(crate) fn record<'b>(&self, block: &'b [u8]) -> Option<LogRecord<'b>> {
        Some(LogRecord {
            revision: self.revision,
            kind: self.kind,
            key: block.get(self.key.clone())?,
            stored: block.get(self.stored.clone())?,
        })
    }
}

pub(crate) fn has_any_prefix(key: &[u8], prefixes: impl IntoIterator<Item: AsRef<[u8]>>) -> bool {
    let mut prefixes = prefixes.into_iter();
    prefixes.any(|prefix| key.starts_with(prefix.as_ref()))
}

/// Encodes a record as etcd would store it with an empty value.
pub(crate) fn without_value(key: &[u8], kv: &KeyValue) -> Vec<u8> {
    let mut out = vec![1 << 3 | 2];
    write_varint(&mut out, key.len() as u64);
    out.extend_from_slice(key);
    for (field, number) in [
        (2, kv.create_revision),
        (3, kv.mod_revision),
        (4, kv.version),
        (6, kv.lease),
    ] {
        if number != 0 {
            out.push(field << 3);
            write_varint(&mut out, number.cast_unsigned());
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_support::etcd_content::key_value;

    fn revision(main: i64, sub: i64) -> Revision {
        Revision { main, sub }
    }

    #[test]
    fn log_records_round_trip() {
        let put = key_value(b"/a", 5, 7, 2, b"value", 9);
        let deletion = key_value(b"/a", 0, 0, 0, b"", 0);
        let long = without_value(b"/a", &decode(&put).unwrap());
        let records = [
            LogRecord::parse(revision(7, 3), false, &put).unwrap(),
            LogRecord::parse(revision(8, 0), true, &deletion).unwrap(),
            // The marker record of a revision bump is empty.
            LogRecord::parse(revision(1_000_000_000, 0), false, b"").unwrap(),
            LogRecord {
                kind: LogRecordKind::PutWithoutValue,
                ..LogRecord::parse(revision(7, 0), false, &long).unwrap()
            },
        ];
        let mut bytes = Vec::new();
        for record in &records {
            record.write(&mut bytes);
        }
        let mut at = 0;
        for record in &records {
            let place = RecordLocation::at(&bytes, at).unwrap();
            assert_eq!(place.record(&bytes), Some(*record));
            at = place.end();
        }
        assert_eq!(at, bytes.len());
        assert_eq!(records[0].value(), Some(&b"value"[..]));
        assert_eq!(records[3].value(), None);
        assert_eq!(records[3].key_value().lease, 9);
    }
}
