//! Encodes the WAL of a new cluster that starts from an existing database.

use super::protobuf;
use super::protobuf::{encode_add_member, encode_conf_state};
use crate::membership::NewClusterMember;

pub(super) const METADATA: u64 = 1;
pub(super) const ENTRY: u64 = 2;
pub(super) const STATE: u64 = 3;
pub(super) const CRC: u64 = 4;
pub(super) const SNAPSHOT: u64 = 5;
const REQUEST: u64 = 0;
const CONFIG_CHANGE: u64 = 1;
/// Every entry of a new WAL is in the first term.
const TERM: u64 = 1;

/// Writes a single-segment WAL. Readers accept any length, so no space is preallocated.
#[derive(Default)]
pub struct WalWriter {
    /// The running checksum of all record data.
    crc: u32,
    bytes: Vec<u8>,
    last_index: u64,
    vote: u64,
}

impl WalWriter {
    /// The file name of the first segment.
    pub const FILE_NAME: &'static str = "0000000000000000-0000000000000000.wal";

    /// Returns a WAL for member `own_id` that only adds `members`, which must be sorted by ID.
    #[must_use]
    pub fn new_cluster(members: &[NewClusterMember], own_id: u64, cluster_id: u64) -> Vec<u8> {
        Self::begin(members, own_id, cluster_id).take()
    }

    /// Like [`Self::new_cluster`], for a WAL to which requests are added.
    #[must_use]
    pub fn begin(members: &[NewClusterMember], own_id: u64, cluster_id: u64) -> Self {
        let ids: Vec<_> = members.iter().map(|member| member.id).collect();
        let mut wal = WalWriter {
            vote: ids.first().copied().unwrap_or_default(),
            ..WalWriter::default()
        };
        wal.record(CRC, None);
        let metadata = protobuf::numbers(&[own_id, cluster_id]);
        wal.record(METADATA, Some(&metadata));
        wal.snapshot(0, 0, None);
        for member in members {
            wal.entry(CONFIG_CHANGE, &encode_add_member(member));
        }
        wal.commit();
        wal.snapshot(wal.last_index, TERM, Some(&encode_conf_state(&ids)));
        wal
    }

    /// Adds an entry with a request.
    pub fn request(&mut self, data: &[u8]) {
        self.entry(REQUEST, data);
    }

    /// Marks all entries so far as committed.
    pub fn commit(&mut self) {
        let state = protobuf::numbers(&[TERM, self.vote, self.last_index]);
        self.record(STATE, Some(&state));
    }

    /// Takes the bytes written since the last call.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.bytes)
    }

    fn entry(&mut self, kind: u64, data: &[u8]) {
        self.last_index += 1;
        let mut entry = protobuf::numbers(&[kind, TERM, self.last_index]);
        protobuf::bytes(&mut entry, 4, data);
        self.record(ENTRY, Some(&entry));
    }

    fn snapshot(&mut self, index: u64, term: u64, config: Option<&[u8]>) {
        let mut snapshot = protobuf::numbers(&[index, term]);
        if let Some(config) = config {
            protobuf::bytes(&mut snapshot, 3, config);
        }
        self.record(SNAPSHOT, Some(&snapshot));
    }

    /// Appends a frame: the length (with the padding size in its top byte), the record, and zero
    /// padding to a multiple of eight bytes.
    fn record(&mut self, kind: u64, data: Option<&[u8]>) {
        self.crc = crc32c::crc32c_append(self.crc, data.unwrap_or_default());
        let mut record = protobuf::numbers(&[kind, self.crc.into()]);
        if let Some(data) = data {
            protobuf::bytes(&mut record, 3, data);
        }
        let len = record.len() as u64;
        let padding = len.next_multiple_of(8) - len;
        let marked = match padding {
            0 => len,
            padding => len | (0x80 | padding) << 56,
        };
        self.bytes.extend(marked.to_le_bytes());
        self.bytes.extend(record);
        self.bytes.resize(self.bytes.len() + padding as usize, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::super::{WalEnd, WalRecord, WalSegment, read_wal};
    use super::*;
    use crate::membership::cluster_id;
    use ring::digest::{SHA256, digest};

    fn read_states(bytes: &Vec<u8>, states: &mut Vec<(u64, u64, u64)>) -> WalEnd {
        let segment = WalSegment {
            name: WalWriter::FILE_NAME.into(),
            bytes,
        };
        read_wal(&[segment], &mut |record| {
            if let WalRecord::State { term, vote, commit } = record {
                states.push((term, vote, commit));
            }
            Ok(())
        })
        .unwrap()
    }

    #[test]
    fn single_member_wal_matches_known_bytes() {
        let urls = vec!["https://10.0.0.1:2380".to_string()];
        let members = [NewClusterMember::new("m1", urls, "etcd-cluster")];
        assert_eq!(members[0].id, 0x6304_4e73_c12f_33cd);
        let cluster = cluster_id(&members);
        assert_eq!(cluster, 0x7953_e40d_c976_563a);
        let wal = WalWriter::new_cluster(&members, members[0].id, cluster);
        assert_eq!(wal.len(), 272);
        let digest = digest(&SHA256, &wal);
        let digest: String = digest
            .as_ref()
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        let expected = "091eb47c8fd69fa9e0eb93b25f124182769f256c0eb2889506cbbe4d113c9b37";
        assert_eq!(digest, expected);
        let mut states = Vec::new();
        let end = read_states(&wal, &mut states);
        assert_eq!(
            (end.offset_bytes, states.as_slice()),
            (272, [(1, members[0].id, 1)].as_slice())
        );
    }
}
