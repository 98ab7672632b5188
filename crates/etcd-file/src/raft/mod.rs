//! Reads and writes raft's files: the WAL and the `.snap` snapshot (etcd-io/etcd:
//! `server/storage/wal`, `server/etcdserver/api/snap`; etcd-io/raft: `raftpb/raft.proto`).
//!
//! - `wal_reader`, `wal_tail`, `wal_writer`: reading a WAL, finding unapplied entries, writing one.
//! - `replay_requests`: selecting the entries to replay in a new cluster.
//! - `snapshot_file`, `v2_store`: writing a `.snap` file, and detecting v2 data in one.

mod config;
mod protobuf;
mod replay_requests;
mod snapshot_file;
mod v2_store;
mod wal_reader;
mod wal_tail;
mod wal_writer;

pub use replay_requests::{changes_data, no_space_alarm_request};
pub use snapshot_file::snapshot_file;
pub use v2_store::has_v2_data;
pub use wal_reader::{
    RecordError, WalEnd, WalEntry, WalError, WalRecord, WalSegment, read_wal, segment_number,
};
pub use wal_tail::{WalTail, WalTailProblem};
pub use wal_writer::WalWriter;
