//! How full etcd is, for the record of a backup: at which size its members refuse writes, and when it will have that size.
//!
//! The smallest quota counts: one full member makes all of etcd refuse every write. The members are asked while the backup is made, so it takes no
//! longer, unless a member does not answer.

pub mod forecast;

use disk::Disk;
use etcd_client::{Connection, Peer, Status, local_metrics, peer_metrics};
use forecast::forecast;
use policy::metadata::Record;
use repository::logbook::file::Logbook;
use std::time::Duration;
use tokio::task::JoinSet;

/// One member that is down must not delay each backup by more.
const WITHIN: Duration = Duration::from_secs(3);
/// etcd advises at most seven.
const MAX_MEMBERS: usize = 100;

/// What the members say of their quotas.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Quotas {
    /// `u64::MAX` if they have none.
    smallest_bytes: Option<u64>,
    /// How many members do not say it.
    unknown: u64,
}

impl Quotas {
    /// Asks all members. `connection` leads to the one with this status.
    pub(super) async fn of(
        connection: Connection,
        metrics_urls: Vec<String>,
        own: Status,
        peers: Vec<Peer>,
    ) -> Self {
        let mut asked = JoinSet::new();
        let others = peers.into_iter().filter(|peer| peer.id != own.member_id);
        // One that has never started has told nobody where it is, and has no database.
        let others = others.filter(|peer| !peer.client_urls.is_empty());
        for peer in others.take(MAX_MEMBERS) {
            let (connection, urls) = (connection.clone(), metrics_urls.clone());
            asked.spawn(within(
                async move { of_peer(&peer, &connection, &urls).await },
            ));
        }
        asked.spawn(within(async move {
            of_own(&own, &connection, &metrics_urls).await
        }));
        let all = asked.join_all().await;
        Quotas {
            smallest_bytes: all.iter().flatten().min().copied(),
            unknown: all.iter().filter(|quota| quota.is_none()).count() as u64,
        }
    }

    /// Adds them to the record of the backup, with the forecast.
    pub(super) async fn note(self, record: &mut Record, disk: &Disk, logbook: Logbook) {
        let (bytes, now) = (record.snapshot.size_bytes, record.finished_at);
        let Some(space) = &mut record.space else {
            return;
        };
        space.quota_bytes = self.smallest_bytes;
        space.unknown_quotas = self.unknown;
        // If the logbook cannot be read, the run has said so when it has counted.
        let reading = move || logbook.sizes(now).unwrap_or_default();
        let counted = disk.run("reading the logbook", reading).await;
        space.forecast = forecast(&counted.unwrap_or_default(), bytes, space, now);
    }
}

async fn within(asking: impl Future<Output = Option<u64>>) -> Option<u64> {
    tokio::time::timeout(WITHIN, asking).await.ok().flatten()
}

async fn of_peer(peer: &Peer, own: &Connection, metrics_urls: &[String]) -> Option<u64> {
    for url in &peer.client_urls {
        let connection = Connection {
            endpoint: url.clone(),
            ..own.clone()
        };
        let metrics = peer_metrics(&connection, metrics_urls, peer.id).await;
        if metrics.quota_bytes.is_some() {
            return metrics.quota_bytes;
        }
    }
    None
}

/// Before 3.6, etcd says it only in its metrics.
async fn of_own(status: &Status, connection: &Connection, metrics_urls: &[String]) -> Option<u64> {
    match status.quota_bytes {
        None => local_metrics(connection, metrics_urls).await.quota_bytes,
        quota => quota,
    }
}
