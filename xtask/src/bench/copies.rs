//! Benchmarks off-site uploads of a changing database against restic and full compressed copies.

use super::cost::{Cost, measure, median};
use super::filled::filled_server;
use super::programs::cluster_backup;
use super::programs::{self, Programs};
use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use test_support::etcd_client::TxnOperation;
use test_support::etcd_server::TestEtcd;
use test_support::http_server::HttpServer;
use test_support::object_stores::{PLAIN_BUCKET, TestS3Server};
use xtask::command::{output, target_dir};

const CHANGES_AT_ONCE: u64 = 50;
const PAGE_BYTES: usize = 4096;
/// Accounts for the free space between objects in the database.
pub(super) const KEYS_PER_MIB: u64 = 230;

#[derive(clap::Args)]
pub(super) struct Args {
    /// Size of the database
    #[arg(long, default_value = "1024", value_name = "MIB")]
    size_mib: u64,
    /// Percentage of keys written between uploads, one series per value. The percentage of pages
    /// that change is about twice as high
    #[arg(long, default_values_t = [0.2, 0.5, 2.5, 12.5], value_delimiter = ',')]
    percent: Vec<f64>,
    /// Number of uploads per series; the median is reported
    #[arg(long, default_value = "5")]
    runs: usize,
    /// Upload to an object store with this latency in milliseconds, instead of a directory
    #[arg(long, value_name = "MS")]
    store_delay_ms: Option<u64>,
    /// Measure this binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

/// Runs the upload tools under comparison.
struct UploadTools {
    lifeboat: PathBuf,
    dir: PathBuf,
    far: Option<DelayedStore>,
}

/// An object store behind a proxy that delays each request.
struct DelayedStore {
    store: TestS3Server,
    way: HttpServer,
}

impl DelayedStore {
    fn start(dir: &Path, delay: Duration) -> Result<Self> {
        let store =
            TestS3Server::start(dir).context("no object store: run `cargo xtask kubernetes`")?;
        let address = store.address.clone();
        let way = HttpServer::start(move |request| {
            std::thread::sleep(delay);
            let body = request.body();
            request.forward(&address, &body)
        });
        Ok(DelayedStore { store, way })
    }
}

struct Sent {
    cost: Cost,
    bytes: f64,
    objects: f64,
}

const NAMES: [&str; 3] = ["offsite copy", "restic backup", "zstd -3"];

pub(super) fn run(args: &Args) -> Result<()> {
    let Programs {
        binaries, lifeboat, ..
    } = programs::provide(args.program.as_deref())?;
    let scratch = tempfile::tempdir_in(target_dir())?;
    let delay = args.store_delay_ms.map(Duration::from_millis);
    let far = delay.map(|delay| DelayedStore::start(scratch.path(), delay));
    let ways = UploadTools {
        lifeboat,
        dir: scratch.path().into(),
        far: far.transpose()?,
    };
    // Keep the filler small, because it is far more repetitive than a real database.
    let server = filled_server(&binaries, 16, 1000, None);
    ways.prepare()?;
    let mut written = 0;
    let all_keys = args.size_mib * KEYS_PER_MIB;
    write_keys(&server, all_keys, all_keys, &mut written);
    println!("| keys written | pages changed | tool | uploaded | objects | time | CPU | memory |");
    println!("|---|---|---|---|---|---|---|---|");
    let first = ways.copy_all(&server)?;
    for (name, sent) in NAMES.iter().zip(&first) {
        print_row("all", "all", name, std::slice::from_ref(sent));
    }
    for percent in &args.percent {
        let mut all = [Vec::new(), Vec::new(), Vec::new()];
        let mut changed = Vec::new();
        for _ in 0..args.runs {
            let keys = (all_keys as f64 * percent / 100.0) as u64;
            std::fs::rename(ways.path("snapshot.db"), ways.path("before.db"))?;
            write_keys(&server, all_keys, keys.max(1), &mut written);
            for (all, sent) in all.iter_mut().zip(ways.copy_all(&server)?) {
                all.push(sent);
            }
            changed.push(changed_pages(
                &ways.path("before.db"),
                &ways.path("snapshot.db"),
            )?);
        }
        let (keys, pages) = (format!("{percent} %"), format!("{:.1} %", middle(changed)));
        for (name, all) in NAMES.iter().zip(&all) {
            print_row(&keys, &pages, name, all);
        }
    }
    ways.bring_back(args.runs)
}

impl UploadTools {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Returns the directory that holds a destination's objects.
    fn objects(&self, name: &str) -> PathBuf {
        match &self.far {
            Some(far) => far.store.files().join(PLAIN_BUCKET).join(name),
            None => self.path(name),
        }
    }

    /// Returns a command with the store's settings in its environment.
    fn client(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        if let Some(far) = &self.far {
            command.envs(far.store.client_env());
            command.env("AWS_ENDPOINT_URL", format!("http://{}", far.way.address));
        }
        command
    }

    fn offsite(&self, what: &str) -> Command {
        let url = match &self.far {
            Some(_) => format!("s3://{PLAIN_BUCKET}/copies"),
            None => format!("file://{}", self.path("copies").display()),
        };
        let mut command = self.client(&self.lifeboat);
        command.args(["offsite", what, &url]);
        command
    }

    fn restic(&self) -> Command {
        let repository = match &self.far {
            Some(far) => format!("s3:http://{}/{PLAIN_BUCKET}/restic", far.way.address).into(),
            None => self.path("restic"),
        };
        let mut restic = self.client(Path::new("restic"));
        restic
            .args(["--no-cache", "--quiet", "--password-file"])
            .arg(self.path("key.pub"))
            .arg("--repo")
            .arg(repository);
        restic
    }

    fn prepare(&self) -> Result<()> {
        std::fs::create_dir(self.objects("copies"))?;
        let mut keygen = Command::new(&self.lifeboat);
        let key = output(keygen.args(["offsite", "keygen"]).arg(self.path("key")))?;
        std::fs::write(self.path("key.pub"), key)?;
        output(self.restic().arg("init")).context("run restic (Debian package restic)")?;
        Ok(())
    }

    /// Takes a backup and uploads it with each tool.
    fn copy_all(&self, server: &TestEtcd) -> Result<[Sent; 3]> {
        let backups = self.path("backups");
        let mut backup = cluster_backup(&self.lifeboat, server, &backups, "auto");
        output(backup.args(["--type", "RetentionNumber", "--max-number-of-backups", "1"]))?;
        let mut copy = self.offsite("copy");
        copy.arg("--recipients")
            .arg(self.path("key.pub"))
            .arg("--backup-path")
            .arg(&backups);
        let ours = sent_by(&mut copy, &self.objects("copies"))?;
        let mut list = Command::new(&self.lifeboat);
        list.args(["list", "--output", "json", "--backup-path"]);
        let listed: Value = serde_json::from_str(&output(list.arg(&backups))?)?;
        let name = listed.pointer("/0/name").and_then(Value::as_str);
        let name = name.context("no backup found")?;
        let snapshot = self.path("snapshot.db");
        std::fs::copy(
            backups.join(name).join(format!("snapshot_{name}.db")),
            &snapshot,
        )?;
        let mut restic = self.restic();
        let restic = sent_by(restic.arg("backup").arg(&snapshot), &self.objects("restic"))?;
        let packed = self.path("packed/snapshot.zst");
        let _ = std::fs::remove_dir_all(self.path("packed"));
        std::fs::create_dir(self.path("packed"))?;
        let mut zstd = Command::new("zstd");
        zstd.args(["-3", "-q", "-o"]).arg(&packed).arg(&snapshot);
        let whole = sent_by(&mut zstd, &self.path("packed"))?;
        Ok([ours, restic, whole])
    }

    fn bring_back(&self, runs: usize) -> Result<()> {
        let size_mib = std::fs::metadata(self.path("snapshot.db"))?.len() >> 20;
        println!("\n| restore of {size_mib} MiB | time | range | ratio | CPU | memory |");
        println!("|---|---|---|---|---|---|");
        let mut all = [const { Vec::new() }; 4];
        for _ in 0..runs {
            let back = self.path("back");
            let mut fetch = self.offsite("fetch");
            fetch
                .args(["latest", "--key"])
                .arg(self.path("key"))
                .arg("--to")
                .arg(&back);
            let mut restic = self.restic();
            restic.args(["restore", "latest", "--target"]).arg(&back);
            // Also rereads what it has written, although from the page cache.
            let mut verified = self.restic();
            verified.args(["restore", "latest", "--verify", "--target"]);
            verified.arg(back.join("verified"));
            let mut zstd = Command::new("zstd");
            zstd.args(["-d", "-q", "-o"])
                .arg(back.join("whole.db"))
                .arg(self.path("packed/snapshot.zst"));
            let commands = [&mut verified, &mut fetch, &mut restic, &mut zstd];
            for (all, command) in all.iter_mut().zip(commands) {
                std::fs::create_dir(&back)?;
                all.push(measure_with_sync(command)?);
                std::fs::remove_dir_all(&back)?;
            }
        }
        let names = [
            "`restic restore --verify`",
            "`offsite fetch`",
            "`restic restore`",
            "`zstd -d`",
        ];
        let [baseline, ..] = &all;
        let baseline_s = median(baseline).wall_s;
        for (name, all) in names.iter().zip(&all) {
            let cost = median(all);
            let times = || all.iter().map(|cost| cost.wall_s);
            println!(
                "| {name} + `sync` | {:.1} s | {:.1} to {:.1} s | {:.2}× | {:.1} s | {:.0} MiB |",
                cost.wall_s,
                times().fold(f64::INFINITY, f64::min),
                times().fold(0.0, f64::max),
                cost.wall_s / baseline_s,
                cost.cpu_s,
                cost.peak_mib
            );
        }
        Ok(())
    }
}

/// Measures a command until its output is durable. Only `offsite fetch` syncs its own files.
fn measure_with_sync(command: &mut Command) -> Result<Cost> {
    // The command must not pay for earlier writes.
    output(&mut Command::new("sync"))?;
    let cost = measure(command)?;
    let sync = measure(&mut Command::new("sync"))?;
    Ok(Cost {
        wall_s: cost.wall_s + sync.wall_s,
        cpu_s: cost.cpu_s + sync.cpu_s,
        ..cost
    })
}

/// Measures what a command adds to a directory, in which each file is one stored object.
fn sent_by(command: &mut Command, dir: &Path) -> Result<Sent> {
    let before = used(dir)?;
    let cost = measure(command)?;
    let after = used(dir)?;
    Ok(Sent {
        cost,
        bytes: after.0.saturating_sub(before.0) as f64,
        objects: after.1.saturating_sub(before.1) as f64,
    })
}

fn print_row(keys: &str, pages: &str, name: &str, all: &[Sent]) {
    let costs: Vec<_> = all.iter().map(|sent| sent.cost).collect();
    let cost = median(&costs);
    println!(
        "| {keys} | {pages} | {name} | {:.2} MiB | {} | {:.1} s | {:.1} s | {:.0} MiB |",
        middle(all.iter().map(|sent| sent.bytes).collect()) / f64::from(1 << 20),
        middle(all.iter().map(|sent| sent.objects).collect()),
        cost.wall_s,
        cost.cpu_s,
        cost.peak_mib
    );
}

fn middle(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

/// Returns the total size and the number of the files below a directory.
fn used(dir: &Path) -> Result<(u64, u64)> {
    let mut total = (0, 0);
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        let (bytes, files) = if metadata.is_dir() {
            used(&entry.path())?
        } else {
            (metadata.len(), 1)
        };
        total = (total.0 + bytes, total.1 + files);
    }
    Ok(total)
}

/// Returns the percentage of database pages that changed.
fn changed_pages(before: &Path, after: &Path) -> Result<f64> {
    let mut files = [
        BufReader::with_capacity(1 << 20, File::open(before)?),
        BufReader::with_capacity(1 << 20, File::open(after)?),
    ];
    let pages = std::fs::metadata(after)?.len() / PAGE_BYTES as u64;
    let mut changed = 0;
    for _ in 0..pages {
        let [old, new] = files.each_mut().map(|file| {
            let mut page = [0; PAGE_BYTES];
            // The older file can be shorter.
            file.read_exact(&mut page).map(|()| page).ok()
        });
        changed += u64::from(old != new);
    }
    if pages == 0 {
        bail!("{} is empty", after.display());
    }
    Ok(changed as f64 * 100.0 / pages as f64)
}

/// Writes `count` keys and compacts the earlier revisions, as the API server does every five
/// minutes.
pub(super) fn write_keys(server: &TestEtcd, keys: u64, count: u64, written: &mut u64) {
    let client = server.client();
    let before = client.member_id_and_revision().1;
    let first = *written;
    let change = |index: u64| {
        // Write each key once, then random keys, so that later transactions regroup them.
        let (group, member) = (index / CHANGES_AT_ONCE, index % CHANGES_AT_ONCE);
        let number = if first < keys {
            index % keys
        } else {
            // A transaction can have a key only once.
            (random(first + group) % keys + member * (keys / CHANGES_AT_ONCE)) % keys
        };
        TxnOperation::Put(
            key_of(number).into_bytes(),
            object(number, first + index),
            0,
        )
    };
    let changes: Vec<_> = (0..count).map(change).collect();
    *written += count;
    let changes = changes.chunks(CHANGES_AT_ONCE as usize);
    client.transact_many(changes.map(<[TxnOperation]>::to_vec));
    client.compact(before);
}

pub(super) fn key_of(number: u64) -> String {
    let namespace = number % 97;
    format!("/registry/pods/namespace-{namespace:04}/pod-{number:08}")
}

/// Builds a Kubernetes-like object with repeating field names and unique values. Each change
/// touches two fields, like a status update.
fn object(number: u64, change: u64) -> Vec<u8> {
    const FIELDS: u64 = 40;
    let fields = (0..FIELDS).map(|field| {
        let value = match field {
            0 | 1 => random(change * FIELDS + field),
            _ => random(!(number * FIELDS + field)),
        };
        format!("\"annotations.example.io/field-{field:02}\":\"{value:016x}\"")
    });
    let fields = fields.collect::<Vec<_>>().join(",");
    format!(
        "{{\"apiVersion\":\"v1\",\"kind\":\"Pod\",\"metadata\":{{\"annotations\":{{{fields}}}}}}}"
    )
    .into_bytes()
}

/// Hashes a number with SplitMix64: <https://prng.di.unimi.it/splitmix64.c>
fn random(number: u64) -> u64 {
    let mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
