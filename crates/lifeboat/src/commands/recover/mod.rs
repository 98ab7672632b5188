//! Implements `recover`, which connects to the nodes and words what the coordinator does.

mod bootstrap;
mod connection;
mod node_binary;
mod outcome;
mod refusal;
mod sessions;
mod terminal;

use crate::cli::exit_code::{self, usage_error};
use crate::cli::flags::etcd_connection::UserArgs;
use crate::cli::flags::point_in_time::PointInTimeArgs;
use crate::cli::output::{self, with_causes};
use crate::cli::prompt::Confirmation;
use crate::commands::cluster_restore::stdio::Greeting;
use anyhow::bail;
use recovery::coordinator::protocol::SourceQuery;
use recovery::coordinator::{Coordinator, Sessions, Settings};
use recovery::decision::Request;
use recovery::journal::plan::Selection;
use repository::directory::DEFAULT_ROOT;
use sessions::Hosts;
use std::path::PathBuf;
use terminal::Terminal;

/// Recover the whole control plane over SSH
///
/// Examines etcd and the backups on every control-plane node, shows one plan, and runs it after you
/// confirm. If the cluster has quorum, failed members rejoin it. If it has lost quorum or its data,
/// the node with the most recent data is restored, and the others rejoin that node. With --at or
/// --from, the cluster is rolled back. Existing etcd data is always kept on the nodes.
///
/// After a restore, the command pauses so that you can inspect the cluster before the controllers
/// start. If it is interrupted, run the same command again, from any machine.
///
/// You need `ssh`, and on the nodes either root or sudo. You do not need an API server or a
/// kubeconfig, and the command copies its own binary to the nodes. It recovers kubeadm clusters and
/// etcd under systemd. On other platforms, it prints the platform's restore steps.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat recover node1 node2 node3 --dry-run
  etcd-lifeboat recover admin@10.0.0.1 admin@10.0.0.2 admin@10.0.0.3
  etcd-lifeboat recover node1 --without node2,node3
  etcd-lifeboat recover node1 node2 node3 --at 2026-11-22T03:15:00Z
  etcd-lifeboat recover node1 node2 node3 --yes --continue

Exit codes: 0 the cluster is healthy, or --dry-run found a plan; 1 refused, failed or paused;
2 usage error.")]
pub(crate) struct Args {
    /// Every control-plane node that still exists, as you would pass it to ssh. Use `local` for
    /// this machine
    #[arg(value_name = "HOST", required = true)]
    hosts: Vec<String>,
    /// Examine the nodes and show the plan without changing the cluster
    #[arg(long)]
    dry_run: bool,
    /// Names of etcd members that are powered off or destroyed (comma-separated). Never list a
    /// member that may still be running
    #[arg(long, value_name = "NAME[,…]", value_delimiter = ',')]
    without: Vec<String>,
    /// If there is no quorum, restore the most recent data even if restarting the members might
    /// be enough. With a BACKUP in --from, also restore the changes recorded after that backup
    #[arg(long, conflicts_with_all = ["at", "at_revision"])]
    newest: bool,
    /// Restore the best data of this node, or one of its backups, even if the cluster is working
    #[arg(long, value_name = "NODE[:BACKUP]")]
    from: Option<String>,
    /// Skip the confirmation prompt. Without --continue, the command still stops at the pause
    #[arg(long)]
    yes: bool,
    /// Start the controllers and rejoin the other nodes without pausing after the restore
    #[arg(long)]
    r#continue: bool,
    #[command(flatten, next_help_heading = "Point-in-time recovery")]
    point: PointInTimeArgs,
    /// SSH configuration file to use instead of your own
    #[arg(long, value_name = "FILE", help_heading = "Connection")]
    ssh_config: Option<PathBuf>,
    /// Linux binary of this version to run on the nodes. Repeat it for each architecture [default:
    /// this executable, or the binaries that were shipped with it]
    #[arg(long, value_name = "FILE", help_heading = "Connection")]
    node_binary: Vec<PathBuf>,
    /// Backup directory on the nodes
    #[arg(long, value_name = "DIR", default_value = DEFAULT_ROOT, help_heading = "Connection")]
    backup_dir: String,
    #[command(flatten, next_help_heading = "Connection")]
    user: UserArgs,
}

impl Args {
    fn settings(&self) -> anyhow::Result<Settings> {
        let (node, backup) = match self
            .from
            .as_deref()
            .map(|from| from.split_once(':').ok_or(from))
        {
            None => (None, None),
            Some(Err(node)) => (Some(node), None),
            Some(Ok((node, backup))) => (Some(node), Some(backup)),
        };
        if node == Some("") || backup.is_some_and(|one| one.is_empty() || one.starts_with("//")) {
            return Err(usage_error(
                "--from must be a node, optionally with a backup on that node, as in \
                 node1:2026-11-22_031450",
            ));
        }
        if !self.backup_dir.starts_with('/') {
            return Err(usage_error(
                "--backup-dir must be an absolute path on the nodes",
            ));
        }
        let point = self.point.parse(false)?;
        let mut without = self.without.clone();
        without.sort();
        let user = ["SUDO_USER", "USER", "USERNAME"]
            .iter()
            .find_map(|name| std::env::var(name).ok());
        Ok(Settings {
            request: Request {
                selection: Selection {
                    newest: self.newest,
                    at: self.point.at.clone(),
                    at_revision: self.point.at_revision,
                    node: node.map(String::from),
                    backup: backup.map(String::from),
                },
                without,
            },
            query: SourceQuery {
                backup: backup.map(String::from),
                time: point.and_then(|point| point.time()),
                revision: self.point.at_revision,
                newest: self.newest,
            },
            dry_run: self.dry_run,
            administrator: format!(
                "{} on {}",
                user.as_deref().unwrap_or("a user"),
                os::process::host_name()
            ),
            run_id: restore::random_restore_id()?.as_str().into(),
        })
    }

    /// Connects to all hosts. One that fails is tolerated only if it is also in `--without`,
    /// because there is no other way to tell which member it runs.
    fn connect(&self) -> anyhow::Result<Hosts> {
        let user = self.user.to_user().map_err(usage_error)?;
        let greeting = Greeting {
            backup_dir: self.backup_dir.clone(),
            user: user.map(|user| (user.name, user.password)),
        };
        let config = self.ssh_config.as_deref();
        let hosts = Hosts::connect(&self.hosts, config, &self.node_binary, &greeting)?;
        let is_gone = |host: &str| {
            self.without
                .iter()
                .any(|name| host.rsplit('@').next() == Some(name))
        };
        let failed = hosts.failed.iter();
        let failed: Vec<_> = failed
            .filter(|(host, _)| hosts.count() == 0 || !is_gone(host))
            .collect();
        for (host, error) in &failed {
            output::error(&format!("cannot use {host}: {}", with_causes(error)));
        }
        if !failed.is_empty() {
            bail!(
                "not all hosts are usable; no changes were made. If a node is powered off or \
                 destroyed, repeat the command without its host"
            );
        }
        Ok(hosts)
    }
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let settings = args.settings()?;
    let mut hosts = args.connect()?;
    let mut terminal = Terminal {
        confirmation: Confirmation { is_given: args.yes },
        release: (args.yes || args.r#continue).then_some(args.r#continue),
    };
    let report = Coordinator::new(&settings, &mut hosts, &mut terminal).run();
    let is_success = outcome::print(&report, &settings.request, &hosts);
    Ok(exit_code::success_if(is_success))
}
