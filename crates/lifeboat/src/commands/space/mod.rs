//! Implements `space`, which reports etcd's space usage and recovers from a NOSPACE alarm.
//! `kubectl_plugin` runs the same command in a backup server pod.

mod flags;
#[cfg(feature = "kubernetes")]
pub(crate) mod kubectl_plugin;
#[cfg(feature = "kubernetes")]
mod object_deletion;
mod report;

use self::flags::SpaceFlags;
#[cfg(feature = "kubernetes")]
use self::object_deletion::{confirm_and_delete, print_restore_hint};
use self::report::{SpaceReport, overview};
use crate::cli::exit_code::{self, usage_error};
use crate::cli::flags::node::NodeArgs;
use crate::cli::output::{self, Format};
use crate::cli::process_setup::runtime;
use crate::cli::prompt::Confirmation;
use crate::commands::cluster_restore::terminal::TerminalConsole;
use crate::commands::objects::selector_args::EtcdPrefixArgs;
use crate::commands::objects::top;
use etcd_space::SpaceError;
#[cfg(feature = "kubernetes")]
use etcd_space::inspect_when_running;
use etcd_space::plan::{
    ClusterSpaceUsage, DefragSafetyLimits, LiveDataSize, ReclaimProgress, ReclaimRefusal,
};
use etcd_space::{
    LocalEtcdSettings, ReclaimOptions, back_up_before_deletion, inspect_cluster,
    newest_cluster_backup, reclaim_space,
};
#[cfg(feature = "kubernetes")]
use etcd_space::{delete_objects::DeletionCandidates, local_api_client};
#[cfg(feature = "kubernetes")]
use host::host_root::HostRoot;
use policy::metadata::{ON_DEMAND, Trigger};
use queries::result_line::StorageUsageReport;
use repository::directory::{DEFAULT_ROOT, Repository};
use std::mem::ManuallyDrop;
use std::path::PathBuf;

const FREE_COMMAND: &str = "etcd-lifeboat space --free";

/// Show etcd's space usage, and recover from a NOSPACE alarm
///
/// Run this command as root on a control-plane node or a standalone etcd host. Without --free, the
/// command makes no changes and only shows each member's database size and quota, what is using the
/// space, and what --free would do.
///
/// With --free, the command takes a verified backup, compacts old revisions, defragments the
/// members one at a time and clears the alarm. No objects are deleted unless you specify their kind
/// with --delete. If the command is interrupted, run it again.
///
/// If members accept only local client connections, as on k0s, the command handles only the local
/// member: run it on each node in turn.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat space
  etcd-lifeboat space --free
  etcd-lifeboat space --free --max-pause 30
  etcd-lifeboat space --free --delete policyreports.wgpolicyk8s.io

Exit codes: 0 etcd accepts writes, 1 space must be freed or a step failed, 2 usage error.")]
pub(crate) struct Args {
    #[command(flatten)]
    flags: SpaceFlags,
    /// Kubeconfig with permission to delete the objects [default: this node's admin credentials and
    /// its own API server]
    #[cfg(feature = "kubernetes")]
    #[arg(long, value_name = "FILE", requires = "delete")]
    kubeconfig: Option<PathBuf>,
    /// Only take the verified backup that precedes a deletion; used by `kubectl lifeboat space`
    #[arg(long, hide = true, conflicts_with = "free")]
    only_back_up: bool,
    /// Backup directory
    #[arg(long = "backup-dir", alias = "backup-path", value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
    #[command(flatten)]
    node: NodeArgs,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let flags = &args.flags;
    let node = args.node.options().map_err(usage_error)?;
    let target = LocalEtcdSettings {
        platform: node.platform()?,
        run: node.backup_settings(ON_DEMAND, Trigger::Command)?.main,
        backup_path: args.backup_path.clone(),
        quota_bytes: flags.quota,
    };
    let limits = DefragSafetyLimits {
        max_pause_s: flags.max_pause,
        disks_have_room: flags.disks_have_room,
    };
    // Dropping the runtime would wait for any thread that is blocked on a hung disk.
    let runtime = ManuallyDrop::new(runtime()?);
    let terminal = |is_given| TerminalConsole {
        confirmation: Confirmation { is_given },
        print: match args.output {
            Format::Json => |text| output::note(text.trim_end()),
            Format::Table => output::print,
        },
    };
    if args.only_back_up {
        runtime.block_on(back_up_before_deletion(&target, &terminal(true)))?;
        return Ok(exit_code::SUCCESS);
    }
    let is_confirmed = flags.yes;
    #[cfg(feature = "kubernetes")]
    let (deleted, has_failed) = runtime.block_on(delete_requested_objects(
        &args,
        &target,
        limits,
        &terminal(flags.yes),
    ))?;
    // Confirming a deletion also confirms the remaining steps; the user expects no second prompt.
    #[cfg(feature = "kubernetes")]
    let is_confirmed = is_confirmed || !deleted.is_empty();
    let space = if flags.free {
        let options = ReclaimOptions {
            limits,
            without_backup: flags.without_backup,
            watch_for: flags.watch_for,
        };
        match runtime.block_on(reclaim_space(&target, options, &terminal(is_confirmed))) {
            Ok(space) => space,
            Err(error) => {
                if is_caused_by_live_data(&error)
                    && let Format::Table = args.output
                    && let Ok(space) = runtime.block_on(inspect_cluster(&target))
                {
                    output::note(
                        &build_report(&target, space, &ReclaimProgress::default(), limits)
                            .render(FREE_COMMAND),
                    );
                }
                return Err(error.into());
            }
        }
    } else {
        runtime.block_on(inspect_cluster(&target))?
    };
    if let Format::Table = args.output {
        // Print the overview first, because reading a large backup is slow.
        output::print(&overview(&space, &target.run.connection.endpoint));
    }
    let mut progress = ReclaimProgress::default();
    if flags.free {
        // Repeating the command would not help a member that is still nearly full.
        let below_limit = space
            .responding_members()
            .filter(|(_, serving)| !serving.is_full());
        progress.defragmented = below_limit.map(|(member, _)| member.id).collect();
    }
    let report = build_report(&target, space, &progress, limits);
    output::print(&match args.output {
        Format::Json => output::json(&report)?,
        Format::Table => report.render(FREE_COMMAND),
    });
    #[cfg(feature = "kubernetes")]
    print_restore_hint(&deleted);
    #[cfg(feature = "kubernetes")]
    if has_failed {
        return Ok(exit_code::FAILURE);
    }
    Ok(report.exit_code())
}

#[cfg(feature = "kubernetes")]
async fn delete_requested_objects(
    args: &Args,
    target: &LocalEtcdSettings,
    limits: DefragSafetyLimits,
    terminal: &TerminalConsole,
) -> anyhow::Result<(Vec<DeletionCandidates>, bool)> {
    let deletions = args.flags.deletions()?;
    if deletions.is_empty() {
        return Ok((Vec::new(), false));
    }
    let space = inspect_when_running(target, terminal).await?;
    let deletable = build_report(target, space, &ReclaimProgress::default(), limits).deletable;
    let root = HostRoot(&args.node.host_root);
    let kubeconfig = args.kubeconfig.as_deref();
    let warn =
        |fallback: local_api_client::ApiServerFallbackWarning| output::note(&fallback.to_string());
    let (client, address) =
        local_api_client::connect(kubeconfig, target.platform, &root, &warn).await?;
    let described = format!("Target cluster: {address}");
    let back_up = async { Ok(back_up_before_deletion(target, terminal).await?) };
    let prompt = (described.as_str(), terminal.confirmation);
    confirm_and_delete(&client, &deletions, &deletable, prompt, back_up).await
}

fn is_caused_by_live_data(error: &SpaceError) -> bool {
    match error {
        SpaceError::Refused(refusals) => {
            refusals.iter().any(ReclaimRefusal::is_caused_by_live_data)
        }
        SpaceError::Failed(_) => false,
    }
}

/// Returns space usage by resource, if this node has a backup.
fn read_usage(target: &LocalEtcdSettings) -> Option<StorageUsageReport> {
    let repository = Repository::open(&target.backup_path).ok()?;
    top::read(repository, &EtcdPrefixArgs::default()).ok()
}

/// Builds the report. Usage comes from the most recent backup and the change log, which can be
/// slow.
fn build_report(
    target: &LocalEtcdSettings,
    mut space: ClusterSpaceUsage,
    progress: &ReclaimProgress,
    limits: DefragSafetyLimits,
) -> SpaceReport {
    let (mut objects, mut at) = (Vec::new(), None);
    if let Some((_, record)) = newest_cluster_backup(target, &space) {
        let has_all = space.revision == Some(record.snapshot.reached_revision());
        if let Some(top) = read_usage(target) {
            at = (!has_all).then_some(top.until.max(record.started_at));
            objects = top.all;
        }
        space.live = (!objects.is_empty()).then(|| LiveDataSize {
            keys: objects.iter().map(|usage| usage.objects).sum(),
            bytes: objects.iter().map(|usage| usage.bytes).sum(),
            is_current: has_all,
            is_limit: has_all,
        });
    }
    SpaceReport {
        objects_at: at,
        ..SpaceReport::new(space, objects, progress, limits)
    }
}
