//! `cargo xtask soak file` takes backups from the database file of a member of each etcd version,
//! while that member is disrupted. Each run is paused at random, to give etcd time to reuse pages.
//!
//! The soak fails if a backup differs from what was written, and also if a torn copy gets as far as
//! the ordinary verification, which does not catch every one (see `soak torn`).

mod disruptions;
mod workload;

use crate::dice::Dice;
use crate::dist;
use anyhow::{Context, Result, bail, ensure};
use disruptions::Cluster;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;
use test_support::etcd_binaries::{EtcdInstallation, VERSIONS, find};
use workload::Workload;

/// Most of a run is spent paused, so several run at once.
const JOBS: u64 = 8;
/// The cluster is restored with a revision bump between two rounds.
const ROUNDS: u64 = 2;
const MAX_CONSECUTIVE_MISSES: u64 = 500;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of accepted copies
    #[arg(long, default_value = "5000")]
    copies: u64,
    /// Test only this etcd version, such as 3.6
    #[arg(long, value_name = "VERSION")]
    etcd: Option<String>,
    /// Test this binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Ignore the checks that follow a copy, so that the soak must fail. Needs a debug build
    #[arg(long, requires = "program")]
    without_checks: bool,
}

/// Counts outcomes and disruptions.
#[derive(Default)]
struct Tally(Mutex<BTreeMap<String, u64>>);

impl Tally {
    fn add(&self, what: &str) {
        if let Ok(mut counts) = self.0.lock() {
            *counts.entry(what.into()).or_default() += 1;
        }
    }
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let program = args
        .program
        .clone()
        .map_or_else(|| anyhow::Ok(dist::build_here()?.path), Ok)?;
    let mut versions: Vec<_> = VERSIONS.into_iter().filter_map(find).collect();
    versions.retain(|own| {
        args.etcd
            .as_ref()
            .is_none_or(|only| *only == own.version.to_string())
    });
    ensure!(!versions.is_empty(), "this etcd version is not installed");
    for binaries in &versions {
        let tally = Tally::default();
        let result = soak_version(
            args,
            &program,
            binaries,
            args.copies.div_ceil(versions.len() as u64),
            &tally,
        );
        println!("etcd {}: {:#?}", binaries.version, tally.0.into_inner()?);
        result?;
    }
    Ok(())
}

fn soak_version(
    args: &Args,
    program: &Path,
    binaries: &EtcdInstallation,
    copies: u64,
    tally: &Tally,
) -> Result<()> {
    let mut cluster = Cluster::start(binaries)?;
    let (mut dice, mut next) = (Dice(7), 1);
    for round in 0..ROUNDS {
        if round > 0 {
            cluster = cluster.restore_with_bump(program)?;
            tally.add("disruption: restore with a revision bump");
        }
        let workload = Workload::start(cluster.peer(), next);
        let job = Job {
            program,
            endpoint: cluster.target().endpoint.clone(),
            data_dir: cluster.target().data_dir(),
            without_checks: args.without_checks,
            workload: &workload,
            tally,
        };
        std::thread::scope(|scope| {
            let job = &job;
            let jobs: Vec<_> = (0..JOBS)
                .map(|seed| {
                    scope.spawn(move || job.run(copies.div_ceil(JOBS * ROUNDS), Dice(seed)))
                })
                .collect();
            while !jobs.iter().all(|job| job.is_finished()) {
                tally.add(&format!("disruption: {}", cluster.disrupt(&mut dice)));
            }
            jobs.into_iter()
                .try_for_each(|job| job.join().ok().context("a job panicked")?)
        })?;
        (0..cluster.leader_snapshots()?)
            .for_each(|_| tally.add("disruption: snapshot from the leader"));
        next = workload.acknowledged() + 1;
    }
    Ok(())
}

struct Job<'j> {
    program: &'j Path,
    endpoint: String,
    data_dir: PathBuf,
    without_checks: bool,
    workload: &'j Workload,
    tally: &'j Tally,
}

impl Job<'_> {
    fn run(&self, mut copies: u64, mut dice: Dice) -> Result<()> {
        let repository = tempfile::tempdir()?;
        let (mut misses, mut last_keyless_entries) = (0, i64::MIN);
        while copies > 0 {
            misses += 1;
            ensure!(
                misses < MAX_CONSECUTIVE_MISSES,
                "no backup is copied from the file"
            );
            let acknowledged = self.workload.acknowledged();
            let Some(record) = self.back_up(repository.path(), &mut dice)? else {
                continue;
            };
            let text = |name| record.get(name).and_then(Value::as_str).unwrap_or_default();
            let number = |pointer| {
                record
                    .pointer(pointer)
                    .and_then(Value::as_i64)
                    .context("incomplete metadata")
            };
            if text("source") != "file" {
                self.tally
                    .add(&format!("streamed: {}", text("source_reason")));
                let is_torn = ["failed verification", "did not match"]
                    .iter()
                    .any(|sign| text("source_reason").contains(sign));
                ensure!(
                    !is_torn,
                    "a torn copy passed the checks: {}",
                    text("source_reason")
                );
                continue;
            }
            let written = workload::check(
                &read_snapshot(repository.path())?,
                number("/snapshot/compact_revision")?,
            )
            .context("a wrong copy was accepted")?;
            ensure!(
                written >= acknowledged,
                "a copy ends at write {written}, but {acknowledged} was acknowledged"
            );
            // A Raft index that is ahead of its keys shows as a decrease in the next copy.
            let keyless_entries = number("/snapshot/consistent_index")? - written.cast_signed();
            ensure!(
                keyless_entries >= last_keyless_entries,
                "a copy's Raft index does not match its keys: {keyless_entries} after {last_keyless_entries}"
            );
            (copies, misses, last_keyless_entries) = (copies - 1, 0, keyless_entries);
            self.tally.add("exact copies");
        }
        Ok(())
    }

    /// Returns the backup's metadata, or `None` if the run failed.
    fn back_up(&self, repository: &Path, dice: &mut Dice) -> Result<Option<Value>> {
        let mut command = Command::new(self.program);
        command.args([
            "backup",
            "--min-free=1",
            "--output=json",
            "--endpoints",
            &self.endpoint,
        ]);
        command.args(["--type=RetentionNumber", "--max-number-of-backups=1"]);
        command
            .arg("--data-dir")
            .arg(&self.data_dir)
            .arg("--backup-dir")
            .arg(repository);
        command.envs(
            self.without_checks
                .then_some(("LIFEBOAT_TEST_SKIP_COPY_CHECKS", "1")),
        );
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        while child.try_wait()?.is_none() {
            let pause_ms = if dice.below(10) == 0 { 300 } else { 20 };
            for (signal, max_ms) in [(Signal::STOP, pause_ms), (Signal::CONT, 50)] {
                kill_process(Pid::from_child(&child), signal)?;
                std::thread::sleep(Duration::from_millis(dice.below(max_ms)));
            }
        }
        let output = child.wait_with_output()?;
        let messages = String::from_utf8_lossy(&output.stderr);
        if messages.contains("starting over") {
            self.tally.add("restarted copies");
        }
        match output.status.code() {
            Some(0) => Ok(Some(serde_json::from_slice(&output.stdout)?)),
            Some(1) if !messages.contains("corrupt") => {
                self.tally.add("failed runs");
                std::thread::sleep(Duration::from_millis(200));
                Ok(None)
            }
            _ => bail!("{}: {messages}", output.status),
        }
    }
}

fn read_snapshot(repository: &Path) -> Result<Vec<u8>> {
    let name = repository
        .read_dir()?
        .flatten()
        .map(|entry| entry.file_name())
        .max()
        .context("no backup")?;
    Ok(std::fs::read(
        repository
            .join(&name)
            .join(format!("snapshot_{}.db", name.display())),
    )?)
}
