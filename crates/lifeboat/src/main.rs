//! Parses the command line of `etcd-lifeboat`, which is also the kubectl plugin, and runs the
//! command. A renamed command keeps its released name as a hidden alias.

mod cli;
mod commands;

use clap::{CommandFactory, Parser, Subcommand};
use cli::help::VERSION;
use cli::{exit_code, help, output};
#[cfg(feature = "kubernetes")]
use commands::objects::kubectl_plugin;
use commands::objects::{object_history, restore_keys};
use commands::{
    backup, backup_server, cluster_restore, diff, documentation, hold, list, logbook, prune,
    recover, restore, send_backup, space, verify,
};
#[cfg(feature = "kubernetes")]
use commands::{
    export, kubectl_hold, manifests, move_resources, operator, request_backup, runbook, sidecar,
    status, support_bundle, volume_server,
};
use host::memory_guard::{self, ExpectedMemoryUsage, OutOfMemory};
use host::sandbox;
use std::process::ExitCode;

#[cfg(target_env = "musl")]
#[global_allocator]
static ALLOCATOR: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

#[cfg(not(feature = "kubernetes"))]
const _: () = assert!(os::SUPPORTS_NODES, "enable the kubernetes feature");

/// Automated, verified backups and disaster recovery for etcd
#[derive(Parser)]
#[command(
    name = "etcd-lifeboat",
    version,
    long_version = VERSION.as_str(),
    after_help = "\
To restore individual Kubernetes objects, use the kubectl plugin: kubectl lifeboat restore --help

Exit codes: 0 success, 1 failure or failed verification, 2 usage error."
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Backup(backup::Args),
    BackupServer(Box<backup_server::Args>),
    // The released spelling of `backup`, with its released defaults.
    #[command(
        hide = true,
        mut_arg("backup_dir", |dir| dir.default_value(None).required(true)),
        mut_arg("lock_timeout", |timeout| timeout.default_value("0s"))
    )]
    ClusterBackup(backup::Args),
    ClusterRestore(cluster_restore::Args),
    #[cfg(feature = "kubernetes")]
    Export(export::Args),
    #[cfg(feature = "kubernetes")]
    #[command(name = "support-bundle", alias = "gather")]
    Gather(support_bundle::Args),
    Get(Box<commands::objects::get::Args>),
    Hold(hold::Args),
    List(list::Args),
    #[command(name = "history", alias = "log")]
    Log(Box<object_history::Args>),
    Logbook(logbook::Args),
    #[cfg(feature = "kubernetes")]
    Manifests(manifests::Args),
    #[cfg(feature = "kubernetes")]
    MoveResources(move_resources::Args),
    #[cfg(feature = "kubernetes")]
    #[command(hide = true)]
    Operator(operator::Args),
    #[cfg(feature = "offsite")]
    Offsite(commands::offsite::Args),
    #[command(name = "prune", alias = "prune-backups")]
    PruneBackups(prune::Args),
    Recover(Box<recover::Args>),
    #[cfg(feature = "kubernetes")]
    #[command(hide = true)]
    RequestBackup(request_backup::Args),
    Restore(restore::Args),
    RestoreKeys(Box<restore_keys::Args>),
    #[cfg(feature = "kubernetes")]
    Runbook(runbook::Args),
    Drill(Box<commands::drill::Args>),
    #[command(hide = true)]
    DrillWorker(commands::drill::WorkerArgs),
    Diff(diff::Args),
    #[command(hide = true)]
    SendBackup(send_backup::Args),
    Space(Box<space::Args>),
    Top(commands::objects::top::Args),
    #[cfg(feature = "kubernetes")]
    Ui(commands::ui::Args),
    #[cfg(feature = "kubernetes")]
    #[command(hide = true)]
    UiSession(commands::ui::SessionArgs),
    UpgradeCheck(Box<commands::objects::upgrade_check::Args>),
    #[cfg(feature = "kubernetes")]
    Sidecar(sidecar::Args),
    #[cfg(feature = "kubernetes")]
    SidecarCredential(sidecar::CredentialArgs),
    #[cfg(feature = "kubernetes")]
    Status(status::Args),
    Verify(verify::Args),
    #[cfg(feature = "kubernetes")]
    #[command(hide = true)]
    VolumeServer(volume_server::Args),
    Completions(documentation::CompletionsArgs),
    ManPages(documentation::ManPagesArgs),
    /// Print the version
    Version,
}

impl Command {
    /// Returns how much memory the command needs when it runs next to a server. `None` for servers,
    /// and for commands that do not work on a node's backups.
    fn expected_memory_usage(&self) -> Option<ExpectedMemoryUsage> {
        match self {
            Command::BackupServer(_) => None,
            #[cfg(feature = "kubernetes")]
            Command::VolumeServer(_) => None,
            // `space` is needed in emergencies, so it waits its turn only to analyze etcd's usage.
            Command::Hold(_)
            | Command::List(_)
            | Command::Logbook(_)
            | Command::SendBackup(_)
            | Command::Space(_) => Some(ExpectedMemoryUsage::Light),
            #[cfg(feature = "kubernetes")]
            Command::UiSession(_) => Some(ExpectedMemoryUsage::Session),
            Command::Drill(_) => Some(ExpectedMemoryUsage::Heavy),
            _ => self.is_node_local().then_some(ExpectedMemoryUsage::Heavy),
        }
    }

    /// Returns whether the command works on a node's files and never starts another program. Other
    /// commands may start one, such as a kubeconfig's credential plugin.
    fn is_node_local(&self) -> bool {
        match self {
            Command::Backup(_)
            | Command::BackupServer(_)
            | Command::ClusterBackup(_)
            | Command::Diff(_)
            | Command::Get(_)
            | Command::Hold(_)
            | Command::List(_)
            | Command::Log(_)
            | Command::Logbook(_)
            | Command::PruneBackups(_)
            | Command::Restore(_)
            | Command::RestoreKeys(_)
            | Command::SendBackup(_)
            | Command::Space(_)
            | Command::Top(_)
            | Command::UpgradeCheck(_)
            | Command::Verify(_) => true,
            #[cfg(feature = "kubernetes")]
            Command::UiSession(_) | Command::VolumeServer(_) => true,
            #[cfg(feature = "offsite")]
            Command::Offsite(_) => true,
            // `cluster-restore` and `drill` start etcd, and `recover` starts ssh.
            Command::ClusterRestore(_)
            | Command::Drill(_)
            | Command::DrillWorker(_)
            | Command::Recover(_)
            | Command::Completions(_)
            | Command::ManPages(_)
            | Command::Version => false,
            #[cfg(feature = "kubernetes")]
            Command::Export(_)
            | Command::Gather(_)
            | Command::Manifests(_)
            | Command::MoveResources(_)
            | Command::Operator(_)
            | Command::RequestBackup(_)
            | Command::Runbook(_)
            | Command::Sidecar(_)
            | Command::SidecarCredential(_)
            | Command::Status(_)
            | Command::Ui(_) => false,
        }
    }
}

#[cfg(feature = "kubernetes")]
/// Manage a cluster's etcd backups, and inspect or restore Kubernetes objects from them
#[derive(Parser)]
#[command(
    name = "kubectl-lifeboat",
    bin_name = "kubectl lifeboat",
    mut_subcommand("recover", help::with_plugin_examples),
    mut_subcommand("verify", help::with_plugin_examples),
    version,
    long_version = VERSION.as_str(),
    after_help = "Exit codes: 0 success, 1 failure or problems found, 2 usage error."
)]
struct PluginCli {
    #[command(subcommand)]
    command: PluginCommand,
}

#[cfg(feature = "kubernetes")]
#[derive(Subcommand)]
enum PluginCommand {
    Diff(Box<kubectl_plugin::DiffArgs>),
    #[command(
        after_help = "Examples:\n  kubectl lifeboat status\n  kubectl lifeboat status -o json"
    )]
    Status(status::Args),
    /// List the most recent backups on all nodes
    #[command(after_help = "Examples:\n  kubectl lifeboat list\n  kubectl lifeboat list -o json")]
    List(status::Args),
    /// Take a backup now and wait for it to complete
    Backup(request_backup::Args),
    Export(export::Args),
    #[command(name = "support-bundle", alias = "gather")]
    Gather(support_bundle::Args),
    Get(Box<kubectl_plugin::GetArgs>),
    Hold(kubectl_hold::Args),
    #[command(name = "history", alias = "log")]
    Log(Box<kubectl_plugin::LogInClusterArgs>),
    MoveResources(move_resources::Args),
    /// List, verify and download off-site backups
    #[cfg(feature = "offsite")]
    #[command(subcommand, mut_subcommands(help::with_plugin_examples))]
    Offsite(Box<commands::offsite::ReadCommand>),
    #[command(name = "restore", aliases = ["put-back", "undelete"])]
    PutBack(Box<commands::restore_objects::Args>),
    Recover(Box<recover::Args>),
    #[command(after_help = "\
Examples:
  kubectl lifeboat runbook > runbook.md
  kubectl lifeboat runbook -o html > runbook.html")]
    Runbook(runbook::Args),
    Report(commands::report::Args),
    Space(Box<space::kubectl_plugin::Args>),
    Top(Box<kubectl_plugin::TopArgs>),
    Ui(Box<commands::ui::PluginArgs>),
    UpgradeCheck(Box<kubectl_plugin::UpgradeCheckArgs>),
    Verify(Box<verify::Args>),
    /// Print the version
    Version,
}

#[cfg(feature = "kubernetes")]
fn is_plugin() -> bool {
    let name = std::env::args_os().next().unwrap_or_default();
    let name = std::path::Path::new(&name).file_name();
    name.is_some_and(|name| name == "kubectl-lifeboat")
}

fn main() -> ExitCode {
    os::process::with_main_stack(run)
}

fn run() -> ExitCode {
    #[cfg(feature = "kubernetes")]
    if !os::SUPPORTS_NODES || is_plugin() {
        return to_exit_code(
            match help::parse::<PluginCli>(help::PLUGIN_GROUPS).command {
                PluginCommand::Diff(args) => kubectl_plugin::diff(*args),
                PluginCommand::Status(args) => status::run(args),
                PluginCommand::List(args) => status::list(args),
                PluginCommand::Backup(args) => request_backup::run(args),
                PluginCommand::Export(args) => export::run(args),
                PluginCommand::Gather(args) => support_bundle::run(args),
                PluginCommand::Get(args) => kubectl_plugin::get(*args),
                PluginCommand::Hold(args) => kubectl_hold::run(args),
                PluginCommand::Log(args) => kubectl_plugin::log(*args),
                PluginCommand::MoveResources(args) => move_resources::run(args),
                #[cfg(feature = "offsite")]
                PluginCommand::Offsite(command) => {
                    os::process::raise_open_files_limit();
                    commands::offsite::read(*command)
                }
                PluginCommand::PutBack(args) => commands::restore_objects::run(*args),
                PluginCommand::Recover(args) => recover::run(*args),
                PluginCommand::Report(args) => commands::report::run(args),
                PluginCommand::Runbook(args) => runbook::run(args),
                PluginCommand::Space(args) => space::kubectl_plugin::run(*args),
                PluginCommand::Top(args) => kubectl_plugin::top(*args),
                PluginCommand::Ui(args) => commands::ui::run_plugin(*args),
                PluginCommand::UpgradeCheck(args) => kubectl_plugin::upgrade_check(*args),
                PluginCommand::Verify(args) => verify::run(*args),
                PluginCommand::Version => print_version(&PluginCli::command()),
            },
        );
    }
    let command = help::parse::<Cli>(help::GROUPS).command;
    if command.is_node_local()
        && let Err(problem) = sandbox::install_seccomp_filter()
    {
        output::error(&format!(
            "cannot install the seccomp filter: {problem}; continuing without it"
        ));
    }
    os::process::raise_open_files_limit();
    let install = |usage| {
        memory_guard::install_guard(usage, |progress| output::note(&progress.to_string()), abort)
    };
    let _permit = match command.expected_memory_usage().map(install).transpose() {
        Ok(permit) => permit,
        Err(error) => return to_exit_code(Err(error.into())),
    };
    to_exit_code(match command {
        Command::BackupServer(args) => backup_server::run(*args),
        Command::Backup(args) | Command::ClusterBackup(args) => backup::run(args),
        Command::ClusterRestore(args) => cluster_restore::run(args),
        Command::Drill(args) => commands::drill::run(*args),
        Command::DrillWorker(args) => commands::drill::run_worker(args),
        Command::Diff(args) => diff::run(args),
        #[cfg(feature = "kubernetes")]
        Command::Export(args) => export::run(args),
        #[cfg(feature = "kubernetes")]
        Command::Gather(args) => support_bundle::run(args),
        Command::Get(args) => commands::objects::get::run(*args),
        Command::Hold(args) => hold::run(args),
        Command::List(args) => list::run(args),
        Command::Log(args) => object_history::run(*args),
        Command::Logbook(args) => logbook::run(args),
        #[cfg(feature = "kubernetes")]
        Command::Manifests(args) => manifests::run(args),
        #[cfg(feature = "kubernetes")]
        Command::MoveResources(args) => move_resources::run(args),
        #[cfg(feature = "kubernetes")]
        Command::Operator(args) => operator::run(args),
        #[cfg(feature = "offsite")]
        Command::Offsite(args) => commands::offsite::run(args),
        Command::PruneBackups(args) => prune::run(args),
        #[cfg(feature = "kubernetes")]
        Command::RequestBackup(args) => request_backup::run(args),
        Command::Recover(args) => recover::run(*args),
        Command::Restore(args) => restore::run(args),
        Command::RestoreKeys(args) => restore_keys::run(*args),
        #[cfg(feature = "kubernetes")]
        Command::Runbook(args) => runbook::run(args),
        Command::SendBackup(args) => send_backup::run(args),
        Command::Space(args) => space::run(*args),
        Command::Top(args) => commands::objects::top::run(args),
        #[cfg(feature = "kubernetes")]
        Command::Ui(args) => commands::ui::run(args, "etcd-lifeboat"),
        #[cfg(feature = "kubernetes")]
        Command::UiSession(args) => commands::ui::run_session(args),
        Command::UpgradeCheck(args) => commands::objects::upgrade_check::run(*args),
        #[cfg(feature = "kubernetes")]
        Command::Sidecar(args) => sidecar::run(args),
        #[cfg(feature = "kubernetes")]
        Command::SidecarCredential(args) => sidecar::create_credential(args),
        #[cfg(feature = "kubernetes")]
        Command::Status(args) => status::run(args),
        Command::Verify(args) => verify::run(args),
        #[cfg(feature = "kubernetes")]
        Command::VolumeServer(args) => volume_server::run(args),
        Command::Completions(args) => documentation::completions(args, Cli::command()),
        Command::ManPages(args) => documentation::man_pages(args, Cli::command()),
        Command::Version => print_version(&Cli::command()),
    })
}

fn abort(error: OutOfMemory) -> ! {
    output::error(&error.to_string());
    std::process::exit(exit_code::FAILURE.into())
}

fn print_version(command: &clap::Command) -> anyhow::Result<u8> {
    output::print(&command.render_long_version());
    Ok(exit_code::SUCCESS)
}

fn to_exit_code(result: anyhow::Result<u8>) -> ExitCode {
    ExitCode::from(result.unwrap_or_else(|error| {
        output::error(&output::with_causes(&error));
        if error.is::<exit_code::UsageError>() {
            exit_code::USAGE
        } else {
            exit_code::FAILURE
        }
    }))
}
