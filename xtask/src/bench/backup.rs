//! Benchmarks taking a backup against etcdctl and etcdutl.

use super::cost::{Cost, ProcessCpu, measure, median, print_medians};
use super::filled::filled_server;
use super::mounted::{Mounted, pieces};
use super::programs::{self, Programs};
use super::report::{Measured, PutLatencies, Report, machine};
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use test_support::etcd_server::TestEtcd;
use test_support::faulty_disk::FaultyDiskFormat;
use xtask::command::{run as run_command, target_dir};

/// How long the load is measured without backups.
const IDLE_S: u64 = 15;
const THEIRS: &str = "etcdctl save + etcdutl status";

#[derive(clap::Args)]
pub(super) struct Args {
    /// Size of the database
    #[arg(long, default_value = "1024", value_name = "MIB")]
    size_mib: u64,
    /// Number of distinct keys
    #[arg(long, default_value = "100000")]
    keys: u64,
    /// Number of runs per tool; the median is reported
    #[arg(long, default_value = "5")]
    runs: usize,
    /// Use ext4 instead of XFS
    #[arg(long)]
    ext4: bool,
    /// Time to run the write load before each backup
    #[arg(long, default_value = "10", value_name = "SECONDS")]
    pause: u64,
    /// Measure only the default source, which needs less than half as much disk space
    #[arg(long)]
    default_only: bool,
    /// Compare the default backup with restore drills on the same disk
    #[arg(long, conflicts_with = "default_only")]
    drills: bool,
    /// Measure this binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

/// Takes verified backups with each tool in turn while a client writes.
pub(super) fn run(args: &Args) -> Result<()> {
    let (size_mib, keys, runs) = (args.size_mib, args.keys, args.runs);
    let filesystem = if args.ext4 {
        FaultyDiskFormat::Ext4
    } else {
        FaultyDiskFormat::Xfs
    };
    let Programs {
        binaries,
        etcdutl,
        lifeboat,
    } = programs::provide(args.program.as_deref())?;
    let scratch = tempfile::tempdir_in(target_dir())?;
    let mounted = Mounted::new(filesystem, scratch.path(), (size_mib << 20) * 8 + (1 << 30))?;
    let (disk_name, disk) = match (&mounted, filesystem) {
        (Some(mounted), FaultyDiskFormat::Xfs) => ("XFS with reflinks", mounted.dir.as_path()),
        (Some(mounted), _) => ("ext4", mounted.dir.as_path()),
        (None, _) => ("this filesystem (mounting requires root)", scratch.path()),
    };
    let server = filled_server(&binaries, size_mib, keys, Some(disk));
    println!("etcd and backups are on {disk_name}");
    let before = (std::fs::metadata(server.db())?.len(), pieces(&server.db())?);
    let load = Load::start(&server);
    // etcd is still busy with the last large transactions.
    std::thread::sleep(Duration::from_secs(IDLE_S));
    let idle_mib = database_mib(&server)?;
    let idle = ProcessCpu::of(server.pid())?;
    load.latencies();
    std::thread::sleep(Duration::from_secs(IDLE_S));
    let load_cpu = idle.used()? / IDLE_S as f64;
    let idle_puts = PutLatencies::of(load.latencies());
    println!(
        "load: {} puts/s using {load_cpu:.2} server CPUs; put latency: p99 {:.1} ms, worst {:.1} \
         ms",
        Load::PUTS_PER_S,
        idle_puts.p99_ms,
        idle_puts.worst_ms
    );
    let growth = (database_mib(&server)? - idle_mib) / IDLE_S as f64;
    println!("the load alone grows the database by {growth:.2} MiB/s");
    let saved = disk.join("saved.db");
    let theirs: Contender<'_> = (
        THEIRS,
        Box::new(|| {
            let mut save = Command::new(&binaries.etcdctl);
            save.args(["--endpoints", &server.endpoint, "snapshot", "save"])
                .arg(&saved);
            let mut status = Command::new(&etcdutl);
            status
                .args(["snapshot", "status", "-w", "json"])
                .arg(&saved);
            vec![save, status]
        }),
    );
    let ours = |name, source: &'static str| -> Contender<'_> {
        let repository = disk.join(source);
        let (lifeboat, server) = (&lifeboat, &server);
        (
            name,
            Box::new(move || vec![cluster_backup(lifeboat, server, &repository, source)]),
        )
    };
    let default = ours("backup (default)", "auto");
    let drill = |name, etcd: Option<PathBuf>| -> Contender<'_> {
        let lifeboat = &lifeboat;
        (
            name,
            Box::new(move || vec![drill_command(lifeboat, disk, etcd.as_deref())]),
        )
    };
    let turns = if args.drills {
        vec![
            default,
            drill("drill", None),
            drill("drill with etcd", Some(binaries.etcd.clone())),
        ]
    } else if args.default_only {
        vec![default]
    } else {
        vec![theirs, default, ours("backup --source file", "file")]
    };
    let results = in_turns(&server, &load, load_cpu, &turns, args)?;
    drop(load);
    println!("{runs} runs each, interleaved; CPU is client plus server, excluding the load");
    println!(
        "the database went from {} MiB in {} extents to {} MiB in {}",
        before.0 >> 20,
        before.1,
        std::fs::metadata(server.db())?.len() >> 20,
        pieces(&server.db())?
    );
    let costs = results
        .iter()
        .map(|(name, costs, _)| (*name, costs.clone()));
    print_medians(costs.collect());
    println!("put latency during backups, with etcd and the backups on the same disk");
    println!("| | puts | p50 | p99 | p99.9 | worst |\n|---|---|---|---|---|---|");
    print_latencies("without a backup", idle_puts);
    let mut measured = Vec::new();
    for (name, costs, puts) in results {
        let puts = PutLatencies::of(puts);
        print_latencies(name, puts);
        measured.push(Measured::of(name, median(&costs), puts));
    }
    let (processor, processors, kernel) = machine()?;
    let report = Report {
        date: Report::today(),
        processor,
        processors,
        kernel,
        filesystem: disk_name.into(),
        size_mib,
        keys,
        runs,
        idle_puts,
        programs: measured,
    };
    let dir = target_dir();
    report.write(
        &dir.join("bench-backup.json"),
        &dir.join("bench-backup.svg"),
    )
}

type Measurements<'t> = (&'t str, Vec<Cost>, Vec<Duration>);

/// Measures each tool in turn. etcd-lifeboat's first backup of the day is excluded, because it
/// shares no pages and is also compared with the member, which etcd's tools do not do.
fn in_turns<'t>(
    server: &TestEtcd,
    load: &Load,
    load_cpu: f64,
    turns: &'t [Contender<'_>],
    args: &Args,
) -> Result<Vec<Measurements<'t>>> {
    let backup = |(name, commands): &Contender<'_>, note: &str| -> Result<(Cost, Vec<Duration>)> {
        std::thread::sleep(Duration::from_secs(args.pause));
        // Flush the previous tool's writes so that they do not count against this one.
        run_command(&mut Command::new("sync"))?;
        load.latencies();
        let cpu = ProcessCpu::of(server.pid())?;
        let before_mib = database_mib(server)?;
        let mut all = Vec::new();
        for mut command in commands() {
            all.push(measure(&mut command)?);
        }
        let puts = load.latencies();
        let sum = |field: fn(&Cost) -> f64| all.iter().map(field).sum::<f64>();
        let wall_s = sum(|cost| cost.wall_s);
        let etcd_s = cpu.used()? - load_cpu * wall_s;
        let growth_mib = database_mib(server)? - before_mib;
        let cost = Cost {
            wall_s,
            cpu_s: sum(|cost| cost.cpu_s) + etcd_s,
            peak_mib: all.iter().map(|cost| cost.peak_mib).fold(0.0, f64::max),
            written_mib: sum(|cost| cost.written_mib),
        };
        // Print each result at once: a large database takes an hour, and a later run can fail.
        let PutLatencies {
            p99_ms, worst_ms, ..
        } = PutLatencies::of(puts.clone());
        println!(
            "{name}{note}: {wall_s:.1} s, {:.1} s of CPU ({etcd_s:.1} s in etcd), {:.0} MiB of \
             memory, {:.0} MiB written; concurrent put latency: p99 {p99_ms:.1} ms, worst \
             {worst_ms:.1} ms; the database grew by {growth_mib:.0} MiB and has {} extents",
            cost.cpu_s,
            cost.peak_mib,
            cost.written_mib,
            pieces(&server.db())?
        );
        Ok((cost, puts))
    };
    for turn in turns.iter().filter(|(name, _)| name.starts_with("backup")) {
        backup(turn, ", first backup of the day")?;
    }
    let mut results: Vec<Measurements<'_>> = turns
        .iter()
        .map(|(name, _)| (*name, Vec::new(), Vec::new()))
        .collect();
    for _ in 0..args.runs {
        for (turn, (_, costs, all_puts)) in turns.iter().zip(&mut results) {
            let (cost, puts) = backup(turn, "")?;
            costs.push(cost);
            all_puts.extend(puts);
        }
    }
    Ok(results)
}

/// The name and the commands of a tool under comparison.
type Contender<'t> = (&'static str, Box<dyn Fn() -> Vec<Command> + 't>);

pub(super) fn cluster_backup(
    lifeboat: &Path,
    server: &TestEtcd,
    repository: &Path,
    source: &str,
) -> Command {
    let mut command = Command::new(lifeboat);
    command
        .args(["cluster-backup", "--min-free", "1", "--source", source])
        .args(["--endpoints", &server.endpoint])
        .arg("--data-dir")
        .arg(server.data_dir())
        .arg("--backup-dir")
        .arg(repository);
    command
}

/// Runs at the priority of a nightly drill. An empty `PATH` disables the search for etcd.
fn drill_command(lifeboat: &Path, disk: &Path, etcd: Option<&Path>) -> Command {
    let mut command = Command::new("nice");
    command.args(["-n19", "env", "PATH="]).arg(lifeboat);
    command
        .args(["drill", "--backup-dir"])
        .arg(disk.join("auto"));
    command.arg("--scratch-dir").arg(disk);
    command.args(etcd.map(|etcd| format!("--etcd={}", etcd.display())));
    command
}

/// The size that counts against the quota. The file itself grows in larger steps.
fn database_mib(server: &TestEtcd) -> Result<f64> {
    let status = server.etcdctl_ok(&["endpoint", "status", "-w", "json"]);
    let status: serde_json::Value = serde_json::from_str(&status)?;
    let bytes = status.pointer("/0/Status/dbSize");
    let bytes = bytes.and_then(serde_json::Value::as_f64);
    Ok(bytes.context("the status has no database size")? / f64::from(1 << 20))
}

pub(super) fn print_latencies(name: &str, puts: PutLatencies) {
    println!(
        "| {name} | {} | {:.1} ms | {:.1} ms | {:.1} ms | {:.1} ms |",
        puts.number, puts.p50_ms, puts.p99_ms, puts.p999_ms, puts.worst_ms
    );
}

/// A client that writes continuously.
pub(super) struct Load {
    stop: Arc<AtomicBool>,
    took: Arc<Mutex<Vec<Duration>>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Load {
    const PUTS_PER_S: u64 = 200;

    pub(super) fn start(server: &TestEtcd) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let took = Arc::new(Mutex::new(Vec::new()));
        let (stopped, client, taking) = (stop.clone(), server.client(), took.clone());
        let thread = std::thread::spawn(move || {
            let mut number = 0u64;
            while !stopped.load(Ordering::Relaxed) {
                let start = Instant::now();
                // Unlike `put`, this survives a timeout, which counts as a slow put.
                client.put_unless_full(format!("/load/{}", number % 1000).as_bytes(), &[7; 500]);
                if let Ok(mut taking) = taking.lock() {
                    taking.push(start.elapsed());
                }
                number += 1;
                std::thread::sleep(Duration::from_millis(1000 / Self::PUTS_PER_S));
            }
        });
        Load {
            stop,
            took,
            thread: Some(thread),
        }
    }

    /// Returns the latency of each put since the last call.
    pub(super) fn latencies(&self) -> Vec<Duration> {
        let taken = self.took.lock().map(|mut took| std::mem::take(&mut *took));
        taken.unwrap_or_default()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
