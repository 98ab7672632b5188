//! Tests the readers and writers of etcd's file formats.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod corpus;
mod hostile;
mod live_copy;
mod lookup;
mod missing_records;
mod rewrite;
mod unused;
mod vectors;
