//! Tests off-site backups, in memory and against real object stores.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod lifecycle;
mod prune_histories;
mod random;
mod simulation;
mod stores;
mod year_long;
