//! Decodes a WAL (etcd-io/etcd: `server/storage/wal/{decoder,wal}.go`).

use super::wal_writer::{CRC, ENTRY, METADATA, SNAPSHOT, STATE};
use crate::protobuf_wire::WireFieldType::{Bytes, Number};
use crate::protobuf_wire::{self, WireFieldType, WireValue};
use crate::{FileAccessError, ReadAt};

/// An upper bound on etcd's request size, which defaults to 1.5 MiB.
const MAX_RECORD_BYTES: u64 = 512 << 20;
const FRAME_BYTES: u64 = 8;
/// A torn write leaves at least one sector of this size zeroed.
const SECTOR_BYTES: u64 = 512;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WalRecord<'b> {
    /// Identifies the WAL's owner.
    Metadata { member_id: u64, cluster_id: u64 },
    /// A raft entry, which supersedes earlier entries at or after its index.
    Entry(WalEntry<'b>),
    /// Raft's `HardState`. The last one wins.
    State {
        term: u64,
        /// The member that this one voted for.
        vote: u64,
        /// The index of the last entry known to be committed.
        commit: u64,
    },
    /// Marks a snapshot: the database reflects the WAL up to this entry.
    Snapshot {
        /// The index of the last entry.
        index: u64,
        term: u64,
        /// The voters at that time.
        voters: Vec<u64>,
    },
}

/// A raft log entry.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WalEntry<'b> {
    /// 0 for a request; 1 or 2 for a membership change.
    pub kind: u64,
    /// The term of the leader that created it.
    pub term: u64,
    /// The raft index, starting at 1.
    pub index: u64,
    /// The encoded request or membership change.
    pub data: &'b [u8],
}

impl WalEntry<'_> {
    /// Returns whether this is a request rather than a membership change.
    pub fn is_request(&self) -> bool {
        self.kind == 0
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WalEnd {
    /// The offset in the last segment after the last complete record.
    pub offset_bytes: u64,
    /// The running checksum, which the next record continues.
    pub crc: u32,
    /// Whether a partially written record follows, as after a crash.
    pub is_torn: bool,
}

/// Why reading ends at a record of the WAL.
#[derive(Debug, thiserror::Error)]
pub enum WalRecordError {
    #[error("malformed record: {0}")]
    Malformed(#[from] protobuf_wire::InvalidProtobuf),
    /// The checksum of the preceding records differs from the stored one.
    #[error("running checksum is {0:08x}, expected {1:08x}")]
    RunningChecksum(u32, u32),
    #[error("checksum is {0:08x}, expected {1:08x}")]
    Checksum(u32, u32),
    #[error("unknown record type {0}")]
    UnknownType(u64),
    #[error("entry {0} has an invalid type")]
    InvalidEntry(u64),
    /// The caller wants no more records.
    #[error("")]
    Stopped,
}

#[derive(Debug, thiserror::Error)]
pub enum WalError {
    #[error("{segment}: {failure}")]
    Failed {
        segment: String,
        failure: FileAccessError,
    },
    #[error("{segment}, offset {offset_bytes}: {problem}")]
    Damaged {
        segment: String,
        offset_bytes: u64,
        /// What was expected and what was found.
        problem: String,
    },
    #[error("WAL segment {number} is missing; the next segment found is {found}")]
    Missing { number: u64, found: String },
    /// A second pass found fewer entries than the first.
    #[error("the WAL changed while it was being read")]
    Changed,
}

pub struct WalSegment<'s> {
    /// `<number>-<index of its first entry>.wal`, each with 16 hex digits.
    pub name: String,
    pub bytes: &'s dyn ReadAt,
}

/// Parses the sequence number from a segment's file name.
#[must_use]
pub fn segment_number(name: &str) -> Option<u64> {
    parse_segment_name(name).map(|(number, _)| number)
}

/// Parses a segment's file name into its sequence number and first index.
pub(super) fn parse_segment_name(name: &str) -> Option<(u64, u64)> {
    let (number, index) = name.strip_suffix(".wal")?.split_once('-')?;
    let hex = |text: &str| {
        let digits = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        u64::from_str_radix(text, 16).ok().filter(|_| digits)
    };
    hex(number).zip(hex(index))
}

/// Passes each record to `on_record`. `segments` must be sorted by name. A torn record at the very
/// end is not an error.
pub fn read_wal(
    segments: &[WalSegment<'_>],
    on_record: &mut dyn FnMut(WalRecord<'_>) -> Result<(), WalRecordError>,
) -> Result<WalEnd, WalError> {
    let mut reader = Reader {
        crc: 0,
        buf: Vec::new(),
        on_record,
    };
    let mut end = WalEnd::default();
    let mut expected = None;
    for (position, segment) in segments.iter().enumerate() {
        let number = segment_number(&segment.name).unwrap_or_default();
        if let Some(expected) = expected
            && number != expected
        {
            return Err(WalError::Missing {
                number: expected,
                found: segment.name.clone(),
            });
        }
        expected = number.checked_add(1);
        end = reader.segment(segment, position + 1 == segments.len())?;
    }
    Ok(end)
}

struct Reader<'r> {
    crc: u32,
    buf: Vec<u8>,
    on_record: &'r mut dyn FnMut(WalRecord<'_>) -> Result<(), WalRecordError>,
}

impl Reader<'_> {
    fn segment(&mut self, segment: &WalSegment<'_>, is_last: bool) -> Result<WalEnd, WalError> {
        let failed = |failure| WalError::Failed {
            segment: segment.name.clone(),
            failure,
        };
        let read = |buf: &mut [u8], at| {
            let read = segment.bytes.read_exact_at(buf, at);
            read.map_err(|error| failed(FileAccessError::read(at)(error)))
        };
        let size_bytes = segment
            .bytes
            .size_bytes()
            .map_err(|error| failed(FileAccessError::read(0)(error)))?;
        let mut at = 0;
        loop {
            let crc = self.crc;
            let end = |is_torn| WalEnd {
                offset_bytes: at,
                crc,
                is_torn,
            };
            let damaged = |problem: String| WalError::Damaged {
                segment: segment.name.clone(),
                offset_bytes: at,
                problem,
            };
            if size_bytes - at < FRAME_BYTES {
                return Ok(end(false));
            }
            let mut frame = [0; FRAME_BYTES as usize];
            read(&mut frame, at)?;
            let frame = u64::from_le_bytes(frame);
            // The rest is preallocated space.
            if frame == 0 {
                return Ok(end(false));
            }
            let (len, padding) = match frame >> 56 {
                0 => (frame, 0),
                marked => (frame & ((1 << 56) - 1), marked & 7),
            };
            let padded_len = len.saturating_add(padding);
            let rest = size_bytes - at - FRAME_BYTES;
            if padded_len > rest || len > MAX_RECORD_BYTES {
                let problem =
                    format!("invalid record length {len} ({rest} bytes left in the segment)");
                return if is_last && padded_len > rest {
                    Ok(end(true))
                } else {
                    Err(damaged(problem))
                };
            }
            self.buf.resize(len as usize, 0);
            let data_at = at + FRAME_BYTES;
            read(&mut self.buf, data_at)?;
            match self.record() {
                Ok(()) => at = data_at + padded_len,
                Err(_) if is_last && has_empty_sector(&self.buf, data_at) => return Ok(end(true)),
                Err(problem) => return Err(damaged(problem.to_string())),
            }
        }
    }

    fn record(&mut self) -> Result<(), WalRecordError> {
        let (mut kind, mut crc) = (0, 0);
        let mut data: &[u8] = &[];
        const FIELDS: &[WireFieldType] = &[Number, Number, Bytes];
        protobuf_wire::read(
            &self.buf,
            FIELDS,
            &mut |field, content| match (field, content) {
                (1, WireValue::Number(number)) => kind = number,
                (2, WireValue::Number(number)) => crc = number as u32,
                (_, WireValue::Bytes(bytes)) => data = bytes,
                _ => {}
            },
        )?;
        if kind == CRC {
            // Each segment starts with a CRC record.
            if self.crc != 0 && self.crc != crc {
                return Err(WalRecordError::RunningChecksum(self.crc, crc));
            }
            self.crc = crc;
            return Ok(());
        }
        let computed = crc32c::crc32c_append(self.crc, data);
        if computed != crc {
            return Err(WalRecordError::Checksum(computed, crc));
        }
        self.crc = computed;
        let record = match kind {
            METADATA => {
                let [member_id, cluster_id] = protobuf_wire::read_varint_fields(data)?;
                WalRecord::Metadata {
                    member_id,
                    cluster_id,
                }
            }
            ENTRY => WalRecord::Entry(entry(data)?),
            STATE => {
                let [term, vote, commit] = protobuf_wire::read_varint_fields(data)?;
                WalRecord::State { term, vote, commit }
            }
            SNAPSHOT => snapshot(data)?,
            _ => return Err(WalRecordError::UnknownType(kind)),
        };
        (self.on_record)(record)
    }
}

fn entry(bytes: &[u8]) -> Result<WalEntry<'_>, WalRecordError> {
    const FIELDS: &[WireFieldType] = &[Number, Number, Number, Bytes];
    let mut entry = WalEntry::default();
    protobuf_wire::read(
        bytes,
        FIELDS,
        &mut |field, content| match (field, content) {
            (1, WireValue::Number(number)) => entry.kind = number,
            (2, WireValue::Number(number)) => entry.term = number,
            (3, WireValue::Number(number)) => entry.index = number,
            (_, WireValue::Bytes(bytes)) => entry.data = bytes,
            _ => {}
        },
    )?;
    Ok(entry)
}

fn snapshot(bytes: &[u8]) -> Result<WalRecord<'static>, WalRecordError> {
    let (mut index, mut term, mut config) = (0, 0, &[][..]);
    protobuf_wire::read(
        bytes,
        &[Number, Number, Bytes],
        &mut |field, content| match (field, content) {
            (1, WireValue::Number(number)) => index = number,
            (2, WireValue::Number(number)) => term = number,
            (_, WireValue::Bytes(bytes)) => config = bytes,
            _ => {}
        },
    )?;
    let mut voters = Vec::new();
    protobuf_wire::read(config, &[Number], &mut |_, content| {
        if let WireValue::Number(id) = content {
            voters.push(id);
        }
    })?;
    Ok(WalRecord::Snapshot {
        index,
        term,
        voters,
    })
}

/// Returns whether the record's part of any sector is all zeros. `at` is its file offset.
fn has_empty_sector(record: &[u8], at: u64) -> bool {
    let in_first_sector = (SECTOR_BYTES - at % SECTOR_BYTES) as usize;
    let (first, rest) = record.split_at(in_first_sector.min(record.len()));
    let mut sectors = std::iter::once(first).chain(rest.chunks(SECTOR_BYTES as usize));
    !record.is_empty() && sectors.any(|sector| sector.iter().all(|byte| *byte == 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::{NewClusterMember, cluster_id};
    use crate::raft::WalWriter;

    fn log() -> Vec<u8> {
        let members: Vec<_> = ["a", "b"]
            .map(|name| NewClusterMember::new(name, vec![format!("http://{name}:2380")], "t"))
            .into();
        WalWriter::new_cluster(&members, members[0].id, cluster_id(&members))
    }

    fn read_all(parts: &[(&str, Vec<u8>)]) -> Result<(Vec<String>, WalEnd), WalError> {
        let segments: Vec<_> = parts
            .iter()
            .map(|(name, bytes)| WalSegment {
                name: (*name).into(),
                bytes,
            })
            .collect();
        let mut records = Vec::new();
        let end = read_wal(&segments, &mut |record| {
            records.push(format!("{record:?}"));
            Ok(())
        })?;
        Ok((records, end))
    }

    #[test]
    fn wal_round_trips() {
        let bytes = log();
        let (records, end) = read_all(&[(WalWriter::FILE_NAME, bytes.clone())]).unwrap();
        assert_eq!(records.len(), 6, "{records:#?}");
        assert!(records[4].contains("State { term: 1") && records[4].ends_with("commit: 2 }"));
        assert!(
            records[5].contains("Snapshot { index: 2, term: 1"),
            "{}",
            records[5]
        );
        assert_eq!((end.offset_bytes, end.is_torn), (bytes.len() as u64, false));
        // Add preallocated space after the last record.
        let mut long = bytes.clone();
        long.resize(64_000, 0);
        assert_eq!(
            read_all(&[(WalWriter::FILE_NAME, long)]).unwrap(),
            (records, end)
        );
    }

    #[test]
    fn truncated_wal_yields_a_prefix() {
        let bytes = log();
        let padded_len = read_all(&[(WalWriter::FILE_NAME, bytes.clone())])
            .unwrap()
            .0;
        for len in 0..bytes.len() {
            let (records, _) = read_all(&[(WalWriter::FILE_NAME, bytes[..len].to_vec())]).unwrap();
            assert_eq!(records, padded_len[..records.len()], "{len}");
        }
    }

    #[test]
    fn detects_bit_flips_in_checksummed_data() {
        let bytes = log();
        let padded_len = read_all(&[(WalWriter::FILE_NAME, bytes.clone())])
            .unwrap()
            .0;
        // The checksum covers only the data, so etcd does not detect a changed record type either.
        let mut types = Vec::new();
        let mut at = 0;
        while at < bytes.len() {
            let frame = u64::from_le_bytes(*bytes[at..].first_chunk().unwrap());
            types.extend([at + 8, at + 9]);
            at += 8 + ((frame & 0xff_ffff) as usize).next_multiple_of(8);
        }
        for at in (0..bytes.len()).filter(|at| !types.contains(at)) {
            for bit in 0..8 {
                let mut flipped = bytes.clone();
                flipped[at] ^= 1 << bit;
                if let Ok((records, _)) = read_all(&[(WalWriter::FILE_NAME, flipped)]) {
                    assert!(padded_len.starts_with(&records), "byte {at} bit {bit}");
                }
            }
        }
    }

    #[test]
    fn reports_missing_segment() {
        let second = "0000000000000002-0000000000000009.wal";
        let error = read_all(&[(WalWriter::FILE_NAME, log()), (second, log())]).unwrap_err();
        assert!(error.to_string().contains("segment 1"), "{error}");
        assert_eq!(segment_number(second), Some(2));
        for name in [
            "0.tmp",
            "2-9.wal",
            "0000000000000002-000000000000000x.wal",
            "x.wal",
        ] {
            assert_eq!(segment_number(name), None, "{name}");
        }
    }
}
