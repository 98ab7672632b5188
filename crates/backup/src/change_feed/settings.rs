//! Defines the settings for following a member's changes.

use crate::settings::BackupRunSettings;
use etcd_client::ConnectionConfig;
use std::path::PathBuf;

#[derive(Debug, Clone, Default)]
pub struct ChangeFeedSettings {
    pub connection: ConnectionConfig,
    /// The member's data directory, if accessible. Used only to detect defragmentation.
    pub data_dir: Option<PathBuf>,
    /// The disk space to keep free, or `None` for the filesystem's default.
    pub reserve_bytes: Option<u64>,
}

impl From<BackupRunSettings> for ChangeFeedSettings {
    fn from(settings: BackupRunSettings) -> Self {
        ChangeFeedSettings {
            connection: settings.connection,
            data_dir: settings.data_dir,
            reserve_bytes: settings.reserve_bytes,
        }
    }
}
