//! Determines whether etcd accepts writes, using only read requests to the API server.
//!
//! Under the NOSPACE alarm, no component can record the problem, and the API server does not report
//! it. Its health checks only read a key, and dry-run requests never send a write to etcd
//! (kubernetes/apiserver: `pkg/storage/storagebackend/factory/etcd3.go`,
//! `pkg/registry/generic/registry/dryrun.go`). What remains is to watch for the writes that a
//! cluster always makes:
//!
//! - A renewal of the operator's Lease proves that etcd accepts writes.
//! - The resource version of a list is etcd's revision. If it stands still for longer than the API
//!   server's own heartbeat, etcd does not accept writes.
//! - A revision that advances proves nothing, because a full etcd still deletes keys, for example
//!   expired events.

use crate::cluster_info::read_namespace;
use crate::error::none_if_forbidden;
use crate::leader_election;
use crate::status::operator_problem::MAX_LEASE_AGE;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use kube::Client;
use kube::api::{Api, ListParams};
use serde::Serialize;
use std::time::{Duration, Instant};

/// Every API server renews its identity Lease every 10 s, plus up to 4 % of jitter
/// (kubernetes/kubernetes: `IdentityLeaseRenewIntervalPeriod` in
/// `pkg/controlplane/apiserver/server.go`). Kubelets use the same interval.
const MAX_SILENCE: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Long enough for a standby operator to take over the Lease.
const TIMEOUT: Duration = Duration::from_secs(30);
/// If no renewal is expected, the check gives up after this many changes of the revision. The limit
/// only decides when the result is unknown; it never leads to one of the other results.
const MAX_CHANGES: u32 = 3;

/// Whether etcd accepts writes. Scripts depend on its JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum EtcdWriteStatus {
    Accepted,
    Refused,
    Unknown,
}

impl EtcdWriteStatus {
    pub(super) fn problem(self) -> Option<String> {
        (self == EtcdWriteStatus::Refused).then(|| {
            format!(
                "etcd is not accepting writes: its revision has not changed in {}s. The status \
                 shown here may be out of date. The usual cause is that etcd has exceeded its \
                 storage quota (NOSPACE alarm). To check, run `kubectl lifeboat space` (or \
                 `etcd-lifeboat space` as root on a control-plane node)",
                MAX_SILENCE.as_secs()
            )
        })
    }

    pub(super) fn warning(self) -> Option<String> {
        (self == EtcdWriteStatus::Unknown).then(|| {
            "cannot determine whether etcd is accepting writes: the operator's Lease is \
             unreadable or is not being renewed. The status shown here may be out of date. Run \
             `kubectl lifeboat space` to check whether etcd has exceeded its storage quota"
                .into()
        })
    }
}

/// The result of one poll.
struct Sample {
    revision: String,
    /// `None` if the operator's Lease has no holder or cannot be read.
    renewed_at: Option<Timestamp>,
    /// The revision was read between these two instants.
    requested: Instant,
    answered: Instant,
}

/// Compares successive samples.
struct WriteObservation {
    last: Sample,
    first_renewal: Option<Timestamp>,
    expects_renewal: bool,
    unchanged_since: Instant,
    changes: u32,
}

impl WriteObservation {
    fn new(first: Sample, now: Timestamp) -> Self {
        let is_recent = |at| now.duration_since(at) < MAX_LEASE_AGE;
        WriteObservation {
            first_renewal: first.renewed_at,
            expects_renewal: first.renewed_at.is_some_and(is_recent),
            unchanged_since: first.answered,
            changes: 0,
            last: first,
        }
    }

    /// Records a sample, and returns the result if it is conclusive.
    fn add(&mut self, sample: Sample) -> Option<EtcdWriteStatus> {
        if sample.revision != self.last.revision {
            self.changes += 1;
            self.unchanged_since = sample.answered;
        }
        let is_renewed = sample.renewed_at.is_some() && sample.renewed_at != self.first_renewal;
        let silence = sample
            .requested
            .saturating_duration_since(self.unchanged_since);
        self.last = sample;
        // Leases can be stored in a separate etcd, so the revision must have changed as well.
        if is_renewed && self.changes > 0 {
            Some(EtcdWriteStatus::Accepted)
        } else if silence >= MAX_SILENCE {
            Some(EtcdWriteStatus::Refused)
        } else if !self.expects_renewal && self.changes >= MAX_CHANGES {
            Some(EtcdWriteStatus::Unknown)
        } else {
            None
        }
    }
}

/// Determines whether etcd accepts writes. Takes up to 3 s in a healthy cluster, about 12 s if etcd
/// is full, and never more than 30 s.
pub async fn observe(client: &Client) -> EtcdWriteStatus {
    let result = tokio::time::timeout(TIMEOUT, poll(client)).await;
    result.ok().flatten().unwrap_or(EtcdWriteStatus::Unknown)
}

/// Returns `None` if a request fails.
async fn poll(client: &Client) -> Option<EtcdWriteStatus> {
    let namespace = read_namespace(client).await.ok()?;
    let mut observation = WriteObservation::new(sample(client, namespace).await?, Timestamp::now());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Some(result) = observation.add(sample(client, namespace).await?) {
            return Some(result);
        }
    }
}

async fn sample(client: &Client, namespace: &str) -> Option<Sample> {
    let renewed_at = leader_election::renewed_by_holder_at(client, namespace).await;
    let renewed_at = none_if_forbidden(renewed_at).ok()?.flatten();
    let nodes: Api<Node> = Api::all(client.clone());
    let requested = Instant::now();
    // A list without a resource version is a consistent read, even if the watch cache serves it.
    let list = nodes.list_metadata(&ListParams::default().limit(1)).await;
    Some(Sample {
        revision: list.ok()?.metadata.resource_version?,
        renewed_at,
        requested,
        answered: Instant::now(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000;

    /// Polls once a second. `state` returns the revision and the time of the last renewal.
    fn result(state: impl Fn(i64) -> (i64, Option<i64>)) -> Option<(EtcdWriteStatus, i64)> {
        let start = Instant::now();
        let time = |second| Timestamp::from_second(NOW + second).unwrap();
        let sample = |second: i64| {
            let (revision, renewed) = state(second);
            let at = start + Duration::from_secs(second.unsigned_abs());
            Sample {
                revision: revision.to_string(),
                renewed_at: renewed.map(time),
                requested: at,
                answered: at,
            }
        };
        let mut observation = WriteObservation::new(sample(0), time(0));
        (1..30).find_map(|second| Some((observation.add(sample(second))?, second)))
    }

    #[test]
    fn a_renewal_proves_that_writes_are_accepted() {
        let healthy = |second| (second, Some(second / 3 * 3));
        assert_eq!(result(healthy), Some((EtcdWriteStatus::Accepted, 3)));
        let failover = |second| (second, Some(if second < 20 { -1 } else { 20 }));
        assert_eq!(result(failover), Some((EtcdWriteStatus::Accepted, 20)));
    }

    #[test]
    fn unchanged_revision_means_refused_writes() {
        for renewed in [None, Some(-1), Some(-600)] {
            assert_eq!(
                result(|_| (7, renewed)),
                Some((EtcdWriteStatus::Refused, 12))
            );
        }
        let separate_etcd = |second| (7, Some(second));
        assert_eq!(result(separate_etcd), Some((EtcdWriteStatus::Refused, 12)));
    }

    #[test]
    fn expiring_keys_are_not_mistaken_for_writes() {
        let events = |second| (i64::from(second >= 5), Some(-600));
        assert_eq!(result(events), Some((EtcdWriteStatus::Refused, 17)));
        let endpoints_of_three_api_servers = |second: i64| (second.min(15) / 5, Some(-1));
        assert_eq!(
            result(endpoints_of_three_api_servers),
            Some((EtcdWriteStatus::Refused, 27))
        );
    }

    #[test]
    fn changes_without_a_renewal_leave_the_result_unknown() {
        assert_eq!(result(|at| (at, None)), Some((EtcdWriteStatus::Unknown, 3)));
        assert_eq!(result(|at| (at / 11, Some(-600))), None);
    }
}
