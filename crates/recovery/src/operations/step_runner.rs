//! Executes the steps of a journal. Every step is idempotent.

use crate::console::{Console, ConsoleMessage};
use crate::control_plane::{MemberDirs, processes, systemd_units};
use crate::error::{RecoveryError, Result, bail, error_context, problem};
use crate::inspect::node_and_peers::{best_backup, survey_with};
use crate::inspect::{component_logs, etcd_binary, recovery_options};
use crate::journal::{Journal, OperationStep, RecoveryOperation, StoppedComponent};
use crate::local_node::LocalNode;
use crate::new_machine::old_cluster_probe::check_is_gone;
use crate::operations::new_machine_steps;
use crate::operations::new_member_plan::plan_new_member;
use crate::preflight::checks::{check_other_members, without_reassurance};
use crate::preflight::restore_diff::RestoreImpact;
use etcd_client::MemberClient;
use etcd_file::membership::StoredMember;
use host::api_server_health;
use host::host_root::HostRoot;
use jiff::Timestamp;
use platform::control_plane::{ComponentLauncher, ControlPlaneComponent, InstalledComponent};
use restore::{
    DB_FILE, RestoreError, RestoreSource, StoppedMemberState, SurvivingMemberData, is_locked,
    restore, restored_cluster_id,
};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use text::escape::counted;
use text::shell::ShellCommand;

/// How long the kubelet or systemd gets to stop the components. A pod's grace period is 30 s. A
/// kubelet that has never reached an API server stops no pods.
const SUPERVISOR_STOP_TIMEOUT: Duration = Duration::from_secs(45);
/// How long all processes must stay gone before the kubelet is trusted not to restart them.
const SETTLE_PERIOD: Duration = Duration::from_secs(5);
const SIGTERM_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// How long a component gets to start and respond.
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// Returns the start timeout, which tests can override in debug builds.
fn start_timeout() -> Duration {
    #[cfg(debug_assertions)]
    if let Ok(seconds) = std::env::var("LIFEBOAT_TEST_STARTS_WITHIN_S") {
        return Duration::from_secs(seconds.parse().unwrap_or(1));
    }
    START_TIMEOUT
}

/// A responsive kubelet starts a static pod within this time.
const KUBELET_REACTION_TIMEOUT: Duration = Duration::from_secs(30);
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(5);
/// How long to wait for the other members of a multi-member restore.
const PEER_START_TIMEOUT: Duration = Duration::from_secs(3600);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The file that lists all changes, stored with the old member's data.
const CHANGES_FILE: &str = "changes.json";

pub(super) struct OperationRunner<'n> {
    pub(super) node: &'n LocalNode,
    pub(super) journal: Journal,
    pub(super) console: &'n dyn Console,
}

impl<'n> OperationRunner<'n> {
    pub(super) fn new(node: &'n LocalNode, journal: Journal, console: &'n dyn Console) -> Self {
        OperationRunner {
            node,
            journal,
            console,
        }
    }

    /// Runs steps until the operation finishes or has to wait for the user.
    pub(super) async fn run_steps(&mut self) -> Result<()> {
        self.run_steps_before(OperationStep::Continue).await
    }

    /// Runs the steps up to the API server's, and starts it without waiting for it.
    pub(super) async fn run_etcd_steps(&mut self) -> Result<()> {
        self.run_steps_before(OperationStep::StartApiServer).await?;
        self.start(ControlPlaneComponent::KubeApiserver)
    }

    async fn run_steps_before(&mut self, end: OperationStep) -> Result<()> {
        while self.journal.next < end {
            self.run_next_step().await?;
            self.journal.next = self.journal.following_step();
            self.node.journal_file.write(&self.journal)?;
        }
        Ok(())
    }

    async fn run_next_step(&mut self) -> Result<()> {
        match self.journal.next {
            OperationStep::Build => self.build(),
            // Nothing is running yet, so the components only have to be kept from starting.
            OperationStep::Stop if self.journal.began_on_blank_machine() => {
                let mut all = self.journal.stopped.iter();
                Ok(all.try_for_each(|part| self.node.manager.stop(&part.started_by))?)
            }
            OperationStep::Stop => {
                self.recheck_peers().await?;
                self.stop().await
            }
            OperationStep::MoveAside if self.journal.has_abandoned_member => {
                if let Some(path) = self.dirs().abandon()? {
                    self.console.report(&format!(
                        "moved the etcd data left by the abandoned operation to {}; delete it \
                         when you no longer need it",
                        path.display()
                    ));
                }
                Ok(())
            }
            OperationStep::MoveAside => {
                if self.dirs().has_member() {
                    self.console.report("moving the existing etcd data aside");
                }
                Ok(self.dirs().move_aside()?)
            }
            OperationStep::Compare => self.compare(),
            OperationStep::Rebuild => self.rebuild(),
            OperationStep::Place => Ok(self.dirs().move_new_into_place()?),
            OperationStep::AddMember => self.add_member().await,
            OperationStep::StartEtcd => self.start_etcd().await,
            OperationStep::Promote => self.promote().await,
            OperationStep::StartApiServer => {
                new_machine_steps::forget_old_api_servers(self.node, &self.journal).await?;
                self.start_api_server().await?;
                new_machine_steps::update_objects(self.node, &self.journal, self.console).await
            }
            OperationStep::Continue => self.start_controllers(),
            OperationStep::Done => Ok(()),
        }
    }

    /// Rechecks the peers. Another node may have been restored during a prompt or a power outage.
    pub(super) async fn recheck_peers(&self) -> Result<()> {
        if !self.journal.operation.is_restore() {
            return Ok(());
        }
        let mut checked = self.journal.new_machine.as_ref().map_or(Ok(()), |machine| {
            let may_run =
                self.journal.next == OperationStep::StartEtcd && self.node.etcd_can_start();
            check_is_gone(machine, &HostRoot(Path::new("/")), may_run).map(drop)
        });
        if checked.is_ok() && !self.journal.began_on_blank_machine() {
            let survey = survey_with(self.node, &self.members_of_old_cluster()).await;
            checked = check_other_members(&survey, &self.journal);
        }
        checked.map_err(|error| {
            problem!(
                "cannot continue the restore: {}\nTo abandon the restore, run \
                 `etcd-lifeboat cluster-restore --rollback`",
                without_reassurance(&error)
            )
        })
    }

    /// Returns the members recorded in the old data and the backup. The new member knows none of
    /// them.
    fn members_of_old_cluster(&self) -> Vec<StoredMember> {
        let dirs = match self.journal.from_earlier.as_deref() {
            Some(earlier) => self.node.dirs(earlier),
            None => self.dirs(),
        };
        let old =
            StoppedMemberState::salvage(&dirs.old_data_dir(), dirs.old_wal_dir().as_deref()).ok();
        let mut members = old
            .and_then(|(old, _)| old.facts.membership)
            .map_or_else(Vec::new, |membership| membership.members);
        let Some(backup) = self.journal.backup.as_deref() else {
            return members;
        };
        match RestoreSource::open(Path::new(backup)).and_then(|backup| backup.members()) {
            Ok(of_backup) => members.extend(of_backup),
            // Not fatal: the new member has already been built from the backup.
            Err(error) => self.console.warn(&format!(
                "cannot read the member list from the backup: {error}"
            )),
        }
        members
    }

    /// Checks that the data directory holds the expected member. Any other would start another
    /// cluster.
    fn check_data_dir(&self) -> Result<()> {
        let data_dir = self.node.data_dir();
        let found = restored_cluster_id(data_dir);
        match self.journal.operation {
            operation if operation.is_restore() && found == self.journal.cluster_id => Ok(()),
            RecoveryOperation::Join if !self.dirs().has_member() => Ok(()),
            _ => bail!(
                "refusing to start etcd: {}/member was modified during the {} operation and may \
                 contain the wrong data. To abandon the operation, run `etcd-lifeboat \
                 cluster-restore --rollback`",
                data_dir.display(),
                self.journal.operation.name()
            ),
        }
    }

    pub(super) fn dirs(&self) -> MemberDirs {
        self.node.dirs(&self.journal.work_dir_name())
    }

    fn build(&mut self) -> Result<()> {
        self.console
            .report("building and verifying the new data directory (nothing has been stopped yet)");
        let dirs = self.dirs();
        // Discard the output of a run that was interrupted before it updated the journal.
        dirs.discard_new(false)?;
        let source = self.journal.backup.clone().unwrap_or_default();
        self.build_from(Path::new(&source), false)
    }

    fn build_from(&mut self, source: &Path, is_raw: bool) -> Result<()> {
        let plan = plan_new_member(self.node, &self.journal, source, is_raw)?;
        let monitor = self.console.progress();
        restore(&plan, Timestamp::now(), &*monitor)?;
        monitor.finish();
        self.dirs().apply_owner_and_label()?;
        self.journal.revision = Some(plan.revision());
        self.journal.cluster_id = Some(format!("{:x}", plan.cluster_id));
        Ok(())
    }

    /// Builds the new member from the old one, which has been stopped.
    fn rebuild(&mut self) -> Result<()> {
        let dirs = self.dirs();
        dirs.discard_new(false)?;
        let earlier = self.journal.from_earlier.as_deref();
        let from = earlier.map_or_else(|| dirs.clone(), |work_dir| self.node.dirs(work_dir));
        let database = self.recover_database(&from).map_err(|error| {
            problem!(
                "cannot restore from this node's previous data: {error}\nRun `etcd-lifeboat \
                 cluster-restore --rollback`, then run `etcd-lifeboat cluster-restore` to \
                 see the remaining recovery options"
            )
        })?;
        self.build_from(&database, true)?;
        self.console.report(&format!(
            "built and verified the new data directory; the cluster will start at revision {}",
            self.journal.revision.unwrap_or_default()
        ));
        Ok(dirs.discard_replay()?)
    }

    /// Returns a database with all of the old member's data that the plan promised.
    fn recover_database(&self, from: &MemberDirs) -> Result<PathBuf> {
        self.console.report("recovering this node's etcd data");
        let (dirs, monitor) = (self.dirs(), self.console.progress());
        let checks = recovery_options::source_check_options(self.node, Some(&self.journal));
        let (data_dir, wal_dir) = (from.old_data_dir(), from.old_wal_dir());
        let survivor = SurvivingMemberData::open(&data_dir, wal_dir.as_deref(), checks, &*monitor)?;
        let (database, revision) = if self.journal.database_only {
            (survivor.database().into(), survivor.revision)
        } else {
            let etcd = || {
                let provided = etcd_binary::locate_or_extract(self.node, &dirs.saved_etcd_binary());
                provided.map_err(RestoreError::not_replayed)
            };
            let replayed = survivor.replay_wal_tail(&dirs.replay_dir(), &etcd, &*monitor)?;
            (replayed.db, replayed.revision)
        };
        monitor.finish();
        // Earlier versions recorded no recovery point, and promised at least the best backup.
        let of_backup = || Some(best_backup(self.node)?.0.revision);
        let promised = match (self.journal.recovery_point, &self.journal.from_earlier) {
            (None, None) => of_backup(),
            (planned, _) => planned,
        };
        match promised.filter(|promised| revision < *promised) {
            Some(promised) => {
                bail!("recovered data ends at revision {revision}, expected at least {promised}")
            }
            None => Ok(database),
        }
    }

    /// Returns whether an earlier fence operation has left nothing to stop or to wait for.
    fn is_still_fenced(&self) -> bool {
        let is_stopped = |stopped: &StoppedComponent| {
            !self.node.manager.can_start(&stopped.started_by) && !self.is_running(stopped)
        };
        self.journal.was_stood_down
            && self.journal.operation != RecoveryOperation::StandDown
            && self.journal.stopped.iter().all(is_stopped)
            && !is_locked(self.node.data_dir())
    }

    async fn stop(&self) -> Result<()> {
        if self.is_still_fenced() {
            return Ok(());
        }
        // Save the binary in case this node's disk is restored, even after an abandoned restore.
        if self.journal.operation != RecoveryOperation::Join {
            etcd_binary::save_if_running(self.node, &self.dirs(), self.console);
        }
        let has_kubelet = processes::is_kubelet_running();
        let has_pods = self.journal.stopped.iter().any(is_pod);
        if has_pods && !has_kubelet {
            self.console.report(
                "the kubelet is not running on this node; sending SIGTERM directly to the \
                 control-plane processes",
            );
        }
        for stopped in self.journal.stopped.iter().rev() {
            self.console
                .report(&format!("stopping {}", stopped.component.name()));
            self.node.manager.stop(&stopped.started_by)?;
        }
        self.wait_until_gone(has_kubelet).await
    }

    async fn wait_until_gone(&self, has_kubelet: bool) -> Result<()> {
        let has_units = !self.journal.stopped.iter().all(is_pod);
        // The kubelet and systemd stop processes themselves.
        let waits = has_kubelet || has_units;
        let (supervisor_timeout, settle_period) = match (waits, has_kubelet) {
            (true, true) => (SUPERVISOR_STOP_TIMEOUT, SETTLE_PERIOD),
            (true, false) => (SUPERVISOR_STOP_TIMEOUT, Duration::ZERO),
            (false, _) => (Duration::ZERO, Duration::ZERO),
        };
        let started = Instant::now();
        let mut gone_since = None;
        let mut signals = 0;
        let mut is_reported = !waits;
        loop {
            let component = self.journal.stopped.iter();
            let running: Vec<_> = component
                .filter(|stopped| self.is_running(stopped))
                .collect();
            let is_locked = is_locked(self.node.data_dir());
            let waited = started.elapsed();
            let due = supervisor_timeout + SIGTERM_GRACE_PERIOD * signals;
            if running.is_empty() && !is_locked {
                // The kubelet may restart a container before it notices that the manifest is gone.
                let since = *gone_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= settle_period {
                    return Ok(());
                }
            } else if let [only] = running.as_slice()
                && only.component == ControlPlaneComponent::KubeApiserver
                && !is_locked
            {
                // The API server waits for watches to end, but can finish nothing without etcd.
                self.terminate(only, true)?;
            } else if !is_reported && waited >= WAIT_NOTICE_DELAY {
                self.console
                    .report("waiting up to 2 minutes for the components to stop");
                is_reported = true;
            } else if waited >= due && signals < 2 {
                for stopped in &running {
                    let name = stopped.component.name();
                    if waits {
                        let seconds = waited.as_secs();
                        self.console.report(&format!(
                            "{name} is still running after {seconds}s; terminating it"
                        ));
                    }
                    self.terminate(stopped, signals > 0)?;
                }
                if signals == 0 && has_kubelet && running.iter().any(|component| is_pod(component))
                {
                    self.restart_kubelet();
                }
                gone_since = None;
                signals += 1;
            } else if waited >= due {
                let names: Vec<_> = running
                    .iter()
                    .map(|component| component.component.name())
                    .collect();
                let names = if names.is_empty() {
                    "the process that has the database open".into()
                } else {
                    names.join(", ")
                };
                bail!(
                    "cannot stop {names}; the disk may be hung. Stop the remaining processes \
                     manually, then run `etcd-lifeboat cluster-restore --resume` or `--rollback`"
                );
            } else {
                gone_since = None;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Compares the old member's data, which no longer changes, with the backup.
    fn compare(&self) -> Result<()> {
        let dirs = self.dirs();
        if !dirs.is_old_moved_aside() {
            return Ok(());
        }
        let (old_dir, old_wal) = (dirs.old_data_dir(), dirs.old_wal_dir());
        let revision = self.journal.revision;
        match StoppedMemberState::read(&old_dir, old_wal.as_deref()) {
            Ok(old) if revision.is_some_and(|begin| begin <= old.revision) => {
                bail!(
                    "cannot continue the restore because clients watching etcd would miss \
                     updates. Clients may have seen revisions up to {}, but the restored cluster \
                     would start at revision {}. Run `etcd-lifeboat cluster-restore --rollback`, \
                     then retry the restore to recalculate the revision bump",
                    old.revision,
                    revision.unwrap_or_default()
                )
            }
            Ok(_) => {}
            Err(error) => {
                self.console.warn(&format!(
                    "cannot compare this node's previous data with the restored data: {}",
                    error.cause()
                ));
                return Ok(());
            }
        }
        let backup = match self.journal.later {
            None => self.journal.backup.clone().unwrap_or_default().into(),
            // Only the new member has the changes from the change log.
            Some(_) => dirs.new_data_dir().join(DB_FILE),
        };
        let path = old_dir.join(CHANGES_FILE);
        let monitor = self.console.progress();
        let old_wal = old_wal.as_deref();
        match RestoreImpact::compute(
            self.node.name(),
            &old_dir,
            old_wal,
            (&backup, self.journal.later.map(|later| later.revision)),
            Some(&path),
            &*monitor,
        ) {
            Ok(changes) if !changes.is_later_state => self.console.report(
                "this node's previous data is older than the restored data, or was reset, so it \
                 does not show what the restore has lost",
            ),
            Ok(changes) => {
                self.console
                    .show(ConsoleMessage::Concerns(&changes.concerns));
                self.console.report(&format!(
                    "wrote the full list of changes to {}",
                    path.display()
                ));
            }
            Err(error) => self.console.warn(&format!(
                "cannot determine which objects will change: {error}"
            )),
        }
        Ok(())
    }

    async fn start_etcd(&self) -> Result<()> {
        self.recheck_peers().await?;
        // A joining member has a data directory once it has started, so check only before that.
        if !self.node.etcd_can_start() {
            self.check_data_dir()?;
        }
        self.console.report("starting etcd");
        self.start(ControlPlaneComponent::Etcd)?;
        new_machine_steps::start_supervisors(&self.journal)?;
        let member = self.node.local_connection();
        let started = Instant::now();
        let mut is_reported = false;
        let mut stopped = self.journal.stopped.iter();
        let is_pod =
            stopped.any(|entry| entry.component == ControlPlaneComponent::Etcd && is_pod(entry));
        let mut has_kubelet = is_pod && processes::is_kubelet_running();
        loop {
            let last_problem = match MemberClient::connect(&member).await {
                Err(error) if error.is_wrong_password() => bail!(
                    "etcd is running but rejected the username or password; retry with \
                     `etcd-lifeboat cluster-restore --resume --user root`"
                ),
                Err(error) => error.to_string(),
                Ok(client) => match self.serving_problem(&client).await {
                    Ok(None) => return Ok(()),
                    Ok(Some(problem)) => problem,
                    Err(RecoveryError::Member(error)) if error.needs_user() => bail!(
                        "etcd is running but requires authentication; retry with `etcd-lifeboat \
                         cluster-restore --resume --user root`"
                    ),
                    Err(error) => format!("{error}"),
                },
            };
            let is_running = || {
                self.node
                    .etcd_processes()
                    .is_ok_and(|entry| !entry.is_empty())
            };
            if has_kubelet && started.elapsed() > KUBELET_REACTION_TIMEOUT && !is_running() {
                has_kubelet = false;
                self.restart_kubelet();
            }
            // etcd responds only once a majority of the members is up.
            let waits_for_others = self.journal.together.is_some() && is_running();
            let timeout = if waits_for_others {
                PEER_START_TIMEOUT
            } else {
                start_timeout()
            };
            if waits_for_others && !is_reported && started.elapsed() > WAIT_NOTICE_DELAY {
                is_reported = true;
                self.console.report(
                    "waiting for a majority of members to be restored; on each of the other \
                     nodes, run the command shown in the restore plan",
                );
            }
            if !is_reported && started.elapsed() > KUBELET_REACTION_TIMEOUT {
                is_reported = true;
                let hint = log_hint(self.node.etcd_component().ok());
                self.console
                    .report(&format!("still waiting for etcd: {last_problem}. {hint}"));
            }
            if started.elapsed() > timeout {
                let etcd = self.node.etcd_component().ok();
                let fallback_hint = match self.journal.operation {
                    RecoveryOperation::Join => {
                        "To abandon the join and leave this node's control plane \
                         stopped, run `etcd-lifeboat cluster-restore --rollback`"
                    }
                    _ => {
                        "If the restored data is unusable, run `etcd-lifeboat \
                         cluster-restore --rollback` and start a new restore"
                    }
                };
                return Err(start_timeout_error(
                    etcd,
                    timeout,
                    &last_problem,
                    fallback_hint,
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns why the local member is not serving, or `None` if it is.
    async fn serving_problem(&self, client: &MemberClient) -> Result<Option<String>> {
        let status = client.status().await?;
        let cluster_id = format!("{:x}", status.cluster_id);
        if let Some(expected) = &self.journal.cluster_id
            && *expected != cluster_id
        {
            bail!("cluster ID mismatch: etcd reports {cluster_id}, expected {expected}");
        }
        if self.journal.operation == RecoveryOperation::Join {
            return Ok(None);
        }
        let Some(revision) = client.linearizable_revision().await? else {
            return Ok(Some("no quorum yet".into()));
        };
        let members: Vec<_> = client.members().await?.iter().map(|peer| peer.id).collect();
        let removed = client.disarm_orphaned_alarms(&members).await?;
        if removed > 0 {
            self.console.report(&format!(
                "cleared {} raised by former members",
                counted(removed, "alarm")
            ));
        }
        self.console.report(&format!(
            "etcd is serving cluster {cluster_id} at revision {revision}"
        ));
        Ok(None)
    }

    async fn start_api_server(&self) -> Result<()> {
        let Some(connection) = self.node.api_server_connection() else {
            return Ok(());
        };
        self.console.report("starting the API server");
        self.start(ControlPlaneComponent::KubeApiserver)?;
        let started = Instant::now();
        loop {
            let last_problem = match api_server_health::check_readiness(&connection).await {
                Ok(None) => {
                    self.console.report("the API server is ready");
                    return Ok(());
                }
                // The API server is up, but this client is not authorized.
                Ok(Some(401 | 403)) => {
                    self.console.report("the API server is responding");
                    return Ok(());
                }
                Ok(Some(status)) => format!("/readyz returned HTTP {status}"),
                Err(error) => error.to_string(),
            };
            if started.elapsed() > start_timeout() {
                let fallback_hint = "If the restored data is unusable, fence this node with \
                     `etcd-lifeboat cluster-restore --stand-down` and start a new restore";
                return Err(start_timeout_error(
                    self.node.api_server_component(),
                    start_timeout(),
                    &last_problem,
                    fallback_hint,
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn start_controllers(&self) -> Result<()> {
        self.start(ControlPlaneComponent::KubeControllerManager)?;
        self.start(ControlPlaneComponent::KubeScheduler)
    }

    fn start(&self, component: ControlPlaneComponent) -> Result<()> {
        let mut stopped = self.journal.stopped.iter();
        match stopped.find(|stopped| stopped.component == component) {
            Some(stopped) => Ok(self.node.manager.start(&stopped.started_by)?),
            None => Ok(()),
        }
    }

    fn restart_kubelet(&self) {
        // This fails where systemd does not manage the kubelet.
        if systemd_units::restart_kubelet().is_ok() {
            self.console.report(
                "restarted the kubelet to apply the manifest change (it ignores static pod \
                 changes until it has connected to an API server)",
            );
        }
    }

    fn is_running(&self, stopped: &StoppedComponent) -> bool {
        let manager = &self.node.manager;
        let listed = manager.processes(&stopped.started_by, &stopped.command);
        // Assume that it is running if processes cannot be listed.
        listed.map_or(true, |pids| !pids.is_empty())
    }

    fn terminate(&self, stopped: &StoppedComponent, force: bool) -> Result<()> {
        let (manager, name) = (&self.node.manager, stopped.component.name());
        let result = manager.terminate(&stopped.started_by, &stopped.command, force);
        result.map_err(error_context(format!("cannot stop {name}")))
    }
}

/// Builds the error for a start timeout. `fallback_hint` says what to do if the component never
/// serves.
fn start_timeout_error(
    instance: Option<&InstalledComponent>,
    timeout: Duration,
    problem: &str,
    fallback_hint: &str,
) -> RecoveryError {
    let name = instance.map_or("the component", |instance| instance.component.name());
    let log_hint = log_hint(instance);
    let cause = instance.and_then(component_logs::last_fatal_error);
    let cause = cause.map_or_else(String::new, |cause| format!(" Last fatal error: {cause}."));
    problem!(
        "{name} is still not ready after {}s: {problem}.{cause}\n{log_hint}\nAfter fixing the \
         problem, run `etcd-lifeboat cluster-restore --resume`.\n{fallback_hint}",
        timeout.as_secs()
    )
}

fn log_hint(instance: Option<&InstalledComponent>) -> String {
    let name = instance.map_or("", |instance| instance.component.name());
    match instance.map(|instance| &instance.started_by) {
        Some(ComponentLauncher::Unit(unit)) => format!(
            "Check the logs: {}",
            ShellCommand::new("journalctl").option("-u", unit)
        ),
        _ if processes::is_kubelet_running() => {
            let logs = ShellCommand::new("crictl logs $(crictl ps -a")
                .option("--name", name)
                .flag("-q | head -1)");
            format!("Check the logs: {logs}")
        }
        _ => "The kubelet is not running on this node; start it with `systemctl start kubelet`"
            .into(),
    }
}

fn is_pod(stopped: &StoppedComponent) -> bool {
    matches!(stopped.started_by, ComponentLauncher::Manifest(_))
}
