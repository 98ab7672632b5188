//! Runs the steps that free space in etcd.

use super::error::{Result, SpaceError};
use super::wait::{inspect_when_ready, is_interrupted_by_restart};
use crate::error::{bail, problem};
use crate::member_ops::{DefragOutcome, defragment_member, move_leader};
use crate::plan::{
    ClusterSpace, LiveDataSize, PauseEstimate, ReclaimLimits, ReclaimProgress, ReclaimRefusal,
    ReclaimStep, caveats, refusals, remaining_steps,
};
use crate::safety_backup::{
    current_live_data, ensure_backup, measure_live_data_with_timeout, wait_and_lock_backups,
};
use crate::target::SpaceTarget;
use disk::DiskWatchdog;
use etcd_client::{AlarmKind, ConnectionConfig, MemberClient};
use recovery::{Console, ConsoleMessage, RecoveryError, error_context};
use repository::change_log::{ChangeLog, SyncOutcome};
use repository::directory::{LockedRepository, Repository};
use std::time::{Duration, Instant};
use text::escape::size;

/// Time to wait for other clients to finish reading a snapshot.
const SNAPSHOT_READER_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time allowed for the local backup server to log the newest changes.
const CHANGE_LOG_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between progress messages while watching for a new alarm.
const REPORT_INTERVAL: Duration = Duration::from_secs(15);
const MAX_LEADER_TRANSFERS: u32 = 5;
const MAX_RETRIES: u32 = 5;

#[derive(Debug, Clone, Copy)]
pub struct ReclaimOptions {
    pub limits: ReclaimLimits,
    /// Whether to proceed without an up-to-date backup.
    pub without_backup: bool,
    /// How long to watch for a new alarm afterward.
    pub watch_for: Duration,
}

/// Makes etcd writable again and returns its resulting space usage. After a refusal or a failed
/// step, calling this again resumes.
pub async fn reclaim_space(
    place: &SpaceTarget,
    options: ReclaimOptions,
    console: &dyn Console,
) -> Result<ClusterSpace> {
    let mut run = ReclaimRun {
        place,
        options,
        console,
        done: ReclaimProgress {
            is_backed_up: options.without_backup,
            ..ReclaimProgress::default()
        },
        disk: DiskWatchdog::default(),
        live: None,
        revision: None,
        lock: None,
        is_begun: false,
        moves: 0,
    };
    // This also waits for any defragmentation that an earlier run started.
    let mut facts = run.inspect_when_stable().await?;
    run.live = current_live_data(place, &run.disk, &facts, console).await;
    facts.live = run.live;
    run.check(&facts)?;
    let all = remaining_steps(&facts, &run.done);
    if !all.is_empty() {
        run.confirm(&facts, &all)?;
    }
    let mut retries = 0;
    while let Some(step) = run.next(&facts) {
        if let Err(error) = run.run_step(&facts, step).await {
            retries += 1;
            if retries > MAX_RETRIES || !is_interrupted_by_restart(place, &error).await {
                return Err(error);
            }
            console.report("a member restarted during this step; retrying the step");
        }
        run.is_begun = true;
        facts = run.inspect_when_stable().await?;
        run.check(&facts)?;
    }
    run.lock = None;
    run.verify_writable(&facts, !all.is_empty()).await?;
    Ok(facts)
}

struct ReclaimRun<'r> {
    place: &'r SpaceTarget,
    options: ReclaimOptions,
    console: &'r dyn Console,
    done: ReclaimProgress,
    /// The disk that holds the backups.
    disk: DiskWatchdog,
    live: Option<LiveDataSize>,
    /// The revision to compact to, which a verified backup covers.
    revision: Option<i64>,
    /// Blocks backups on this node and concurrent runs.
    lock: Option<LockedRepository>,
    /// Whether a step has run, which means that etcd has responded before.
    is_begun: bool,
    moves: u32,
}

impl ReclaimRun<'_> {
    fn refusals(&self, facts: &ClusterSpace) -> Vec<ReclaimRefusal> {
        let is_well = facts.revision.is_some() && facts.alarms.is_empty();
        if is_well && remaining_steps(facts, &self.done).is_empty() {
            Vec::new()
        } else {
            refusals(facts, &self.done, self.options.limits)
        }
    }

    fn check(&self, facts: &ClusterSpace) -> Result<()> {
        match self.refusals(facts) {
            refusals if refusals.is_empty() => Ok(()),
            refusals => Err(SpaceError::Refused(refusals)),
        }
    }

    /// Inspects the cluster once transient conditions have cleared. A member needs a moment to
    /// recover from defragmentation.
    async fn inspect_when_stable(&self) -> Result<ClusterSpace> {
        let with_live = |facts: ClusterSpace| ClusterSpace {
            live: self.live,
            ..facts
        };
        let refusals = |facts: &ClusterSpace| self.refusals(&with_live(facts.clone()));
        let facts = inspect_when_ready(self.place, self.console, self.is_begun, refusals).await?;
        Ok(with_live(facts))
    }

    fn confirm(&self, facts: &ClusterSpace, all: &[ReclaimStep]) -> Result<()> {
        let plan: Vec<_> = all
            .iter()
            .enumerate()
            .map(|(index, step)| [(index + 1).to_string(), step.describe()])
            .collect();
        self.console.show(ConsoleMessage::Plan(&plan));
        let others: Vec<_> = facts
            .responding_members()
            .filter(|(member, serving)| {
                let is_shrunk =
                    |step: &ReclaimStep| matches!(step, ReclaimStep::Defragment { id, .. } if *id == member.id);
                serving.free_disk_bytes.is_none() && all.iter().any(is_shrunk)
            })
            .map(|(member, serving)| {
                let needed = size(facts.size_after_defrag(serving));
                format!("{} needs {needed}", facts.member_name(member.id))
            })
            .collect();
        let disks = if others.is_empty() {
            String::new()
        } else {
            format!(
                "\nCannot check free disk space on remote members. Defragmentation writes a new \
                 copy of the database, so use df to confirm that each member has enough space \
                 before you continue ({}).",
                others.join(", ")
            )
        };
        let here = facts.members.iter().find(|member| member.is_here);
        let here = here.map_or_else(String::new, |member| facts.member_name(member.id));
        let is_defragmented = |step: &ReclaimStep| matches!(step, ReclaimStep::Defragment { .. });
        let clients = if all.iter().any(is_defragmented) {
            " Each member will be unavailable while it is being defragmented. Its clients \
                 will block unless they can fail over, and their leases may expire during the \
                 pause."
        } else {
            ""
        };
        for caveat in caveats(facts, all) {
            self.console.print(&format!("{caveat}.\n"));
        }
        let what =
            format!("The steps above will be applied to the running etcd cluster.{clients}{disks}");
        self.console.confirm(&here, &what)?;
        Ok(())
    }

    /// Returns the next step, except for the final test write, which always runs separately.
    fn next(&self, facts: &ClusterSpace) -> Option<ReclaimStep> {
        let mut steps = remaining_steps(facts, &self.done).into_iter();
        steps.next().filter(|step| *step != ReclaimStep::TryWrite)
    }

    async fn run_step(&mut self, facts: &ClusterSpace, step: ReclaimStep) -> Result<()> {
        match step {
            ReclaimStep::BackUp => {
                let made = ensure_backup(self.place, &self.disk, facts, self.console).await;
                let made = made.map_err(|error| {
                    problem!(
                        "{error}\nTo continue without a backup, use --without-backup. \
                         Compaction keeps all current objects but permanently discards \
                         their previous versions"
                    )
                })?;
                // An outdated backup is accepted only if it lacks nothing but deletions, so it
                // contains everything that compaction removes.
                let reached = made.record.snapshot.reached_revision();
                self.revision = if made.is_current {
                    Some(reached)
                } else {
                    facts.revision.or(Some(reached))
                };
                let live = measure_live_data_with_timeout(made.path, made.record, facts).await;
                // Assume that little is deleted from here on.
                self.live = live.map(|live| LiveDataSize {
                    is_current: made.is_current,
                    is_limit: true,
                    ..live
                });
                self.done.is_backed_up = true;
                Ok(())
            }
            ReclaimStep::Compact => {
                self.lock_backups().await?;
                self.compact(facts).await
            }
            ReclaimStep::MoveLeader { from, to, member } => {
                self.console
                    .report(&format!("transferring leadership to {member}"));
                self.move_leader(facts, from, to).await
            }
            ReclaimStep::Defragment {
                id, member, pause, ..
            } => self.defragment(facts, (id, &member), pause).await,
            // The alarm returned immediately.
            ReclaimStep::ClearAlarm if self.done.is_alarm_cleared => {
                Err(alarm_returned_error().into())
            }
            ReclaimStep::ClearAlarm => {
                let own = self.connect_to_member(facts, None).await?;
                for member in facts.clearable_alarms() {
                    own.disarm_no_space_alarm(member).await?;
                }
                self.done.is_alarm_cleared = true;
                self.console.report("cleared the NOSPACE alarm");
                Ok(())
            }
            ReclaimStep::TryWrite => Ok(()),
        }
    }

    async fn lock_backups(&mut self) -> Result<()> {
        if self.lock.is_none() {
            self.lock = wait_and_lock_backups(self.place, &self.disk, self.console).await?;
        }
        Ok(())
    }

    /// Connects to member `id`, or to the local member if `id` is `None`.
    async fn connect_to_member(
        &self,
        facts: &ClusterSpace,
        id: Option<u64>,
    ) -> Result<MemberClient> {
        let connection = match id {
            None => self.place.run.connection.clone(),
            Some(id) => self.member_connection(facts, id)?,
        };
        Ok(MemberClient::connect(&connection).await?)
    }

    fn member_connection(&self, facts: &ClusterSpace, id: u64) -> Result<ConnectionConfig> {
        let mut serving = facts.responding_members();
        let found = serving.find(|(member, _)| member.id == id);
        let (_, serving) =
            found.ok_or_else(|| problem!("{} is no longer responding", facts.member_name(id)))?;
        Ok(self.place.connection_to(&serving.endpoint))
    }

    async fn compact(&mut self, facts: &ClusterSpace) -> Result<()> {
        let revision = self.revision.or(facts.revision);
        let revision =
            revision.ok_or_else(|| problem!("cannot determine the current etcd revision"))?;
        // Keep the newest change: if it is a deletion, a watch that resumes there would miss it
        // (etcd-io/etcd#17780). The exception is a change to many keys, because a bulk deletion may
        // be all that frees space.
        let own = self.connect_to_member(facts, None).await?;
        let revision = match own.changed_multiple_keys(revision).await {
            Ok(true) => revision,
            _ => revision.saturating_sub(1),
        };
        self.log_changes().await;
        self.console
            .report(&format!("compacting up to revision {revision}"));
        // Each member compacts independently, and defragmenting it earlier would free nothing.
        for (member, _) in facts.responding_members() {
            let client = self.connect_to_member(facts, Some(member.id)).await?;
            let what = format!("compaction failed on {}", facts.member_name(member.id));
            client
                .compact(revision)
                .await
                .map_err(error_context(what))?;
        }
        self.done.is_compacted = true;
        Ok(())
    }

    /// Lets the local backup server log recent changes before compaction discards them.
    async fn log_changes(&self) {
        let backups = self.place.backup_path.clone();
        let reading = move || {
            let repository = Repository::open(&backups).ok()?;
            Some(
                ChangeLog::for_repository(&repository)
                    .request_sync(&repository, CHANGE_LOG_TIMEOUT),
            )
        };
        let read = self
            .disk
            .run("reading the most recent changes", reading)
            .await;
        let read = read.unwrap_or_else(|hangs| Some(SyncOutcome::Unknown(hangs.to_string())));
        if let Some(SyncOutcome::Unknown(problem)) = read {
            let place = if self.options.without_backup {
                "may be lost"
            } else {
                "may be available only in the backup"
            };
            self.console.report(&format!(
                "warning: cannot update the change log before compacting: {problem}. Current \
                 data is not affected, but the history of the most recent changes {place}"
            ));
        }
    }

    async fn defragment(
        &mut self,
        facts: &ClusterSpace,
        (id, name): (u64, &str),
        pause: PauseEstimate,
    ) -> Result<()> {
        self.lock_backups().await?;
        if self.wait_for_snapshot_readers(facts, (id, name)).await? {
            // The cluster may have changed during the wait, so inspect it again.
            return Ok(());
        }
        let client = self.connect_to_member(facts, Some(id)).await?;
        let status = client.status().await?;
        let mut looked = facts.responding_members();
        let has_shrunk = looked.any(|(one, was)| one.id == id && status.db_bytes < was.size_bytes);
        if has_shrunk || status.leader == id && facts.members.len() > 1 {
            // Something else defragmented the member or it became the leader, so inspect again.
            return Ok(());
        }
        self.console.report(&format!(
            "defragmenting {name} (may take up to {}s)",
            pause.longest_s
        ));
        let DefragOutcome {
            before_bytes,
            after_bytes,
            took,
        } = defragment_member(&client, name).await?;
        self.done.defragmented.insert(id);
        self.console.report(&format!(
            "defragmented {name}: database size is now {} (was {}); took {:.1}s",
            size(after_bytes),
            size(before_bytes),
            took.as_secs_f32()
        ));
        Ok(())
    }

    /// Waits until no client is reading a snapshot from the member. Returns whether it had to wait.
    async fn wait_for_snapshot_readers(
        &self,
        facts: &ClusterSpace,
        (id, name): (u64, &str),
    ) -> Result<bool> {
        let endpoint = self.member_connection(facts, id)?.endpoint;
        let is_here = facts.members.iter().any(|one| one.id == id && one.is_here);
        let since = Instant::now();
        let mut has_waited = false;
        loop {
            // The plan's caveats warned about members that lack this metric.
            let metrics = self.place.metrics(id, is_here, &endpoint).await;
            if metrics.open_snapshots.unwrap_or_default() == 0 {
                return Ok(has_waited);
            }
            if since.elapsed() >= SNAPSHOT_READER_TIMEOUT {
                bail!(
                    "cannot defragment {name}: a client is still reading a snapshot from this \
                     member. Stop that client (for example `etcdctl snapshot save` or another \
                     backup tool) and try again"
                );
            }
            if !std::mem::replace(&mut has_waited, true) {
                self.console.report(&format!(
                    "waiting to defragment {name}: a client (such as `etcdctl snapshot save`) \
                     is reading a snapshot from it, and defragmenting now would block the member"
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn move_leader(&mut self, facts: &ClusterSpace, from: u64, to: u64) -> Result<()> {
        self.moves += 1;
        if self.moves > MAX_LEADER_TRANSFERS {
            bail!(
                "cannot defragment {}: leadership keeps returning to it after being \
                 transferred; check the other members for disk or network problems",
                facts.member_name(from)
            );
        }
        let leader = self.connect_to_member(facts, Some(from)).await?;
        move_leader(&leader, from, to).await
    }

    /// Performs a test write, then watches for alarms, because the client that filled etcd may do
    /// so again.
    async fn verify_writable(&self, facts: &ClusterSpace, was_full: bool) -> Result<()> {
        let own = self.connect_to_member(facts, None).await?;
        if !own.accepts_writes().await? {
            check_alarms(&own, facts).await?;
            return Err(alarm_returned_error().into());
        }
        if !was_full || self.options.watch_for.is_zero() {
            return Ok(());
        }
        self.console.report(&format!(
            "etcd is accepting writes; monitoring alarms for {}s (press Ctrl-C to stop)",
            self.options.watch_for.as_secs()
        ));
        let end = Instant::now() + self.options.watch_for;
        let mut told = Instant::now();
        loop {
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(());
            }
            tokio::time::sleep(left.min(POLL_INTERVAL * 4)).await;
            // Reconnect, because etcd's auth token may have expired.
            check_alarms(&self.connect_to_member(facts, None).await?, facts).await?;
            if told.elapsed() >= REPORT_INTERVAL {
                told = Instant::now();
                self.console
                    .report(&format!("no new alarms, {}s remaining", left.as_secs()));
            }
        }
    }
}

/// Fails if etcd has raised an alarm again.
async fn check_alarms(own: &MemberClient, facts: &ClusterSpace) -> Result<()> {
    let alarms = own.alarms().await?;
    let Some(alarm) = alarms.first() else {
        return Ok(());
    };
    let member = facts.member_name(alarm.member_id);
    let is_elsewhere = facts.loopback_only().any(|one| one.id == alarm.member_id);
    let refusal = match alarm.kind {
        AlarmKind::NoSpace if is_elsewhere => ReclaimRefusal::AlarmElsewhere { member },
        AlarmKind::NoSpace => return Err(alarm_returned_error().into()),
        AlarmKind::Corrupt => ReclaimRefusal::Corrupt { member },
        AlarmKind::Other(kind) => bail!("member {member} has raised an alarm of type {kind}"),
    };
    Err(SpaceError::Refused(vec![refusal]))
}

fn alarm_returned_error() -> RecoveryError {
    problem!(
        "etcd has exceeded its quota again, probably because a client is writing heavily. \
         Identify the client with `etcd-lifeboat top`, stop it, and try again"
    )
}
