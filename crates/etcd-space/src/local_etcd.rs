//! Describes how to reach the cluster and its backups from this node.

use backup::BackupRunSettings;
use etcd_client::{ConnectionConfig, MemberMetrics, local_metrics, peer_metrics};
use platform::Platform;
use std::path::PathBuf;

/// The local member and its backup directory.
#[derive(Clone)]
pub struct LocalEtcdSettings {
    pub platform: Platform,
    pub run: BackupRunSettings,
    pub backup_path: PathBuf,
    /// The quota to assume for members that do not report one.
    pub quota_bytes: Option<u64>,
}

impl LocalEtcdSettings {
    /// Returns connection settings for another member. All members share one CA.
    pub(super) fn connection_to(&self, endpoint: &str) -> ConnectionConfig {
        ConnectionConfig {
            endpoint: endpoint.into(),
            ..self.run.connection.clone()
        }
    }

    pub(super) async fn local_metrics(&self) -> MemberMetrics {
        local_metrics(&self.run.connection, &self.run.metrics_urls).await
    }

    /// Fetches the metrics of member `id`. `is_here` indicates the local member.
    pub(super) async fn metrics(&self, id: u64, is_here: bool, endpoint: &str) -> MemberMetrics {
        if is_here {
            self.local_metrics().await
        } else {
            peer_metrics(&self.connection_to(endpoint), &self.run.metrics_urls, id).await
        }
    }
}
