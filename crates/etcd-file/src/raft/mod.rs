//! Reads and writes raft's files: the WAL and the `.snap` snapshot (etcd-io/etcd:
//! `server/storage/wal`, `server/etcdserver/api/snap`; etcd-io/raft: `raftpb/raft.proto`).

mod protobuf;
mod snap_file;
mod wal_reader;
mod wal_tail;
mod wal_writer;

pub use snap_file::{has_v2_data, snapshot_file};
pub use wal_reader::{
    WalEnd, WalEntry, WalError, WalRecord, WalRecordError, WalSegment, read_wal, segment_number,
};
pub use wal_tail::{WalTail, WalTailProblem, changes_data, no_space_alarm_request, writes_v2_key};
pub use wal_writer::WalWriter;
