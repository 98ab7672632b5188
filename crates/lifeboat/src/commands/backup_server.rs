//! Implements `etcd-lifeboat backup-server`, which takes verified backups on a schedule.

use crate::cli::exit_code::{self, usage_error};
use crate::cli::flags::node::NodeArgs;
#[cfg(feature = "offsite")]
use crate::cli::flags::offsite::OffsiteArgs;
use crate::cli::flags::retention::{RetentionArgs, RetentionTypeArg};
#[cfg(feature = "kubernetes")]
use crate::cli::flags::secure_metrics::SecureMetricsArgs;
use crate::cli::output;
use crate::cli::process_setup::{LogFormat, runtime, start_logging, stop_on_signals};
use crate::commands::objects::upgrade_check;
use backup::node_discovery::NodeDiscoveryOptions;
use host::sandbox;
use jiff::Timestamp;
use jiff::tz::TimeZone;
#[cfg(feature = "kubernetes")]
use policy::metadata::is_valid_origin;
use policy::retention::tiers::{MAX_PERIODS, RetentionConfig, TieredRetentionSettings};
use policy::schedule::cron::{self, Schedule};
use policy::schedule::defrag_window::DefragWindow;
use repository::directory::DEFAULT_ROOT;
use server::backup_server::BackupServerOptions;
use server::{BackupPlan, ScheduleAndRetention};
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::time::Duration;

const DEFAULT_MAX_BACKUPS: u64 = 3;
/// The port is in a range from OpenShift's host port registry (29000 to 29999), below both the
/// ephemeral ports and Kubernetes NodePorts.
const DEFAULT_LISTEN_ADDRESS: &str = "127.0.0.1:29379";

/// Take verified backups of this node's etcd on a schedule
///
/// The server discovers etcd from the node's configuration files and runs until it is terminated.
/// Failed backups are logged and retried.
///
/// If HEARTBEAT_URL is set, the server calls it every minute while backups and uploads are current.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat backup-server
  etcd-lifeboat backup-server --dry-run --output json
  etcd-lifeboat backup-server --schedule '0 */6 * * *' --timezone Europe/Berlin \\
      --max-number-of-backups 8")]
pub(crate) struct Args {
    /// Enable backups; with --enabled=false, the server runs but takes no backups
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", action = clap::ArgAction::Set)]
    enabled: bool,
    /// Backup schedule: a five-field cron expression, a descriptor such as @hourly, or an interval
    /// such as @every 90s
    #[arg(long, value_name = "SCHEDULE", default_value = "*/5 * * * *")]
    schedule: String,
    /// IANA time zone of the schedule, such as Europe/Berlin
    #[arg(long, value_name = "ZONE", default_value = "UTC")]
    timezone: String,
    /// Backup directory
    #[arg(long = "backup-dir", aliases = ["backup-path", "backupPath"], value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    /// Retention policy
    #[arg(
        long = "type",
        value_enum,
        value_name = "TYPE",
        default_value = "RetentionNumber",
        help_heading = "Retention"
    )]
    kind: RetentionTypeArg,
    #[command(flatten)]
    retention: RetentionArgs,
    /// Also keep the first backup of each hour for N hours. Set to 0 to disable [default: 24 with
    /// --type RetentionNumber on filesystems with reflinks (btrfs, XFS), otherwise 0]
    #[arg(long, value_name = "N", help_heading = "Retention", value_parser = clap::value_parser!(u64).range(..=MAX_PERIODS))]
    keep_hourly: Option<u64>,
    /// Also keep the first backup of each day for N days. Set to 0 to disable. Defaults to 7 with
    /// --type RetentionNumber. When disk space is short, the default keeps fewer and relies on the
    /// change log for the days in between
    #[arg(long, value_name = "N", help_heading = "Retention", value_parser = clap::value_parser!(u64).range(..=MAX_PERIODS))]
    keep_daily: Option<u64>,
    /// Daily window for automatic defragmentation, such as 02:00-05:00. Uses the schedule's time
    /// zone. The local member is defragmented only if its database has reached 80% of the quota and
    /// would shrink by at least 10%. Only one member is defragmented at a time [default: never]
    #[arg(long, value_name = "HH:MM-HH:MM", help_heading = None)]
    defragment_between: Option<DefragWindow>,
    /// Do not run nightly restore drills
    #[arg(long, help_heading = None)]
    no_drills: bool,
    /// During a drill, wait for the operator to start etcd in a Job
    #[arg(long, hide = true)]
    drill_job: bool,
    #[command(flatten)]
    node: NodeArgs,
    #[cfg(feature = "offsite")]
    #[command(flatten)]
    offsite: OffsiteArgs,
    /// Read the schedule and retention policy from this Backup resource. No backups are taken until
    /// the resource exists. Requires a token created by `sidecar-credential`
    #[cfg(feature = "kubernetes")]
    #[arg(
        long,
        value_name = "NAME",
        help_heading = None,
        conflicts_with_all = ["schedule", "timezone", "kind", "max_number_of_backups", "max_size_of_backups_gb", "keep_hourly", "keep_daily", "enabled"]
    )]
    follow_backup: Option<String>,
    /// Listen address for /metrics, /healthz and /readyz; port 0 selects a free port
    #[arg(long, value_name = "ADDRESS", default_value = DEFAULT_LISTEN_ADDRESS, help_heading = None)]
    listen: SocketAddr,
    #[cfg(feature = "kubernetes")]
    #[command(flatten)]
    secure_metrics: SecureMetricsArgs,
    /// Print the discovered configuration and its source files, then exit without taking a backup
    #[arg(long, help_heading = None)]
    dry_run: bool,
    /// Output format for --dry-run
    #[arg(short, long, value_enum, default_value = "table", help_heading = None)]
    output: output::Format,
    /// Log format
    #[arg(long, value_enum, default_value = "text", help_heading = None)]
    log_format: LogFormat,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let (plan, node) = args.check().map_err(usage_error)?;
    #[cfg(feature = "offsite")]
    let uploads = {
        let zone = TimeZone::get(&args.timezone).unwrap_or(TimeZone::UTC);
        args.offsite.config(&zone).map_err(usage_error)?
    };
    if args.dry_run {
        return dry_run(&args, &node);
    }
    start_logging(args.log_format);
    #[cfg(feature = "kubernetes")]
    if args.follow_backup.is_some() {
        server::raise_oom_score();
    }
    if let Err(problem) = sandbox::restrict_writes_to(&args.backup_path) {
        tracing::warn!("cannot enable the filesystem sandbox: {problem}; continuing without it");
    }
    let options = BackupServerOptions {
        node,
        backup_path: args.backup_path,
        plan,
        defragment_between: args.defragment_between,
        listen: args.listen,
        drills: match (args.no_drills, args.drill_job) {
            (true, _) => server::DrillMode::Off,
            (false, true) => server::DrillMode::WithJob,
            (false, false) => server::DrillMode::WithoutEtcd,
        },
        check_upgrade: |backup_path| Ok(upgrade_check::check_local_backups(backup_path)?),
        #[cfg(feature = "kubernetes")]
        secure_listener: args.secure_metrics.listener(),
        #[cfg(feature = "kubernetes")]
        follow_backup: args.follow_backup,
        #[cfg(feature = "offsite")]
        uploads,
        #[cfg(all(feature = "kubernetes", feature = "offsite"))]
        follow_offsite_target: args.offsite.follow_offsite_target,
        #[cfg(feature = "offsite")]
        offsite_credentials: args.offsite.offsite_credentials,
    };
    let runtime = runtime()?;
    let serving = AssertUnwindSafe(|| {
        runtime.block_on(async {
            let stop = stop_on_signals()?;
            server::backup_server::run(options, stop).await;
            anyhow::Ok(exit_code::SUCCESS)
        })
    });
    let result = catch_unwind(serving);
    // A backup run blocked on a hung disk must not keep the process alive, even after a panic.
    runtime.shutdown_timeout(Duration::from_millis(200));
    result.unwrap_or_else(|panic| resume_unwind(panic))
}

impl Args {
    /// Validates the flags. The error names the invalid flag and suggests a valid value.
    fn check(&self) -> Result<(BackupPlan, NodeDiscoveryOptions), String> {
        #[cfg(feature = "kubernetes")]
        if let Some(name) = &self.follow_backup {
            if !is_valid_origin(name) {
                return Err(format!(
                    "--follow-backup {name:?} is not a valid name for a Backup resource: use a \
                     name such as \"default\""
                ));
            }
            return Ok((BackupPlan::Loading, self.node.options()?));
        }
        let schedule = Schedule::parse(&self.schedule).map_err(|error| error.to_string())?;
        let zone = TimeZone::get(&self.timezone).map_err(|_| {
            format!(
                "--timezone {:?} is not an IANA time zone: use a name such as UTC or Europe/Berlin",
                self.timezone
            )
        })?;
        if schedule.next_after(Timestamp::now(), &zone).is_none() {
            return Err(format!(
                "--schedule {:?} would not trigger a backup in the next five years; check \
                 the schedule",
                self.schedule
            ));
        }
        let keep = RetentionConfig {
            policy: self.retention.policy(self.kind, DEFAULT_MAX_BACKUPS)?,
            history: TieredRetentionSettings::Kept {
                hourly: self.keep_hourly,
                daily: self.keep_daily,
            },
        };
        let node = self.node.options()?;
        if !self.enabled {
            let reason = "backups are disabled on this node (--enabled=false)";
            return Ok((BackupPlan::Off(reason.into()), node));
        }
        let settings = ScheduleAndRetention {
            schedule_text: self.schedule.clone(),
            schedule,
            zone,
            keep,
        };
        Ok((BackupPlan::On(settings), node))
    }
}

fn dry_run(args: &Args, node: &NodeDiscoveryOptions) -> anyhow::Result<u8> {
    let member = node.find_member()?;
    let text = match args.output {
        output::Format::Json => output::json(&member)?,
        output::Format::Table => {
            let none = || "-".to_string();
            let lines = |items: Vec<String>| {
                if items.is_empty() {
                    none()
                } else {
                    items.join("\n")
                }
            };
            let mut not_archived = member.not_archived;
            not_archived.extend(member.missing);
            let mut schedule = vec![format!("{} {}", args.schedule, args.timezone)];
            schedule.extend(cron::surprising_schedule_warning(&args.schedule));
            output::table(
                ["SETTING", "VALUE"],
                [
                    ["platform".into(), member.platform.name().into()],
                    ["found in".into(), lines(member.found_in)],
                    ["endpoint".into(), member.endpoint],
                    ["cacert".into(), member.cacert.unwrap_or_else(none)],
                    ["cert".into(), member.cert.unwrap_or_else(none)],
                    ["key".into(), member.key.unwrap_or_else(none)],
                    ["data dir".into(), member.data_dir.unwrap_or_else(none)],
                    ["archived".into(), lines(member.resources)],
                    ["not archived".into(), lines(not_archived)],
                    ["backup dir".into(), args.backup_path.display().to_string()],
                    ["schedule".into(), lines(schedule)],
                ],
            )
        }
    };
    output::print(&text);
    Ok(exit_code::SUCCESS)
}
