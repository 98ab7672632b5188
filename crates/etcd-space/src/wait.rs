//! Waits for transient conditions to clear.

use super::error::{Result, SpaceError};
use crate::inspect::look;
use crate::plan::{Facts, Refusal};
use crate::target::Place;
use platform::Platform;
use recovery::{Console, RecoveryError};
use std::time::{Duration, Instant};

/// Time allowed for a member to respond and catch up after defragmentation.
const RECOVERS_WITHIN: Duration = Duration::from_secs(60);
/// Time to wait for a defragmentation that another client started.
const DEFRAGMENTED_WITHIN: Duration = Duration::from_secs(30 * 60);
/// The longest back-off of the kubelet before it restarts a container (kubernetes/kubernetes:
/// `MaxContainerBackOff` in `pkg/kubelet/apis/config/v1beta1/defaults.go`).
const RESTARTED_WITHIN: Duration = Duration::from_secs(300);
/// Waits longer than this are reported to the user.
const TELL_AFTER: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Inspects the cluster, waiting for the local member if it is restarting or busy.
pub async fn look_when_running(place: &Place, console: &dyn Console) -> Result<Facts> {
    look_when_ready(place, console, false, |_| Vec::new()).await
}

/// Inspects the cluster repeatedly while all `refusals` are transient, up to a timeout.
/// `has_answered` is whether the local member has responded earlier in this command.
pub(super) async fn look_when_ready(
    place: &Place,
    console: &dyn Console,
    has_answered: bool,
    refusals: impl Fn(&Facts) -> Vec<Refusal>,
) -> Result<Facts> {
    let since = Instant::now();
    let mut deadline = since + RECOVERS_WITHIN;
    let mut is_told = false;
    loop {
        let looked = look(place).await;
        let refusals = match &looked {
            Ok(facts) => refusals(facts),
            Err(SpaceError::Refused(refusals)) => refusals.clone(),
            Err(_) => Vec::new(),
        };
        let awaited = match &looked {
            Err(SpaceError::Failed(failure))
                if matches!(&**failure, RecoveryError::Member(error)
                    if has_answered || error.is_silence() || is_cut_by_restart(place, failure)) =>
            {
                Some(failure.to_string())
            }
            _ if refusals.iter().all(Refusal::can_pass) => refusals.first().map(Refusal::to_string),
            _ => None,
        };
        let takes_longer = |refusal: &Refusal| match refusal {
            Refusal::Defragments { .. } => since.elapsed() < DEFRAGMENTED_WITHIN,
            Refusal::Restarting { .. } => since.elapsed() < RESTARTED_WITHIN,
            _ => false,
        };
        if refusals.iter().any(takes_longer) {
            deadline = Instant::now() + RECOVERS_WITHIN;
        }
        let Some(awaited) = awaited.filter(|_| Instant::now() < deadline) else {
            return looked;
        };
        if !is_told && since.elapsed() >= TELL_AFTER {
            is_told = true;
            console.report(&format!(
                "waiting for a temporary condition to clear: {awaited}"
            ));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Returns whether a step failed because the platform restarted a member, and can be retried.
pub(super) async fn is_interrupted_by_restart(place: &Place, error: &SpaceError) -> bool {
    if place.platform != Platform::Rke2 {
        return false;
    }
    matches!(error, SpaceError::Failed(error) if is_cut_by_restart(place, error))
        || match look(place).await {
            Ok(facts) => facts.serving().count() < facts.members.len(),
            Err(_) => true,
        }
}

fn is_cut_by_restart(place: &Place, error: &RecoveryError) -> bool {
    match error {
        RecoveryError::Member(error) => {
            place.platform == Platform::Rke2 && error.is_disconnection()
        }
        RecoveryError::Failed { source, .. } => is_cut_by_restart(place, source),
        _ => false,
    }
}
