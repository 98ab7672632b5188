//! Resolves a name or `latest` to an off-site backup, and downloads it with fallbacks.
//!
//! [`latest`] makes the choice, [`stale_members`] detects nodes with outdated data, and
//! [`cluster_succession`] follows a cluster across restores.

mod candidates;
pub mod cluster_succession;
pub mod latest;
mod newer_backups;
pub mod notice;
pub mod request;
pub mod stale_members;
