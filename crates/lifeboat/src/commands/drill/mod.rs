//! Implements `etcd-lifeboat drill`.

#[cfg(feature = "offsite")]
mod fleet;

use crate::cli::backup_source::SourceArgs;
use crate::cli::backup_source::SourceRequest;
use crate::cli::exit_code::{self, usage_error};
use crate::cli::flags::etcd_connection::UserArgs;
use crate::cli::flags::point_in_time::PointInTimeArgs;
use crate::cli::output::{self, Format, one_line};
use crate::cli::progress_bar::TerminalProgress;
use anyhow::Context;
use disk::progress::RateLimitingMonitor;
use drill::local::{LocalDrill, ScratchSpace, find_program};
use drill::report::{DrillReport, DrillStep, StepError, StepName, StepResult};
use repository::directory::DEFAULT_ROOT;
use restore::BackupSource;
use restore::LATEST;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Test a backup by restoring it and starting etcd on the result
///
/// The drill restores the backup into scratch space, and decrypts and decodes every object. It then
/// starts a temporary etcd, checks that it serves the expected revision, key count and hash, writes
/// a key, and restarts it. That etcd listens only on Unix sockets, so it cannot reach a cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  etcd-lifeboat drill
  etcd-lifeboat drill latest --at 1h
  etcd-lifeboat drill s3://backups/prod --offsite-key key.txt --etcd ./etcd
  etcd-lifeboat drill --all s3://backups --offsite-key key.txt
  etcd-lifeboat drill --all fleet.yaml --output json

Exit codes: 0 no step failed, 1 failure, 2 usage error.")]
pub(crate) struct Args {
    /// Backup to test: a backup name, `latest`, a path, or the URL of an off-site backup
    #[arg(value_name = "BACKUP", default_value = LATEST)]
    backup: BackupSource,
    /// Include the changes recorded after the backup
    #[arg(long, conflicts_with_all = ["at", "at_revision"])]
    newest: bool,
    /// etcd binary to start [default: this node's own etcd, or else the one in PATH]
    #[arg(long, value_name = "PATH")]
    etcd: Option<PathBuf>,
    /// Also start this kube-apiserver binary in a network namespace, and list every resource
    #[arg(long, value_name = "PATH")]
    api_server: Option<PathBuf>,
    /// Directory for the temporary data [default: $TMPDIR, or else /var/tmp]
    #[arg(long, value_name = "DIR")]
    scratch_dir: Option<PathBuf>,
    /// Backup directory
    #[arg(long = "backup-dir", alias = "backup-path", value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
    #[command(flatten)]
    user: UserArgs,
    #[command(flatten, next_help_heading = "Point-in-time recovery")]
    point: PointInTimeArgs,
    #[command(flatten)]
    source: SourceArgs,
    #[cfg(feature = "offsite")]
    #[command(flatten)]
    fleet: fleet::FleetArgs,
}

pub(crate) fn run(args: Args) -> anyhow::Result<u8> {
    let program = |name: &Option<PathBuf>| {
        let find = |name: &Path| {
            find_program(name)
                .ok_or_else(|| usage_error(format!("cannot find the binary {}", name.display())))
        };
        name.as_deref().map(find).transpose()
    };
    let drill = LocalDrill {
        etcd: program(&args.etcd)?,
        api_server: program(&args.api_server)?,
        user: args.user.to_user().map_err(usage_error)?,
    };
    let parent = args
        .scratch_dir
        .clone()
        .unwrap_or_else(disk::scratch_file::dir);
    #[cfg(feature = "offsite")]
    if let Some(place) = &args.fleet.all {
        return args.fleet.run(
            place,
            &drill,
            args.source.offsite_key.as_ref(),
            &parent,
            args.output,
        );
    }
    let report = run_one(&args, &drill, &parent)?;
    output::print(&match args.output {
        Format::Json => output::json(&report)?,
        Format::Table => format!(
            "{}\nBackup {}: {}\n",
            steps_table(&report.steps),
            one_line(&report.backup),
            report.to_event()
        ),
    });
    Ok(exit_code::success_if(report.ok))
}

fn run_one(args: &Args, drill: &LocalDrill, parent: &Path) -> anyhow::Result<DrillReport> {
    let point = args.point.parse(args.newest)?;
    let scratch = ScratchSpace::create(parent).with_context(|| {
        format!(
            "cannot create a directory in {}; choose another one with --scratch-dir",
            parent.display()
        )
    })?;
    let resolve = || {
        let source = args.source.fetch(
            &args.backup,
            SourceRequest::new(&args.backup_path, point, scratch.path()),
        )?;
        let resolved = source.resolve()?;
        anyhow::Ok((source, resolved))
    };
    let mut report = DrillReport::new("at the given URL");
    let resolved = if matches!(args.backup, BackupSource::Url(_)) {
        report.step(StepName::Download, || {
            let (source, point) =
                resolve().map_err(|error| StepError::Failed(output::with_causes(&error)))?;
            let url = source.url().unwrap_or_default();
            if point.is_fallback {
                return Err(StepError::Failed(format!(
                    "the newest backup is unusable; a restore would fall back to {url}"
                )));
            }
            Ok(((source, point), url))
        })
    } else {
        Some(resolve()?)
    };
    let Some((source, point)) = resolved else {
        report.skip_remaining("an earlier step failed");
        return Ok(report);
    };
    if source.point.is_some() || source.offsite.is_some() {
        source.warn_about_keys(&point);
    }
    let backup = &point.backup;
    report.backup = backup
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned();
    if point.is_fallback {
        let problem = format!(
            "the newest backup is unusable; a restore would fall back to {}",
            report.backup
        );
        report.backup = LATEST.into();
        report.step::<()>(StepName::Restore, || Err(StepError::Failed(problem)));
        report.skip_remaining("an earlier step failed");
        return Ok(report);
    }
    let bar = TerminalProgress::new();
    let monitor = RateLimitingMonitor::new(Arc::new(bar.clone()), None);
    drill.run(backup, point.point.clone(), &scratch, &monitor, &mut report);
    bar.finish();
    if let Err(error) =
        drill::last_result::record_manual(&args.backup_path, backup, report.to_event())
    {
        output::note(&format!(
            "warning: cannot record the drill in the logbook: {error}"
        ));
    }
    Ok(report)
}

fn steps_table(steps: &[DrillStep]) -> String {
    let rows = steps.iter().map(|step| {
        let took = format!("{:.2} s", step.took_ms as f64 / 1000.0);
        let (result, took) = match step.result {
            StepResult::Passed => ("passed", took),
            StepResult::Failed => ("failed", took),
            StepResult::NotChecked => ("not checked", "-".into()),
        };
        [
            step.name.as_str().into(),
            result.into(),
            took,
            step.detail.clone(),
        ]
    });
    output::table(["STEP", "RESULT", "TIME", "DETAIL"], rows)
}

/// Run the part of a drill that needs a pod or a network namespace of its own
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  etcd-lifeboat drill-worker etcd")]
pub(crate) struct WorkerArgs {
    /// Server to check
    #[arg(value_parser = ["etcd", "api-server"])]
    server: String,
}

pub(crate) fn run_worker(args: WorkerArgs) -> anyhow::Result<u8> {
    output::print(&match args.server.as_str() {
        "etcd" => steps_table(
            &drill::job::run_worker().context("cannot exchange files with the backup server")?,
        ),
        _ => output::json(&drill::api_server::run_worker())?,
    });
    Ok(exit_code::SUCCESS)
}
