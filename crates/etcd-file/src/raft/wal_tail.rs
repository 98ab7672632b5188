//! Finds the tail of a WAL, the entries after the last one that a database has applied, and selects
//! the requests that can be replayed in a cluster with different members (etcd-io/etcd:
//! `api/etcdserverpb/raft_internal.proto`).

use super::protobuf;
use super::wal_reader::{
    WalEnd, WalEntry, WalError, WalRecord, WalRecordError, WalSegment, parse_segment_name, read_wal,
};
use crate::mvcc::startup_checks::NO_SPACE;
use crate::protobuf_wire;

/// `EntryConfChangeV2` in `raftpb/raft.proto`.
const LAST_ENTRY_KIND: u64 = 2;
const SCANNED_BYTES: usize = 256 << 10;

/// A reason why a WAL's tail may be incomplete.
#[derive(Debug, thiserror::Error)]
pub enum WalTailProblem {
    /// A record is corrupt, or a segment is missing.
    #[error(transparent)]
    Unreadable(#[from] WalError),
    #[error("the WAL has a gap: entry {last} is followed by entry {next}")]
    Gap { last: u64, next: u64 },
    #[error(
        "the WAL ends at entry {last}, but the database has applied entry {applied}: the \
         WAL is truncated or belongs to another database"
    )]
    EndsEarly { last: u64, applied: u64 },
    /// Data follows the end of the WAL, because of a torn write or a zeroed block.
    #[error("{segment}: unreadable data after offset {offset_bytes}")]
    DataAfterEnd { segment: String, offset_bytes: u64 },
}

/// The entries that continue a database without a gap, as far as the WAL can be read.
///
/// A readable prefix of a WAL is what the disk held at some earlier time, so replaying it gives a
/// state that the member could have reached after a crash at that time.
pub struct WalTail<'t, 's> {
    segments: &'t [WalSegment<'s>],
    applied: u64,
    /// Each entry's position among all entry records, and its term. If a new leader replaces an
    /// entry, the later record wins.
    entries: Vec<(u64, u64)>,
    /// The last of these entries that is known to be committed.
    commit: u64,
    /// The term of the last entry or snapshot that can be read.
    pub last_term: u64,
    /// `None` if the WAL is intact.
    pub problem: Option<WalTailProblem>,
}

impl<'t, 's> WalTail<'t, 's> {
    /// Finds the entries after `applied`. Like etcd, it ignores older segments (`searchIndex` in
    /// `server/storage/wal/util.go`), so corruption in them does not matter.
    #[must_use]
    pub fn after(segments: &'t [WalSegment<'s>], applied: u64) -> Self {
        let first_index =
            |segment: &WalSegment<'_>| parse_segment_name(&segment.name).map_or(0, |n| n.1);
        let start = segments
            .iter()
            .rposition(|segment| first_index(segment) <= applied.saturating_add(1));
        let segments = segments.get(start.unwrap_or(0)..).unwrap_or_default();
        let mut tail = WalTail {
            segments,
            applied,
            entries: Vec::new(),
            commit: 0,
            last_term: 0,
            problem: None,
        };
        let mut last = segments.first().map_or(0, first_index).saturating_sub(1);
        let mut position = 0;
        let end = read_wal(segments, &mut |record| match record {
            WalRecord::Entry(entry) => {
                position += 1;
                (last, tail.last_term) = (entry.index, entry.term);
                tail.take_entry(position, &entry)
            }
            WalRecord::State { commit, .. } => {
                tail.commit = tail.commit.max(commit.min(tail.last_index()));
                Ok(())
            }
            WalRecord::Snapshot { index, term, .. } => {
                (last, tail.last_term) = (last.max(index), tail.last_term.max(term));
                tail.take_snapshot(index, term)
            }
            WalRecord::Metadata { .. } => Ok(()),
        });
        if tail.problem.is_none() {
            tail.problem = match end {
                Err(error) => Some(error.into()),
                Ok(end) => data_after(segments.last(), end),
            };
        }
        if last < applied && !matches!(tail.problem, Some(WalTailProblem::Unreadable(_))) {
            tail.problem = Some(WalTailProblem::EndsEarly { last, applied });
        }
        tail
    }

    fn take_entry(&mut self, position: u64, entry: &WalEntry<'_>) -> Result<(), WalRecordError> {
        // The checksum does not cover the record type, so this may not really be an entry.
        if entry.kind > LAST_ENTRY_KIND || !entry.is_request() && entry.data.is_empty() {
            return Err(WalRecordError::InvalidEntry(entry.index));
        }
        if entry.index > self.last_index().saturating_add(1) {
            return self.stop_at_gap(entry.index);
        }
        let kept = entry.index.saturating_sub(self.applied).checked_sub(1);
        self.entries.truncate(kept.unwrap_or(0) as usize);
        self.entries.extend(kept.map(|_| (position, entry.term)));
        self.commit = self.commit.min(self.last_index());
        Ok(())
    }

    /// A snapshot from the leader replaces the log, including entries that were never committed.
    fn take_snapshot(&mut self, index: u64, term: u64) -> Result<(), WalRecordError> {
        let Some(offset) = index.saturating_sub(self.applied).checked_sub(1) else {
            // Terms never decrease along a log, so these entries are those of a deposed leader.
            if self
                .entries
                .first()
                .is_some_and(|(_, entry_term)| *entry_term < term)
            {
                self.entries.clear();
                self.commit = self.commit.min(self.applied);
            }
            return Ok(());
        };
        match self.entries.get(offset as usize) {
            Some((_, entry_term)) if *entry_term == term => Ok(()),
            _ => {
                let committed = self.commit.saturating_sub(self.applied);
                self.entries.truncate(committed as usize);
                self.stop_at_gap(index.saturating_add(1))
            }
        }
    }

    fn stop_at_gap(&mut self, next: u64) -> Result<(), WalRecordError> {
        let last = self.last_index();
        self.problem = Some(WalTailProblem::Gap { last, next });
        Err(WalRecordError::Stopped)
    }

    fn last_index(&self) -> u64 {
        self.applied.saturating_add(self.len())
    }

    pub fn len(&self) -> u64 {
        self.entries.len() as u64
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns how many of the first `count` entries are not known to be committed.
    #[must_use]
    pub fn uncommitted_count(&self, count: u64) -> u64 {
        count.saturating_sub(self.commit.saturating_sub(self.applied))
    }

    /// Rereads the entries in order. Fails if the WAL has changed or become unreadable.
    pub fn for_each_entry(&self, on_entry: &mut dyn FnMut(&WalEntry<'_>)) -> Result<(), WalError> {
        let mut remaining = self.entries.iter().peekable();
        let mut position = 0;
        let read = read_wal(self.segments, &mut |record| {
            if let WalRecord::Entry(entry) = record {
                position += 1;
                if remaining.next_if(|(next, _)| *next == position).is_some() {
                    on_entry(&entry);
                }
            }
            remaining.peek().map(|_| ()).ok_or(WalRecordError::Stopped)
        });
        match (remaining.peek(), read) {
            (None, _) => Ok(()),
            (Some(_), Err(error)) => Err(error),
            (Some(_), Ok(_)) => Err(WalError::Changed),
        }
    }
}

/// Checks for data after the end of the WAL. etcd preallocates segments with zeros and treats the
/// first zero length as the end.
fn data_after(segment: Option<&WalSegment<'_>>, end: WalEnd) -> Option<WalTailProblem> {
    let segment = segment?;
    let size_bytes = segment.bytes.size_bytes().unwrap_or_default();
    let (zeros, mut buffer) = (vec![0; SCANNED_BYTES], vec![0; SCANNED_BYTES]);
    let mut offsets = (end.offset_bytes..size_bytes).step_by(SCANNED_BYTES);
    let has_data = offsets.any(|offset| {
        buffer.truncate((size_bytes - offset).min(SCANNED_BYTES as u64) as usize);
        let read = segment.bytes.read_exact_at(&mut buffer, offset);
        read.is_err() || !zeros.starts_with(&buffer)
    });
    has_data.then(|| WalTailProblem::DataAfterEnd {
        segment: segment.name.clone(),
        offset_bytes: end.offset_bytes,
    })
}

// Fields of `InternalRaftRequest`.
const V2: u64 = 2;
const RANGE: u64 = 3;
const ALARM: u64 = 10;
const AUTHENTICATE: u64 = 1012;
/// Fields from this number up set member attributes, versions and downgrades.
const FIRST_MEMBERSHIP_FIELD: u64 = 1300;

/// Returns whether an entry can change keys, leases, alarms, users or roles.
#[must_use]
pub fn changes_data(entry: &WalEntry<'_>) -> bool {
    for (field, _) in protobuf_wire::all_fields(entry.data).flatten() {
        // A plain request of the v2 API has its method in the same field.
        if matches!(field, V2 | RANGE | AUTHENTICATE | FIRST_MEMBERSHIP_FIELD..) {
            return false;
        }
    }
    entry.is_request() && !entry.data.is_empty()
}

/// Returns whether an entry writes a user's key through the v2 API (etcd-io/etcd: `Request` in
/// `api/etcdserverpb/etcdserver.proto`, `StoreKeysPrefix` in `server/etcdserver/server.go`).
#[must_use]
pub fn writes_v2_key(entry: &WalEntry<'_>) -> bool {
    const METHOD: u64 = 2;
    const PATH: u64 = 3;
    let is_write = |request: &[u8]| {
        let field = |number| protobuf_wire::first_field(request, number).unwrap_or_default();
        matches!(field(METHOD), b"PUT" | b"POST") && field(PATH).starts_with(b"/1/")
    };
    let wrapped = protobuf_wire::first_field(entry.data, V2);
    entry.is_request() && (is_write(entry.data) || wrapped.is_some_and(is_write))
}

/// Encodes a request that raises a member's `NOSPACE` alarm. etcd applies it in any state, and it
/// leaves a trace in the database without creating a revision.
#[must_use]
pub fn no_space_alarm_request(member_id: u64) -> Vec<u8> {
    const ACTIVATE: u64 = 1;
    let alarm = protobuf::numbers(&[ACTIVATE, member_id, NO_SPACE]);
    // The request's ID. Without one, etcd expects a header.
    let mut request = protobuf::numbers(&[1]);
    protobuf::bytes(&mut request, ALARM, &alarm);
    request
}

#[cfg(test)]
mod tests {
    use super::super::WalWriter;
    use super::*;
    use crate::membership::{NewClusterMember, cluster_id};

    const REQUESTS: u8 = 6;

    /// Entry 1 adds the member, and entry N + 2 has the data `[N]`.
    fn wal() -> Vec<u8> {
        let members = [NewClusterMember::new("a", vec!["http://a:1".into()], "")];
        let mut wal = WalWriter::begin(&members, members[0].id, cluster_id(&members));
        for number in 0..REQUESTS {
            wal.request(&[number]);
            wal.commit();
        }
        wal.take()
    }

    fn tail_of(bytes: &Vec<u8>, applied: u64) -> (Vec<u8>, Option<WalTailProblem>) {
        let name = WalWriter::FILE_NAME.into();
        let segments = [WalSegment { name, bytes }];
        let tail = WalTail::after(&segments, applied);
        let mut data = Vec::new();
        tail.for_each_entry(&mut |entry| data.push(entry.data.first().copied().unwrap_or(u8::MAX)))
            .unwrap();
        (data, tail.problem)
    }

    #[test]
    fn the_tail_starts_after_the_applied_entry() {
        assert!(matches!(tail_of(&wal(), 4), (data, None) if data == [3, 4, 5]));
        assert!(matches!(tail_of(&wal(), 7), (data, None) if data.is_empty()));
        let (_, problem) = tail_of(&wal(), 8);
        assert!(matches!(problem, Some(WalTailProblem::EndsEarly { .. })));
    }

    #[test]
    fn an_applied_snapshot_of_a_later_term_discards_the_tail() {
        let (name, bytes) = (WalWriter::FILE_NAME.into(), &wal());
        let segments = [WalSegment { name, bytes }];
        let mut tail = WalTail::after(&segments, 4);
        tail.take_snapshot(4, tail.last_term).unwrap();
        assert_eq!(tail.len(), 3);
        tail.take_snapshot(4, tail.last_term + 1).unwrap();
        assert!(tail.is_empty());
    }

    #[test]
    fn no_flipped_bit_changes_or_skips_an_entry() {
        let (intact, all) = (wal(), Vec::from_iter(0..REQUESTS));
        for bit in 0..intact.len() * 8 {
            let mut flipped = intact.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let (data, _) = tail_of(&flipped, 1);
            assert!(all.starts_with(&data), "bit {bit}: {data:?}");
        }
    }

    #[test]
    fn zeroed_range_is_reported() {
        let intact = wal();
        for start in (0..intact.len() - 64).step_by(8) {
            let mut zeroed = intact.clone();
            zeroed[start..start + 32].fill(0);
            assert!(tail_of(&zeroed, 1).1.is_some(), "offset {start}");
        }
    }
}
