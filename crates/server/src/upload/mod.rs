//! Uploads backups to an off-site destination on a schedule.

pub(crate) mod config;
mod pause;
#[cfg(feature = "kubernetes")]
pub(crate) mod target_watch;
pub(crate) mod uploader;
