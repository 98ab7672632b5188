//! Plans a restore, asks for confirmation, and starts it. Everything that can be checked without
//! stopping etcd is checked before the confirmation.

use crate::console::{Console, ConsoleMessage};
use crate::diagnosis::PeerState;
use crate::error::{Result, bail, error_context, problem};
use crate::inspect::node_and_peers::{NodeSurvey, resolve_backup, survey, survey_with};
use crate::inspect::recovery_options;
use crate::journal::plan::RollForwardTarget;
use crate::journal::{Journal, RecoveryOperation};
use crate::local_node::LocalNode;
use crate::operations::join_and_resume::{new_journal, run_operation};
use crate::operations::new_member_plan::plan_new_member;
use crate::preflight::checks::{
    check_backup, check_certificates, check_disk, check_node, check_not_already_member,
    check_peers, check_space_for_member,
};
use crate::preflight::data_loss;
use crate::restore_request::{ClusterRestoreOptions, RestoreFrom};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use restore::recovery_options::ranking::{
    RecoveryOption, RecoveryOptionVerdict, best_recovery_option,
};
use restore::{BackupSource, Caveat};
use restore::{
    RecoveryOptions, ResolvedRecoveryPoint, RestorePlan, RestoreRefusal, point_in_time_caveats,
};
use std::path::Path;
use text::escape::{one_line, size};
use text::shell::ShellCommand;

const NOTHING_TO_RESTORE: &str = "cannot restore: no usable backup or etcd data found on this node; no \
                         changes were made. Copy a backup to this node, or run `etcd-lifeboat \
                         cluster-restore` on the other nodes to find one with usable data";

struct RestorePlanner<'p> {
    node: LocalNode,
    journal: Journal,
    dry_run: bool,
    console: &'p dyn Console,
}

enum BackupChoice {
    Named(Box<ResolvedRecoveryPoint>),
    /// Holds the table rows and the time of the validated recovery option.
    Newest(Vec<[String; 2]>, Option<Timestamp>),
}

/// Restores this node, up to the point at which the administrator has to look at the cluster.
pub async fn restore(
    node: LocalNode,
    options: ClusterRestoreOptions,
    console: &dyn Console,
) -> Result<()> {
    check_node(&node)?;
    let journal = Journal {
        without: options.without,
        together: options.together,
        skip_hash_check: options.skip_hash_check,
        allow_corrupt_alarm: options.allow_corrupt_alarm,
        ..new_journal(&node, RecoveryOperation::Restore)?
    };
    let planner = RestorePlanner {
        node,
        journal,
        dry_run: options.dry_run,
        console,
    };
    match options.from {
        RestoreFrom::Backup(..) => planner.restore_named(&options.from).await,
        RestoreFrom::LocalDisk => planner.restore_this_disk().await,
        RestoreFrom::Newest => planner.restore_newest().await,
    }
}

impl RestorePlanner<'_> {
    async fn restore_named(mut self, from: &RestoreFrom) -> Result<()> {
        let resolved = resolve_backup(&self.node, from, self.console)?;
        self.journal.later = RollForwardTarget::from_resolved(&resolved);
        let backup = resolved.backup.clone();
        self.restore_from_backup(&backup, BackupChoice::Named(Box::new(resolved)))
            .await
    }

    async fn restore_newest(mut self) -> Result<()> {
        let survey = survey(&self.node).await;
        check_peers(&survey, &self.journal)?;
        let latest = survey.facts.backup.as_ref();
        let from = RestoreFrom::Backup(BackupSource::Latest, None);
        let latest = latest.map(|_| resolve_backup(&self.node, &from, self.console));
        let latest = latest.transpose()?.map(|resolved| resolved.backup);
        let options =
            self.find_options(latest.as_ref().and_then(|path| path.file_name()?.to_str()));
        let chosen =
            best_recovery_option(&options.all).ok_or_else(|| problem!("{NOTHING_TO_RESTORE}"))?;
        let Some(backup) = chosen.source.backup() else {
            return self
                .restore_from_member(&survey, chosen, options.rows(chosen))
                .await;
        };
        self.journal.later = RollForwardTarget::from_option(chosen);
        let mut rows = options.rows(chosen);
        if options.all.iter().any(is_from_disk) {
            let text = "changes that exist only in this node's data directory will not be \
                        restored, but the directory will be kept";
            rows.push(["note".into(), text.into()]);
        }
        let backup = self.node.backup_path.join(backup);
        self.restore_from_backup(&backup, BackupChoice::Newest(rows, chosen.time))
            .await
    }

    async fn restore_this_disk(self) -> Result<()> {
        if !self.node.can_restore_disk() {
            bail!(
                "cannot restore from this node's disk: this platform has no standalone etcd \
                 binary to replay the WAL; no changes were made. Restore a backup instead"
            );
        }
        let survey = survey(&self.node).await;
        check_peers(&survey, &self.journal)?;
        let latest = survey.facts.backup.as_ref();
        let options = self.find_options(latest.map(|backup| backup.name.as_str()));
        let chosen = best_disk_option(&self.node, &options)?;
        let mut rows = options.rows(chosen);
        if let Some(best) =
            best_recovery_option(&options.all).filter(|best| best.rank() > chosen.rank())
        {
            let (point, source) = (best.recovery_point(), &best.source);
            let text = format!("--newest would restore from {source} instead ({point})");
            rows.push(["warning".into(), text]);
        }
        self.restore_from_member(&survey, chosen, rows).await
    }

    fn find_options(&self, latest: Option<&str>) -> RecoveryOptions {
        let (node, console) = (&self.node, self.console);
        let checks = recovery_options::source_check_options(node, Some(&self.journal));
        let options =
            recovery_options::find(node, latest, Some(node.old_data_dirs()), checks, console);
        console.show(ConsoleMessage::Options(&options.all));
        options
    }

    async fn restore_from_member(
        mut self,
        survey: &NodeSurvey,
        option: &RecoveryOption,
        mut rows: Vec<[String; 2]>,
    ) -> Result<()> {
        let node = &self.node;
        self.journal.switch_to_disk_restore(option);
        let mut warnings = check_certificates(node, Timestamp::now())?;
        warnings.extend(check_disk(node, &option.source)?);
        rows.insert(0, ["node".into(), node.name().into()]);
        rows.push(old_member_row(node, &self.journal));
        rows.extend(peer_rows(survey, &self.journal));
        rows.extend(warnings.iter().map(|text| warning_row(text)));
        self.console.show(ConsoleMessage::Plan(&rows));
        let cluster = "a new single-member cluster will start from the data on this node's disk. \
             The previous data directory will be retained.";
        self.confirm_and_run(survey, cluster).await
    }

    async fn restore_from_backup(mut self, backup: &Path, choice: BackupChoice) -> Result<()> {
        let (node, journal, console) = (&self.node, &mut self.journal, self.console);
        let backup =
            std::path::absolute(backup).map_err(error_context("cannot find the backup"))?;
        let text = backup.to_str();
        let text = text.ok_or_else(|| problem!("the backup path is not valid UTF-8"))?;
        journal.backup = Some(text.into());
        let plan = plan_new_member(node, journal, &backup, false)?;
        if let (Some(together), Some(id)) = (&mut journal.together, &plan.restore_id) {
            together.restore_id = id.as_str().into();
            together.revision = Some(plan.revision());
            journal.cluster_id = Some(format!("{:x}", plan.cluster_id));
        }
        let survey = survey_with(node, &plan.source().members()?).await;
        check_peers(&survey, journal)?;
        if journal.together.is_some() {
            check_not_already_member(node, &survey, plan.cluster_id).await?;
        }
        let warnings = check_new_member(node, &survey, &plan, journal).await?;
        let mut rows = plan_rows(node, &survey, &plan, journal, &warnings, self.dry_run);
        let at = match choice {
            BackupChoice::Newest(chosen, at) => {
                rows.splice(1..1, chosen);
                at
            }
            BackupChoice::Named(resolved) => {
                let monitor = console.progress();
                plan.verify_source(&*monitor)?;
                let caveats = point_in_time_caveats(plan.source(), &*monitor)?;
                monitor.finish();
                let mut point = resolved.rows(&TimeZone::system());
                point.extend(resolved.caveats.iter().chain(&caveats).map(Caveat::row));
                rows.splice(1..1, point);
                resolved.at
            }
        };
        console.show(ConsoleMessage::Plan(&rows));
        let disk = &survey.facts.disk;
        data_loss::show(node, disk, plan.source(), at, self.dry_run, console);
        let cluster = match journal.together {
            None => "a new single-member cluster will start from the backup.",
            Some(_) => {
                "a new cluster will start from the backup once a majority of the nodes in \
                 --members have been restored."
            }
        };
        self.confirm_and_run(&survey, cluster).await
    }

    async fn confirm_and_run(mut self, survey: &NodeSurvey, cluster: &str) -> Result<()> {
        if self.dry_run {
            return Ok(());
        }
        self.console.confirm(
            self.node.name(),
            &format!(
                "{}This node's control plane will be stopped, and {cluster}{}",
                split_brain_warning(survey),
                external_api_server_warning(&self.node)
            ),
        )?;
        self.node.lock()?;
        self.node.journal_file.write(&self.journal)?;
        run_operation(&self.node, self.journal, self.console).await
    }
}

/// Checks that the node can run the member that `plan` builds from a backup. Returns warnings.
pub(super) async fn check_new_member(
    node: &LocalNode,
    survey: &NodeSurvey,
    plan: &RestorePlan,
    journal: &Journal,
) -> Result<Vec<String>> {
    if let Some(refusal) = RestoreRefusal::downgrade(&plan.facts) {
        bail!(
            "cannot restore this backup: {refusal}; no changes were made. Use a backup taken \
             before the downgrade started or after it finished"
        );
    }
    check_space_for_member(node, plan.needed_bytes)?;
    check_backup(node, survey, plan.source(), journal, Timestamp::now()).await
}

fn is_from_disk(option: &RecoveryOption) -> bool {
    option.source.backup().is_none()
}

/// Returns the best option that uses the member's own data. Data that has diverged from the backups
/// is eligible too, because the user asked for this disk.
fn best_disk_option<'o>(
    node: &LocalNode,
    options: &'o RecoveryOptions,
) -> Result<&'o RecoveryOption> {
    let from_disk = || options.all.iter().filter(|option| is_from_disk(option));
    let usable = from_disk().filter(|option| {
        option.is_valid() || matches!(option.verdict, RecoveryOptionVerdict::Diverged(_))
    });
    if let Some(chosen) = usable.max_by_key(|option| (option.is_valid(), option.rank())) {
        return Ok(chosen);
    }
    let problem = match from_disk().next_back().map(|option| &option.verdict) {
        None => format!("{} contains no etcd data", node.old_data_dirs().0.display()),
        Some(RecoveryOptionVerdict::Rejected(reason)) => reason.to_string(),
        Some(_) => "a verified backup has newer data".into(),
    };
    match best_recovery_option(&options.all) {
        Some(_) => bail!(
            "cannot restore from this node's disk: {problem}; no changes were made. To restore \
             the most recent usable data, use --newest instead of --from-this-disk"
        ),
        None => bail!("cannot restore from this node's disk: {problem}; no changes were made"),
    }
}

/// Returns a split-brain warning if the unreachable members could form a quorum.
fn split_brain_warning(survey: &NodeSurvey) -> String {
    let peers = &survey.facts.peers;
    let silent = peers
        .iter()
        .filter(|peer| peer.state == PeerState::Unreachable);
    let silent: Vec<_> = silent.map(|peer| peer.name.as_str()).collect();
    let members = peers.len() + 1;
    if silent.len() > members / 2 {
        format!(
            "Members {} are not responding, but they can form a quorum without this node. If they \
             are still running behind a network partition, this restore will create a second \
             cluster (split brain). Data written to one of the two clusters will then be lost. ",
            silent.join(", ")
        )
    } else {
        String::new()
    }
}

/// Returns a warning for a dedicated etcd node, where nothing waits for `--continue`.
pub(super) fn external_api_server_warning(node: &LocalNode) -> &'static str {
    match node.api_server_component() {
        Some(_) => "",
        None => {
            " This node does not run an API server. API servers on other machines will \
             reconnect as soon as etcd is up, and controllers will immediately act on the \
             restored data. If you want to inspect the data first, stop the API servers and \
             controllers now. After the restore, restart all API servers to clear their caches."
        }
    }
}

pub(super) fn backup_rows(
    node: &LocalNode,
    plan: &RestorePlan,
    journal: &Journal,
) -> Vec<[String; 2]> {
    let source = plan.source();
    let (backup, completed) = match (&source.record, source.path.parent()) {
        (Some(record), Some(dir)) => (
            dir,
            format!(
                "{:.0}, revision {}",
                record.finished_at, record.snapshot.revision
            ),
        ),
        _ => (source.path.as_path(), "unknown (no backup metadata)".into()),
    };
    vec![
        ["node".to_string(), node.name().to_string()],
        ["backup".into(), backup.display().to_string()],
        ["completed at".into(), completed],
        [
            "data directory".into(),
            node.data_dir().display().to_string(),
        ],
        old_member_row(node, journal),
        ["starting revision".into(), plan.revision().to_string()],
        [
            "disk space".into(),
            format!(
                "{} required, {} free",
                size(plan.needed_bytes),
                size(plan.free_bytes)
            ),
        ],
    ]
}

fn plan_rows(
    node: &LocalNode,
    survey: &NodeSurvey,
    plan: &RestorePlan,
    journal: &Journal,
    warnings: &[String],
    dry_run: bool,
) -> Vec<[String; 2]> {
    let mut rows = backup_rows(node, plan, journal);
    rows.extend(peer_rows(survey, journal));
    if let Some(together) = &journal.together
        && !dry_run
    {
        let without = (!journal.without.is_empty()).then(|| journal.without.join(","));
        let command = ShellCommand::new("etcd-lifeboat cluster-restore BACKUP-PATH")
            .options("--at-revision", journal.later.map(|later| later.revision))
            .option("--members", &together.members)
            .option("--restore-id", &together.restore_id)
            .option("--bump-to-revision", plan.revision())
            .options("--without", without)
            .flag_if(journal.skip_hash_check, "--skip-hash-check")
            .flag_if(journal.allow_corrupt_alarm, "--allow-corrupt-alarm");
        rows.push(["command for other nodes".into(), command.into()]);
    }
    let target = plan.target.iter().flat_map(|target| &target.warnings);
    rows.extend(warnings.iter().chain(target).map(|text| warning_row(text)));
    rows
}

pub(super) fn warning_row(text: &str) -> [String; 2] {
    ["warning".into(), one_line(text)]
}

fn old_member_row(node: &LocalNode, journal: &Journal) -> [String; 2] {
    let aside = node.dirs(&journal.work_dir_name()).old_data_dir();
    let location = match node.old_data_dirs().0.join("member").symlink_metadata() {
        Ok(_) => format!("kept in {}", aside.display()),
        Err(_) => "none on this node".into(),
    };
    ["previous data".into(), location]
}

fn peer_rows(survey: &NodeSurvey, journal: &Journal) -> Vec<[String; 2]> {
    let mut rows = Vec::new();
    for peer in &survey.facts.peers {
        let state = match peer.state {
            PeerState::Quorum => peer.state.description().into(),
            _ if journal.is_restored_with(&peer.name, &peer.urls) => {
                "to be restored from the same backup (--members)".into()
            }
            PeerState::Stopped | PeerState::Unreachable => {
                format!(
                    "{}; you confirmed it is fenced (--stand-down) or permanently gone",
                    peer.state.description()
                )
            }
            state => state.description().into(),
        };
        rows.push([format!("member {}", peer.name), state]);
    }
    rows
}
