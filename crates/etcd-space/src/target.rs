//! Describes how to reach the cluster and its backups from this node.

use backup::RunSettings;
use etcd_client::{Connection, Metrics, local_metrics, peer_metrics};
use platform::Platform;
use std::path::PathBuf;

/// The local member and its backup directory.
#[derive(Clone)]
pub struct Place {
    pub platform: Platform,
    /// The connection and backup settings for the local member.
    pub run: RunSettings,
    pub backup_path: PathBuf,
    /// The quota to assume for members that do not report one.
    pub quota_bytes: Option<u64>,
}

impl Place {
    /// Returns connection settings for another member. All members share one CA.
    pub(super) fn connection_to(&self, endpoint: &str) -> Connection {
        Connection {
            endpoint: endpoint.into(),
            ..self.run.connection.clone()
        }
    }

    pub(super) async fn local_metrics(&self) -> Metrics {
        local_metrics(&self.run.connection, &self.run.metrics_urls).await
    }

    /// Fetches the metrics of member `id`. `is_here` indicates the local member.
    pub(super) async fn metrics(&self, id: u64, is_here: bool, endpoint: &str) -> Metrics {
        if is_here {
            self.local_metrics().await
        } else {
            peer_metrics(&self.connection_to(endpoint), &self.run.metrics_urls, id).await
        }
    }
}
