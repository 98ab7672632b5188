//! Waits for transient conditions to clear.

use super::error::{Result, SpaceError};
use crate::inspect::{LocalEtcdSettings, inspect_cluster};
use crate::plan::{ClusterSpaceUsage, ReclaimRefusal};
use platform::Platform;
use recovery::{Console, RecoveryError};
use std::time::{Duration, Instant};

/// Time allowed for a member to respond and catch up after defragmentation.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time to wait for a defragmentation that another client started.
const DEFRAG_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The longest back-off of the kubelet before it restarts a container (kubernetes/kubernetes:
/// `MaxContainerBackOff` in `pkg/kubelet/apis/config/v1beta1/defaults.go`).
const RESTART_TIMEOUT: Duration = Duration::from_secs(300);
/// Waits longer than this are reported to the user.
const REPORT_DELAY: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Inspects the cluster, waiting for the local member if it is restarting or busy.
pub async fn inspect_when_running(
    settings: &LocalEtcdSettings,
    console: &dyn Console,
) -> Result<ClusterSpaceUsage> {
    inspect_when_ready(settings, console, false, |_| Vec::new()).await
}

/// Inspects the cluster repeatedly while all `refusals` are transient, up to a timeout.
/// `has_answered` is whether the local member has responded earlier in this command.
pub(super) async fn inspect_when_ready(
    settings: &LocalEtcdSettings,
    console: &dyn Console,
    has_answered: bool,
    refusals: impl Fn(&ClusterSpaceUsage) -> Vec<ReclaimRefusal>,
) -> Result<ClusterSpaceUsage> {
    let since = Instant::now();
    let mut deadline = since + RECOVERY_TIMEOUT;
    let mut is_reported = false;
    loop {
        let inspected = inspect_cluster(settings).await;
        let refusals = match &inspected {
            Ok(cluster) => refusals(cluster),
            Err(SpaceError::Refused(refusals)) => refusals.clone(),
            Err(_) => Vec::new(),
        };
        let awaited = match &inspected {
            Err(SpaceError::Failed(failure))
                if matches!(&**failure, RecoveryError::Member(error)
                    if has_answered || error.is_timeout() || is_restart_disconnect(settings, failure)) =>
            {
                Some(failure.to_string())
            }
            _ if refusals.iter().all(ReclaimRefusal::is_transient) => {
                refusals.first().map(ReclaimRefusal::to_string)
            }
            _ => None,
        };
        let takes_longer = |refusal: &ReclaimRefusal| match refusal {
            ReclaimRefusal::Defragmenting { .. } => since.elapsed() < DEFRAG_TIMEOUT,
            ReclaimRefusal::Restarting { .. } => since.elapsed() < RESTART_TIMEOUT,
            _ => false,
        };
        if refusals.iter().any(takes_longer) {
            deadline = Instant::now() + RECOVERY_TIMEOUT;
        }
        let Some(awaited) = awaited.filter(|_| Instant::now() < deadline) else {
            return inspected;
        };
        if !is_reported && since.elapsed() >= REPORT_DELAY {
            is_reported = true;
            console.report(&format!(
                "waiting for a temporary condition to clear: {awaited}"
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether a step failed because the platform restarted a member, and can be retried.
pub(super) async fn is_interrupted_by_restart(
    settings: &LocalEtcdSettings,
    error: &SpaceError,
) -> bool {
    if settings.platform != Platform::Rke2 {
        return false;
    }
    matches!(error, SpaceError::Failed(error) if is_restart_disconnect(settings, error))
        || match inspect_cluster(settings).await {
            Ok(cluster) => cluster.responding_members().count() < cluster.members.len(),
            Err(_) => true,
        }
}

fn is_restart_disconnect(settings: &LocalEtcdSettings, error: &RecoveryError) -> bool {
    match error {
        RecoveryError::Member(error) => {
            settings.platform == Platform::Rke2 && error.is_disconnection()
        }
        RecoveryError::Failed { source, .. } => is_restart_disconnect(settings, source),
        _ => false,
    }
}
