//! Checks the newest backup daily for upgrade blockers and for a mismatched bootstrap token.

use crate::state::ServerState;
use crate::state::upgrade_readiness::UpgradeReadiness;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use text::causes::with_causes;
use tokio::sync::oneshot;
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
    let mut looked: Option<LastCheck> = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let newest = state.newest_backup().map(|backup| backup.name);
        let is_due = |look: &LastCheck| look.has_expired(newest.as_deref());
        let Some(name) = newest
            .clone()
            .filter(|_| looked.as_ref().is_none_or(is_due))
        else {
            continue;
        };
        if !state.is_active() {
            continue;
        }
        let looks = looked.as_ref().map_or(0, |look| look.looks);
        let began = Instant::now();
        let found = run_check(check, state.repository().to_path_buf()).await;
        looked = Some(LastCheck {
            backup: name,
            at: began,
            took: began.elapsed(),
            is_bad: found.as_ref().map(UpgradeReadiness::needs_attention),
            looks: looks.saturating_add(1),
        });
        let Some(found) = found else { continue };
        if state.set_upgrade_readiness(found.clone()) {
            log_findings(&found);
            if let Some(look) = &mut looked {
                look.looks = 0;
            }
        }
    }
}

struct LastCheck {
    backup: String,
    at: Instant,
    took: Duration,
    /// Whether the check found problems. `None` if it failed.
    is_bad: Option<bool>,
    /// The number of checks since the findings last changed.
    looks: u32,
}

impl LastCheck {
    fn has_expired(&self, newest: Option<&str>) -> bool {
        let since = self.at.elapsed();
        match self.is_bad {
            None => since >= ERROR_BACKOFF,
            Some(true) if newest != Some(&self.backup) => {
                // Back off, because a problem that is not fixed within hours is probably known.
                let pause =
                    self.took * DUTY_CYCLE_DIVISOR * 2u32.pow(self.looks.min(MAX_DOUBLINGS));
                since >= pause.min(CHECK_INTERVAL)
            }
            Some(_) => since >= CHECK_INTERVAL,
        }
    }
}

/// Runs the check on a low-priority thread, because it reads the entire backup.
async fn run_check(check: UpgradeCheckFn, path: PathBuf) -> Option<UpgradeReadiness> {
    const LOWEST_PRIORITY: i32 = 19;
    let (done, found) = oneshot::channel();
    let looking = move || {
        // On Linux, this affects only the calling thread.
        let _ = rustix::process::setpriority_process(None, LOWEST_PRIORITY);
        let _ = done.send(check(&path));
    };
    std::thread::Builder::new().spawn(looking).ok()?;
    match found.await {
        Ok(Ok(answer)) => Some(UpgradeReadiness::new(&answer)),
        Ok(Err(error)) => {
            // Not every etcd cluster stores Kubernetes nodes.
            tracing::debug!("cannot run the upgrade check: {}", with_causes(&*error));
            None
        }
        Err(_) => None,
    }
}

fn log_findings(found: &UpgradeReadiness) {
    if let Some(problem) = &found.wrong_token {
        tracing::error!("{problem}");
    }
    if !found.blocked_by.is_empty() {
        tracing::warn!(
            findings = found.blocked_by.join(", "),
            "found problems that would block an upgrade to Kubernetes {}; run `etcd-lifeboat \
             upgrade-check` for details and fixes",
            found.to
        );
    }
}
