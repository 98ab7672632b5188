//! Tests that measure or exhaust a resource of the whole machine, and therefore run one at a time.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod etcd_start;
mod faulty_disks;
mod sandbox;
#[path = "../support/mod.rs"]
mod support;
mod systemd_unit;
