//! Resolves a name or `latest` to an off-site backup, and downloads it with fallbacks.

mod candidates;
pub mod latest;
mod newer_backups;
pub mod notice;
pub mod request;
pub mod stale_members;
pub mod succession;
