//! Tests of the commands that run on a node. They use real etcd members, but no API server.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod backup;
mod change_log;
mod cli;
mod conformance;
mod discovery;
mod drill;
mod history;
mod incarnations;
mod offsite;
mod recovery;
mod repository;
mod restore;
mod server;
mod space;
#[path = "../support/mod.rs"]
mod support;
mod ui;
mod upgrade_check;
mod verify;
