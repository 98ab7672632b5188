//! Elects the active operator replica with a Lease. A replica that cannot renew the Lease stops
//! before another can take it.

use crate::error::{api_error_message, with_timeout};
use cluster_api::api_group::ApiGroup;
use cluster_api::resources::Backup;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease as LeaseObject;
use kube::api::{Api, PostParams};
use kube::{Client, Resource};
use serde_json::json;
use std::sync::Mutex;
use std::time::{Duration, Instant};

const NAME: &str = "etcd-lifeboat-operator";
/// Another replica can take the lease after this long without a renewal.
const LEASE_DURATION: Duration = Duration::from_secs(15);
/// The holder stops writing after this long without a renewal.
const RENEW_DEADLINE: Duration = Duration::from_secs(10);
/// Time allowed for in-flight requests to arrive before the lease is released.
const RELEASE_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The holder identity of a released lease.
const NO_HOLDER: &str = "";
const RENEW_INTERVAL: Duration = Duration::from_secs(3);
/// Annotation with the holder's active API group. Versions that support only one group omit it.
const GROUP_ANNOTATION: &str = "lifeboat.etcd.io/backup-api-group";

/// The lease that allows this replica to write.
pub struct LeaderLease {
    leases: Api<LeaseObject>,
    identity: String,
    group: ApiGroup,
    /// When the last successful renewal began. `None` after the release.
    renewed: Mutex<Option<Instant>>,
}

#[derive(Debug, PartialEq, Eq)]
enum LeaseAction {
    Acquire,
    Wait,
}

/// Decides whether to take the lease, which is allowed if it is free, ours or expired.
fn lease_action(holder: Option<&str>, identity: &str, unchanged_for: Duration) -> LeaseAction {
    match holder {
        None | Some("") => LeaseAction::Acquire,
        Some(holder) if holder == identity => LeaseAction::Acquire,
        Some(_) if unchanged_for > LEASE_DURATION => LeaseAction::Acquire,
        Some(_) => LeaseAction::Wait,
    }
}

impl LeaderLease {
    pub async fn acquire(
        client: &Client,
        namespace: &str,
        identity: &str,
        group: ApiGroup,
    ) -> LeaderLease {
        let mut lease = LeaderLease {
            leases: Api::namespaced(client.clone(), namespace),
            identity: identity.into(),
            group,
            renewed: Mutex::new(None),
        };
        // Clocks differ between machines, so measure locally how long the lease has been unchanged.
        let mut last_seen: Option<(String, Instant)> = None;
        loop {
            let started = Instant::now();
            match with_timeout(RENEW_INTERVAL, lease.try_acquire(&mut last_seen)).await {
                Ok(Some(_)) => {
                    lease.renewed = Mutex::new(Some(started));
                    return lease;
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!("cannot acquire the lease: {}", api_error_message(&error))
                }
            }
            tokio::time::sleep(RENEW_INTERVAL).await;
        }
    }

    /// Returns whether this replica may write.
    pub fn is_held(&self) -> bool {
        let renewed = self.renewed.lock().ok().and_then(|at| *at);
        renewed.is_some_and(|at| at.elapsed() < RENEW_DEADLINE)
    }

    /// Renews the lease until that fails for too long. Returns the reason.
    pub async fn renew_until_lost(&self) -> String {
        let mut last_seen = None;
        // Reusing the last written version saves a read, unless another replica has written since.
        let mut last_written: Option<LeaseObject> = None;
        loop {
            tokio::time::sleep(RENEW_INTERVAL).await;
            let started = Instant::now();
            let renewal = async {
                if let Some(last) = last_written.take()
                    && let Some(written) = self.write(&self.identity, Some(last)).await?
                {
                    last_written = Some(written);
                    return Ok(true);
                }
                last_written = self.try_acquire(&mut last_seen).await?;
                Ok::<_, kube::Error>(last_written.is_some())
            };
            let problem = match with_timeout(RENEW_INTERVAL, renewal).await {
                Ok(true) => {
                    if let Ok(mut renewed) = self.renewed.lock() {
                        *renewed = Some(started);
                    }
                    continue;
                }
                Ok(false) => return "it was acquired by another replica".into(),
                Err(error) => api_error_message(&error),
            };
            if !self.is_held() {
                return format!(
                    "renewal failed for {}s: {problem}",
                    RENEW_DEADLINE.as_secs()
                );
            }
            tracing::warn!("cannot renew the lease: {problem}");
        }
    }

    /// Releases the lease so that another replica can take it immediately. This replica writes
    /// nothing afterwards.
    pub async fn release(&self) {
        if let Ok(mut renewed) = self.renewed.lock() {
            *renewed = None;
        }
        tokio::time::sleep(RELEASE_GRACE_PERIOD).await;
        let release = async {
            let found = self.leases.get_opt(NAME).await?;
            let is_own = |lease: &LeaseObject| holder(lease) == Some(&self.identity);
            match found.filter(is_own) {
                Some(lease) => self.write(NO_HOLDER, Some(lease)).await.map(drop),
                None => Ok(()),
            }
        };
        match with_timeout(RENEW_INTERVAL, release).await {
            Ok(()) => tracing::info!("received a shutdown signal; released the lease"),
            Err(error) => tracing::warn!(
                "cannot release the lease on shutdown: {}; another replica can take over in {}s",
                api_error_message(&error),
                LEASE_DURATION.as_secs()
            ),
        }
    }

    /// Takes or renews the lease if possible, and returns it.
    async fn try_acquire(
        &self,
        last_seen: &mut Option<(String, Instant)>,
    ) -> Result<Option<LeaseObject>, kube::Error> {
        let Some(lease) = self.leases.get_opt(NAME).await? else {
            return self.write(&self.identity, None).await;
        };
        let version = lease.metadata.resource_version.clone().unwrap_or_default();
        let since = match last_seen {
            Some((known, since)) if *known == version => *since,
            _ => {
                let now = Instant::now();
                *last_seen = Some((version, now));
                now
            }
        };
        if lease_action(holder(&lease), &self.identity, since.elapsed()) == LeaseAction::Wait {
            return Ok(None);
        }
        self.write(&self.identity, Some(lease)).await
    }

    /// Writes the lease with this holder: creates it, or replaces exactly the version `existing`. Returns
    /// `None` if another replica won the race.
    async fn write(
        &self,
        holder: &str,
        existing: Option<LeaseObject>,
    ) -> Result<Option<LeaseObject>, kube::Error> {
        let now = Timestamp::now()
            .strftime("%Y-%m-%dT%H:%M:%S.%6fZ")
            .to_string();
        let (version, spec) = existing
            .map(|existing| (existing.metadata.resource_version, existing.spec))
            .unwrap_or_default();
        let spec = spec.unwrap_or_default();
        let is_renewal = spec.holder_identity.as_deref() == Some(holder);
        let acquired = spec.acquire_time.filter(|_| is_renewal);
        let transitions = spec.lease_transitions.unwrap_or_default();
        let lease = json!({
            "metadata": {
                "name": NAME,
                "resourceVersion": version,
                "annotations": {GROUP_ANNOTATION: Backup::group(&self.group)},
            },
            "spec": {
                "holderIdentity": holder,
                "leaseDurationSeconds": LEASE_DURATION.as_secs(),
                "renewTime": now,
                "acquireTime": acquired.map_or(json!(now), |at| json!(at)),
                "leaseTransitions": if is_renewal || version.is_none() || holder == NO_HOLDER { transitions } else { transitions.saturating_add(1) },
            },
        });
        let lease = serde_json::from_value(lease).map_err(kube::Error::SerdeError)?;
        let params = PostParams::default();
        let written = match version {
            Some(_) => self.leases.replace(NAME, &params, &lease).await,
            None => self.leases.create(&params, &lease).await,
        };
        match written {
            Ok(written) => Ok(Some(written)),
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(None),
            Err(error) => Err(error),
        }
    }
}

async fn read(client: &Client, namespace: &str) -> Result<Option<LeaseObject>, kube::Error> {
    let leases: Api<LeaseObject> = Api::namespaced(client.clone(), namespace);
    leases.get_opt(NAME).await
}

/// Returns when the lease was last renewed, by the holder's clock.
pub(crate) async fn renewed_at(
    client: &Client,
    namespace: &str,
) -> Result<Option<Timestamp>, kube::Error> {
    let lease = read(client, namespace).await?;
    Ok(lease.and_then(|lease| Some(lease.spec?.renew_time?.0)))
}

/// Like [`renewed_at`], but returns `None` if the lease was released.
pub(crate) async fn renewed_by_holder_at(
    client: &Client,
    namespace: &str,
) -> Result<Option<Timestamp>, kube::Error> {
    let lease = read(client, namespace).await?;
    let held = lease.filter(|lease| holder(lease).unwrap_or_default() != NO_HOLDER);
    Ok(held.and_then(|lease| Some(lease.spec?.renew_time?.0)))
}

/// Returns the API group that the active operator uses for `Backup`s.
pub async fn read_active_group(
    client: &Client,
    namespace: &str,
) -> Result<Option<String>, kube::Error> {
    let lease = read(client, namespace).await?;
    Ok(lease.and_then(|lease| lease.metadata.annotations?.remove(GROUP_ANNOTATION)))
}

fn holder(lease: &LeaseObject) -> Option<&str> {
    lease.spec.as_ref()?.holder_identity.as_deref()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_is_taken_only_when_free_ours_or_expired() {
        let short = Duration::from_secs(1);
        let long = Duration::from_secs(16);
        for (holder, unchanged_for, expected) in [
            (None, short, LeaseAction::Acquire),
            (Some(""), short, LeaseAction::Acquire),
            (Some("me"), short, LeaseAction::Acquire),
            (Some("other"), short, LeaseAction::Wait),
            (Some("other"), long, LeaseAction::Acquire),
        ] {
            assert_eq!(
                lease_action(holder, "me", unchanged_for),
                expected,
                "{holder:?}"
            );
        }
        // The holder stops before another replica can take the lease.
        assert!(RENEW_DEADLINE + RENEW_INTERVAL < LEASE_DURATION);
    }
}
