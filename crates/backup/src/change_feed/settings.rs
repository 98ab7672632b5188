//! Defines the settings for following a member's changes.

use crate::settings::RunSettings;
use etcd_client::Connection;
use std::path::PathBuf;

#[derive(Debug, Clone, Default)]
pub struct FollowSettings {
    pub connection: Connection,
    /// The member's data directory, if accessible. Used only to detect defragmentation.
    pub data_dir: Option<PathBuf>,
    /// The disk space to keep free, or `None` for the filesystem's default.
    pub reserve_bytes: Option<u64>,
}

impl From<RunSettings> for FollowSettings {
    fn from(settings: RunSettings) -> Self {
        FollowSettings {
            connection: settings.connection,
            data_dir: settings.data_dir,
            reserve_bytes: settings.reserve_bytes,
        }
    }
}
