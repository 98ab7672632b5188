//! Runs the nightly restore drill when it is this node's turn.

use crate::backup_plan::DEFAULT_ORIGIN;
use crate::state::ServerState;
use crate::state::drill::DrillMode;
use crate::supervisor::run_at_low_priority;
use backup::node_discovery::NodeDiscoveryOptions;
use disk::progress::{ProgressMonitor, RateLimitingMonitor};
use drill::last_result;
use drill::nightly::{NightlyDrill, etcd_obstacle, remove_scratch};
use drill::schedule::{DrillSubject, MemberRank};
use jiff::Timestamp;
use policy::metadata::Trigger;
use repository::logbook::Timestamped;
use repository::logbook::drill_event::{DrillEvent, DrillOutcome};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_secs(15);

/// Returns how long to leave a node alone after the server starts, which may follow a reboot or a
/// restore. Tests can override it in debug builds.
fn startup_delay() -> Duration {
    #[cfg(debug_assertions)]
    if let Ok(seconds) = std::env::var("LIFEBOAT_TEST_DRILL_DELAY_S") {
        return Duration::from_secs(seconds.parse().unwrap_or(1));
    }
    Duration::from_secs(600)
}

#[derive(Clone)]
pub(crate) struct DrillTask {
    pub(crate) node: NodeDiscoveryOptions,
    pub(crate) state: Arc<ServerState>,
    pub(crate) mode: DrillMode,
}

impl DrillTask {
    /// Never returns.
    pub(crate) async fn run(self) {
        let (started, mut stored, mut is_clean) = (Instant::now(), None, false);
        loop {
            if self.state.is_active() {
                is_clean = is_clean || self.in_background(Self::clean_up).await.is_some();
                // A result that could not be stored stays in memory until the file changes.
                let read = self
                    .in_background(|task| last_result::read(task.state.repository()))
                    .await;
                if let Some(last) = read.filter(|read| stored.as_ref() != Some(read)) {
                    stored = Some(last.clone());
                    self.state.update_drills(|drills| drills.last = last);
                }
            }
            if started.elapsed() > startup_delay()
                && let Some(subject) = self.due()
            {
                let event = self.drill(subject).await;
                self.record(event).await;
            }
            tokio::time::sleep(POLL_INTERVAL.min(startup_delay())).await;
        }
    }

    fn is_enabled(&self) -> bool {
        self.state.drills().is_enabled()
            && self.state.is_active()
            && self.state.plan.borrow().settings().is_some()
    }

    fn due(&self) -> Option<DrillSubject> {
        let record = self
            .state
            .newest_backup()
            .filter(|_| self.is_enabled())?
            .record;
        let voters = || record.members.iter().filter(|member| !member.learner);
        let index = voters()
            .filter(|member| member.id < record.member.id)
            .count() as i64;
        let rank = MemberRank {
            index,
            members: voters().count() as i64,
        };
        let zone = self.state.plan.borrow().settings()?.zone.clone();
        self.state.drills().last.due(rank, &zone, Timestamp::now())
    }

    async fn drill(&self, subject: DrillSubject) -> DrillEvent {
        // Let a backup or defragmentation finish, but do not hold up the next one.
        drop(self.state.write_lock.lock().await);
        if self
            .state
            .status(Timestamp::now())
            .inventory
            .unfinished_restore
            .is_some()
        {
            return DrillEvent::skipped("a restore is in progress on this node");
        }
        let settings = self.in_background(|task| {
            task.node
                .backup_settings(DEFAULT_ORIGIN, Trigger::Schedule)
                .ok()
        });
        let Some(settings) = settings.await.flatten() else {
            return DrillEvent::skipped("cannot locate etcd on this node");
        };
        if let Some(obstacle) = etcd_obstacle(&settings.main.connection).await {
            return DrillEvent::skipped(&obstacle);
        }
        tracing::info!("starting a restore drill");
        let event = self
            .in_background(move |task| {
                let request_job = || {
                    task.state
                        .update_drills(|drills| drills.job_requested_at = Some(Timestamp::now()))
                };
                let drill = NightlyDrill {
                    root: task.state.repository(),
                    subject,
                    reserve_bytes: task.node.reserve_bytes,
                    request_job: (task.mode == DrillMode::WithJob).then_some(&request_job),
                    monitor: &RateLimitingMonitor::new(
                        Arc::new(task.clone()),
                        task.node.max_bytes_per_s,
                    ),
                };
                drill.run()
            })
            .await;
        self.in_background(|task| task.remove_scratch()).await;
        event.unwrap_or_else(|| {
            let failed = DrillEvent {
                outcome: DrillOutcome::Failed,
                ..DrillEvent::default()
            };
            failed.with_problem("restore: the drill crashed; see the backup server's log")
        })
    }

    async fn record(&self, event: DrillEvent) {
        match event.outcome {
            DrillOutcome::Passed => tracing::info!(backup = event.backup, "drill passed: {event}"),
            _ => tracing::warn!(backup = event.backup, "drill {event}"),
        }
        let what = event.clone();
        self.in_background(|task| task.store(event)).await;
        self.state.update_drills(|drills| {
            drills.job_requested_at = None;
            drills.last.add(Timestamped {
                at: Timestamp::now(),
                what,
            });
        });
    }

    fn store(&self, event: DrillEvent) {
        if let Err(error) = last_result::record(self.state.repository(), event) {
            tracing::warn!("cannot record the result of the drill: {error}");
        }
    }

    /// Counts a drill that ended with its server as skipped. If the drill was the cause, this also
    /// keeps it from being repeated right away.
    fn clean_up(&self) {
        if self.remove_scratch() {
            self.store(DrillEvent::skipped(
                "the backup server stopped during the drill",
            ));
        }
    }

    fn remove_scratch(&self) -> bool {
        remove_scratch(self.state.repository()).unwrap_or_else(|error| {
            tracing::warn!("cannot remove the files of the last drill: {error}");
            false
        })
    }

    async fn in_background<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Option<T> {
        let task = self.clone();
        run_at_low_priority(move || work(&task)).await
    }
}

/// Cancels a running drill when drills are turned off.
impl ProgressMonitor for DrillTask {
    fn step(&self, _: &'static str, _: u64) {}

    fn advance(&self, _: u64) -> ControlFlow<()> {
        if self.is_enabled() {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    }
}
