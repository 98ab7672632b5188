//! Reads, verifies and writes etcd's on-disk formats.
//!
//! This crate uses neither the network nor the clock. It accesses the disk only through [`ReadAt`]
//! and [`ScratchStorage`], so the caller controls all I/O. Every length read from a file is checked before
//! use, and memory does not grow with the file size.
//!
//! A check reads each page once, through a 64 KiB buffer, and spills per-key state to scratch
//! files.

pub mod bolt;
pub mod check;
pub mod external_sort;
mod file_access;
pub mod finding;
pub mod keyspace;
pub mod live_copy;
pub mod membership;
pub mod mvcc;
pub mod new_cluster;
pub mod origin;
pub mod protobuf_wire;
pub mod raft;
pub mod roll_forward;
pub mod snapshot_trailer;

pub(crate) use file_access::ReadAhead;
pub use file_access::{
    FileAccessError, LengthLimitedFile, ProgressCallback, ReadAt, ScratchFileFactory,
    ScratchStorage,
};
