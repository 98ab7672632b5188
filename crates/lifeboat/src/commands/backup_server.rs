//! `etcd-lifeboat backup-server`: makes proven backups of the node's etcd member on a schedule.

use crate::cli::exit_code;
use crate::cli::flags::node::NodeArgs;
#[cfg(feature = "offsite")]
use crate::cli::flags::offsite::OffsiteArgs;
use crate::cli::flags::retention::{RetentionArgs, Type};
#[cfg(feature = "kubernetes")]
use crate::cli::flags::secure_metrics::SecureMetricsArgs;
use crate::cli::logging::{self, LogFormat};
use crate::cli::output;
use crate::cli::runtime::runtime;
use crate::http::listener;
#[cfg(feature = "kubernetes")]
use crate::http::secure;
use crate::server::beside;
use crate::server::next_upgrade;
use crate::server::observed::{Fixed, Observed};
#[cfg(feature = "offsite")]
use crate::server::offsite::Copies;
#[cfg(feature = "offsite")]
use crate::server::offsite_plan::Wanted;
#[cfg(all(feature = "kubernetes", feature = "offsite"))]
use crate::server::offsite_target::FollowedTarget;
use crate::server::plan::{Plan, Settings};
use crate::server::serve::Server;
#[cfg(feature = "kubernetes")]
use crate::server::{follow, node_backup};
use anyhow::Context;
use backup::stop::Stop;
use disk::Disk;
use host::sandbox;
use jiff::Timestamp;
use jiff::tz::TimeZone;
#[cfg(feature = "kubernetes")]
use policy::metadata::is_origin;
use policy::retention::tiers::{History, Keep, MAX_PERIODS};
use policy::schedule::cron;
use policy::schedule::cron::Schedule;
use policy::schedule::defrag_window::Window;
use repository::directory::DEFAULT_ROOT;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

const DEFAULT_NUMBER: u64 = 3;
/// A loopback address. The port is from a range of OpenShift's registry of host ports (29000 to 29999), below the ephemeral
/// ports and the NodePorts of Kubernetes.
const LISTEN: &str = "127.0.0.1:29379";

/// Take verified backups of this node's etcd on a schedule
///
/// The server discovers etcd from the node's configuration files and runs until it is terminated.
/// Failed backups are logged and retried.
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
    kind: Type,
    #[command(flatten)]
    retention: RetentionArgs,
    /// Also keep the first backup of each hour for N hours. Set to 0 to disable [default: 24 with
    /// --type RetentionNumber on filesystems with reflinks (btrfs, XFS), otherwise 0]
    #[arg(long, value_name = "N", help_heading = "Retention", value_parser = clap::value_parser!(u64).range(..=MAX_PERIODS))]
    keep_hourly: Option<u64>,
    /// Also keep the first backup of each day for N days. Set to 0 to disable. On filesystems
    /// without reflinks (copy-on-write clones), the default is limited to what fits in 10% of the
    /// disk. On those filesystems, setting --keep-hourly changes the default to 0 [default: 7 with
    /// --type RetentionNumber]
    #[arg(long, value_name = "N", help_heading = "Retention", value_parser = clap::value_parser!(u64).range(..=MAX_PERIODS))]
    keep_daily: Option<u64>,
    /// Daily window for automatic defragmentation, such as 02:00-05:00. Uses the schedule's time
    /// zone. The local member is defragmented only if its database has reached 80% of the quota and
    /// would shrink by at least 10%. Only one member is defragmented at a time [default: never]
    #[arg(long, value_name = "HH:MM-HH:MM", help_heading = None)]
    defragment_between: Option<Window>,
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
    #[arg(long, value_name = "ADDRESS", default_value = LISTEN, help_heading = None)]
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

/// Runs until a signal.
pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let checked = args.check();
    let plan = match checked {
        Ok(plan) => plan,
        Err(problem) => {
            output::error(&problem);
            return Ok(exit_code::USAGE);
        }
    };
    #[cfg(feature = "offsite")]
    let copies = match args.copies() {
        Ok(copies) => copies,
        Err(problem) => {
            output::error(&problem);
            return Ok(exit_code::USAGE);
        }
    };
    if args.dry_run {
        return dry_run(&args);
    }
    logging::start(args.log_format);
    #[cfg(feature = "kubernetes")]
    if args.follow_backup.is_some() {
        follow::give_way_if_memory_runs_out();
    }
    if let Err(problem) = sandbox::write_only_below(&args.backup_path) {
        tracing::warn!("cannot enable the filesystem sandbox: {problem}; continuing without it");
    }
    let runtime = runtime()?;
    let serving = AssertUnwindSafe(|| {
        runtime.block_on(async {
            let stop = Stop::on_signals().context("cannot install signal handlers")?;
            let plan = watch::Sender::new(plan);
            let requests = watch::Sender::new(0);
            let fixed = Fixed {
                repository: args.backup_path.clone(),
                reserve_bytes: args.node.reserve_bytes(),
                host_root: args.node.host_root().into(),
            };
            let observed = Arc::new(Observed::new(fixed, plan.subscribe()));
            let (watched, shown) = (observed.clone(), observed.clone());
            beside::spawn("backup directory scan", move || watched.clone().watch());
            let checked = observed.clone();
            beside::spawn("upgrade check", move || {
                next_upgrade::watch(checked.clone())
            });
            beside::spawn("health and metrics endpoint", move || {
                listener::serve(args.listen, shown.clone())
            });
            #[cfg(feature = "kubernetes")]
            if let Some(listener) = args.secure_metrics.listener() {
                match node_backup::client_of_pod() {
                    Some(client) => {
                        let shown = observed.clone();
                        beside::spawn("TLS metrics endpoint", move || {
                            secure::serve(listener.clone(), client.clone(), shown.clone())
                        });
                    }
                    None => tracing::error!(
                        "cannot serve metrics over TLS: --secure-listen-address requires a \
                         Kubernetes service account to authorize requests. Continuing \
                         without the TLS endpoint"
                    ),
                }
            }
            let writes = Arc::<tokio::sync::Mutex<()>>::default();
            #[cfg(feature = "offsite")]
            let wanted_copies = watch::Sender::new(copies);
            #[cfg(feature = "offsite")]
            let copies = Copies {
                wanted: wanted_copies.subscribe(),
                backup_path: args.backup_path.clone(),
                stop: stop.clone(),
                observed: observed.clone(),
                writes: writes.clone(),
            };
            #[cfg(feature = "offsite")]
            beside::spawn("off-site uploads", move || copies.clone().run());
            let server = Server {
                node: args.node.clone(),
                backup_path: args.backup_path.clone(),
                is_in_pod: args.is_in_pod(),
                stop,
                requests: requests.subscribe(),
                disk: Disk::default(),
                hung: Mutex::default(),
                observed: observed.clone(),
                writes,
                defragment_between: args.defragment_between,
            };
            let following = plan.subscribe();
            #[cfg(all(feature = "kubernetes", feature = "offsite"))]
            let also = args.follow_target(wanted_copies);
            #[cfg(all(feature = "kubernetes", not(feature = "offsite")))]
            let also = None;
            #[cfg(feature = "kubernetes")]
            follow::start(
                args.follow_backup.as_deref(),
                &args.node.node_name(),
                &observed,
                plan,
                requests,
                also,
            );
            server.serve(following).await;
            anyhow::Ok(exit_code::DONE)
        })
    });
    let ended = catch_unwind(serving);
    // A run that waits for a hanging disk must not keep the process alive, also after a bug.
    runtime.shutdown_timeout(Duration::from_millis(200));
    ended.unwrap_or_else(|bug| resume_unwind(bug))
}

impl Args {
    fn is_in_pod(&self) -> bool {
        // The kubelet may start a static pod before it knows the service of the API server.
        #[cfg(feature = "kubernetes")]
        if self.follow_backup.is_some() {
            return true;
        }
        std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
    }

    #[cfg(feature = "offsite")]
    fn copies(&self) -> Result<Wanted, String> {
        self.offsite
            .wanted(&TimeZone::get(&self.timezone).unwrap_or(TimeZone::UTC))
    }

    /// Follows the `OffsiteTarget`. In a static pod, that begins when there is a client.
    #[cfg(all(feature = "kubernetes", feature = "offsite"))]
    fn follow_target(&self, wanted: watch::Sender<Wanted>) -> Option<follow::WithClient> {
        if !self.offsite.follow_offsite_target {
            return None;
        }
        let node = self.node.node_name();
        let credentials = self.offsite.offsite_credentials.clone();
        let target = FollowedTarget {
            node,
            credentials,
            wanted,
        };
        let start = move |client: kube::Client| {
            let target = target.clone();
            beside::spawn("OffsiteTarget/default", move || {
                target.clone().follow(client.clone())
            })
        };
        if self.follow_backup.is_some() {
            return Some(Box::new(start));
        }
        if let Some(client) = node_backup::client_of_pod() {
            start(client);
        }
        None
    }

    /// Checks the flags. The error names the wrong flag and a correct value.
    fn check(&self) -> Result<Plan, String> {
        #[cfg(feature = "kubernetes")]
        if let Some(name) = &self.follow_backup {
            if !is_origin(name) {
                return Err(format!(
                    "--follow-backup {name:?} is not a valid name for a Backup resource: use a \
                     name such as \"default\""
                ));
            }
            self.node.check()?;
            return Ok(Plan::Reading);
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
        let keep = Keep {
            policy: self.retention.policy(self.kind, DEFAULT_NUMBER)?,
            history: History::Kept {
                hourly: self.keep_hourly,
                daily: self.keep_daily,
            },
        };
        self.node.check()?;
        if !self.enabled {
            let why = "backups are disabled on this node (--enabled=false)";
            return Ok(Plan::Off(why.into()));
        }
        Ok(Plan::On(Settings {
            schedule_text: self.schedule.clone(),
            schedule,
            zone,
            keep,
        }))
    }
}

fn dry_run(args: &Args) -> anyhow::Result<u8> {
    let found = match args.node.find() {
        Ok(found) => found,
        Err(problem) => {
            output::error(&problem.to_string());
            return Ok(exit_code::FAILED);
        }
    };
    let text = match args.output {
        output::Format::Json => output::json(&found)?,
        output::Format::Table => {
            let none = || "-".to_string();
            let lines = |items: Vec<String>| {
                if items.is_empty() {
                    none()
                } else {
                    items.join("\n")
                }
            };
            let mut not_archived = found.not_archived;
            not_archived.extend(found.missing);
            output::table(
                ["SETTING", "VALUE"],
                [
                    ["platform".into(), found.platform.name().into()],
                    ["found in".into(), lines(found.found_in)],
                    ["endpoint".into(), found.endpoint],
                    ["cacert".into(), found.cacert.unwrap_or_else(none)],
                    ["cert".into(), found.cert.unwrap_or_else(none)],
                    ["key".into(), found.key.unwrap_or_else(none)],
                    ["data dir".into(), found.data_dir.unwrap_or_else(none)],
                    ["archived".into(), lines(found.resources)],
                    ["not archived".into(), lines(not_archived)],
                    ["backup dir".into(), args.backup_path.display().to_string()],
                    [
                        "schedule".into(),
                        lines(
                            [format!("{} {}", args.schedule, args.timezone)]
                                .into_iter()
                                .chain(cron::unexpected(&args.schedule))
                                .collect(),
                        ),
                    ],
                ],
            )
        }
    };
    output::print(&text);
    Ok(exit_code::DONE)
}
