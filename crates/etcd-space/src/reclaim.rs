//! Runs the steps that free space in etcd.

use super::error::{Result, SpaceError};
use super::wait_until_ready::{inspect_when_ready, is_interrupted_by_restart};
use crate::defrag_member::{defragment_member, move_leader};
use crate::inspect::LocalEtcdSettings;
use crate::plan::{
    ClusterSpaceUsage, DefragPauseEstimate, DefragSafetyLimits, LiveDataSize, ReclaimProgress,
    ReclaimRefusal, ReclaimStep, caveats, defragments, refusals, remaining_steps,
};
use crate::safety_backup::{
    current_live_data, ensure_backup, measure_live_data_with_timeout, wait_and_lock_backups,
};
use disk::DiskWatchdog;
use etcd_client::{AlarmKind, ConnectionConfig, MemberClient};
use recovery::{Console, ConsoleMessage, RecoveryError, bail, error_context, problem};
use repository::change_log::{ChangeLog, ChangeLogSyncOutcome};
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
    pub limits: DefragSafetyLimits,
    /// Whether to proceed without an up-to-date backup.
    pub without_backup: bool,
    /// How long to watch for a new alarm afterward.
    pub watch_for: Duration,
}

/// Makes etcd writable again and returns its resulting space usage. After a refusal or a failed
/// step, calling this again resumes.
pub async fn reclaim_space(
    settings: &LocalEtcdSettings,
    options: ReclaimOptions,
    console: &dyn Console,
) -> Result<ClusterSpaceUsage> {
    let mut run = ReclaimRun {
        settings,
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
        has_started: false,
        leader_transfers: 0,
    };
    // This also waits for any defragmentation that an earlier run started.
    let mut cluster = run.inspect_when_stable().await?;
    run.live = current_live_data(settings, &run.disk, &cluster, console).await;
    cluster.live = run.live;
    run.check(&cluster)?;
    let steps = remaining_steps(&cluster, &run.done);
    if !steps.is_empty() {
        run.confirm(&cluster, &steps)?;
    }
    let mut retries = 0;
    while let Some(step) = run.next(&cluster) {
        if let Err(error) = run.run_step(&cluster, step).await {
            retries += 1;
            if retries > MAX_RETRIES || !is_interrupted_by_restart(settings, &error).await {
                return Err(error);
            }
            console.report("a member restarted during this step; retrying the step");
        }
        run.has_started = true;
        cluster = run.inspect_when_stable().await?;
        run.check(&cluster)?;
    }
    run.lock = None;
    run.verify_writable(&cluster, !steps.is_empty()).await?;
    Ok(cluster)
}

struct ReclaimRun<'r> {
    settings: &'r LocalEtcdSettings,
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
    has_started: bool,
    leader_transfers: u32,
}

impl ReclaimRun<'_> {
    fn refusals(&self, cluster: &ClusterSpaceUsage) -> Vec<ReclaimRefusal> {
        let is_healthy = cluster.revision.is_some() && cluster.alarms.is_empty();
        if is_healthy && remaining_steps(cluster, &self.done).is_empty() {
            Vec::new()
        } else {
            refusals(cluster, &self.done, self.options.limits)
        }
    }

    fn check(&self, cluster: &ClusterSpaceUsage) -> Result<()> {
        match self.refusals(cluster) {
            refusals if refusals.is_empty() => Ok(()),
            refusals => Err(SpaceError::Refused(refusals)),
        }
    }

    /// Inspects the cluster once transient conditions have cleared. A member needs a moment to
    /// recover from defragmentation.
    async fn inspect_when_stable(&self) -> Result<ClusterSpaceUsage> {
        let with_live = |cluster: ClusterSpaceUsage| ClusterSpaceUsage {
            live: self.live,
            ..cluster
        };
        let refusals = |cluster: &ClusterSpaceUsage| self.refusals(&with_live(cluster.clone()));
        let cluster =
            inspect_when_ready(self.settings, self.console, self.has_started, refusals).await?;
        Ok(with_live(cluster))
    }

    fn confirm(&self, cluster: &ClusterSpaceUsage, steps: &[ReclaimStep]) -> Result<()> {
        let plan: Vec<_> = steps
            .iter()
            .enumerate()
            .map(|(index, step)| [(index + 1).to_string(), step.describe()])
            .collect();
        self.console.show(ConsoleMessage::Plan(&plan));
        let others: Vec<_> = cluster
            .responding_members()
            .filter(|(member, status)| {
                status.free_disk_bytes.is_none() && defragments(steps, member.id)
            })
            .map(|(member, status)| {
                let needed = size(cluster.size_after_defrag(status));
                format!("{} needs {needed}", cluster.member_name(member.id))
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
        let local_name = cluster.members.iter().find(|member| member.is_here);
        let local_name =
            local_name.map_or_else(String::new, |member| cluster.member_name(member.id));
        let is_defragmented = |step: &ReclaimStep| matches!(step, ReclaimStep::Defragment { .. });
        let clients = if steps.iter().any(is_defragmented) {
            " Each member will be unavailable while it is being defragmented. Its clients \
                 will block unless they can fail over, and their leases may expire during the \
                 pause."
        } else {
            ""
        };
        for caveat in caveats(cluster, steps) {
            self.console.print(&format!("{caveat}.\n"));
        }
        let prompt =
            format!("The steps above will be applied to the running etcd cluster.{clients}{disks}");
        self.console.confirm(&local_name, &prompt)?;
        Ok(())
    }

    /// Returns the next step, except for the final test write, which always runs separately.
    fn next(&self, cluster: &ClusterSpaceUsage) -> Option<ReclaimStep> {
        let mut steps = remaining_steps(cluster, &self.done).into_iter();
        steps.next().filter(|step| *step != ReclaimStep::TryWrite)
    }

    async fn run_step(&mut self, cluster: &ClusterSpaceUsage, step: ReclaimStep) -> Result<()> {
        match step {
            ReclaimStep::BackUp => {
                let backup = ensure_backup(self.settings, &self.disk, cluster, self.console).await;
                let backup = backup.map_err(|error| {
                    problem!(
                        "{error}\nTo continue without a backup, use --without-backup. \
                         Compaction keeps all current objects but permanently discards \
                         their previous versions"
                    )
                })?;
                // An outdated backup is accepted only if it lacks nothing but deletions, so it
                // contains everything that compaction removes.
                let reached = backup.record.snapshot.reached_revision();
                self.revision = if backup.is_current {
                    Some(reached)
                } else {
                    cluster.revision.or(Some(reached))
                };
                let live =
                    measure_live_data_with_timeout(backup.path, backup.record, cluster).await;
                // Assume that little is deleted from here on.
                self.live = live.map(|live| LiveDataSize {
                    is_current: backup.is_current,
                    is_limit: true,
                    ..live
                });
                self.done.is_backed_up = true;
                Ok(())
            }
            ReclaimStep::Compact => {
                self.lock_backups().await?;
                self.compact(cluster).await
            }
            ReclaimStep::MoveLeader { from, to, member } => {
                self.console
                    .report(&format!("transferring leadership to {member}"));
                self.move_leader(cluster, from, to).await
            }
            ReclaimStep::Defragment {
                id, member, pause, ..
            } => self.defragment(cluster, (id, &member), pause).await,
            // The alarm returned immediately.
            ReclaimStep::ClearAlarm if self.done.is_alarm_cleared => {
                Err(alarm_returned_error().into())
            }
            ReclaimStep::ClearAlarm => {
                let local = self.settings.connect().await?;
                for member in cluster.clearable_alarms() {
                    local.disarm_no_space_alarm(member).await?;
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
            self.lock = wait_and_lock_backups(self.settings, &self.disk, self.console).await?;
        }
        Ok(())
    }

    async fn connect_to_member(
        &self,
        cluster: &ClusterSpaceUsage,
        id: u64,
    ) -> Result<MemberClient> {
        Ok(MemberClient::connect(&self.member_connection(cluster, id)?).await?)
    }

    fn member_connection(&self, cluster: &ClusterSpaceUsage, id: u64) -> Result<ConnectionConfig> {
        let status = cluster
            .member_status(id)
            .ok_or_else(|| problem!("{} is no longer responding", cluster.member_name(id)))?;
        Ok(self.settings.connection_to(&status.endpoint))
    }

    async fn compact(&mut self, cluster: &ClusterSpaceUsage) -> Result<()> {
        let revision = self.revision.or(cluster.revision);
        let revision =
            revision.ok_or_else(|| problem!("cannot determine the current etcd revision"))?;
        // Keep the newest change: if it is a deletion, a watch that resumes there would miss it
        // (etcd-io/etcd#17780). The exception is a change to many keys, because a bulk deletion may
        // be all that frees space.
        let local = self.settings.connect().await?;
        let revision = match local.changed_multiple_keys(revision).await {
            Ok(true) => revision,
            _ => revision.saturating_sub(1),
        };
        self.log_changes().await;
        self.console
            .report(&format!("compacting up to revision {revision}"));
        // Each member compacts independently, and defragmenting it earlier would free nothing.
        for (member, _) in cluster.responding_members() {
            let client = self.connect_to_member(cluster, member.id).await?;
            let context = format!("compaction failed on {}", cluster.member_name(member.id));
            client
                .compact(revision)
                .await
                .map_err(error_context(context))?;
        }
        self.done.is_compacted = true;
        Ok(())
    }

    /// Lets the local backup server log recent changes before compaction discards them.
    async fn log_changes(&self) {
        let backups = self.settings.backup_path.clone();
        let reading = move || {
            let repository = Repository::open(&backups).ok()?;
            let log = ChangeLog::for_repository(&repository);
            Some(log.request_sync(&repository, CHANGE_LOG_TIMEOUT))
        };
        let read = self
            .disk
            .run("reading the most recent changes", reading)
            .await;
        let read =
            read.unwrap_or_else(|hang| Some(ChangeLogSyncOutcome::Unknown(hang.to_string())));
        if let Some(ChangeLogSyncOutcome::Unknown(problem)) = read {
            let risk = if self.options.without_backup {
                "may be lost"
            } else {
                "may be available only in the backup"
            };
            self.console.report(&format!(
                "warning: cannot update the change log before compacting: {problem}. Current \
                 data is not affected, but the history of the most recent changes {risk}"
            ));
        }
    }

    async fn defragment(
        &mut self,
        cluster: &ClusterSpaceUsage,
        (id, name): (u64, &str),
        pause: DefragPauseEstimate,
    ) -> Result<()> {
        self.lock_backups().await?;
        if self.wait_for_snapshot_readers(cluster, (id, name)).await? {
            // The cluster may have changed during the wait, so inspect it again.
            return Ok(());
        }
        let client = self.connect_to_member(cluster, id).await?;
        let status = client.status().await?;
        let before = cluster.member_status(id);
        let has_shrunk = before.is_some_and(|before| status.db_bytes < before.size_bytes);
        if has_shrunk || status.leader == id && cluster.members.len() > 1 {
            // Something else defragmented the member or it became the leader, so inspect again.
            return Ok(());
        }
        self.console.report(&format!(
            "defragmenting {name} (may take up to {}s)",
            pause.longest_s
        ));
        let outcome = defragment_member(&client, name).await?;
        self.done.defragmented.insert(id);
        self.console.report(&format!(
            "defragmented {name}: database size is now {} (was {}); took {:.1}s",
            size(outcome.after_bytes),
            size(outcome.before_bytes),
            outcome.took.as_secs_f32()
        ));
        Ok(())
    }

    /// Waits until no client is reading a snapshot from the member. Returns whether it had to wait.
    async fn wait_for_snapshot_readers(
        &self,
        cluster: &ClusterSpaceUsage,
        (id, name): (u64, &str),
    ) -> Result<bool> {
        let endpoint = self.member_connection(cluster, id)?.endpoint;
        let is_here = cluster
            .members
            .iter()
            .any(|peer| peer.id == id && peer.is_here);
        let since = Instant::now();
        let mut has_waited = false;
        loop {
            // The plan's caveats warned about members that lack this metric.
            let metrics = self.settings.metrics(id, is_here, &endpoint).await;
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

    async fn move_leader(&mut self, cluster: &ClusterSpaceUsage, from: u64, to: u64) -> Result<()> {
        self.leader_transfers += 1;
        if self.leader_transfers > MAX_LEADER_TRANSFERS {
            bail!(
                "cannot defragment {}: leadership keeps returning to it after being \
                 transferred; check the other members for disk or network problems",
                cluster.member_name(from)
            );
        }
        let leader = self.connect_to_member(cluster, from).await?;
        move_leader(&leader, from, to).await
    }

    /// Performs a test write, then watches for alarms, because the client that filled etcd may do
    /// so again.
    async fn verify_writable(&self, cluster: &ClusterSpaceUsage, was_full: bool) -> Result<()> {
        let local = self.settings.connect().await?;
        if !local.accepts_writes().await? {
            check_alarms(&local, cluster).await?;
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
        let mut last_report = Instant::now();
        loop {
            let remaining = end.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return Ok(());
            }
            tokio::time::sleep(remaining.min(POLL_INTERVAL * 4)).await;
            // Reconnect, because etcd's auth token may have expired.
            check_alarms(&self.settings.connect().await?, cluster).await?;
            if last_report.elapsed() >= REPORT_INTERVAL {
                last_report = Instant::now();
                self.console.report(&format!(
                    "no new alarms, {}s remaining",
                    remaining.as_secs()
                ));
            }
        }
    }
}

/// Fails if etcd has raised an alarm again.
async fn check_alarms(local: &MemberClient, cluster: &ClusterSpaceUsage) -> Result<()> {
    let alarms = local.alarms().await?;
    let Some(alarm) = alarms.first() else {
        return Ok(());
    };
    let member = cluster.member_name(alarm.member_id);
    let is_elsewhere = cluster
        .loopback_only()
        .any(|peer| peer.id == alarm.member_id);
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
