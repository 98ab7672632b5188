//! Uploads the newest verified backup on its own schedule.
//!
//! Uploads run on a separate thread, so an unresponsive store cannot delay or fail a backup.

use crate::state::ServerState;
use crate::state::uploads::{CheckedCopies, CopiedBackup, OffsiteState};
use crate::upload::config::{UploadConfig, UploadPlan};
use crate::upload::pause::UploadPause;
use backup::stop::Stop;
use disk::progress::Monitor;
use jiff::{SignedDuration, Timestamp};
use offsite::LastCopy;
use offsite::encryption::Recipients;
use offsite::format::Key;
use offsite::upload::health::Health;
use offsite::upload::latest_backup::{FormerCopies, NodeCopies, Signed};
use offsite::upload::logbook::log_copy;
use offsite::upload_error::CopyError;
use policy::schedule::scheduler::retry_delay;
use policy::schedule::uploads::is_due;
use repository::directory::time_of_name;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, watch};

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// A backup whose name is this far ahead of its start time was named to sort after one taken while
/// the clock was wrong.
const NAMES_DIFFER: SignedDuration = SignedDuration::from_hours(1);
const FIRST_LOOK: Duration = Duration::from_secs(1);
/// How often the node checks that the store still has its backups, even with nothing to upload.
const CHECK_EACH: SignedDuration = SignedDuration::from_hours(24);
/// The minimum time slice for uploading backups of previous clusters. Without it, a frequent
/// schedule would keep them from ever finishing.
const SHORTEST_TURN: Duration = Duration::from_secs(10 * 60);

#[derive(Clone)]
pub(crate) struct Uploader {
    pub(crate) wanted: watch::Receiver<UploadConfig>,
    pub(crate) backup_path: PathBuf,
    pub(crate) stop: Stop,
    pub(crate) state: Arc<ServerState>,
    /// Held during a backup run. Uploads pause in the meantime, because both read the same disk.
    pub(crate) writes: Arc<Mutex<()>>,
}

/// Pauses an upload while a backup runs, and cancels it on a stop signal or configuration change.
struct UploadMonitor {
    stop: Stop,
    pause: UploadPause,
    wanted: watch::Receiver<UploadConfig>,
    /// When the upload must yield to the next scheduled one.
    until: Option<Instant>,
}

impl UploadMonitor {
    fn must_end(&self) -> bool {
        self.stop.wanted()
            || self.wanted.has_changed().unwrap_or(false)
            || self.until.is_some_and(|until| Instant::now() >= until)
    }
}

impl Monitor for UploadMonitor {
    fn step(&self, _: &'static str, _: u64) {}

    fn advance(&self, _: u64) -> ControlFlow<()> {
        self.pause.wait_unless(|| self.must_end());
        if self.must_end() {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Due {
    /// Upload the newest backup.
    Copy,
    /// Check that the store still has the off-site backups. The next upload may be a week away.
    Look,
}

impl Due {
    fn of(is_copy_due: bool, listed_at: Option<Timestamp>, now: Timestamp) -> Option<Self> {
        let must_look = listed_at.is_some_and(|at| now.duration_since(at).abs() >= CHECK_EACH);
        match is_copy_due {
            true => Some(Due::Copy),
            false => must_look.then_some(Due::Look),
        }
    }
}

impl Uploader {
    /// Runs until the server is stopped.
    pub(crate) async fn run(mut self) {
        while !self.stop.wanted() {
            let wanted = self.wanted.borrow_and_update().clone();
            match wanted {
                UploadConfig::Disabled => self.state.update_offsite(|state| *state = None),
                UploadConfig::Invalid { place, problem } => {
                    let mut state = OffsiteState::new(place, None);
                    state.problem = Some(problem);
                    self.state.update_offsite(|now| *now = Some(state));
                }
                UploadConfig::Enabled(plan) => self.copy_by(&plan).await,
            }
            tokio::select! {
                () = self.stop.wait() => {}
                changed = self.wanted.changed() => if changed.is_err() {
                    // The configuration comes from flags and cannot change.
                    return;
                }
            }
        }
    }

    /// Uploads according to `plan` until the server is stopped or the configuration changes.
    async fn copy_by(&self, plan: &Arc<UploadPlan>) {
        let state = OffsiteState::new(plan.place.to_string(), Some(plan.times.clone()));
        self.state.update_offsite(|now| *now = Some(state));
        let (known, path) = (plan.clone(), self.backup_path.clone());
        let mut wanted = self.wanted.clone();
        // The disk that holds the upload state can hang.
        let before = tokio::select! {
            before = tokio::task::spawn_blocking(move || last(&known, &path)) => before,
            () = self.stop.wait() => return,
            Ok(()) = wanted.changed() => return,
        };
        if let Ok(Some((last, health))) = before {
            self.change(|state| {
                state.last = Some(last);
                state.checked = checked(&health);
            });
        }
        let mut wait = FIRST_LOOK;
        let mut failures = 0;
        loop {
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                () = self.stop.wait() => return,
                Ok(()) = wanted.changed() => return,
            }
            wait = POLL_INTERVAL;
            let Some(due) = self.due(plan) else {
                continue;
            };
            let (plan_now, path) = (plan.clone(), self.backup_path.clone());
            let monitor = self.between(None);
            let copying = move || {
                let copied = copy_newest(due, &plan_now, &path, &monitor);
                let problem = match &copied {
                    // A canceled upload is not a failure.
                    Err(_) if monitor.must_end() => None,
                    copied => {
                        let copied = copied.as_ref().map_err(String::as_str);
                        log_copy(&path, &plan_now.place.to_string(), copied)
                    }
                };
                if let Some(problem) = problem {
                    tracing::warn!("{problem}");
                }
                // An older backup may have been uploaded in place of a corrupt one.
                copied.map_err(|problem| {
                    let last = last(&plan_now, &path).map(|(last, _)| Box::new(last));
                    Failure { problem, last }
                })
            };
            let copied = tokio::select! {
                copied = tokio::task::spawn_blocking(copying) => copied,
                () = self.stop.wait() => return,
            };
            let ended = |error: tokio::task::JoinError| Failure {
                problem: error.to_string(),
                last: None,
            };
            match copied.map_err(ended).flatten() {
                Ok(signed) => {
                    failures = 0;
                    self.succeeded(signed, plan);
                    self.copy_former(plan).await;
                }
                Err(_) if self.stop.wanted() || wanted.has_changed().unwrap_or(false) => return,
                Err(failure) => {
                    failures += 1;
                    wait = self.failed(failure, failures, plan);
                }
            }
        }
    }

    fn between(&self, until: Option<Instant>) -> UploadMonitor {
        UploadMonitor {
            stop: self.stop.clone(),
            pause: UploadPause::new(self.writes.clone()),
            wanted: self.wanted.clone(),
            until,
        }
    }

    /// Uploads the last backup of each previous cluster. Yields when the next regular upload is due
    /// and resumes after it.
    async fn copy_former(&self, plan: &Arc<UploadPlan>) {
        let now = Timestamp::now();
        let due = plan.times.schedule.next_after(now, &plan.times.zone);
        let wait = due.and_then(|due| Duration::try_from(due.duration_since(now)).ok());
        let until = Instant::now().checked_add(wait.unwrap_or_default().max(SHORTEST_TURN));
        let monitor = self.between(until);
        let (plan, path) = (plan.clone(), self.backup_path.clone());
        let copying = move || copy_former(&plan, &path, &monitor);
        let copied = tokio::select! {
            copied = tokio::task::spawn_blocking(copying) => copied,
            () = self.stop.wait() => return,
        };
        let failed = |problem: String| {
            tracing::warn!(
                "cannot upload the last backup taken before etcd was reset or restored: \
                 {problem}; will retry after the next off-site backup"
            );
        };
        match copied.map_err(|error| error.to_string()).flatten() {
            Err(problem) => failed(problem),
            Ok(former) => {
                for (backup, copied) in former {
                    match copied {
                        Err(CopyError::Stopped) => {}
                        Err(error) => failed(error.to_string()),
                        Ok(copied) => {
                            if copied.copy.backup != backup {
                                tracing::warn!(
                                    backup,
                                    "the last backup taken before etcd was reset or restored is \
                                     corrupt; uploaded an earlier backup instead. Check the \
                                     backup disk"
                                );
                            }
                            tracing::info!(
                                backup = copied.copy.backup,
                                sent_bytes = copied.sent_bytes,
                                expires = %copied.expires,
                                "uploaded a backup taken before etcd was reset or restored"
                            );
                            self.change(|state| state.sent_bytes += copied.sent_bytes);
                        }
                    }
                }
            }
        }
    }

    fn change(&self, change: impl FnOnce(&mut OffsiteState)) {
        self.state.update_offsite(|state| {
            if let Some(state) = state {
                change(state);
            }
        });
    }

    fn due(&self, plan: &UploadPlan) -> Option<Due> {
        let now = Timestamp::now();
        let view = self.state.view(now);
        self.change(|state| state.look_at(&view.kept));
        let newest = view.kept.entries.first();
        let started_at = newest.map(|backup| backup.record.started_at);
        let newest = newest.and_then(|backup| time_of_name(&backup.name));
        let state = view.offsite.map(|(state, _)| state);
        let listed_at = state.as_ref().and_then(|state| state.checked.listed_at);
        let copied = state.and_then(|state| state.last);
        let copied_at = copied.as_ref().map(|copied| copied.copied_at);
        let copied = copied.and_then(|copied| time_of_name(&copied.name));
        let newest = newest.filter(|_| self.state.reports())?;
        // If the clock was ever ahead, backup names stay ahead until real time catches up.
        let (newest, copied) = match started_at {
            Some(started_at) if newest.duration_since(started_at) > NAMES_DIFFER => {
                (started_at, copied_at)
            }
            _ => (newest, copied),
        };
        Due::of(is_due(&plan.times, newest, copied, now), listed_at, now)
    }

    fn succeeded(&self, signed: Signed, plan: &UploadPlan) {
        let Signed {
            copied,
            signer,
            decrypted_at,
            warnings,
        } = signed;
        for warning in warnings {
            tracing::warn!("{warning}");
        }
        let checked = checked(&copied.health);
        let Some(key) = Key::parse_short(&copied.copy.manifest) else {
            return;
        };
        // If the backup already existed, this was only a check and nothing was missing.
        let is_new = !copied.existed;
        let sent_bytes = is_new.then_some(copied.sent_bytes);
        let last = copied_backup(copied.copy, &key, sent_bytes);
        if is_new {
            tracing::info!(
                backup = last.name,
                place = %plan.place,
                sent_bytes = copied.sent_bytes,
                sent_objects = copied.sent_objects,
                expires = %last.expires_at,
                "off-site backup uploaded"
            );
        }
        self.change(|state| {
            if state.checked.problem != checked.problem
                && let Some(problem) = &checked.problem
            {
                tracing::warn!("{problem}");
            }
            let is_known = state
                .last
                .as_ref()
                .is_some_and(|known| known.name == last.name);
            if is_new || !is_known {
                state.last = Some(last);
            }
            if is_new {
                state.waits_since = None;
            }
            state.signer = signer;
            state.decrypted_at = decrypted_at;
            state.checked = checked;
            state.problem = None;
            state.successes += u64::from(is_new);
            state.sent_bytes += copied.sent_bytes;
        });
    }

    /// Reports a failure and returns the retry delay.
    fn failed(&self, failure: Failure, failures: u32, plan: &UploadPlan) -> Duration {
        let Failure { problem, last } = failure;
        let period = plan
            .times
            .schedule
            .period(Timestamp::now(), &plan.times.zone);
        let retry = retry_delay(failures, period.unwrap_or(POLL_INTERVAL));
        tracing::error!(
            failures,
            retry_s = retry.as_secs(),
            "off-site upload failed: {problem}; local backups are not affected"
        );
        self.change(|state| {
            state.problem = Some(problem);
            state.failures += 1;
            if let Some(last) = last {
                state.last = Some(*last);
            }
        });
        retry
    }
}

/// A failed upload, along with the last backup that was uploaded successfully.
struct Failure {
    problem: String,
    last: Option<Box<CopiedBackup>>,
}

fn node<'n>(
    plan: &UploadPlan,
    backup_path: &'n Path,
    recipients: Option<&'n Recipients>,
) -> NodeCopies<'n> {
    NodeCopies {
        backup_path,
        recipients,
        keep: plan.keep,
    }
}

/// Reads the last uploaded backup and the health of all off-site backups from the state on disk.
fn last(plan: &UploadPlan, backup_path: &Path) -> Option<(CopiedBackup, Health)> {
    let (last, key, health) = node(plan, backup_path, None).last(&plan.place)?;
    Some((copied_backup(last, &key, None), health))
}

fn checked(health: &Health) -> CheckedCopies {
    CheckedCopies {
        listed_at: health.listed_at,
        read_at: health.read_at,
        lost: health.lost.len() as u64,
        problem: health.problem(Timestamp::now()),
        other_server: health.other_server.clone(),
    }
}

/// Performs the due upload or check. Rereads the keys and credentials, which may have changed.
fn copy_newest(
    due: Due,
    plan: &UploadPlan,
    backup_path: &Path,
    monitor: &dyn Monitor,
) -> Result<Signed, String> {
    let recipients = plan.keys.recipients().map_err(|error| error.to_string())?;
    let store = plan
        .place
        .open(&plan.store)
        .map_err(|error| error.to_string())?;
    let node = node(plan, backup_path, Some(&recipients));
    let copied = match due {
        Due::Copy => node.copy(&*store, monitor),
        Due::Look => node.check(&*store, monitor),
    };
    copied.map_err(|error| error.to_string())
}

fn copy_former(
    plan: &UploadPlan,
    backup_path: &Path,
    monitor: &dyn Monitor,
) -> Result<FormerCopies, String> {
    let recipients = plan.keys.recipients().map_err(|error| error.to_string())?;
    let store = plan
        .place
        .open(&plan.store)
        .map_err(|error| error.to_string())?;
    let copied = node(plan, backup_path, Some(&recipients)).copy_former(&*store, monitor);
    copied.map_err(|error| error.to_string())
}

fn copied_backup(last: LastCopy, key: &Key, sent_bytes: Option<u64>) -> CopiedBackup {
    CopiedBackup {
        name: last.backup,
        revision: last.revision,
        copied_at: last.copied_at,
        expires_at: key.expires,
        sent_bytes,
        lineage: format!("{:016x}", key.holder.lineage.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_weekly_schedule_stays_one_though_the_node_looks_at_its_copies_each_day() {
        let now: Timestamp = "2026-12-22T00:00:00Z".parse().unwrap();
        let yesterday = Some(now - SignedDuration::from_hours(24));
        assert_eq!(Due::of(false, yesterday, now), Some(Due::Look));
        assert_eq!(Due::of(true, yesterday, now), Some(Due::Copy));
        assert_eq!(Due::of(false, Some(now), now), None);
        assert_eq!(Due::of(false, None, now), None);
    }
}
