//! Resolves a name or `latest` to an off-site backup, and downloads it with fallbacks.
//!
//! [`latest`] makes the choice, [`stale_members`] detects nodes with outdated data, and
//! [`cluster_succession`] follows a cluster across restores.

pub mod cluster_succession;
mod incarnation_candidates;
pub mod latest;
mod newer_data_check;
pub mod notice;
pub mod resolve_and_download;
pub mod stale_members;
