//! Defragments the local member during the configured maintenance window.

use crate::backup_plan::DEFAULT_ORIGIN;
use crate::state::ServerState;
use backup::node_discovery::{NodeDiscoveryError, NodeDiscoveryOptions};
use disk::DiskWatchdog;
use etcd_space::{AutoDefragOutcome, LocalEtcdSettings, auto_defragment};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use policy::metadata::Trigger;
use policy::schedule::defrag_window::DefragWindow;
use policy::schedule::freshness::Freshness;
use std::sync::Arc;
use std::time::Duration;
use text::display::with_causes;
use text::escape::size;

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
    pub(crate) node: &'s NodeDiscoveryOptions,
    pub(crate) state: &'s Arc<ServerState>,
    /// The window set by the flag. The annotation on the `Backup` takes precedence.
    pub(crate) window: Option<DefragWindow>,
    pub(crate) zone: &'s TimeZone,
}

impl Defragmenter<'_> {
    /// Never returns.
    pub(crate) async fn run(&self) {
        let slot_s = slot_seconds();
        // Poll several times during the first half of each slot.
        let poll_interval = Duration::from_secs(slot_s.into()) / 5;
        loop {
            tokio::time::sleep(poll_interval).await;
            if !self.may_defragment() {
                continue;
            }
            // Defragmentation and this server's backups must not overlap.
            let Ok(guard) = self.state.write_lock.clone().try_lock_owned() else {
                continue;
            };
            let (node, state) = (self.node.clone(), self.state.clone());
            // Use a separate task, because etcd keeps defragmenting even if the plan changes.
            let work = tokio::spawn(async move {
                defragment_if_needed(node, &state, slot_s).await;
                drop(guard);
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
        let is_safe = || {
            let status = self.state.status(now);
            // Require a fresh backup in case the database is corrupted, and yield to a restore.
            matches!(status.freshness, Some(Freshness::Fresh { .. }))
                && status.inventory.unfinished_restore.is_none()
        };
        window.contains(now.to_zoned(self.zone.clone()).time())
            && !state.is_cooling_down()
            && self.state.is_active()
            && is_safe()
    }
}

async fn defragment_if_needed(node: NodeDiscoveryOptions, state: &ServerState, slot_s: u32) {
    let backup_path = state.repository().to_path_buf();
    let reading = move || {
        Ok::<_, NodeDiscoveryError>(LocalEtcdSettings {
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
    let Ok(Ok(target)) = disk.run("reading the node's files", reading).await else {
        return;
    };
    let failed = |problem: String| {
        let problem = format!("cannot defragment the etcd member on this node: {problem}");
        if state.defragment.last().problem.as_ref() != Some(&problem) {
            tracing::warn!("{problem}");
        }
        state.defragment.record_failure(problem);
    };
    let mut work = std::pin::pin!(auto_defragment(&target, slot_s));
    let result = match tokio::time::timeout(OVERDUE_AFTER, &mut work).await {
        Ok(result) => result,
        Err(_) => {
            failed(format!(
                "the operation has not finished after {}s and is blocking backups; check \
                 the etcd disk",
                OVERDUE_AFTER.as_secs()
            ));
            work.await
        }
    };
    match result {
        Ok(AutoDefragOutcome::Deferred) => {}
        Ok(AutoDefragOutcome::NothingToDo) => state.defragment.clear_problem(),
        Ok(AutoDefragOutcome::Blocked(obstacles)) => {
            let obstacles: Vec<_> = obstacles.iter().map(ToString::to_string).collect();
            failed(obstacles.join("; "));
        }
        Ok(AutoDefragOutcome::Done(shrunk)) => {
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
