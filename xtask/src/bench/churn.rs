//! Benchmarks the disk usage and the duration of many backups of a changing database.

use super::cost::{Cost, measure};
use super::filled::filled_server;
use super::mounted::{Mounted, pieces};
use super::programs::cluster_backup;
use super::programs::{self, Programs};
use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use test_support::etcd_client::TxnOperation;
use test_support::etcd_server::TestEtcd;
use test_support::faulty_disk::FaultyDiskFormat;
use xtask::command::{output, target_dir};

const CHANGES_AT_ONCE: usize = 50;

#[derive(clap::Args)]
pub(super) struct Args {
    /// Size of the database
    #[arg(long, default_value = "256", value_name = "MIB")]
    size_mib: u64,
    /// Number of distinct keys
    #[arg(long, default_value = "100000")]
    keys: u64,
    /// Number of backups to take
    #[arg(long, default_value = "100")]
    backups: usize,
    /// Number of backups to retain (default: all)
    #[arg(long)]
    keep: Option<usize>,
    /// Percentage of keys written between backups
    #[arg(long, default_value = "1")]
    percent: f64,
    /// Use btrfs instead of XFS
    #[arg(long)]
    btrfs: bool,
    /// The source of the snapshots, as for `cluster-backup`
    #[arg(long, default_value = "auto")]
    source: String,
}

/// The measurements taken after one backup.
struct ChurnSample {
    cost: Cost,
    changed_bytes: u64,
    /// The disk usage of all backups together.
    used_bytes: u64,
    backup_pieces: u64,
    db_pieces: u64,
}

pub(super) fn run(args: &Args) -> Result<()> {
    let Programs {
        binaries, lifeboat, ..
    } = programs::provide(None)?;
    let scratch = tempfile::tempdir_in(target_dir())?;
    let filesystem = if args.btrfs {
        FaultyDiskFormat::Btrfs
    } else {
        FaultyDiskFormat::Xfs
    };
    let disk_bytes = (args.size_mib << 20) * 8 + (4 << 30);
    let Some(disk) = Mounted::new(filesystem, scratch.path(), disk_bytes)? else {
        bail!("cannot mount the filesystem: run as root");
    };
    let server = filled_server(&binaries, args.size_mib, args.keys, Some(&disk.dir));
    let repository = disk.dir.join("backups");
    let without_bytes = others_bytes(&disk.dir, &server)?;
    let mut all = Vec::new();
    let mut changed = 0;
    for number in 1..=args.backups {
        let mut command = cluster_backup(&lifeboat, &server, &repository, &args.source);
        if let Some(keep) = args.keep {
            command.args(["--type", "RetentionNumber", "--max-number-of-backups"]);
            command.arg(keep.to_string());
        }
        let cost = measure(&mut command)?;
        let used_bytes = others_bytes(&disk.dir, &server)?.saturating_sub(without_bytes);
        all.push(look(&server, &repository, cost, used_bytes)?);
        change(&server, args, &mut changed);
        eprint!("\r{number} of {} backups ", args.backups);
    }
    eprintln!();
    let (first, last) = (
        all.first().context("no backup found")?,
        all.last().context("no backup found")?,
    );
    let backup_bytes = std::fs::metadata(server.db())?.len();
    // The oldest backup accounts for all of its pages.
    let kept = args.keep.unwrap_or(args.backups).min(args.backups);
    let changes = all.iter().rev().take(kept.saturating_sub(1));
    let changes: Vec<_> = changes.map(|after| after.changed_bytes).collect();
    let changed_bytes: u64 = changes.iter().sum();
    println!(
        "{} backups of {} MiB, {} % of the keys written between backups, changing {:.2} % of the \
         pages on average",
        args.backups,
        backup_bytes >> 20,
        args.percent,
        // Not the median: some changes are larger than others.
        changed_bytes as f64 / changes.len().max(1) as f64 / backup_bytes.max(1) as f64 * 100.0
    );
    println!(
        "the first backup uses {} MiB on disk and the {} retained backups use {} MiB ({:.2} times \
         as much); the pages that changed between them total {} MiB",
        first.used_bytes >> 20,
        kept,
        last.used_bytes >> 20,
        last.used_bytes as f64 / first.used_bytes.max(1) as f64,
        changed_bytes >> 20,
    );
    let mut list = Command::new(&lifeboat);
    let listed = output(list.arg("list").arg("--backup-path").arg(&repository))?;
    println!(
        "{}",
        listed
            .lines()
            .find(|line| line.starts_with("Backups use"))
            .unwrap_or_default()
    );
    println!(
        "| backups | wall s | CPU s | peak MiB | total MiB | backup extents | database extents |"
    );
    println!("|---|---|---|---|---|---|---|");
    let part = all.len().div_ceil(10).max(1);
    for (index, some) in all.chunks(part).enumerate() {
        let from = index * part + 1;
        println!(
            "| {from} to {} | {:.2} | {:.2} | {:.1} | {:.0} | {:.0} | {:.0} |",
            from + some.len() - 1,
            median(some, |after| after.cost.wall_s),
            median(some, |after| after.cost.cpu_s),
            median(some, |after| after.cost.peak_mib),
            median(some, |after| after.used_bytes as f64) / f64::from(1 << 20),
            median(some, |after| after.backup_pieces as f64),
            median(some, |after| after.db_pieces as f64),
        );
    }
    Ok(())
}

fn median(all: &[ChurnSample], value: fn(&ChurnSample) -> f64) -> f64 {
    let mut values: Vec<_> = all.iter().map(value).collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

/// Returns the disk usage without etcd's data directory, which shares no blocks with the backups.
fn others_bytes(disk: &Path, server: &TestEtcd) -> Result<u64> {
    output(Command::new("sync").arg("-f").arg(disk))?;
    let numbers = |said: String| -> Result<Vec<u64>> {
        let words = said.split_whitespace().map_while(|word| word.parse().ok());
        Ok(words.collect())
    };
    let all = numbers(output(
        Command::new("stat")
            .args(["-f", "-c", "%b %f %S"])
            .arg(disk),
    )?)?;
    let [blocks, free, block_bytes] = all[..] else {
        bail!("stat -f printed {all:?}");
    };
    let etcd = numbers(output(
        Command::new("du").arg("-sk").arg(server.data_dir()),
    )?)?;
    let etcd_bytes = etcd.first().context("no size in the output")? << 10;
    Ok(((blocks - free) * block_bytes).saturating_sub(etcd_bytes))
}

fn look(server: &TestEtcd, repository: &Path, cost: Cost, used_bytes: u64) -> Result<ChurnSample> {
    let newest = newest(repository)?;
    let record = std::fs::read(newest.join("backup.json"))?;
    let record: Value = serde_json::from_slice(&record)?;
    let field = |name: &str| record.get(name).cloned().unwrap_or_default();
    let name = newest
        .file_name()
        .context("no file name")?
        .to_string_lossy();
    Ok(ChurnSample {
        cost,
        changed_bytes: field("changed_bytes").as_u64().unwrap_or_default(),
        used_bytes,
        backup_pieces: pieces(&newest.join(format!("snapshot_{name}.db")))?,
        db_pieces: pieces(&server.db())?,
    })
}

fn newest(repository: &Path) -> Result<PathBuf> {
    let entries = std::fs::read_dir(repository)?.flatten();
    let backups = entries.filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
    backups
        .map(|entry| entry.path())
        .max()
        .context("no backup found")
}

/// Writes the next keys in rotation and compacts. The API server compacts as often as backups are
/// taken, every five minutes.
fn change(server: &TestEtcd, args: &Args, changed: &mut u64) {
    let client = server.client();
    let at_once = ((args.keys as f64 * args.percent / 100.0) as u64).max(1);
    let (_, revision) = client.member_id_and_revision();
    let mut change = || {
        *changed += 1;
        let number = *changed % args.keys;
        let key = format!(
            "/registry/pods/namespace-{:04}/pod-{number:08}",
            number % 97
        );
        TxnOperation::Put(key.into_bytes(), changed.to_le_bytes().repeat(64), 0)
    };
    let changes: Vec<_> = (0..at_once).map(|_| change()).collect();
    client.transact_many(
        changes
            .chunks(CHANGES_AT_ONCE)
            .map(<[TxnOperation]>::to_vec),
    );
    client.compact(revision);
}
