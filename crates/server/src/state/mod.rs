//! Holds the state of the backup runs and the repository, for metrics, health checks and the `NodeBackup`.

mod defrag;
pub(crate) mod inventory;
mod previous_clusters;
pub(crate) mod upgrade_readiness;
#[cfg_attr(not(feature = "offsite"), allow(dead_code))]
pub(crate) mod uploads;

use self::defrag::{DefragmentState, LastDefragmentation};
use self::inventory::{Inventory, RetainedBackup, content_of_other, kept};
use self::previous_clusters::PreviousClusters;
use self::upgrade_readiness::UpgradeReadiness;
use self::uploads::OffsiteState;
use crate::http::listener::Endpoints;
use crate::http::openmetrics;
use crate::plan::{ORIGIN, Plan, Settings};
use backup::RunEvent;
use jiff::Timestamp;
use policy::failure_reason::Reason;
use policy::retention::rules::Policy;
use policy::retention::tiers::{Cost, History};
use policy::schedule::freshness::Freshness;
use recovery::JournalFile;
use recovery::journal::Step;
use repository::change_log::ChangeLog;
use repository::directory::disk_use::SharedSpace;
use repository::directory::{Repository, RepositoryError};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

/// A disk that takes longer counts as hanging.
const LOOK_WITHIN: Duration = Duration::from_secs(10);
/// Maximum number of messages about backups removed for space that wait for an event.
const NEWS: usize = 16;
/// How often the repository is read. It is also read after each run.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Settings that do not change while the server runs.
pub(crate) struct StaticConfig {
    pub(crate) repository: PathBuf,
    /// Bytes to keep free, if set.
    pub(crate) reserve_bytes: Option<u64>,
    /// The root directory of the node.
    pub(crate) host_root: PathBuf,
}

/// Runs since the server started.
#[derive(Debug, Clone, Default)]
pub(crate) struct Attempts {
    /// When the last run started, also if it is still running.
    pub(crate) last: Option<Timestamp>,
    /// When the last finished run started.
    pub(crate) last_ended: Option<Timestamp>,
    pub(crate) successes: u64,
    /// Failures by their reason.
    pub(crate) failures: BTreeMap<Reason, u64>,
    pub(crate) consecutive_failures: u64,
    /// The reason of the last run, if it failed, as a label value.
    pub(crate) reason: Option<Reason>,
    /// The message of the last run, if it failed.
    pub(crate) problem: Option<String>,
    /// Number of proven backups that were removed for space.
    pub(crate) given_up: u64,
    /// The newest messages about these removals.
    pub(crate) news_of_given_up: VecDeque<String>,
}

/// An etcd of the node that has only a part of the objects.
#[cfg_attr(not(feature = "kubernetes"), allow(dead_code))]
#[derive(Debug, Clone)]
pub(crate) struct OtherEtcd {
    pub(crate) name: String,
    pub(crate) newest: Option<RetainedBackup>,
    /// Number of its proven backups.
    pub(crate) kept: u64,
    /// What is wrong, if something is.
    pub(crate) problem: Option<String>,
    pub(crate) freshness: Option<Freshness>,
}

/// The disk space of some backups.
struct Used {
    places: Vec<PathBuf>,
    bytes: u64,
    /// How long it took to find out, and when that was.
    took: Duration,
    since: Instant,
}

/// The complete state at one moment.
#[derive(Debug, Clone)]
pub(crate) struct ServerStatus {
    pub(crate) plan: Plan,
    /// Whether another server works on the repository, and this one waits.
    pub(crate) standby: bool,
    pub(crate) attempts: Attempts,
    pub(crate) kept: Inventory,
    /// The disk space that all backups use together.
    pub(crate) used_bytes: Option<u64>,
    pub(crate) reserve_bytes: Option<u64>,
    pub(crate) next_due: Option<Timestamp>,
    /// Whether the newest proven backup is stale.
    pub(crate) freshness: Option<Freshness>,
    /// The other etcds of the node.
    pub(crate) others: Vec<OtherEtcd>,
    /// The copies off the node, and when they become stale.
    pub(crate) offsite: Option<(OffsiteState, Option<Timestamp>)>,
    /// Why the change log cannot be continued.
    pub(crate) change_log_problem: Option<String>,
    pub(crate) defragmentation: LastDefragmentation,
    pub(crate) next_upgrade: Option<UpgradeReadiness>,
}

pub(crate) struct ServerState {
    fixed: StaticConfig,
    plan: watch::Receiver<Plan>,
    standby: AtomicBool,
    /// Whether it was asked if another server works on the repository.
    seat_is_known: AtomicBool,
    state: Mutex<(Attempts, Inventory)>,
    used: Mutex<Option<Used>>,
    former: PreviousClusters,
    /// Why the last run failed, if it did, for each other etcd that was found since the start.
    other_runs: Mutex<BTreeMap<String, Option<String>>>,
    offsite: Mutex<Option<OffsiteState>>,
    /// Why the change log could not be continued the last time.
    change_log_problem: Mutex<Option<String>>,
    /// What the keys begin with that nobody wants in the change log. `None` as long as that is not known.
    left_out_of_changes: Mutex<Option<Vec<String>>>,
    pub(crate) defragment: DefragmentState,
    /// The source that the annotation of the `Backup` requests. It overrides the flag.
    pub(crate) source: watch::Sender<Option<policy::metadata::SnapshotSource>>,
    /// `None` as long as it is not known.
    next_upgrade: Mutex<Option<UpgradeReadiness>>,
    changed: Notify,
    /// Whether the repository was read, or could not be.
    looked: watch::Sender<bool>,
}

impl ServerState {
    pub(crate) fn new(fixed: StaticConfig, plan: watch::Receiver<Plan>) -> Self {
        ServerState {
            fixed,
            plan,
            standby: AtomicBool::new(false),
            seat_is_known: AtomicBool::new(false),
            state: Mutex::default(),
            used: Mutex::default(),
            former: PreviousClusters::default(),
            other_runs: Mutex::default(),
            offsite: Mutex::default(),
            left_out_of_changes: Mutex::default(),
            change_log_problem: Mutex::default(),
            defragment: DefragmentState::default(),
            source: watch::Sender::new(None),
            next_upgrade: Mutex::default(),
            changed: Notify::new(),
            looked: watch::Sender::new(false),
        }
    }

    /// Receives a message each time the repository was read.
    pub(crate) fn repository_reads(&self) -> watch::Receiver<bool> {
        self.looked.subscribe()
    }

    /// The directory of the backups.
    pub(crate) fn repository(&self) -> &Path {
        &self.fixed.repository
    }

    /// What the server does at the moment.
    pub(crate) fn plan(&self) -> Plan {
        self.plan.borrow().clone()
    }

    /// Waits until the repository was read for the first time.
    pub(crate) async fn first_look(&self) {
        let _ = self.repository_reads().wait_for(|looked| *looked).await;
    }

    /// Whether this server reports what is on the node. If another one works on the repository, that one does.
    pub(crate) fn reports(&self) -> bool {
        self.seat_is_known.load(Ordering::Relaxed) && !self.standby.load(Ordering::Relaxed)
    }

    /// Notes whether another server works on the repository.
    pub(crate) fn set_standby(&self, standby: bool) {
        let before = self.standby.swap(standby, Ordering::Relaxed);
        let was_known = self.seat_is_known.swap(true, Ordering::Relaxed);
        if !was_known || before != standby {
            self.changed.notify_one();
        }
    }

    fn state(&self) -> MutexGuard<'_, (Attempts, Inventory)> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn attempt(&self, now: Timestamp) {
        self.state().0.last = Some(now);
    }

    pub(crate) fn success(&self) {
        let attempts = &mut self.state().0;
        attempts.last_ended = attempts.last;
        attempts.successes += 1;
        attempts.consecutive_failures = 0;
        attempts.reason = None;
        attempts.problem = None;
        self.changed.notify_one();
    }

    pub(crate) fn failure(&self, reason: Reason, problem: String) {
        let attempts = &mut self.state().0;
        attempts.last_ended = attempts.last;
        *attempts.failures.entry(reason).or_default() += 1;
        attempts.consecutive_failures += 1;
        attempts.reason = Some(reason);
        attempts.problem = Some(problem);
        self.changed.notify_one();
    }

    pub(crate) fn has_backup(&self) -> bool {
        self.state().1.newest.is_some()
    }

    /// Why the last run failed, if it did.
    pub(crate) fn last_failure(&self) -> Option<Reason> {
        self.state().0.reason
    }

    /// Reads the repository again now.
    pub(crate) fn look_again(&self) {
        self.changed.notify_one();
    }

    fn offsite(&self) -> MutexGuard<'_, Option<OffsiteState>> {
        self.offsite.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes what is new about the copies off the node.
    #[cfg(feature = "offsite")]
    pub(crate) fn update_offsite(&self, change: impl FnOnce(&mut Option<OffsiteState>)) {
        change(&mut self.offsite());
        self.changed.notify_one();
    }

    fn other_runs(&self) -> MutexGuard<'_, BTreeMap<String, Option<String>>> {
        self.other_runs
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes how a run for another etcd ended.
    pub(crate) fn other_ended(&self, name: &str, problem: Option<String>) {
        let mut runs = self.other_runs();
        runs.insert(name.into(), problem);
        drop(runs);
        self.changed.notify_one();
    }

    fn change_log_problem(&self) -> MutexGuard<'_, Option<String>> {
        let problem = self.change_log_problem.lock();
        problem.unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes whether the change log could be continued.
    pub(crate) fn change_log_ended(&self, problem: Option<String>) {
        *self.change_log_problem() = problem;
    }

    fn next_upgrade(&self) -> MutexGuard<'_, Option<UpgradeReadiness>> {
        let found = self.next_upgrade.lock();
        found.unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes what breaks the next upgrade. Returns whether that is news.
    pub(crate) fn next_upgrade_is(&self, found: UpgradeReadiness) -> bool {
        let before = self.next_upgrade().replace(found.clone());
        self.changed.notify_one();
        before.is_none_or(|before| !before.says_the_same(&found))
    }

    /// The newest proven backup of the main etcd.
    pub(crate) fn newest_backup(&self) -> Option<RetainedBackup> {
        self.state().1.entries.first().cloned()
    }

    /// Forgets the runs for other etcds that are no longer on the node.
    pub(crate) fn others_are(&self, names: &BTreeSet<String>) {
        self.other_runs().retain(|name, _| names.contains(name));
    }

    /// Logs and counts an event of a run.
    pub(crate) fn record_event(&self, event: &RunEvent) {
        if event.is_warning() {
            tracing::warn!("{event}");
        } else {
            tracing::info!("{event}");
        }
        if matches!(event, RunEvent::GivenUp(_)) {
            let attempts = &mut self.state().0;
            attempts.given_up += 1;
            attempts.news_of_given_up.push_back(event.to_string());
            while attempts.news_of_given_up.len() > NEWS {
                attempts.news_of_given_up.pop_front();
            }
            self.changed.notify_one();
        }
    }

    /// The number of proven backups that were removed for space, and the newest messages about them.
    #[cfg_attr(not(feature = "kubernetes"), allow(dead_code))]
    pub(crate) fn given_up(&self) -> (u64, VecDeque<String>) {
        let attempts = &self.state().0;
        (attempts.given_up, attempts.news_of_given_up.clone())
    }

    /// Reads the repository again and again. A hanging disk blocks at most one thread.
    pub(crate) async fn watch(self: std::sync::Arc<Self>) {
        let mut looking = None;
        let mut measuring: Option<JoinHandle<()>> = None;
        loop {
            let mut look = looking.take().unwrap_or_else(|| {
                let state = self.clone();
                tokio::task::spawn_blocking(move || state.read_repository())
            });
            // The last known content stays and becomes older. The problem is reported with it.
            match tokio::time::timeout(LOOK_WITHIN, &mut look).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => {
                    self.state().1.problem = Some(
                        "cannot read the backups because of an internal error (see the \
                         log); the reported status may be out of date"
                            .into(),
                    );
                }
                Err(_) => {
                    self.state().1.problem = Some(format!(
                        "the backup disk has not responded for {}s; the reported status may \
                         be out of date",
                        LOOK_WITHIN.as_secs()
                    ));
                    looking = Some(look);
                }
            }
            self.looked.send_replace(true);
            if measuring.as_ref().is_none_or(JoinHandle::is_finished) {
                let state = self.clone();
                measuring = Some(tokio::task::spawn_blocking(move || state.measure()));
            }
            let _ = tokio::time::timeout(POLL_INTERVAL, self.changed.notified()).await;
        }
    }

    fn restore_that_waits(&self) -> Option<String> {
        let journal = JournalFile::of_node(&self.fixed.host_root).read();
        // One that cannot be read is shown by `cluster-restore`.
        let journal = journal.ok()??;
        Some(match journal.next {
            Step::Continue => {
                "the controller manager and scheduler on this node are still stopped after a \
                 restore. Check the restored data, then run `etcd-lifeboat cluster-restore \
                 --continue` on the node to start both components"
                    .into()
            }
            _ => format!(
                "this node has an unfinished {} operation (started at {}); run \
                 `etcd-lifeboat cluster-restore` on the node for next steps",
                journal.operation.name(),
                journal.started_at
            ),
        })
    }

    /// Finds out how much of the disk the backups use. On a slow disk this takes long, so nothing waits for it, and it is done seldom, and
    /// only when the list of backups has changed.
    fn measure(&self) {
        const PART_OF_TIME: u32 = 60;
        let all =
            Repository::open_own(&self.fixed.repository).and_then(Repository::with_other_etcds);
        let mut ours = Vec::new();
        let Ok(all) = all else { return };
        for repository in all {
            let Ok(entries) = repository.entries() else {
                return;
            };
            let backups = entries.into_iter().filter(|entry| entry.backup().is_some());
            ours.extend(backups.map(|entry| (repository.clone(), entry)));
        }
        let places = ours.iter().map(|(of, entry)| of.root().join(&entry.name));
        let places: Vec<_> = places.collect();
        let is_due = self.used().as_ref().is_none_or(|used| {
            used.places != places && used.since.elapsed() >= used.took * PART_OF_TIME
        });
        if !is_due {
            return;
        }
        let started = Instant::now();
        let mut space = SharedSpace::default();
        for (repository, entry) in &ours {
            space.add(repository, entry, &|| ());
        }
        *self.used() = Some(Used {
            places,
            bytes: space.bytes(),
            took: started.elapsed(),
            since: Instant::now(),
        });
    }

    fn used(&self) -> MutexGuard<'_, Option<Used>> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read_repository(&self) {
        let opened = Repository::open_own(&self.fixed.repository).and_then(|all| {
            let now = Timestamp::now();
            let entries = all.entries()?;
            let of_others = all.other_etcds()?.into_iter();
            let of_others =
                of_others.map(|(name, all)| (name, Box::new(content_of_other(&all, now))));
            Ok::<_, RepositoryError>(Inventory {
                others: of_others.collect(),
                waits: self.restore_that_waits(),
                changes: ChangeLog::of(&all).reach().ok().flatten(),
                in_memory: all.memory_warning(),
                former: self.former.load(&all, &entries),
                ..kept(&entries, Some(all.space()?), now)
            })
        });
        let kept = match opened {
            Ok(kept) => kept,
            // The first run creates it.
            Err(RepositoryError::NotADirectory { .. }) if !self.fixed.repository.exists() => {
                Inventory::default()
            }
            // What was known stays and becomes older, as with a disk that hangs.
            Err(error) => Inventory {
                problem: Some(error.to_string()),
                ..self.state().1.clone()
            },
        };
        let now = Timestamp::now();
        let was_off = self.view(now).history_off().is_some();
        let imported = kept.imported_summary.clone();
        let before = std::mem::replace(&mut self.state().1, kept);
        if let Some(names) = imported
            .as_ref()
            .filter(|_| before.imported_summary != imported)
        {
            tracing::warn!(
                "found backups that were not taken by this node: {names}. They do not count as \
                 this node's backups and will not be uploaded or copied to a volume"
            );
        }
        if let Some(why) = self.view(now).history_off().filter(|_| !was_off) {
            tracing::info!("hourly and daily backups are not being retained: {why}");
        }
    }

    #[cfg(feature = "kubernetes")]
    pub(crate) fn leave_out_of_changes(&self, prefixes: Vec<String>) {
        let left_out = self.left_out_of_changes.lock();
        *left_out.unwrap_or_else(PoisonError::into_inner) = Some(prefixes);
    }

    pub(crate) fn left_out_of_changes(&self) -> Option<Vec<String>> {
        let left_out = self.left_out_of_changes.lock();
        left_out.unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn view(&self, now: Timestamp) -> ServerStatus {
        let (attempts, kept) = self.state().clone();
        let plan = self.plan();
        let settings = plan.settings();
        let reserve_bytes = self
            .fixed
            .reserve_bytes
            .or(kept.space.map(|space| space.default_reserve_bytes()));
        ServerStatus {
            reserve_bytes,
            next_due: settings.and_then(|set| set.schedule.next_after(now, &set.zone)),
            freshness: settings.map(|set| kept.freshness(&set.schedule, &set.zone, now)),
            others: self.others(&kept, settings, now),
            offsite: self.offsite().clone().map(|offsite| {
                let stale_at = offsite.stale_at(settings);
                (offsite, stale_at)
            }),
            change_log_problem: self.change_log_problem().clone(),
            defragmentation: self.defragment.last(),
            next_upgrade: self.next_upgrade().clone(),
            used_bytes: self.used().as_ref().map(|used| used.bytes),
            standby: self.standby.load(Ordering::Relaxed),
            plan,
            attempts,
            kept,
        }
    }
}

impl ServerState {
    /// The other etcds: those that were found, and those that have backups.
    fn others(
        &self,
        kept: &Inventory,
        settings: Option<&Settings>,
        now: Timestamp,
    ) -> Vec<OtherEtcd> {
        let runs = self.other_runs();
        let names: BTreeSet<_> = runs.keys().chain(kept.others.keys()).collect();
        let others = names.into_iter().map(|name| {
            let run = runs.get(name);
            let nothing = Inventory::default();
            let kept = kept.others.get(name).map_or(&nothing, |kept| kept);
            let problem = kept.problem.clone();
            OtherEtcd {
                name: name.clone(),
                newest: kept.entries.first().cloned(),
                kept: kept.lineages.values().sum(),
                problem: problem.or_else(|| run.cloned().flatten()),
                // One that is no longer there has nothing to back up.
                freshness: settings
                    .filter(|_| run.is_some())
                    .map(|set| kept.freshness(&set.schedule, &set.zone, now)),
            }
        });
        others.collect()
    }
}

impl Endpoints for ServerState {
    fn metrics(&self) -> Result<String, fmt::Error> {
        openmetrics::text(self.view(Timestamp::now()))
    }

    fn not_ready(&self) -> Option<String> {
        self.view(Timestamp::now()).not_ready()
    }
}

impl ServerStatus {
    /// Whether the token in the newest backup does not fit it.
    pub(crate) fn has_wrong_token(&self) -> bool {
        let found = self.next_upgrade.as_ref();
        found.is_some_and(|found| found.wrong_token.is_some())
    }

    /// Why no history is kept, although nobody has decided that.
    pub(crate) fn history_off(&self) -> Option<&'static str> {
        let keep = self.plan.settings()?.keep;
        // The first backup shares nothing with another one.
        let of_own = self.kept.lineages.iter();
        let of_own = of_own.filter(|((origin, _), _)| origin == ORIGIN);
        let has_several = of_own.map(|(_, number)| *number).sum::<u64>() > 1;
        let is_wanted = keep.history == History::DEFAULT
            && matches!(keep.policy, Policy::Number(_))
            && has_several;
        let newest = self.kept.newest.as_ref();
        let newest_bytes = newest.map_or(0, |newest| newest.snapshot.size_bytes);
        let has_room = self
            .kept
            .space
            .is_none_or(|space| space.has_room_for_history(newest_bytes));
        if is_wanted && !has_room {
            return Some(
                "the backup disk has less than 20% free space; free up space or use a larger disk",
            );
        }
        let has_no_place = self.kept.history_cost == Some(Cost::WholeBackups { fitting: 0 });
        (is_wanted && has_no_place).then_some(
            "each backup uses more than 10% of the disk, and the filesystem cannot share data \
             between backups. Use a larger disk, or a filesystem that supports reflinks (btrfs or \
             XFS). To retain hourly and daily backups anyway, set --keep-hourly and --keep-daily \
             (or the lifeboat.etcd.io/keep-hourly and lifeboat.etcd.io/keep-daily annotations on \
             Backup/default). Set both to 0 to silence this message",
        )
    }

    /// Why the node has no backup that is up to date, or `None` if it has one.
    pub(crate) fn not_ready(&self) -> Option<String> {
        if self.plan.settings().is_none() || self.standby {
            return None;
        }
        let with_problem = |what: &str| match (&self.kept.problem, &self.attempts.problem) {
            (Some(problem), _) | (None, Some(problem)) => format!("{what}: {problem}"),
            (None, None) => what.to_string(),
        };
        match (&self.kept.newest, self.freshness) {
            (None, _) => Some(with_problem("no verified backup exists")),
            (Some(newest), Some(Freshness::Stale { .. })) => Some(with_problem(&format!(
                "the most recent verified backup (completed at {}) is stale because at least two \
                 scheduled backups have since failed or been missed",
                newest.finished_at
            ))),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests;
