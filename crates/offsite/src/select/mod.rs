//! Resolves a name or `latest` to an off-site backup, and downloads it with fallbacks.

mod incarnation_candidates;
pub mod latest;
mod newer_data_check;
pub mod notice;
pub mod resolve_and_download;
pub mod stale_members;
