//! Collects the members' quotas and a [`mod@forecast`] for the backup's metadata.
//!
//! The smallest quota counts, because one full member makes the whole cluster reject writes. The
//! members are queried during the snapshot, so only an unresponsive one delays the backup.

pub mod forecast;

use disk::DiskWatchdog;
use etcd_client::{ConnectionConfig, MemberListEntry, MemberStatus, local_metrics, peer_metrics};
use forecast::forecast;
use policy::metadata::BackupMetadata;
use repository::logbook::file::Logbook;
use std::time::Duration;
use tokio::task::JoinSet;

/// Limits how long an unresponsive member can delay each backup.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// etcd recommends at most seven members.
const MAX_MEMBERS: usize = 100;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct MemberQuotas {
    /// `u64::MAX` if quotas are disabled.
    smallest_bytes: Option<u64>,
    /// The number of members that did not report a quota.
    unknown: u64,
}

impl MemberQuotas {
    /// Queries all members. `connection` points to the member whose status is `status`.
    pub(super) async fn query(
        connection: ConnectionConfig,
        metrics_urls: Vec<String>,
        status: MemberStatus,
        peers: Vec<MemberListEntry>,
    ) -> Self {
        let mut queries = JoinSet::new();
        let others = peers.into_iter().filter(|peer| peer.id != status.member_id);
        // A member that has never started has no client URLs and no database.
        let others = others.filter(|peer| !peer.client_urls.is_empty());
        for peer in others.take(MAX_MEMBERS) {
            let (connection, urls) = (connection.clone(), metrics_urls.clone());
            queries.spawn(with_timeout(async move {
                peer_quota(&peer, &connection, &urls).await
            }));
        }
        queries.spawn(with_timeout(async move {
            local_quota(&status, &connection, &metrics_urls).await
        }));
        let quotas = queries.join_all().await;
        MemberQuotas {
            smallest_bytes: quotas.iter().flatten().min().copied(),
            unknown: quotas.iter().filter(|quota| quota.is_none()).count() as u64,
        }
    }

    pub(super) async fn add_to_metadata(
        self,
        record: &mut BackupMetadata,
        disk: &DiskWatchdog,
        logbook: Logbook,
    ) {
        let (bytes, now) = (record.snapshot.size_bytes, record.finished_at);
        let Some(space) = &mut record.space else {
            return;
        };
        space.quota_bytes = self.smallest_bytes;
        space.unknown_quotas = self.unknown;
        // An unreadable logbook was already reported when the resource sizes were counted.
        let read = move || logbook.sizes(now).unwrap_or_default();
        let samples = disk.run("reading the logbook", read).await;
        space.forecast = forecast(&samples.unwrap_or_default(), bytes, space, now);
    }
}

async fn with_timeout(query: impl Future<Output = Option<u64>>) -> Option<u64> {
    tokio::time::timeout(QUERY_TIMEOUT, query)
        .await
        .ok()
        .flatten()
}

async fn peer_quota(
    peer: &MemberListEntry,
    local: &ConnectionConfig,
    metrics_urls: &[String],
) -> Option<u64> {
    for url in &peer.client_urls {
        let connection = ConnectionConfig {
            endpoint: url.clone(),
            ..local.clone()
        };
        let metrics = peer_metrics(&connection, metrics_urls, peer.id).await;
        if metrics.quota_bytes.is_some() {
            return metrics.quota_bytes;
        }
    }
    None
}

/// Returns the local member's quota. Before 3.6, etcd reports it only in its metrics.
async fn local_quota(
    status: &MemberStatus,
    connection: &ConnectionConfig,
    metrics_urls: &[String],
) -> Option<u64> {
    match status.quota_bytes {
        None => local_metrics(connection, metrics_urls).await.quota_bytes,
        quota => quota,
    }
}
