//! Measures what continuous off-site backup costs etcd and the backup server.

use super::cost::ProcessCpu;
use super::filled::filled_server;
use super::load::{Load, print_latencies};
use super::memory::Running;
use super::programs::{self, Programs};
use super::report::PutLatencies;
use anyhow::{Context, Result, ensure};
use std::fs::File;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use test_support::object_stores::{BUCKET, TestS3Server};
use test_support::peak_memory::PeakMemory;
use xtask::command::{output, target_dir};

/// Time for the server to start and to catch up.
const WARM_UP: Duration = Duration::from_secs(5);
/// Without continuous backup, the change log is flushed once in this period.
const RUN: Duration = Duration::from_secs(60);

#[derive(clap::Args)]
pub(super) struct Args {
    /// Number of one-minute runs per configuration
    #[arg(long, default_value = "4")]
    runs: usize,
    /// Measure this binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

pub(super) fn run(args: &Args) -> Result<()> {
    let Programs {
        binaries, lifeboat, ..
    } = programs::provide(args.program.as_deref())?;
    let scratch = tempfile::tempdir_in(target_dir())?;
    let dir = scratch.path();
    let etcd = filled_server(&binaries, 64, 20_000, Some(dir));
    // A real object store does not share etcd's disk.
    let memory = tempfile::tempdir_in("/dev/shm")?;
    let s3 =
        TestS3Server::start(memory.path()).context("no S3 server; run `cargo xtask test` once")?;
    let key = output(
        Command::new(&lifeboat)
            .args(["offsite", "keygen", "key"])
            .current_dir(dir),
    )?;
    std::fs::write(dir.join("key.pub"), key)?;
    let load = Load::start(&etcd, 200, None);
    let mut results = [
        ("backups only", Vec::new()),
        ("--offsite-changes=10s", Vec::new()),
    ];
    println!("| | puts | p50 | p99 | p99.9 | worst |\n|---|---|---|---|---|---|");
    for run in 0..args.runs {
        for (name, all) in &mut results {
            let is_continuous = name.starts_with("--");
            let server = Running(
                Command::new(&lifeboat)
                    .args([
                        "backup-server",
                        "--listen=127.0.0.1:0",
                        "--min-free=1",
                        "--no-drills",
                        "--schedule=@yearly",
                    ])
                    .args([
                        "--endpoints",
                        &etcd.endpoint,
                        "--offsite-recipients=key.pub",
                    ])
                    .arg("--backup-dir")
                    .arg(dir.join("backups"))
                    .arg(format!("--offsite=s3://{BUCKET}"))
                    .args(is_continuous.then_some(*name))
                    .envs(s3.client_env())
                    .current_dir(dir)
                    .stderr(File::create(dir.join("log"))?)
                    .spawn()?,
            );
            let peak = PeakMemory::watch(server.0.id());
            std::thread::sleep(WARM_UP * if run == 0 { 4 } else { 1 });
            let cpu = ProcessCpu::of(server.0.id())?;
            load.latencies();
            std::thread::sleep(RUN);
            let (puts, log) = (load.latencies(), std::fs::read_to_string(dir.join("log"))?);
            ensure!(
                log.contains("started uploading") == is_continuous && !log.contains("ERROR"),
                "{log}"
            );
            let label = format!(
                "{name} ({:.1} s of CPU, {:.0} MiB)",
                cpu.used()?,
                peak.finish_mib()
            );
            print_latencies(&label, PutLatencies::of(puts.clone()));
            all.extend(puts);
        }
    }
    for (name, puts) in results {
        print_latencies(&format!("{name}, all runs"), PutLatencies::of(puts));
    }
    Ok(())
}
