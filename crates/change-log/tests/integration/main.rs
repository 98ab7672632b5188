//! Tests the change log against an in-memory model of a cluster.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod history;
mod measure;
mod model;
mod segments;
mod watch;
