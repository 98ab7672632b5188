//! Queries the member concurrently with the snapshot: for the quotas, and for data in etcd's v2
//! store, which snapshots do not contain.

use crate::quota::MemberQuotas;
use crate::settings::BackupRunSettings;
use disk::DiskWatchdog;
use etcd_client::v2_api::has_v2_keys;
use etcd_client::{ConnectionConfig, MemberListEntry, MemberStatus};
use policy::metadata::{BackupMetadata, V2_DATA_NOTE};
use repository::logbook::file::Logbook;
use restore::v2_store::raft_snapshot_has_v2_data;
use std::path::PathBuf;
use tokio::task::JoinHandle;

pub(super) struct MetadataQueries {
    quotas: JoinHandle<MemberQuotas>,
    has_v2_data: JoinHandle<bool>,
}

impl MetadataQueries {
    pub(super) fn spawn(
        settings: &BackupRunSettings,
        status: &MemberStatus,
        peers: &[MemberListEntry],
    ) -> Self {
        let quotas = MemberQuotas::query(
            settings.connection.clone(),
            settings.metrics_urls.clone(),
            status.clone(),
            peers.into(),
        );
        let has_v2_data = detect_v2_data(
            status.version.clone(),
            settings.connection.clone(),
            settings.data_dir.clone(),
            // Use a separate watchdog, so that the backup continues if etcd's disk hangs.
            DiskWatchdog::default(),
        );
        MetadataQueries {
            quotas: tokio::spawn(quotas),
            has_v2_data: tokio::spawn(has_v2_data),
        }
    }

    pub(super) async fn add_to_metadata(
        self,
        record: &mut BackupMetadata,
        disk: &DiskWatchdog,
        logbook: Logbook,
    ) {
        let quotas = self.quotas.await.unwrap_or_default();
        quotas.add_to_metadata(record, disk, logbook).await;
        if self.has_v2_data.await.unwrap_or_default() {
            record.not_backed_up.push(V2_DATA_NOTE.into());
        }
    }
}

/// Queries the member for v2 keys, then checks its Raft snapshot. etcd 3.6 and later refuse to
/// start with v2 data, so they are skipped.
async fn detect_v2_data(
    version: String,
    connection: ConnectionConfig,
    data_dir: Option<PathBuf>,
    disk: DiskWatchdog,
) -> bool {
    let minor = version
        .split('.')
        .nth(1)
        .and_then(|minor| minor.parse::<u32>().ok());
    if !version.starts_with("3.") || minor.is_none_or(|minor| minor >= 6) {
        return false;
    }
    if has_v2_keys(&connection).await {
        return true;
    }
    let Some(dir) = data_dir else {
        return false;
    };
    let read = move || raft_snapshot_has_v2_data(&dir);
    disk.run("reading the Raft snapshot", read)
        .await
        .unwrap_or(false)
}
