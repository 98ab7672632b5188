//! Queries the quotas and checks for v2 data concurrently with the snapshot.

use super::settings::RunSettings;
use super::v2_data;
use crate::quota::Quotas;
use disk::Disk;
use etcd_client::{Peer, Status};
use policy::metadata::{Record, V2_DATA};
use repository::logbook::file::Logbook;
use tokio::task::JoinHandle;

pub(super) struct Asked {
    quotas: JoinHandle<Quotas>,
    has_v2_data: JoinHandle<bool>,
}

impl Asked {
    pub(super) fn begin(settings: &RunSettings, status: &Status, peers: &[Peer]) -> Self {
        let quotas = Quotas::of(
            settings.connection.clone(),
            settings.metrics_urls.clone(),
            status.clone(),
            peers.into(),
        );
        let has_v2_data = v2_data::is_there(
            status.version.clone(),
            settings.connection.clone(),
            settings.data_dir.clone(),
            // Use a separate watchdog, so that the backup continues if etcd's disk hangs.
            Disk::default(),
        );
        Asked {
            quotas: tokio::spawn(quotas),
            has_v2_data: tokio::spawn(has_v2_data),
        }
    }

    /// Waits for the results and adds them to the backup's metadata.
    pub(super) async fn note(self, record: &mut Record, disk: &Disk, logbook: Logbook) {
        let quotas = self.quotas.await.unwrap_or_default();
        quotas.note(record, disk, logbook).await;
        if self.has_v2_data.await.unwrap_or_default() {
            record.not_backed_up.push(V2_DATA.into());
        }
    }
}
