//! Checks the newest backup daily for upgrade blockers and for a mismatched bootstrap token.

use crate::state::ServerState;
use crate::state::upgrade_readiness::UpgradeReadiness;
use crate::supervisor::run_at_low_priority;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use text::display::with_causes;
use upgrade_check::UpgradeReport;

const POLL_INTERVAL: Duration = Duration::from_secs(15);
const CHECK_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The retry delay after an error. The previous result is reported in the meantime.
const ERROR_BACKOFF: Duration = Duration::from_secs(3600);
/// While there are findings, the check repeats after each backup so that a fix is noticed quickly,
/// but it may take at most a twentieth of the time.
const DUTY_CYCLE_DIVISOR: u32 = 20;
/// Each check with unchanged findings doubles the delay until the next one.
const MAX_DOUBLINGS: u32 = 16;

/// Runs the upgrade check on the newest backup in a backup directory.
pub type UpgradeCheckFn = fn(&Path) -> Result<UpgradeReport, Box<dyn Error + Send + Sync>>;

/// Never returns.
pub(crate) async fn check_periodically(state: Arc<ServerState>, check: UpgradeCheckFn) {
    let mut last: Option<LastCheck> = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let newest = state.newest_backup().map(|backup| backup.name);
        let is_due = |previous: &LastCheck| previous.has_expired(newest.as_deref());
        let Some(name) = newest.clone().filter(|_| last.as_ref().is_none_or(is_due)) else {
            continue;
        };
        if !state.is_active() {
            continue;
        }
        let repeats = last.as_ref().map_or(0, |previous| previous.repeats);
        let started = Instant::now();
        let readiness = run_check(check, state.repository().to_path_buf()).await;
        last = Some(LastCheck {
            backup: name,
            at: started,
            took: started.elapsed(),
            has_findings: readiness.as_ref().map(UpgradeReadiness::needs_attention),
            repeats: repeats.saturating_add(1),
        });
        let Some(readiness) = readiness else { continue };
        if state.set_upgrade_readiness(readiness.clone()) {
            log_findings(&readiness);
            if let Some(previous) = &mut last {
                previous.repeats = 0;
            }
        }
    }
}

struct LastCheck {
    backup: String,
    at: Instant,
    took: Duration,
    /// Whether the check found problems. `None` if it failed.
    has_findings: Option<bool>,
    /// The number of checks since the findings last changed.
    repeats: u32,
}

impl LastCheck {
    fn has_expired(&self, newest: Option<&str>) -> bool {
        let since = self.at.elapsed();
        match self.has_findings {
            None => since >= ERROR_BACKOFF,
            Some(true) if newest != Some(&self.backup) => {
                // Back off, because a problem that is not fixed within hours is probably known.
                let pause =
                    self.took * DUTY_CYCLE_DIVISOR * 2u32.pow(self.repeats.min(MAX_DOUBLINGS));
                since >= pause.min(CHECK_INTERVAL)
            }
            Some(_) => since >= CHECK_INTERVAL,
        }
    }
}

/// Runs the check on a low-priority thread, because it reads the entire backup.
async fn run_check(check: UpgradeCheckFn, path: PathBuf) -> Option<UpgradeReadiness> {
    match run_at_low_priority(move || check(&path)).await? {
        Ok(report) => Some(UpgradeReadiness::new(&report)),
        Err(error) => {
            // Not every etcd cluster stores Kubernetes nodes.
            tracing::debug!("cannot run the upgrade check: {}", with_causes(&*error));
            None
        }
    }
}

fn log_findings(readiness: &UpgradeReadiness) {
    if let Some(problem) = &readiness.wrong_token {
        tracing::error!("{problem}");
    }
    if !readiness.blocked_by.is_empty() {
        tracing::warn!(
            findings = readiness.blocked_by.join(", "),
            "found problems that would block an upgrade to Kubernetes {}; run `etcd-lifeboat \
             upgrade-check` for details and fixes",
            readiness.to
        );
    }
}
