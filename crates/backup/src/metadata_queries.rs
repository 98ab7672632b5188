//! Queries the quotas and checks for v2 data concurrently with the snapshot.

use super::settings::BackupRunSettings;
use super::v2_store_check;
use crate::quota::MemberQuotas;
use disk::DiskWatchdog;
use etcd_client::{MemberListEntry, MemberStatus};
use policy::metadata::{BackupMetadata, V2_DATA_NOTE};
use repository::logbook::file::Logbook;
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
        let has_v2_data = v2_store_check::detect(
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
