//! Calls the heartbeat URL while backups and uploads are current. The service behind it raises the
//! alarm when the calls stop, even if the cluster has died together with its monitoring.

use crate::state::{ServerState, ServerStatus};
use crate::upload::config::UploadMode;
use jiff::Timestamp;
use offsite::store::Heartbeat;
use policy::schedule::freshness::Freshness;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const INTERVAL: Duration = Duration::from_secs(60);
/// With the usual upload interval, the recovery point may be a minute old.
const MAX_UPLOAD_DELAY: Duration = Duration::from_secs(50);

pub(crate) async fn run(
    credentials: Option<PathBuf>,
    config: watch::Receiver<UploadMode>,
    state: Arc<ServerState>,
) {
    let mut updates = state.checked_log.subscribe();
    while updates.changed().await.is_ok() {
        let now = Timestamp::now();
        let has_quorum = state
            .log_progress
            .borrow()
            .is_some_and(|own| own.checkpoint.is_some());
        if !has_quorum || !is_current(&state.status(now), &config.borrow(), now) {
            continue;
        }
        let next = tokio::time::sleep(INTERVAL);
        let credentials = credentials.clone();
        let loaded = tokio::task::spawn_blocking(move || Heartbeat::load(credentials.as_deref()));
        let result = match loaded.await {
            Ok(Ok(Some(heartbeat))) => Some(heartbeat.send().await),
            Ok(Err(error)) => Some(Err(error)),
            Ok(Ok(None)) | Err(_) => None,
        };
        state.update_recovery_points(|points| {
            let heartbeat = &mut points.heartbeat;
            let problem = result
                .as_ref()
                .and_then(|result| Some(result.as_ref().err()?.to_string()));
            let is_success = result.is_some() && problem.is_none();
            if let Some(problem) = problem.as_ref().filter(|_| problem != heartbeat.problem) {
                tracing::warn!("{problem}; retrying every minute");
            } else if is_success && (heartbeat.successes == 0 || heartbeat.problem.is_some()) {
                tracing::info!("heartbeat sent");
            }
            heartbeat.successes += u64::from(is_success);
            heartbeat.failures += u64::from(problem.is_some());
            heartbeat.problem = problem;
        });
        next.await;
    }
}

fn is_current(status: &ServerStatus, mode: &UploadMode, now: Timestamp) -> bool {
    let offsite = status.recovery_points.offsite;
    let are_uploads_current = match (mode, &status.offsite) {
        (UploadMode::Disabled, _) => true,
        (UploadMode::Enabled(plan), Some((_, Some(stale_at)))) => {
            let age = offsite.map(|at| now.duration_since(at).unsigned_abs());
            *stale_at > now
                && age.is_some_and(|age| {
                    plan.changes
                        .is_none_or(|interval| age < interval + MAX_UPLOAD_DELAY)
                })
        }
        // This node cannot vouch for the uploads.
        _ => false,
    };
    let mut others = status.others.iter().filter_map(|etcd| etcd.freshness);
    let is_fresh = |freshness| matches!(freshness, Freshness::Fresh { .. });
    are_uploads_current
        && !status.standby
        && status.freshness.is_some_and(is_fresh)
        && others.all(is_fresh)
}
