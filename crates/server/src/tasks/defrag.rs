//! Defragments the local member during the configured maintenance window.

use crate::plan::DEFAULT_ORIGIN;
use crate::state::ServerState;
use backup::node::{NodeDiscoveryError, NodeOptions};
use disk::DiskWatchdog;
use etcd_space::{AutoDefragOutcome, SpaceTarget, auto_defragment};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use policy::metadata::Trigger;
use policy::schedule::defrag_window::DefragWindow;
use policy::schedule::freshness::Freshness;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use text::causes::with_causes;
use text::escape::size;
use tokio::sync::Mutex;

/// The length in seconds of each member's time slot.
const SLOT_SECONDS: u32 = 60;
/// The server only starts a defragmentation that it expects to take a few seconds.
const OVERDUE_AFTER: Duration = Duration::from_secs(60);

/// Returns the slot length, which tests can override in debug builds.
fn slot_seconds() -> u32 {
    #[cfg(debug_assertions)]
    if let Ok(seconds) = std::env::var("LIFEBOAT_TEST_DEFRAGMENT_PART_S") {
        return seconds.parse().unwrap_or(1);
    }
    SLOT_SECONDS
}

pub(crate) struct Defragmenter<'s> {
    pub(crate) node: &'s NodeOptions,
    pub(crate) backup_path: &'s Path,
    pub(crate) state: &'s Arc<ServerState>,
    /// Held while the repository is modified.
    pub(crate) writes: &'s Arc<Mutex<()>>,
    /// The window set by the flag. The annotation on the `Backup` takes precedence.
    pub(crate) window: Option<DefragWindow>,
    pub(crate) zone: &'s TimeZone,
}

impl Defragmenter<'_> {
    /// Never returns.
    pub(crate) async fn run(&self) {
        let part_s = slot_seconds();
        // Poll several times during the first half of each slot.
        let look_every = Duration::from_secs(part_s.into()) / 5;
        loop {
            tokio::time::sleep(look_every).await;
            if !self.may_defragment() {
                continue;
            }
            // Defragmentation and this server's backups must not overlap.
            let Ok(turn) = self.writes.clone().try_lock_owned() else {
                continue;
            };
            let (node, backup_path) = (self.node.clone(), self.backup_path.to_path_buf());
            let state = self.state.clone();
            // Use a separate task, because etcd keeps defragmenting even if the plan changes.
            let work = tokio::spawn(async move {
                defragment_if_needed(node, backup_path, &state, part_s).await;
                drop(turn);
            });
            let _ = work.await;
        }
    }

    fn may_defragment(&self) -> bool {
        let state = &self.state.defragment;
        let Some(window) = state.window().or(self.window) else {
            state.clear_problem();
            return false;
        };
        let now = Timestamp::now();
        let is_calm = || {
            let view = self.state.status(now);
            // Require a fresh backup in case the database is corrupted, and yield to a restore.
            matches!(view.freshness, Some(Freshness::Fresh { .. })) && view.kept.waits.is_none()
        };
        window.contains(now.to_zoned(self.zone.clone()).time())
            && !state.is_cooling_down()
            && self.state.is_active()
            && is_calm()
    }
}

async fn defragment_if_needed(
    node: NodeOptions,
    backup_path: PathBuf,
    state: &ServerState,
    part_s: u32,
) {
    let reading = move || {
        Ok::<_, NodeDiscoveryError>(SpaceTarget {
            platform: node.platform()?,
            run: node
                .backup_settings(DEFAULT_ORIGIN, Trigger::Schedule)?
                .main,
            backup_path,
            quota_bytes: None,
        })
    };
    // Backup runs report errors in reading these files.
    let disk = DiskWatchdog::default();
    let Ok(Ok(place)) = disk.run("reading the node's files", reading).await else {
        return;
    };
    let failed = |problem: String| {
        let problem = format!("cannot defragment the etcd member on this node: {problem}");
        if state.defragment.last().problem.as_ref() != Some(&problem) {
            tracing::warn!("{problem}");
        }
        state.defragment.record_failure(problem);
    };
    let mut work = std::pin::pin!(auto_defragment(&place, part_s));
    let done = match tokio::time::timeout(OVERDUE_AFTER, &mut work).await {
        Ok(done) => done,
        Err(_) => {
            failed(format!(
                "the operation has not finished after {}s and is blocking backups; check \
                 the etcd disk",
                OVERDUE_AFTER.as_secs()
            ));
            work.await
        }
    };
    match done {
        Ok(AutoDefragOutcome::NotNow) => {}
        Ok(AutoDefragOutcome::NothingToDo) => state.defragment.clear_problem(),
        Ok(AutoDefragOutcome::Forbidden(obstacles)) => {
            let obstacles: Vec<_> = obstacles.iter().map(ToString::to_string).collect();
            failed(obstacles.join("; "));
        }
        Ok(AutoDefragOutcome::Shrunk(shrunk)) => {
            tracing::info!(
                took_ms = shrunk.took.as_millis(),
                "defragmented the etcd member on this node: database size is now {} (was {})",
                size(shrunk.after_bytes),
                size(shrunk.before_bytes)
            );
            state.defragment.record_success();
        }
        Err(problem) => {
            failed(with_causes(&problem));
            state.defragment.start_cooldown();
        }
    }
}
