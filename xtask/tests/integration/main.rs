//! Tests the repository itself: its architecture, its manual and its installation.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod architecture;
mod cargo_install;
mod documentation;
mod printed_commands;
