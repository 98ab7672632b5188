//! Compares the cost of restore drills with that of a streamed backup.

use super::cost::{Cost, ProcessCpu, measure, print_medians};
use super::filled::filled_server;
use super::load::{Load, print_latencies};
use super::mounted::Mounted;
use super::programs::{self, Programs, cluster_backup};
use super::report::PutLatencies;
use anyhow::Result;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use test_support::faulty_disk::FaultyDiskFormat;
use xtask::command::{run as run_command, target_dir};

const PAUSE: Duration = Duration::from_secs(15);

#[derive(clap::Args)]
pub(super) struct Args {
    /// Size of the database
    #[arg(long, default_value = "1024", value_name = "MIB")]
    size_mib: u64,
    /// Number of distinct keys
    #[arg(long, default_value = "100000")]
    keys: u64,
    /// Number of runs per command; the median is reported
    #[arg(long, default_value = "5")]
    runs: usize,
    /// Use ext4 instead of XFS
    #[arg(long)]
    ext4: bool,
    /// Measure this binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

pub(super) fn run(args: &Args) -> Result<()> {
    let Programs {
        binaries, lifeboat, ..
    } = programs::provide(args.program.as_deref())?;
    let scratch = tempfile::tempdir_in(target_dir())?;
    let filesystem = if args.ext4 {
        FaultyDiskFormat::Ext4
    } else {
        FaultyDiskFormat::Xfs
    };
    let mounted = Mounted::new(
        filesystem,
        scratch.path(),
        (args.size_mib << 20) * 12 + (1 << 30),
    )?;
    let disk = mounted
        .as_ref()
        .map_or(scratch.path(), |mounted| &mounted.dir);
    let server = filled_server(&binaries, args.size_mib, args.keys, Some(disk));
    let load = Load::start(&server, 200, None);
    let backup = || cluster_backup(&lifeboat, &server, &disk.join("backups"), "stream");
    // The first backup is also compared with the member.
    measure(&mut backup())?;
    let mut turns = [
        ("streamed backup", backup()),
        ("drill", drill_command(&lifeboat, disk, None)),
        (
            "drill with etcd",
            drill_command(&lifeboat, disk, Some(&binaries.etcd)),
        ),
    ]
    .map(|(name, command)| (name, command, Vec::new(), Vec::new()));
    let mut idle_puts = Vec::new();
    for _ in 0..args.runs {
        for (_, command, costs, puts) in &mut turns {
            run_command(&mut Command::new("sync"))?;
            load.latencies();
            let cpu = ProcessCpu::of(server.pid())?;
            std::thread::sleep(PAUSE);
            idle_puts.extend(load.latencies());
            let idle_s = cpu.used()?;
            let cost = measure(command)?;
            let etcd_s = cpu.used()? - idle_s * (1.0 + cost.wall_s / PAUSE.as_secs_f64());
            costs.push(Cost {
                cpu_s: cost.cpu_s + etcd_s,
                ..cost
            });
            puts.extend(load.latencies());
        }
    }
    print_medians(
        turns
            .iter()
            .map(|(name, _, costs, _)| (*name, costs.clone()))
            .collect(),
    );
    println!("| | puts | p50 | p99 | p99.9 | worst |\n|---|---|---|---|---|---|");
    print_latencies("idle", PutLatencies::of(idle_puts));
    for (name, _, _, puts) in turns {
        print_latencies(name, PutLatencies::of(puts));
    }
    Ok(())
}

/// Runs at the priority of a nightly drill. An empty `PATH` disables the search for etcd.
fn drill_command(lifeboat: &Path, disk: &Path, etcd: Option<&Path>) -> Command {
    let mut command = Command::new("nice");
    command.args(["-n19", "env", "PATH="]).arg(lifeboat);
    command
        .args(["drill", "--backup-dir"])
        .arg(disk.join("backups"));
    command.arg("--scratch-dir").arg(disk);
    command.args(etcd.map(|etcd| format!("--etcd={}", etcd.display())));
    command
}
