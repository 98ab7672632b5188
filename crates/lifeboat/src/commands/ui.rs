//! Implements `kubectl lifeboat ui` and `etcd-lifeboat ui`.

use super::objects::kubectl_plugin::NodeSelectionArgs;
use super::objects::object_output::warning_printer;
use super::objects::selector_args::EtcdPrefixArgs;
use crate::cli::backup_source::SourceArgs;
use crate::cli::backup_source::SourceRequest;
use crate::cli::process_setup::{runtime, stop_on_signals};
use crate::cli::{exit_code, output};
use anyhow::Context;
use queries::local::session::LocalSession;
use queries::local::{LocalHistory, LocalHistoryOptions};
use repository::directory::{DEFAULT_ROOT, Repository};
use restore::{BackupSource, has_own_log};
use std::path::{PathBuf, absolute};
use text::shell::ShellCommand;
use tokio::runtime::Runtime;
use ui::{UiBackend, UiOptions, UiTarget};

const PLUGIN: &str = "kubectl lifeboat";

/// Browse backups and their change history in a web UI
///
/// Serves a read-only UI on 127.0.0.1 until you press Ctrl-C. No cluster is needed.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat ui
  etcd-lifeboat ui snapshot.db
  etcd-lifeboat ui --no-browser --port 8470")]
pub(crate) struct Args {
    /// Backup directory, backup, snapshot file or off-site URL [default: this node's backup
    /// directory, or the cluster for the kubectl plugin]
    #[arg(value_name = "SOURCE")]
    from: Option<PathBuf>,
    /// Only print the address, without opening a browser
    #[arg(long)]
    no_browser: bool,
    /// Port on 127.0.0.1, for example for an SSH tunnel [default: any free port]
    #[arg(long)]
    port: Option<u16>,
    /// Path to the API server's encryption configuration file. Needed only if the encryption keys
    /// are not included in the backups
    #[arg(long, value_name = "FILE")]
    encryption_config: Option<PathBuf>,
    #[command(flatten)]
    prefix: EtcdPrefixArgs,
    #[command(flatten)]
    source: SourceArgs,
}

/// Browse backup status, changes and deleted objects in a web UI
///
/// Serves a read-only UI on 127.0.0.1 until you press Ctrl-C, using your kubeconfig. The history
/// requires permission to exec into the backup servers' pods (get and create on pods/exec); the
/// overview works without it.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  kubectl lifeboat ui\n  kubectl lifeboat ui snapshot.db",
    mut_arg("node", |node| node.help_heading(None).help("Show this node's change log [default: the most complete]").conflicts_with("from")),
    mut_arg("encryption_config", |file| file.requires("from")),
    mut_arg("etcd_prefix", |prefix| prefix.requires("from"))
)]
pub(crate) struct PluginArgs {
    #[command(flatten)]
    ui: Args,
    #[command(flatten)]
    nodes: NodeSelectionArgs,
}

/// Answer the web UI's requests on standard input
#[derive(Debug, clap::Args)]
pub(crate) struct SessionArgs {
    /// Backup directory
    #[arg(long, value_name = "DIR")]
    backup_path: PathBuf,
}

pub(crate) fn run_plugin(PluginArgs { ui, nodes }: PluginArgs) -> anyhow::Result<u8> {
    if ui.from.is_some() {
        os::process::raise_open_files_limit();
        return run(ui, PLUGIN);
    }
    let runtime = runtime()?;
    let client = runtime.block_on(nodes.cluster.client())?;
    let (name, flags) = nodes.cluster.name_and_flags()?;
    let backend = UiBackend::Cluster {
        client,
        node: nodes.node,
    };
    serve(
        runtime,
        &ui,
        UiTarget {
            program: PLUGIN,
            name,
            flags,
            backend,
        },
    )
}

pub(crate) fn run(args: Args, program: &'static str) -> anyhow::Result<u8> {
    let from = args.from.clone().unwrap_or(DEFAULT_ROOT.into());
    let options = LocalHistoryOptions {
        encryption_config: args.encryption_config.clone(),
        ..args.prefix.options()
    };
    let flags = ShellCommand::fragment()
        .options("--etcd-prefix", &options.etcd_prefix)
        .options(
            "--encryption-config",
            args.encryption_config.iter().map(|file| file.display()),
        );
    let name = from.display().to_string();
    let has_backups = |repository: Repository| {
        repository
            .entries()
            .is_ok_and(|entries| entries.iter().any(|entry| entry.metadata().is_some()))
    };
    let source = BackupSource::from(from.clone().into_os_string());
    if args.from.is_none()
        || source != BackupSource::Latest && Repository::open(&from).is_ok_and(has_backups)
    {
        let repository = Repository::open(&from)?;
        if let Some(backup) = repository.download_with_changes() {
            let backup = backup.display();
            output::note(&format!(
                "to see the downloaded changes, open {backup} instead"
            ));
        }
        let backend = UiBackend::Directory(repository, options);
        let flags = flags.option("--backup-dir", absolute(&from)?.display());
        return serve(
            runtime()?,
            &args,
            UiTarget {
                program,
                name,
                flags,
                backend,
            },
        );
    }

    // Without the guard, Ctrl-C would exit before a decrypted download is removed.
    #[cfg(feature = "offsite")]
    let _guard = crate::cli::signal_guard::SignalGuard::new()?;
    #[cfg(feature = "offsite")]
    let flags = flags.options(
        "--offsite-key",
        args.source.offsite_key.iter().map(|file| file.display()),
    );
    let dir = std::env::temp_dir();
    let request = SourceRequest {
        since: Some(jiff::Timestamp::MIN),
        ..SourceRequest::new(DEFAULT_ROOT.as_ref(), None, &dir)
    };
    let source = args.source.fetch(&source, request)?;
    let backup = source.resolve()?.backup;
    let backend = if has_own_log(&backup) {
        UiBackend::Directory(Repository::open(&backup)?, options)
    } else {
        UiBackend::Snapshot(backup, options)
    };
    let flags = flags.option("--from", &name);
    serve(
        runtime()?,
        &args,
        UiTarget {
            program,
            name,
            flags,
            backend,
        },
    )
}

fn serve(runtime: Runtime, args: &Args, target: UiTarget) -> anyhow::Result<u8> {
    let options = UiOptions {
        port: args.port.unwrap_or(0),
        opens_browser: !args.no_browser,
        on_sign_in_url: |url| {
            output::note("Open this one-time link in your browser. Press Ctrl-C to stop the UI.");
            output::print(&format!("{url}\n"));
        },
    };
    let is_download = args
        .from
        .iter()
        .any(|from| BackupSource::is_url(&from.to_string_lossy()));
    let result = runtime.block_on(async {
        let stop = stop_on_signals()?;
        tokio::select! {
            result = ui::serve(target, options) => result.context("cannot listen; try another --port"),
            () = stop.wait() => Ok(()),
            // Closing the terminal must not leave a decrypted backup behind.
            Ok(()) = os::process::hangup(), if is_download => Ok(()),
        }
    });
    // Dropping the runtime would wait for pages that are still querying a node.
    std::mem::forget(runtime);
    result.map(|()| exit_code::SUCCESS)
}

pub(crate) fn run_session(args: SessionArgs) -> anyhow::Result<u8> {
    let repository = Repository::open_as_owner(&args.backup_path)?;
    let history = LocalHistory::from_directory(repository, Default::default(), warning_printer());
    LocalSession::new(history).serve(std::io::stdin().lock(), std::io::stdout(), || {
        std::process::exit(0)
    })?;
    Ok(exit_code::SUCCESS)
}
