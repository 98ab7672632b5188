//! What raft keeps beside the database: the log of entries, and the snapshot of the members (etcd-io/etcd: `server/storage/wal`,
//! `server/etcdserver/api/snap`; etcd-io/raft: `raftpb/raft.proto`).

mod config;
mod protobuf;
mod replay_requests;
mod snapshot_file;
mod v2_store;
mod wal_reader;
mod wal_tail;
mod wal_writer;

pub use replay_requests::{changes_data, raise_no_space};
pub use snapshot_file::snapshot_file;
pub use v2_store::has_v2_data;
pub use wal_reader::{
    RecordError, Segment, WalEnd, WalEntry, WalError, WalRecord, read_wal, segment_number,
};
pub use wal_tail::{TailProblem, WalTail};
pub use wal_writer::WalWriter;
