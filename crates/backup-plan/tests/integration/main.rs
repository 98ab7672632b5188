//! Integration tests of schedules, retention and backup metadata.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod cron;
mod diagnosis;
mod history;
mod lives;
mod records;
mod retention;
