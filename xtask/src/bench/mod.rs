//! `cargo xtask bench` compares etcd-lifeboat with existing tools within a single run.

mod backup;
mod changes;
mod churn;
mod copies;
mod cost;
mod drill;
mod filled;
mod load;
mod memory;
mod memory_limit;
mod mounted;
mod objects;
mod programs;
mod report;
mod restore;
mod ui;
mod week_of_changes;

use anyhow::Result;
use cost::{Cost, measure, print_medians};
use filled::make_snapshot;
use programs::Programs;
use std::path::{Path, PathBuf};
use std::process::Command;
use xtask::command::target_dir;

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    what: What,
}

#[derive(clap::Subcommand)]
enum What {
    /// Benchmark a backup server against `etcdctl snapshot save` and `etcdutl snapshot status`, under
    /// write load and compaction
    Backup(backup::Args),
    /// Compare restore drills with a backup on the same disk, under write load
    Drill(drill::Args),
    /// Measure etcd's put latency with and without continuous off-site backup
    Changes(changes::Args),
    /// Measure the total disk usage of many backups of a changing database
    Churn(churn::Args),
    /// Benchmark off-site uploads of a changing database against `restic backup` and full copies
    Copies(copies::Args),
    /// Measure the peak memory of a backup server and of the commands in its pod, with a large
    /// etcd. Fails if a target is missed
    Memory(memory::Args),
    /// Benchmark reading a past version of one object against using a temporary etcd
    Objects(objects::Args),
    /// Benchmark restoring a snapshot and a backup against `etcdutl snapshot restore`, on this
    /// filesystem and on XFS with reflinks
    Restore {
        /// Size of the database
        #[arg(long, default_value = "1024", value_name = "MIB")]
        size_mib: u64,
        /// Number of distinct keys
        #[arg(long, default_value = "100000")]
        keys: u64,
        /// Number of runs per tool; the median is reported
        #[arg(long, default_value = "5")]
        runs: usize,
        /// Measure this binary instead of building one
        #[arg(long, value_name = "FILE")]
        program: Option<PathBuf>,
    },
    /// Benchmark the web UI with a week of changes against the equivalent commands
    Ui(ui::Args),
    /// Benchmark snapshot verification against `etcdutl snapshot status`
    Verify {
        /// Size of the database
        #[arg(long, default_value = "1024", value_name = "MIB")]
        size_mib: u64,
        /// Number of distinct keys
        #[arg(long, default_value = "100000")]
        keys: u64,
        /// Number of runs per tool; the median is reported
        #[arg(long, default_value = "5")]
        runs: usize,
        /// Snapshot file to use; created and kept if it does not exist
        #[arg(long)]
        file: Option<PathBuf>,
    },
}

pub(crate) fn run(args: &Args) -> Result<()> {
    match &args.what {
        What::Backup(args) => backup::run(args),
        What::Drill(args) => drill::run(args),
        What::Changes(args) => changes::run(args),
        What::Churn(args) => churn::run(args),
        What::Copies(args) => copies::run(args),
        What::Memory(args) => memory::run(args),
        What::Ui(args) => ui::run(args),
        What::Objects(args) => objects::run(args),
        What::Restore {
            size_mib,
            keys,
            runs,
            program,
        } => restore::run(*size_mib, *keys, *runs, program.as_deref()),
        What::Verify {
            size_mib,
            keys,
            runs,
            file,
        } => verify(*size_mib, *keys, *runs, file.as_deref()),
    }
}

fn verify(size_mib: u64, keys: u64, runs: usize, file: Option<&Path>) -> Result<()> {
    let Programs {
        binaries,
        etcdutl,
        lifeboat,
    } = programs::provide(None)?;
    let scratch = tempfile::tempdir_in(target_dir())?;
    let snapshot = file.map_or_else(|| scratch.path().join("snapshot.db"), Path::to_path_buf);
    if !snapshot.exists() {
        make_snapshot(&binaries, size_mib, keys, &snapshot)?;
    }
    // Strip the trailer to compare like with like: etcdutl does not check it.
    let database = scratch.path().join("db");
    std::fs::copy(&snapshot, &database)?;
    let data_bytes = std::fs::metadata(&snapshot)?.len().saturating_sub(32);
    std::fs::File::options()
        .write(true)
        .open(&database)?
        .set_len(data_bytes)?;
    let size = std::fs::metadata(&snapshot)?.len();
    println!(
        "snapshot of {} MiB, {runs} runs each, interleaved",
        size >> 20
    );

    let mut costs: Vec<(&str, Vec<Cost>)> = Vec::new();
    let programs: [(&str, &Path, &[&str], &Path); 4] = [
        (
            "etcdutl snapshot status",
            &etcdutl,
            &["snapshot", "status", "-w", "json"],
            &snapshot,
        ),
        (
            "equivalent checks",
            &lifeboat,
            &["verify", "--level", "content"],
            &database,
        ),
        (
            "SHA-256 only",
            &lifeboat,
            &["verify", "--level", "trailer"],
            &snapshot,
        ),
        ("verify: all checks", &lifeboat, &["verify"], &snapshot),
    ];
    for _ in 0..runs {
        for (name, program, words, path) in programs {
            let cost = measure(Command::new(program).args(words).arg(path))?;
            match costs.iter_mut().find(|(known, _)| *known == name) {
                Some((_, all)) => all.push(cost),
                None => costs.push((name, vec![cost])),
            }
        }
    }
    print_medians(costs);
    Ok(())
}
