//! Decides which off-site backup `latest` refers to.
//!
//! [`latest`] makes the choice, [`stale_members`] detects nodes with outdated data, and
//! [`succession`] follows a cluster across restores.

mod candidates;
pub mod latest;
pub mod stale_members;
pub mod succession;
