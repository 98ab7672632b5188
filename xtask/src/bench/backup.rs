//! Benchmarks a running backup server against a scheduled job with etcdctl and etcdutl.
//!
//! Each interval stands for five minutes of a cluster: it has one backup, one compaction and 9,000
//! puts. CPU time and writes cover the whole interval, so they include the change log. etcd's CPU
//! time without any backup is measured first, and subtracted.

use super::cost::{Cost, ProcessCpu, measure, median, print_medians};
use super::filled::server_with_objects;
use super::load::{Load, print_latencies};
use super::memory::Running;
use super::memory_limit::MemoryLimit;
use super::mounted::Mounted;
use super::programs::{self, Programs};
use super::report::{Measured, PutLatencies, Report, machine};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};
use test_support::etcd_server::TestEtcd;
use test_support::peak_memory::PeakMemory;
use xtask::command::{output, run as run_command, target_dir};

const PUTS_PER_INTERVAL: u32 = 9000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const MIB: f64 = (1 << 20) as f64;

#[derive(clap::Args)]
pub(super) struct Args {
    /// Approximate size of the database
    #[arg(long, default_value = "1024", value_name = "MIB")]
    size_mib: u64,
    /// Number of keys
    #[arg(long, default_value = "250000")]
    keys: u64,
    /// Number of measured backups; the median is reported
    #[arg(long, default_value = "5")]
    runs: usize,
    /// Number of intervals without a backup, and of runs of the baseline
    #[arg(long, default_value = "3")]
    baseline_runs: usize,
    /// Number of backups before the measured ones. The sixth is the first that reuses a file
    #[arg(long, default_value = "5")]
    warm_up: usize,
    /// Time between two backups, and between two compactions
    #[arg(long, default_value = "60", value_name = "SECONDS")]
    interval: u32,
    /// Never compact etcd
    #[arg(long)]
    no_compaction: bool,
    /// Use XFS with reflinks instead of the filesystem of the target directory
    #[arg(long)]
    xfs: bool,
    /// Measure this binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Additional flags for the backup server
    #[arg(last = true)]
    flags: Vec<String>,
}

struct Bench<'b> {
    args: &'b Args,
    programs: Programs,
    disk: &'b Path,
    etcd: &'b TestEtcd,
    load: Load,
    interval: Duration,
    /// The share of a CPU that etcd needs without backups.
    idle_cpus: f64,
}

#[derive(Default)]
struct Measurements {
    costs: Vec<Cost>,
    /// The latencies of the puts during the backups.
    puts: Vec<Duration>,
}

pub(super) fn run(args: &Args) -> Result<()> {
    let programs = programs::provide(args.program.as_deref())?;
    let scratch = tempfile::tempdir_in(target_dir())?;
    let mount = || {
        Mounted::xfs(scratch.path(), (args.size_mib << 20) * 12 + (1 << 30))?
            .context("mounting requires root")
    };
    let mounted = args.xfs.then(mount).transpose()?;
    let disk = mounted
        .as_ref()
        .map_or(scratch.path(), |mounted| &mounted.dir);
    // Keys, headers and unused parts of pages take about a quarter of the file.
    let objects = (
        args.keys,
        ((args.size_mib << 20) * 3 / 4 / args.keys).max(16) as usize,
    );
    let etcd = server_with_objects(&programs.binaries, objects, disk);
    let interval = Duration::from_secs(args.interval.into());
    let _compactor = (!args.no_compaction).then(|| start_compactor(&etcd, interval));
    run_command(&mut Command::new("sync"))?;
    let load = Load::start(&etcd, PUTS_PER_INTERVAL / args.interval, Some(objects));
    let mut bench = Bench {
        args,
        programs,
        disk,
        etcd: &etcd,
        load,
        interval,
        idle_cpus: 0.0,
    };
    let idle_puts = bench.measure_idle()?;
    let results = [
        ("etcdctl + etcdutl", bench.measure_baseline()?),
        ("backup-server", bench.measure_server()?),
    ];

    print_medians(
        results
            .iter()
            .map(|(name, own)| (*name, own.costs.clone()))
            .collect(),
    );
    println!("| | puts | p50 | p99 | p99.9 | worst |\n|---|---|---|---|---|---|");
    print_latencies("without a backup", idle_puts);
    let programs = results.map(|(name, own)| {
        let puts = PutLatencies::of(own.puts);
        print_latencies(name, puts);
        Measured::of(name, median(&own.costs), puts)
    });
    let (processor, processors, kernel) = machine()?;
    let filesystem = output(
        Command::new("findmnt")
            .args(["-fno", "FSTYPE", "-T"])
            .arg(disk),
    )?
    .trim()
    .into();
    let report = Report {
        date: Report::today(),
        processor,
        processors,
        kernel,
        filesystem,
        size_mib: args.size_mib,
        keys: args.keys,
        runs: args.runs,
        idle_puts,
        programs: programs.into(),
    };
    report.write(
        &target_dir().join("bench-backup.json"),
        &target_dir().join("bench-backup.svg"),
    )
}

/// Compacts like the API server, up to the revision of the previous time, until the result is
/// dropped. Each compaction delays the next, so they drift through the backup schedule.
fn start_compactor(etcd: &TestEtcd, interval: Duration) -> Sender<()> {
    let ((stop, stopped), client) = (channel(), etcd.client());
    let mut revision = client.put(b"compacted", b"");
    client.compact(revision - 1);
    std::thread::spawn(move || {
        while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
            let start = Instant::now();
            client.compact(std::mem::replace(
                &mut revision,
                client.member_id_and_revision().1,
            ));
            println!("  compaction took {:.1} s", start.elapsed().as_secs_f64());
        }
    });
    stop
}

impl Bench<'_> {
    fn measure_idle(&mut self) -> Result<PutLatencies> {
        if self.args.baseline_runs > 0 {
            // Start between two compactions, once etcd has recovered from being filled.
            std::thread::sleep(self.interval / 2);
            self.load.latencies();
            let (cpu, period) = (
                ProcessCpu::of(self.etcd.pid())?,
                self.interval * self.args.baseline_runs as u32,
            );
            std::thread::sleep(period);
            self.idle_cpus = cpu.used()? / period.as_secs_f64();
            println!("without backups, etcd uses {:.3} CPUs", self.idle_cpus);
        }
        Ok(PutLatencies::of(self.load.latencies()))
    }

    fn added_etcd_s(&self, cpu: &ProcessCpu, since: Instant) -> Result<f64> {
        Ok(cpu.used()? - self.idle_cpus * since.elapsed().as_secs_f64())
    }

    fn measure_baseline(&self) -> Result<Measurements> {
        let (saved, mut all) = (self.disk.join("saved.db"), Measurements::default());
        for _ in 0..self.args.baseline_runs {
            let (start, cpu) = (Instant::now(), ProcessCpu::of(self.etcd.pid())?);
            self.load.latencies();
            let save = measure(
                Command::new(&self.programs.binaries.etcdctl)
                    .args(["--endpoints", &self.etcd.endpoint, "snapshot", "save"])
                    .arg(&saved),
            )?;
            let status = measure(
                Command::new(&self.programs.etcdutl)
                    .args(["snapshot", "status"])
                    .arg(&saved),
            )?;
            all.puts.extend(self.load.latencies());
            std::fs::remove_file(&saved)?;
            std::thread::sleep(self.interval.saturating_sub(start.elapsed()));
            let (own_s, etcd_s) = (save.cpu_s + status.cpu_s, self.added_etcd_s(&cpu, start)?);
            println!("baseline: CPU {own_s:.2} s, and {etcd_s:.2} s in etcd");
            all.costs.push(Cost {
                wall_s: save.wall_s + status.wall_s,
                cpu_s: own_s + etcd_s,
                peak_mib: save.peak_mib.max(status.peak_mib),
                written_mib: save.written_mib + status.written_mib,
            });
        }
        Ok(all)
    }

    fn measure_server(&self) -> Result<Measurements> {
        let (limit, repository) = (MemoryLimit::create()?, self.disk.join("backups"));
        let mut command = limit.command(&self.programs.lifeboat);
        command.args([
            "backup-server",
            "--listen=127.0.0.1:0",
            "--endpoints",
            &self.etcd.endpoint,
        ]);
        command
            .arg(format!("--schedule=@every {}s", self.args.interval))
            .args(&self.args.flags);
        command
            .arg("--data-dir")
            .arg(self.etcd.data_dir())
            .arg("--backup-dir")
            .arg(&repository);
        let mut server = Running(
            command
                .stderr(std::fs::File::create(
                    target_dir().join("bench-backup.log"),
                )?)
                .spawn()?,
        );
        let (pid, mut all) = (server.0.id(), Measurements::default());
        for sequence in 1..=self.args.warm_up + self.args.runs {
            let (start, written_before, memory) =
                (Instant::now(), written_mib(pid)?, PeakMemory::watch(pid));
            let (own_cpu, etcd_cpu) = (ProcessCpu::of(pid)?, ProcessCpu::of(self.etcd.pid())?);
            let mut puts = Vec::new();
            let record = loop {
                std::thread::sleep(POLL_INTERVAL);
                puts.push((Instant::now(), self.load.latencies()));
                ensure!(
                    server.0.try_wait()?.is_none() && start.elapsed() < 20 * self.interval,
                    "no backup was taken; see bench-backup.log"
                );
                if let Some(record) = newest_record(&repository)
                    .filter(|record| number(record, "/sequence") >= sequence as f64)
                {
                    break record;
                }
            };
            let steps = record
                .get("took_ms")
                .and_then(Value::as_object)
                .context("no step times")?;
            let wall_s = steps.values().filter_map(Value::as_f64).sum::<f64>() / 1000.0;
            let (own_s, etcd_s) = (own_cpu.used()?, self.added_etcd_s(&etcd_cpu, start)?);
            let cost = Cost {
                wall_s,
                // Noise in etcd's share must not reduce the server's own.
                cpu_s: own_s + etcd_s.max(0.0),
                peak_mib: memory.finish_mib(),
                written_mib: written_mib(pid)? - written_before,
            };
            let text = |name| record.get(name).unwrap_or(&Value::Null);
            println!(
                "backup {sequence}: {} ({}); CPU {own_s:.2} s, and {etcd_s:.2} s in etcd; {:.0} MiB of \
                 memory; {:.1} MiB written, {:.1} of {:.0} MiB changed; {}",
                text("source"),
                text("source_reason"),
                cost.peak_mib,
                cost.written_mib,
                number(&record, "/changed_bytes") / MIB,
                number(&record, "/snapshot/size_bytes") / MIB,
                text("took_ms")
            );
            if sequence > self.args.warm_up {
                all.costs.push(cost);
                puts.retain(|(at, _)| at.elapsed().as_secs_f64() < wall_s);
                all.puts
                    .extend(puts.into_iter().flat_map(|(_, latencies)| latencies));
            }
        }
        Ok(all)
    }
}

fn number(record: &Value, pointer: &str) -> f64 {
    record
        .pointer(pointer)
        .and_then(Value::as_f64)
        .unwrap_or(f64::NAN)
}

fn newest_record(repository: &Path) -> Option<Value> {
    let newest = repository
        .read_dir()
        .ok()?
        .flatten()
        .map(|entry| entry.path())
        .max()?;
    // Staging directories are hidden.
    newest
        .file_name()?
        .to_str()
        .filter(|name| !name.starts_with('.'))?;
    serde_json::from_slice(&std::fs::read(newest.join("backup.json")).ok()?).ok()
}

/// Excludes temporary files that were removed before they reached the disk (`proc_pid_io(5)`).
fn written_mib(pid: u32) -> Result<f64> {
    let counters = std::fs::read_to_string(format!("/proc/{pid}/io"))?;
    let counter = |name| {
        counters
            .lines()
            .find_map(|line| line.strip_prefix(name)?.parse::<f64>().ok())
            .context("no I/O counters")
    };
    Ok((counter("write_bytes: ")? - counter("cancelled_write_bytes: ")?) / MIB)
}
