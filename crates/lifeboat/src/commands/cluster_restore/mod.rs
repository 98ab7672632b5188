//! Implements `etcd-lifeboat cluster-restore`.

pub(crate) mod stdio;
pub(crate) mod terminal;

use crate::cli::backup_source::SourceArgs;
use crate::cli::backup_source::SourceRequest;
use crate::cli::color::Painter;
use crate::cli::exit_code::{self, usage_error};
use crate::cli::flags::etcd_connection::UserArgs;
use crate::cli::flags::point_in_time::PointInTimeArgs;
use crate::cli::output::{self, Format};
use crate::cli::process_setup::runtime;
use crate::cli::prompt::Confirmation;
use anyhow::anyhow;
use recovery::diagnosis::{
    DataDirState, DiagnosedSituation, DiagnosisInputs, LocalMemberState, RecoveryAdvice, advise,
};
use recovery::journal::MultiMemberRestoreSettings;
use recovery::{
    ClusterRestoreOptions, JoinPolicy, LocalNode, NewMachine, RecoveryError, RestoreFrom,
};
use repository::directory::DEFAULT_ROOT;
use repository::timeline::PointInTime;
use restore::BackupSource;
use restore::new_cluster::initial_cluster::InitialCluster;
use restore::new_cluster::token::RestoreId;
use restore::random_restore_id;
use serde::Serialize;
use std::path::PathBuf;
use terminal::{TerminalConsole, options_table};

/// Restore this node's control plane after a disaster, or rejoin the cluster
///
/// Without arguments, cluster-restore makes no changes and shows the state of this node and the
/// next command to run. Run it as root on a control-plane node; it does not need an API server or
/// quorum. On OpenShift, k3s, RKE2 and kOps, it only prints the commands for the platform's own
/// restore tools.
///
/// On a machine that has no control plane yet, it installs one from the backup, under the machine's
/// own name and address. List all old members in --without.
///
/// Restore only one node (unless you use --members). Fence the other control-plane nodes with
/// --stand-down before the restore, and rejoin them with --join afterward. If you have SSH access
/// to the nodes, `etcd-lifeboat recover` does all of this for you.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat cluster-restore
  etcd-lifeboat cluster-restore --stand-down
  etcd-lifeboat cluster-restore --newest --without node2,node3 --dry-run
  etcd-lifeboat cluster-restore --newest --without node2,node3
  etcd-lifeboat cluster-restore latest --without node2,node3
  etcd-lifeboat cluster-restore latest --at 2026-11-22T03:15:00Z --without node2,node3
  etcd-lifeboat cluster-restore --from-this-disk --without node2,node3 --dry-run
  etcd-lifeboat cluster-restore s3://backups/prod --newest --offsite-key key.txt \\
      --without node1,node2,node3
  etcd-lifeboat cluster-restore --continue
  etcd-lifeboat cluster-restore --join

Exit codes: 0 success or no action needed, 1 failure or action needed, 2 usage error.")]
pub(crate) struct Args {
    /// Backup to restore: a backup name, `latest`, a path, or the URL of an off-site backup, such
    /// as s3://BUCKET/PREFIX#NODE
    #[arg(value_name = "BACKUP", group = "action")]
    backup: Option<BackupSource>,
    /// Restore the most recent recoverable state. Considers this node's database, WAL, backups and
    /// change log. With a specific BACKUP or URL, uses the changes recorded after that backup
    #[arg(long, conflicts_with_all = ["from_this_disk", "stand_down", "join", "continue", "resume", "rollback", "output", "at", "at_revision", "restore_id"])]
    newest: bool,
    /// Restore from this node's own database, replaying as much of the WAL as possible
    #[arg(long, group = "action")]
    from_this_disk: bool,
    /// Fence this node: stop its control plane and move its etcd data aside
    #[arg(long, group = "action")]
    stand_down: bool,
    /// Join this node to a cluster that has quorum, as a new member with no data
    #[arg(long, group = "action")]
    join: bool,
    /// Finish a restore by starting the controller manager and scheduler. Use this after you have
    /// inspected the restored cluster
    #[arg(long, group = "action")]
    r#continue: bool,
    /// Resume an interrupted operation
    #[arg(long, group = "action")]
    resume: bool,
    /// Roll back an unfinished operation. If etcd has already been started but is not serving
    /// requests, the node is left fenced, as with --stand-down
    #[arg(long, group = "action")]
    rollback: bool,
    /// Serve a `recover` command on standard input and output
    #[arg(long, hide = true, exclusive = true)]
    stdio: bool,
    /// Force --rollback even if clients have already seen the restored data. Starts a new cluster
    /// from this node's pre-restore data and discards all changes made since the restore. With
    /// --join, join a cluster even if it lacks data that this node has
    #[arg(long)]
    force: bool,
    /// Members to exclude from the restore (comma-separated). Each must be permanently gone or
    /// fenced with --stand-down. With --rollback, list the unreachable members that you know have
    /// not been restored
    #[arg(long, value_name = "NAME[,…]", value_delimiter = ',')]
    without: Vec<String>,
    /// Members to restore together, in etcd's --initial-cluster format. Run the restore on every
    /// listed node with the same backup. Intended only for very large databases
    #[arg(long, value_name = "NAME=URL[,…]")]
    members: Option<String>,
    /// ID of a multi-node restore (see --members). The first node that you restore prints this ID.
    /// Pass it on each of the remaining nodes
    #[arg(long, value_name = "ID", requires = "bump_to_revision")]
    restore_id: Option<String>,
    /// Starting revision of a multi-node restore (see --members). Use the value printed by the
    /// first node that you restored. Requires --restore-id
    #[arg(long, value_name = "REVISION", requires = "restore_id", value_parser = clap::value_parser!(i64).range(1..))]
    bump_to_revision: Option<i64>,
    /// Run all checks and show the restore plan without changing anything
    #[arg(long = "dry-run", alias = "plan")]
    plan: bool,
    /// Skip the SHA-256 integrity check. Use this if BACKUP is a database file copied from a
    /// stopped member's data directory, because such files have no checksum
    #[arg(long)]
    skip_hash_check: bool,
    /// Restore even if the data has an active CORRUPT alarm, and clear the alarm
    #[arg(long)]
    allow_corrupt_alarm: bool,
    #[arg(
        long,
        value_name = "URL",
        help = "Client URL of a member of the cluster to join, such as https://10.0.0.1:2379 \
                [default: any known member that has quorum]"
    )]
    endpoint: Option<String>,
    #[command(flatten)]
    user: UserArgs,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    /// Backup directory
    #[arg(long = "backup-dir", aliases = ["backup-path", "backupPath"], value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    /// Output format for the node status report. Cannot be used with BACKUP or an action such as
    /// --join
    #[arg(
        short,
        long,
        value_enum,
        default_value = "table",
        conflicts_with = "action"
    )]
    output: Format,
    /// Name of the node and its etcd member [default: the host name]
    #[arg(
        long,
        value_name = "NAME",
        requires = "backup",
        help_heading = "New machine"
    )]
    node_name: Option<String>,
    /// IP address of etcd and the API server [default: the source address of the default route]
    #[arg(
        long,
        value_name = "IP",
        requires = "backup",
        help_heading = "New machine"
    )]
    advertise_address: Option<std::net::IpAddr>,
    #[command(flatten, next_help_heading = "Point-in-time recovery")]
    point: PointInTimeArgs,
    #[command(flatten)]
    source: SourceArgs,
}

/// The JSON output of a diagnosis. Scripts depend on this format.
#[derive(Serialize)]
struct Diagnosis<'f> {
    node: &'f str,
    #[serde(flatten)]
    facts: &'f DiagnosisInputs,
    #[serde(flatten)]
    advice: &'f RecoveryAdvice,
}

impl Args {
    fn is_restore(&self) -> bool {
        self.backup.is_some() || self.newest || self.from_this_disk
    }

    /// Downloads an off-site backup into the backup directory, where `--resume` finds it again.
    fn restore_from(&self, point: Option<PointInTime>) -> anyhow::Result<RestoreFrom> {
        let source = match &self.backup {
            None | Some(BackupSource::Latest) if self.newest && self.members.is_none() => {
                return Ok(RestoreFrom::Newest);
            }
            None => return Ok(RestoreFrom::LocalDisk),
            Some(source) => source,
        };
        let request = SourceRequest {
            is_kept: true,
            ..SourceRequest::new(&self.backup_path, point, &self.backup_path)
        };
        let local = self.source.fetch(source, request)?;
        if let Some(omitted) = local.offsite.and_then(|offsite| offsite.omitted) {
            output::note(&omitted.caveat().to_string());
        }
        Ok(RestoreFrom::Backup(local.source, local.point))
    }

    fn has_action(&self) -> bool {
        self.is_restore()
            || self.stand_down
            || self.join
            || self.r#continue
            || self.resume
            || self.rollback
    }

    /// Returns an error message if a flag would be ignored by the chosen action.
    fn misplaced_flag(&self) -> Option<&'static str> {
        let is_restore = self.is_restore();
        if !self.without.is_empty() && self.rollback && self.force {
            return Some("--without cannot be used with --force");
        }
        if !self.without.is_empty() && !is_restore && !self.rollback {
            return Some(
                "--without can only be used with a BACKUP argument, --newest, --from-this-disk \
                 or --rollback",
            );
        }
        if self.plan && !is_restore {
            return Some(
                "--dry-run can only be used with a BACKUP argument, --newest or --from-this-disk",
            );
        }
        if self.allow_corrupt_alarm && !is_restore {
            return Some(
                "--allow-corrupt-alarm can only be used with a BACKUP argument, --newest or \
                 --from-this-disk",
            );
        }
        if self.skip_hash_check && self.backup.is_none() {
            return Some("--skip-hash-check can only be used with a BACKUP argument");
        }
        if self.members.is_some() && self.backup.is_none() {
            return Some("--members can only be used with a BACKUP argument");
        }
        if self.restore_id.is_some() && self.members.is_none() {
            return Some("--restore-id requires --members");
        }
        if self.force && !(self.rollback || self.join) {
            return Some("--force requires --rollback or --join");
        }
        if self.endpoint.is_some() && !(self.join || self.resume) {
            return Some("--endpoint requires --join or --resume");
        }
        None
    }

    /// Parses the multi-node restore flags. The first node uses `random` as the restore ID.
    fn multi_node_restore(
        &self,
        random: RestoreId,
    ) -> anyhow::Result<Option<MultiMemberRestoreSettings>> {
        let Some(members) = &self.members else {
            return Ok(None);
        };
        InitialCluster::parse(members).map_err(|problem| anyhow!("--members: {problem}"))?;
        let given = self.restore_id.as_deref().map(RestoreId::parse);
        let id = given.unwrap_or(Ok(random))?;
        Ok(Some(MultiMemberRestoreSettings {
            members: members.clone(),
            restore_id: id.as_str().to_string(),
            revision: self.bump_to_revision,
        }))
    }
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    if args.stdio {
        return stdio::run();
    }
    if let Some(problem) = args.misplaced_flag() {
        return Err(usage_error(problem));
    }
    let user = args.user.to_user().map_err(usage_error)?;
    let point = args.point.parse(args.newest)?;
    if point.is_some() && !args.newest && args.backup.is_none() {
        return Err(usage_error(
            "--at and --at-revision can only be used with a BACKUP argument, such as `latest`",
        ));
    }
    let multi_node = args
        .multi_node_restore(random_restore_id()?)
        .map_err(usage_error)?;

    let terminal = &TerminalConsole {
        confirmation: Confirmation { is_given: args.yes },
        print: output::print,
    };
    let options = ClusterRestoreOptions {
        from: args.restore_from(point)?,
        without: args.without.clone(),
        together: multi_node,
        skip_hash_check: args.skip_hash_check,
        allow_corrupt_alarm: args.allow_corrupt_alarm,
        dry_run: args.plan,
    };
    let runtime = runtime()?;
    let node = LocalNode::load(
        &args.backup_path,
        args.is_restore().then_some(&options),
        user.clone(),
    );
    let node = match runtime.block_on(node) {
        Ok(node) => node,
        Err(error) => {
            let machine = NewMachine {
                backup_path: args.backup_path.clone(),
                user,
                name: args.node_name.clone(),
                address: args.advertise_address,
            };
            runtime.block_on(run_without_control_plane(
                &args, error, machine, options, terminal,
            ))?;
            return Ok(exit_code::SUCCESS);
        }
    };
    if !node.was_installed_as(args.node_name.as_deref(), args.advertise_address) {
        return Err(usage_error(
            "--node-name and --advertise-address apply only to a new machine, but etcd is already \
             configured on this one",
        ));
    }
    if args.is_restore() {
        runtime.block_on(recovery::restore(node, options, terminal))?;
    } else if args.stand_down {
        runtime.block_on(recovery::fence_node(node, terminal))?;
    } else if args.join {
        let policy = if args.force {
            JoinPolicy::Any
        } else {
            JoinPolicy::WithData
        };
        runtime.block_on(recovery::join(node, args.endpoint, &policy, terminal))?;
    } else if args.resume {
        runtime.block_on(recovery::resume(node, args.endpoint, terminal))?;
    } else if args.rollback && args.force {
        runtime.block_on(recovery::force_roll_back(node, terminal))?;
    } else if args.rollback {
        runtime.block_on(recovery::roll_back(node, &args.without, terminal))?;
    } else if args.r#continue {
        recovery::continue_operation(node, terminal)?;
    } else {
        let facts = runtime.block_on(recovery::diagnose(&node, terminal));
        return print_diagnosis(&node, &facts, args.output);
    }
    Ok(exit_code::SUCCESS)
}

/// Handles a machine that cannot be loaded as a node, for the reason in `error`.
async fn run_without_control_plane(
    args: &Args,
    error: RecoveryError,
    machine: NewMachine,
    options: ClusterRestoreOptions,
    terminal: &TerminalConsole,
) -> Result<(), RecoveryError> {
    match error {
        RecoveryError::PlatformManaged(tools) if tools.has_quorum && !args.has_action() => {
            output::print(&format!("{}\n", tools.text));
            Ok(())
        }
        RecoveryError::PlatformManaged(tools) if tools.is_new_machine && args.backup.is_some() => {
            machine.restore(options, terminal).await
        }
        RecoveryError::PartiallyInstalled(journal) if args.resume => {
            machine.resume(*journal, terminal).await
        }
        RecoveryError::PartiallyInstalled(journal) if args.rollback => {
            NewMachine::roll_back(&journal, terminal)
        }
        error => Err(error),
    }
}

fn print_diagnosis(
    node: &LocalNode,
    facts: &DiagnosisInputs,
    format: Format,
) -> anyhow::Result<u8> {
    let advice = advise(facts);
    let text = match format {
        Format::Json => output::json(&Diagnosis {
            node: node.name(),
            facts,
            advice: &advice,
        })?,
        Format::Table => format_diagnosis(node, facts, &advice),
    };
    output::print(&text);
    Ok(match advice.situation {
        DiagnosedSituation::Healthy => exit_code::SUCCESS,
        _ => exit_code::FAILURE,
    })
}

fn format_diagnosis(node: &LocalNode, facts: &DiagnosisInputs, advice: &RecoveryAdvice) -> String {
    let member = match &facts.member {
        LocalMemberState::Quorum {
            revision, learner, ..
        } => {
            let learner = if *learner { " (learner)" } else { "" };
            format!("is running with quorum at revision {revision}{learner}")
        }
        LocalMemberState::NoQuorum { revision } => {
            format!("is running without quorum at revision {revision}")
        }
        LocalMemberState::Unknown { problem } => {
            format!(
                "is running, but its quorum status is unknown: {}",
                output::one_line(problem)
            )
        }
        LocalMemberState::Silent { problem } => {
            format!("is not responding: {}", output::one_line(problem))
        }
    };
    let disk = match &facts.disk {
        DataDirState::Missing => "no etcd data".into(),
        DataDirState::InUse => "in use by etcd".into(),
        DataDirState::Readable {
            revision,
            unapplied_entries,
            learner,
            last_term,
            last_index,
            ..
        } => {
            let learner = if *learner { " (learner)" } else { "" };
            format!(
                "etcd data up to revision {revision}{learner}; last WAL entry: term {last_term}, \
                 index {last_index}; unapplied WAL entries: {unapplied_entries}"
            )
        }
        DataDirState::Damaged { problem } => format!("unreadable: {}", output::one_line(problem)),
    };
    let backup = facts.backup.as_ref().map_or_else(
        || format!("none in {}", node.backup_path.display()),
        |backup| {
            format!(
                "{}, revision {}, completed at {:.0}",
                backup.name, backup.revision, backup.finished_at
            )
        },
    );
    let mut rows = vec![
        [
            "this member".to_string(),
            format!("{} {member}", node.name()),
        ],
        [node.data_dir().display().to_string(), disk],
        ["most recent backup".into(), backup],
    ];
    if let Some(error) = &facts.etcd_error {
        rows.insert(1, ["last fatal error".into(), error.clone()]);
    }
    for peer in &facts.peers {
        let text = format!(
            "{}; peer URL {}",
            peer.state.description(),
            peer.urls.join(", ")
        );
        rows.push([format!("member {}", peer.name), output::one_line(&text)]);
    }
    let options = Painter::stdout().columns(&options_table(&facts.options), &["STATUS"]);
    let mut text = output::table(["DIAGNOSIS", ""], rows) + "\n" + &options;
    text += &format!("{}\n", output::one_line(&advice.text));
    if !advice.next.is_empty() {
        text += "\nNext:\n";
        for next in &advice.next {
            text += &format!("  {}\n", output::one_line(next));
        }
    }
    text
}
