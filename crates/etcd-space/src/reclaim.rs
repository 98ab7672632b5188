//! Runs the steps that free space in etcd.

use super::error::{Result, SpaceError};
use super::wait::{is_interrupted_by_restart, look_when_ready};
use crate::error::{bail, problem};
use crate::member_ops::{Shrunk, move_leader, shrink};
use crate::plan::{Done, Facts, Limits, Live, Pause, Refusal, Step, caveats, refusals, steps};
use crate::safety_backup::{back_up, hold_up_backups, live_now, read_live};
use crate::target::Place;
use disk::Disk;
use etcd_client::{AlarmKind, Connection, MemberClient};
use recovery::{Console, RecoveryError, Shown, failed};
use repository::change_log::{ChangeLog, Newest};
use repository::directory::{Locked, Repository};
use std::time::{Duration, Instant};
use text::escape::size;

/// Time to wait for other clients to finish reading a snapshot.
const READ_WITHIN: Duration = Duration::from_secs(600);
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Time allowed for the local backup server to log the newest changes.
const LOGGED_WITHIN: Duration = Duration::from_secs(15);
/// Interval between progress messages while watching for a new alarm.
const TELL_EVERY: Duration = Duration::from_secs(15);
const MAX_MOVES: u32 = 5;
/// The number of retries for steps interrupted by a member restart.
const MAX_RETRIES: u32 = 5;

/// The user's options for freeing space.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    pub limits: Limits,
    /// Whether to proceed without an up-to-date backup.
    pub without_backup: bool,
    /// How long to watch for a new alarm afterward.
    pub watch_for: Duration,
}

/// Makes etcd writable again and returns its resulting space usage. After a refusal or a failed
/// step, calling this again resumes.
pub async fn free(place: &Place, options: Options, console: &dyn Console) -> Result<Facts> {
    let mut run = Run {
        place,
        options,
        console,
        done: Done {
            is_backed_up: options.without_backup,
            ..Done::default()
        },
        disk: Disk::default(),
        live: None,
        revision: None,
        lock: None,
        is_begun: false,
        moves: 0,
    };
    // This also waits for any defragmentation that an earlier run started.
    let mut facts = run.look_when_well().await?;
    run.live = live_now(place, &run.disk, &facts, console).await;
    facts.live = run.live;
    run.check(&facts)?;
    let all = steps(&facts, &run.done);
    if !all.is_empty() {
        run.confirm(&facts, &all)?;
    }
    let mut retries = 0;
    while let Some(step) = run.next(&facts) {
        if let Err(error) = run.go(&facts, step).await {
            retries += 1;
            if retries > MAX_RETRIES || !is_interrupted_by_restart(place, &error).await {
                return Err(error);
            }
            console.report("a member restarted during this step; retrying the step");
        }
        run.is_begun = true;
        facts = run.look_when_well().await?;
        run.check(&facts)?;
    }
    run.lock = None;
    run.prove(&facts, !all.is_empty()).await?;
    Ok(facts)
}

struct Run<'r> {
    place: &'r Place,
    options: Options,
    console: &'r dyn Console,
    done: Done,
    /// The disk that holds the backups.
    disk: Disk,
    live: Option<Live>,
    /// The revision to compact to, which a verified backup covers.
    revision: Option<i64>,
    /// Blocks backups on this node and concurrent runs.
    lock: Option<Locked>,
    /// Whether a step has run, which means that etcd has responded before.
    is_begun: bool,
    /// The number of leadership transfers so far.
    moves: u32,
}

impl Run<'_> {
    fn refusals(&self, facts: &Facts) -> Vec<Refusal> {
        let is_well = facts.revision.is_some() && facts.alarms.is_empty();
        match is_well && steps(facts, &self.done).is_empty() {
            true => Vec::new(),
            false => refusals(facts, &self.done, self.options.limits),
        }
    }

    fn check(&self, facts: &Facts) -> Result<()> {
        match self.refusals(facts) {
            refusals if refusals.is_empty() => Ok(()),
            refusals => Err(SpaceError::Refused(refusals)),
        }
    }

    /// Inspects the cluster once transient conditions have cleared. A member needs a moment to
    /// recover from defragmentation.
    async fn look_when_well(&self) -> Result<Facts> {
        let with_live = |facts: Facts| Facts {
            live: self.live,
            ..facts
        };
        let refusals = |facts: &Facts| self.refusals(&with_live(facts.clone()));
        let facts = look_when_ready(self.place, self.console, self.is_begun, refusals).await?;
        Ok(with_live(facts))
    }

    fn confirm(&self, facts: &Facts, all: &[Step]) -> Result<()> {
        let plan: Vec<_> = all
            .iter()
            .enumerate()
            .map(|(index, step)| [(index + 1).to_string(), step.text()])
            .collect();
        self.console.show(Shown::Plan(&plan));
        let others: Vec<_> = facts
            .serving()
            .filter(|(member, serving)| {
                let is_shrunk =
                    |step: &Step| matches!(step, Step::Defragment { id, .. } if *id == member.id);
                serving.free_disk_bytes.is_none() && all.iter().any(is_shrunk)
            })
            .map(|(member, serving)| {
                let needed = size(facts.remaining_bytes(serving));
                format!("{} needs {needed}", facts.name_of(member.id))
            })
            .collect();
        let disks = match others.is_empty() {
            true => String::new(),
            false => format!(
                "\nCannot check free disk space on remote members. Defragmentation writes a new \
                 copy of the database, so use df to confirm that each member has enough space \
                 before you continue ({}).",
                others.join(", ")
            ),
        };
        let here = facts.members.iter().find(|member| member.is_here);
        let here = here.map_or_else(String::new, |member| facts.name_of(member.id));
        let is_defragmented = |step: &Step| matches!(step, Step::Defragment { .. });
        let clients = match all.iter().any(is_defragmented) {
            true => {
                " Each member will be unavailable while it is being defragmented. Its clients \
                 will block unless they can fail over, and their leases may expire during the \
                 pause."
            }
            false => "",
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
    fn next(&self, facts: &Facts) -> Option<Step> {
        let mut steps = steps(facts, &self.done).into_iter();
        steps.next().filter(|step| *step != Step::TryWrite)
    }

    async fn go(&mut self, facts: &Facts, step: Step) -> Result<()> {
        match step {
            Step::BackUp => {
                let made = back_up(self.place, &self.disk, facts, self.console).await;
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
                self.revision = match made.is_current {
                    true => Some(reached),
                    false => facts.revision.or(Some(reached)),
                };
                let live = read_live(made.path, made.record, facts).await;
                // Assume that little is deleted from here on.
                self.live = live.map(|live| Live {
                    is_current: made.is_current,
                    is_limit: true,
                    ..live
                });
                self.done.is_backed_up = true;
                Ok(())
            }
            Step::Compact => {
                self.lock_backups().await?;
                self.compact(facts).await
            }
            Step::MoveLeader { from, to, member } => {
                self.console
                    .report(&format!("transferring leadership to {member}"));
                self.move_leader(facts, from, to).await
            }
            Step::Defragment {
                id, member, pause, ..
            } => self.defragment(facts, (id, &member), pause).await,
            // The alarm returned immediately.
            Step::ClearAlarm if self.done.is_alarm_cleared => Err(is_back().into()),
            Step::ClearAlarm => {
                let own = self.member(facts, None).await?;
                for member in facts.clearable_alarms() {
                    own.clear_no_space(member).await?;
                }
                self.done.is_alarm_cleared = true;
                self.console.report("cleared the NOSPACE alarm");
                Ok(())
            }
            Step::TryWrite => Ok(()),
        }
    }

    async fn lock_backups(&mut self) -> Result<()> {
        if self.lock.is_none() {
            self.lock = hold_up_backups(self.place, &self.disk, self.console).await?;
        }
        Ok(())
    }

    /// Connects to member `id`, or to the local member if `id` is `None`.
    async fn member(&self, facts: &Facts, id: Option<u64>) -> Result<MemberClient> {
        let connection = match id {
            None => self.place.run.connection.clone(),
            Some(id) => self.way_to(facts, id)?,
        };
        Ok(MemberClient::connect(&connection).await?)
    }

    fn way_to(&self, facts: &Facts, id: u64) -> Result<Connection> {
        let mut serving = facts.serving();
        let found = serving.find(|(member, _)| member.id == id);
        let (_, serving) =
            found.ok_or_else(|| problem!("{} is no longer responding", facts.name_of(id)))?;
        Ok(self.place.connection_to(&serving.endpoint))
    }

    async fn compact(&mut self, facts: &Facts) -> Result<()> {
        let revision = self.revision.or(facts.revision);
        let revision =
            revision.ok_or_else(|| problem!("cannot determine the current etcd revision"))?;
        // Keep the newest change: if it is a deletion, a watch that resumes there would miss it
        // (etcd-io/etcd#17780). The exception is a change to many keys, because a bulk deletion may
        // be all that frees space.
        let own = self.member(facts, None).await?;
        let revision = match own.has_several_changes(revision).await {
            Ok(true) => revision,
            _ => revision.saturating_sub(1),
        };
        self.log_changes().await;
        self.console
            .report(&format!("compacting up to revision {revision}"));
        // Each member compacts independently, and defragmenting it earlier would free nothing.
        for (member, _) in facts.serving() {
            let client = self.member(facts, Some(member.id)).await?;
            let what = format!("compaction failed on {}", facts.name_of(member.id));
            client.compact(revision).await.map_err(failed(what))?;
        }
        self.done.is_compacted = true;
        Ok(())
    }

    /// Lets the local backup server log recent changes before compaction discards them.
    async fn log_changes(&self) {
        let backups = self.place.backup_path.clone();
        let reading = move || {
            let repository = Repository::open(&backups).ok()?;
            Some(ChangeLog::of(&repository).read_now(&repository, LOGGED_WITHIN))
        };
        let read = self
            .disk
            .run("reading the most recent changes", reading)
            .await;
        let read = read.unwrap_or_else(|hangs| Some(Newest::Unknown(hangs.to_string())));
        if let Some(Newest::Unknown(problem)) = read {
            let place = match self.options.without_backup {
                true => "may be lost",
                false => "may be available only in the backup",
            };
            self.console.report(&format!(
                "warning: cannot update the change log before compacting: {problem}. Current \
                 data is not affected, but the history of the most recent changes {place}"
            ));
        }
    }

    async fn defragment(
        &mut self,
        facts: &Facts,
        (id, name): (u64, &str),
        pause: Pause,
    ) -> Result<()> {
        self.lock_backups().await?;
        if self.has_waited_for_snapshots(facts, (id, name)).await? {
            // The cluster may have changed during the wait, so inspect it again.
            return Ok(());
        }
        let client = self.member(facts, Some(id)).await?;
        let status = client.status().await?;
        let mut looked = facts.serving();
        let has_shrunk = looked.any(|(one, was)| one.id == id && status.db_bytes < was.size_bytes);
        if has_shrunk || status.leader == id && facts.members.len() > 1 {
            // Something else defragmented the member or it became the leader, so inspect again.
            return Ok(());
        }
        self.console.report(&format!(
            "defragmenting {name} (may take up to {}s)",
            pause.longest_s
        ));
        let Shrunk {
            before_bytes,
            after_bytes,
            took,
        } = shrink(&client, name).await?;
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
    async fn has_waited_for_snapshots(
        &self,
        facts: &Facts,
        (id, name): (u64, &str),
    ) -> Result<bool> {
        let endpoint = self.way_to(facts, id)?.endpoint;
        let is_here = facts.members.iter().any(|one| one.id == id && one.is_here);
        let since = Instant::now();
        let mut has_waited = false;
        loop {
            // The plan's caveats warned about members that lack this metric.
            let metrics = self.place.metrics(id, is_here, &endpoint).await;
            if metrics.open_snapshots.unwrap_or_default() == 0 {
                return Ok(has_waited);
            }
            if since.elapsed() >= READ_WITHIN {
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
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    async fn move_leader(&mut self, facts: &Facts, from: u64, to: u64) -> Result<()> {
        self.moves += 1;
        if self.moves > MAX_MOVES {
            bail!(
                "cannot defragment {}: leadership keeps returning to it after being \
                 transferred; check the other members for disk or network problems",
                facts.name_of(from)
            );
        }
        let leader = self.member(facts, Some(from)).await?;
        move_leader(&leader, from, to).await
    }

    /// Performs a test write, then watches for alarms, because the client that filled etcd may do
    /// so again.
    async fn prove(&self, facts: &Facts, was_full: bool) -> Result<()> {
        let own = self.member(facts, None).await?;
        if !own.takes_writes().await? {
            check_alarms(&own, facts).await?;
            return Err(is_back().into());
        }
        if !was_full || self.options.watch_for.is_zero() {
            return Ok(());
        }
        self.console.report(&format!(
            "etcd is accepting writes again; monitoring alarms for {}s (press Ctrl-C to stop)",
            self.options.watch_for.as_secs()
        ));
        let end = Instant::now() + self.options.watch_for;
        let mut told = Instant::now();
        loop {
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(());
            }
            tokio::time::sleep(left.min(LOOK_EVERY * 4)).await;
            // Reconnect, because etcd's auth token may have expired.
            check_alarms(&self.member(facts, None).await?, facts).await?;
            if told.elapsed() >= TELL_EVERY {
                told = Instant::now();
                self.console
                    .report(&format!("no new alarms, {}s remaining", left.as_secs()));
            }
        }
    }
}

/// Fails if etcd has raised an alarm again.
async fn check_alarms(own: &MemberClient, facts: &Facts) -> Result<()> {
    let alarms = own.alarms().await?;
    let Some(alarm) = alarms.first() else {
        return Ok(());
    };
    let member = facts.name_of(alarm.member_id);
    let is_elsewhere = facts.loopback_only().any(|one| one.id == alarm.member_id);
    let refusal = match alarm.kind {
        AlarmKind::NoSpace if is_elsewhere => Refusal::AlarmElsewhere { member },
        AlarmKind::NoSpace => return Err(is_back().into()),
        AlarmKind::Corrupt => Refusal::Corrupt { member },
        AlarmKind::Other(kind) => bail!("member {member} has raised an alarm of type {kind}"),
    };
    Err(SpaceError::Refused(vec![refusal]))
}

fn is_back() -> RecoveryError {
    problem!(
        "etcd has exceeded its quota again, probably because a client is writing heavily. \
         Identify the client with `etcd-lifeboat top`, stop it, and try again"
    )
}
