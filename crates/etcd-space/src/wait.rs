//! Waits for the end of a condition that passes without intervention.

use super::error::{Result, SpaceError};
use crate::inspect::look;
use crate::plan::{Facts, Refusal};
use crate::target::Place;
use platform::Platform;
use recovery::{Console, RecoveryError};
use std::time::{Duration, Instant};

/// How long a member has to answer again, and to catch up, after it was defragmented.
const RECOVERS_WITHIN: Duration = Duration::from_secs(60);
/// How long a defragmentation that somebody else has begun may take.
const DEFRAGMENTED_WITHIN: Duration = Duration::from_secs(30 * 60);
/// The longest back-off of the kubelet before it restarts a container (kubernetes/kubernetes:
/// `MaxContainerBackOff` in `pkg/kubelet/apis/config/v1beta1/defaults.go`).
const RESTARTED_WITHIN: Duration = Duration::from_secs(300);
/// The person reads what is waited for, if it takes longer than usual.
const TELL_AFTER: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Looks at the cluster, and waits for the local member if it is restarting or busy.
///
/// # Errors
/// The local member does not answer.
pub async fn look_when_running(place: &Place, console: &dyn Console) -> Result<Facts> {
    look_when_ready(place, console, false, |_| Vec::new()).await
}

/// Looks at the cluster until `refusals` returns nothing that can pass, or until that takes too
/// long. `has_answered` says whether the local member has answered before in this command.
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

/// Whether a step has failed because the platform restarted a member, so that it can be repeated.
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
