//! Tests that schedules, retention and backup metadata behave as documented.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod cron;
mod incarnations;
mod metadata;
mod retention;
mod tiered_retention;
mod user_input;
