//! Implements `etcd-lifeboat space`.

#[cfg(feature = "kubernetes")]
use super::deletion::{confirm_and_delete, print_restore_hint};
use super::flags::SpaceFlags;
use super::report::{SpaceReport, overview};
use crate::cli::exit_code::{self, usage_error};
use crate::cli::flags::node::NodeArgs;
use crate::cli::output::{self, Format};
use crate::cli::prompt::Confirmation;
use crate::cli::runtime::runtime;
use crate::commands::cluster_restore::terminal::TerminalConsole;
use crate::commands::objects::selector_args::EtcdPrefixArgs;
use crate::commands::objects::top;
use etcd_space::SpaceError;
#[cfg(feature = "kubernetes")]
use etcd_space::inspect_when_running;
use etcd_space::plan::{
    ClusterSpace, LiveDataSize, ReclaimLimits, ReclaimProgress, ReclaimRefusal,
};
use etcd_space::{
    ReclaimOptions, SpaceTarget, back_up_before_deletion, inspect_cluster, newest_cluster_backup,
    reclaim_space,
};
#[cfg(feature = "kubernetes")]
use etcd_space::{delete_objects::DeletionCandidates, local_api_server};
#[cfg(feature = "kubernetes")]
use host::host_root::HostRoot;
use policy::metadata::{ON_DEMAND, Trigger};
use queries::result_line::TopReport;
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
    how: SpaceFlags,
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
    let how = &args.how;
    args.node.check().map_err(usage_error)?;
    let place = SpaceTarget {
        platform: args.node.platform()?,
        run: args.node.run_settings(ON_DEMAND, Trigger::Command)?.main,
        backup_path: args.backup_path.clone(),
        quota_bytes: how.quota,
    };
    let limits = ReclaimLimits {
        max_pause_s: how.max_pause,
        disks_have_room: how.disks_have_room,
    };
    // Dropping the runtime would wait for any thread that is blocked on a hung disk.
    let runtime = ManuallyDrop::new(runtime()?);
    let terminal = |is_given| TerminalConsole {
        consent: Confirmation { is_given },
        print: match args.output {
            Format::Json => |text| output::note(text.trim_end()),
            Format::Table => output::print,
        },
    };
    if args.only_back_up {
        runtime.block_on(back_up_before_deletion(&place, &terminal(true)))?;
        return Ok(exit_code::SUCCESS);
    }
    let is_confirmed = how.yes;
    #[cfg(feature = "kubernetes")]
    let floods = runtime.block_on(delete_requested_objects(
        &args,
        &place,
        limits,
        &terminal(how.yes),
    ))?;
    // Confirming a deletion also confirms the remaining steps; the user expects no second prompt.
    #[cfg(feature = "kubernetes")]
    let is_confirmed = is_confirmed || !floods.is_empty();
    let facts = if how.free {
        let options = ReclaimOptions {
            limits,
            without_backup: how.without_backup,
            watch_for: how.watch_for,
        };
        match runtime.block_on(reclaim_space(&place, options, &terminal(is_confirmed))) {
            Ok(facts) => facts,
            Err(error) => {
                if is_caused_by_live_data(&error)
                    && let Format::Table = args.output
                    && let Ok(facts) = runtime.block_on(inspect_cluster(&place))
                {
                    output::note(
                        &build_report(&place, facts, &ReclaimProgress::default(), limits)
                            .render(FREE_COMMAND),
                    );
                }
                return Err(error.into());
            }
        }
    } else {
        runtime.block_on(inspect_cluster(&place))?
    };
    if let Format::Table = args.output {
        // Print the overview first, because reading a large backup is slow.
        output::print(&overview(&facts, &place.run.connection.endpoint));
    }
    let mut done = ReclaimProgress::default();
    if how.free {
        // Repeating the command would not help a member that is still nearly full.
        let below_limit = facts
            .responding_members()
            .filter(|(_, serving)| !serving.is_full());
        done.defragmented = below_limit.map(|(member, _)| member.id).collect();
    }
    let report = build_report(&place, facts, &done, limits);
    output::print(&match args.output {
        Format::Json => output::json(&report)?,
        Format::Table => report.render(FREE_COMMAND),
    });
    #[cfg(feature = "kubernetes")]
    print_restore_hint(&floods);
    Ok(report.exit_code())
}

#[cfg(feature = "kubernetes")]
async fn delete_requested_objects(
    args: &Args,
    place: &SpaceTarget,
    limits: ReclaimLimits,
    terminal: &TerminalConsole,
) -> anyhow::Result<Vec<DeletionCandidates>> {
    let deletions = args.how.deletions()?;
    if deletions.is_empty() {
        return Ok(Vec::new());
    }
    let facts = inspect_when_running(place, terminal).await?;
    let deletable = build_report(place, facts, &ReclaimProgress::default(), limits).deletable;
    let root = HostRoot(args.node.host_root());
    let kubeconfig = args.kubeconfig.as_deref();
    let warn = |fallback: local_api_server::ApiServerFallback| output::note(&fallback.to_string());
    let (client, target) =
        local_api_server::connect(kubeconfig, place.platform, &root, &warn).await?;
    let described = format!("Target cluster: {target}");
    let back_up = async { Ok(back_up_before_deletion(place, terminal).await?) };
    let asked = (described.as_str(), terminal.consent);
    confirm_and_delete(&client, &deletions, &deletable, asked, back_up).await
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
fn read_usage(place: &SpaceTarget) -> Option<TopReport> {
    let repository = Repository::open(&place.backup_path).ok()?;
    top::read(repository, &EtcdPrefixArgs::default()).ok()
}

/// Builds the report. Usage comes from the most recent backup and the change log, which can be
/// slow.
fn build_report(
    place: &SpaceTarget,
    mut facts: ClusterSpace,
    done: &ReclaimProgress,
    limits: ReclaimLimits,
) -> SpaceReport {
    let (mut objects, mut at) = (Vec::new(), None);
    if let Some((_, record)) = newest_cluster_backup(place, &facts) {
        let has_all = facts.revision == Some(record.snapshot.reached_revision());
        if let Some(top) = read_usage(place) {
            at = (!has_all).then_some(top.until.max(record.started_at));
            objects = top.all;
        }
        facts.live = (!objects.is_empty()).then(|| LiveDataSize {
            keys: objects.iter().map(|used| used.objects).sum(),
            bytes: objects.iter().map(|used| used.bytes).sum(),
            is_current: facts.revision == Some(record.snapshot.reached_revision()),
            is_limit: facts.revision == Some(record.snapshot.reached_revision()),
        });
    }
    SpaceReport {
        objects_at: at,
        ..SpaceReport::new(facts, objects, done, limits)
    }
}
