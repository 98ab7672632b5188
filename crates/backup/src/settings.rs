//! Defines the settings of a backup run, and those for following a member's changes.

use etcd_client::ConnectionConfig;
use kubernetes_objects::encryption_config::EncryptedResources;
use policy::metadata::Trigger;
use policy::source_selection::SourceSetting;
use std::path::PathBuf;

#[derive(Clone)]
pub struct BackupRunSettings {
    pub connection: ConnectionConfig,
    /// The member's metrics URLs. Empty if it serves metrics on its client port.
    pub metrics_urls: Vec<String>,
    /// Who requested the backup: the name of a `Backup`, or `on-demand`.
    pub origin: String,
    /// What started the run: `schedule`, `catch-up` or `command`.
    pub trigger: Trigger,
    pub node: String,
    /// The node's platform, such as `kubeadm`, for the metadata.
    pub platform: String,
    /// The name of the etcd cluster, unless it is the main one of Kubernetes.
    pub etcd: Option<String>,
    /// Other etcd instances on this node that are not backed up, and why.
    pub not_backed_up: Vec<String>,
    /// A root directory and the control-plane paths below it to archive. `None` skips the archive.
    pub resources: Option<(PathBuf, Vec<PathBuf>)>,
    pub warnings: Vec<String>,
    /// Control-plane files that cannot be archived, and why.
    pub archive_missing: Vec<String>,
    /// The API server's encryption-at-rest configuration.
    pub encryption: Vec<EncryptedResources>,
    /// The Kubernetes version, if the node's files reveal it.
    pub kubernetes: Option<String>,
    pub source: SourceSetting,
    /// The member's data directory as seen by this process, if known.
    pub data_dir: Option<PathBuf>,
    /// The space to keep free, or `None` for the filesystem's default.
    pub reserve_bytes: Option<u64>,
    /// The rate limit for reading the snapshot back.
    pub max_bytes_per_s: Option<u64>,
}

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
