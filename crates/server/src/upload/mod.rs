//! Uploads backups and changes to an off-site destination, and sends the heartbeat.

pub(crate) mod changes;
pub(crate) mod config;
pub(crate) mod heartbeat;
mod pause;
#[cfg(feature = "kubernetes")]
pub(crate) mod target_watch;
pub(crate) mod uploader;
