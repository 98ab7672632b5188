//! Where etcd and its backups are.

use backup::RunSettings;
use etcd_client::{Connection, Metrics, local_metrics, peer_metrics};
use platform::Platform;
use std::path::PathBuf;

/// The member of this node, and where its backups are.
#[derive(Clone)]
pub struct Place {
    pub platform: Platform,
    /// The connection to the member, and how it is backed up.
    pub run: RunSettings,
    /// The directory of the backups.
    pub backup_path: PathBuf,
    /// The quota of members that do not publish theirs.
    pub quota_bytes: Option<u64>,
}

impl Place {
    /// The way to another member: all have the same certificate authority.
    pub(super) fn connection_to(&self, endpoint: &str) -> Connection {
        Connection {
            endpoint: endpoint.into(),
            ..self.run.connection.clone()
        }
    }

    pub(super) async fn local_metrics(&self) -> Metrics {
        local_metrics(&self.run.connection, &self.run.metrics_urls).await
    }

    /// The metrics of the member `id` at `endpoint`. `is_here` says whether it is the local one.
    pub(super) async fn metrics(&self, id: u64, is_here: bool, endpoint: &str) -> Metrics {
        if is_here {
            self.local_metrics().await
        } else {
            peer_metrics(&self.connection_to(endpoint), &self.run.metrics_urls, id).await
        }
    }
}
