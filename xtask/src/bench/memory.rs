//! Measures the peak memory of a backup server and of the commands in its pod, with a large etcd.

use super::cost::ProcessCpu;
use super::programs::{self, Programs};
use anyhow::{Context, Result, bail, ensure};
use change_log::{SegmentName, covered_until};
use jiff::Timestamp;
use serde_json::json;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use test_support::etcd_binaries::EtcdInstallation;
use test_support::etcd_client::TxnOperation;
use test_support::etcd_server::{TestEtcd, TestEtcdOptions};
use test_support::peak_memory::PeakMemory;
use xtask::command::{output, target_dir};

const SERVER_TARGET_MIB: f64 = 64.0;
const COMMAND_TARGET_MIB: f64 = 48.0;
/// The API server compacts what is older than this, so a change can be lost unless a watch has
/// delivered it, or a snapshot has started, by then.
const COMPACTED_AFTER_S: i64 = 300;
const PATIENCE: Duration = Duration::from_secs(3600);
const NAMESPACES: u64 = 500;
/// Below the 1.5 MiB that etcd accepts in a request.
const TRANSACTION_BYTES: usize = 1 << 20;
const MAX_TRANSACTION_CHANGES: usize = 1000;

#[derive(clap::Args)]
pub(super) struct Args {
    /// Number of custom resources
    #[arg(long, default_value = "600000", default_value_if("largest", "true", "4000000"), value_parser = clap::value_parser!(u64).range(10..))]
    keys: u64,
    /// Size of each custom resource
    #[arg(
        long,
        default_value = "2000",
        default_value_if("largest", "true", "1500"),
        value_name = "BYTES"
    )]
    object_bytes: usize,
    /// The largest supported database: 4 million keys in 8 GiB. Needs at least 35 GB of disk space
    #[arg(long)]
    largest: bool,
    /// Measure this binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

/// A process that ends with the benchmark.
pub(super) struct Running(pub(super) Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

struct Bench {
    program: PathBuf,
    dir: PathBuf,
    server: Running,
    /// The targets that were missed.
    missed: Vec<String>,
}

pub(super) fn run(args: &Args) -> Result<()> {
    let Programs {
        binaries, lifeboat, ..
    } = programs::provide(args.program.as_deref())?;
    let scratch = tempfile::tempdir_in(target_dir())?;
    let etcd = start_etcd(&binaries, scratch.path());
    let revision = || etcd.client().member_id_and_revision().1;
    println!(
        "filling etcd {} with {} custom resources of {} bytes",
        binaries.version, args.keys, args.object_bytes
    );
    write_cluster(&etcd);
    write_objects(&etcd, args, 0..args.keys, 1);

    let (started, etcd_cpu) = (Instant::now(), ProcessCpu::of(etcd.pid())?);
    let mut bench = Bench::start(lifeboat, &etcd, scratch.path())?;
    let server_cpu = ProcessCpu::of(bench.server.0.id())?;
    let server_peak = PeakMemory::watch(bench.server.0.id());
    let before_burst = revision();
    bench.wait_for("the first backup", |bench| {
        bench.count_logged("backup completed") > 0
    })?;
    println!(
        "the first backup of {} MiB took {} s, and {:.0} s of CPU time in the server and {:.0} s in etcd",
        std::fs::metadata(etcd.db())?.len() >> 20,
        started.elapsed().as_secs(),
        server_cpu.used()?,
        etcd_cpu.used()?
    );
    bench.wait_for("the change log", |bench| bench.log_reaches(before_burst))?;
    let burst_began = (Timestamp::now(), Instant::now());
    write_objects(&etcd, args, (0..args.keys).step_by(10), 2);
    let after_burst = revision();
    let backups = bench.count_logged("backup completed");
    // Like every history query, this asks the server to bring the change log up to date.
    bench.execute("log", &["namespace/tenant-0"])?;
    bench.wait_for("the burst in the change log", |bench| {
        bench.log_reaches(after_burst)
    })?;
    let (took, segments) = (burst_began.1.elapsed(), bench.segments());
    let has_gap = covered_until(&segments, before_burst) < after_burst;
    // A segment ends at the time when its source was read from etcd.
    let mut with_burst = segments
        .iter()
        .filter(|one| one.to.last_complete_revision() >= after_burst);
    let read_at = with_burst.next().context("no segment has the burst")?.until;
    let read_after_s = read_at.duration_since(burst_began.0).as_secs();
    println!(
        "database of {} MiB; the burst was read from etcd after {read_after_s} s and in the change log after {} s, {}; {} segments",
        std::fs::metadata(etcd.db())?.len() >> 20,
        took.as_secs(),
        if has_gap {
            "with a gap"
        } else {
            "without a gap"
        },
        segments.len()
    );
    if has_gap || read_after_s > COMPACTED_AFTER_S {
        bench.missed.push("no gap in the change log".into());
    }

    println!(
        "{:52} {:>8} {:>9} {:>11}",
        "", "wall s", "peak MiB", "target MiB"
    );
    bench.wait_for("a backup after the burst", |bench| {
        bench.count_logged("backup completed") > backups
    })?;
    bench.wait_for("the off-site upload", |bench| {
        bench.count_logged("sent_objects") > 0
    })?;
    let took = started.elapsed();
    bench.report(
        "backup-server",
        took,
        server_peak.finish_mib(),
        SERVER_TARGET_MIB,
    );
    // Further backups would only slow the commands down.
    bench.restart_server(&etcd, &["--schedule=@every 8760h"])?;
    let (restarted, server_peak) = (Instant::now(), PeakMemory::watch(bench.server.0.id()));
    bench.measure_commands(&etcd, burst_began.0)?;
    let (took, peak_mib) = (restarted.elapsed(), server_peak.finish_mib());
    bench.report(
        "backup-server, during the commands",
        took,
        peak_mib,
        SERVER_TARGET_MIB,
    );
    ensure!(
        bench.missed.is_empty(),
        "missed targets: {}",
        bench.missed.join("; ")
    );
    Ok(())
}

impl Bench {
    /// Starts a backup server with the default schedule, which keeps one backup and uploads to a
    /// directory.
    fn start(program: PathBuf, etcd: &TestEtcd, dir: &Path) -> Result<Self> {
        let mut keygen = Command::new(&program);
        let public_key = output(keygen.args(["offsite", "keygen"]).arg(dir.join("key")))?;
        std::fs::write(dir.join("key.pub"), public_key)?;
        std::fs::create_dir(dir.join("offsite"))?;
        Ok(Bench {
            server: Self::spawn_server(&program, etcd, dir, &[])?,
            program,
            dir: dir.into(),
            missed: Vec::new(),
        })
    }

    fn restart_server(&mut self, etcd: &TestEtcd, flags: &[&str]) -> Result<()> {
        self.server.0.kill()?;
        self.server.0.wait()?;
        self.server = Self::spawn_server(&self.program, etcd, &self.dir, flags)?;
        Ok(())
    }

    fn spawn_server(
        program: &Path,
        etcd: &TestEtcd,
        dir: &Path,
        flags: &[&str],
    ) -> Result<Running> {
        let mut command = Command::new(program);
        command
            .args(["backup-server", "--listen=127.0.0.1:0", "--min-free=1"])
            .args([
                "--max-number-of-backups=1",
                "--keep-hourly=0",
                "--keep-daily=0",
                "--offsite-changes=10s",
            ])
            .args(member_flags(etcd))
            .args(flags)
            .arg(format!("--backup-path={}/backups", dir.display()))
            .arg(format!("--offsite=file://{}/offsite", dir.display()))
            .arg(format!("--offsite-recipients={}/key.pub", dir.display()))
            .stdin(Stdio::null())
            .stderr(File::create(dir.join("server.log"))?);
        Ok(Running(command.spawn()?))
    }

    fn measure_commands(&mut self, etcd: &TestEtcd, before_burst: Timestamp) -> Result<()> {
        let time = before_burst.to_string();
        for line in [
            // `space` needs the most memory, so run it before the burst's segments are merged.
            "space",
            "top",
            "log all -A",
            // What the plugin runs for `put-back --undo`, `diff` and `put-back`.
            "log all -A --limit=65535 -o lines",
            "log all -A --sum --since=TIME -o lines",
            "get all -A --at=TIME -o lines",
            "get widget/widget-0 -n tenant-0 --at=TIME",
            "upgrade-check",
            "verify latest",
            "diff latest latest",
            // The plugin runs this for `export`.
            "send-backup",
            "list",
        ] {
            let words = line.replace("TIME", &time);
            let mut words: Vec<_> = words.split(' ').collect();
            let command = words.remove(0);
            let member = member_flags(etcd);
            if command == "space" {
                words.extend(member.iter().map(String::as_str));
            }
            let start = Instant::now();
            let peak_mib = self.execute(command, &words)?;
            self.report(line, start.elapsed(), peak_mib, COMMAND_TARGET_MIB);
        }
        Ok(())
    }

    /// Runs a command, and returns its peak in MiB.
    fn execute(&self, command: &str, words: &[&str]) -> Result<f64> {
        let messages = self.dir.join("command.log");
        let mut child = Command::new(&self.program)
            .arg(command)
            .arg("--backup-path")
            .arg(self.dir.join("backups"))
            .args(words)
            .env("TMPDIR", &self.dir)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&messages)?)
            .spawn()?;
        let peak = PeakMemory::watch(child.id());
        let status = child.wait()?;
        let messages = std::fs::read_to_string(messages)?;
        // `space` and `upgrade-check` also exit with 1 when they have found something.
        let has_failed = messages.contains("error: ") || !matches!(status.code(), Some(0 | 1));
        ensure!(!has_failed, "{command} failed ({status}): {messages}");
        Ok(peak.finish_mib())
    }

    fn report(&mut self, name: &str, took: Duration, peak_mib: f64, target_mib: f64) {
        println!(
            "{name:52} {:8.1} {peak_mib:9.1} {target_mib:11.0}",
            took.as_secs_f64()
        );
        if peak_mib > target_mib {
            self.missed.push(format!("{target_mib} MiB for `{name}`"));
        }
    }

    fn server_log(&self) -> String {
        std::fs::read_to_string(self.dir.join("server.log")).unwrap_or_default()
    }

    fn count_logged(&self, message: &str) -> usize {
        self.server_log().matches(message).count()
    }

    fn segments(&self) -> Vec<SegmentName> {
        let entries = std::fs::read_dir(self.dir.join("backups/.changes"));
        let entries = entries.into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let mut names: Vec<SegmentName> = names.collect();
        names.sort_by_key(SegmentName::sort_key);
        names
    }

    fn log_reaches(&self, revision: i64) -> bool {
        self.segments()
            .iter()
            .any(|name| name.to.last_complete_revision() >= revision)
    }

    fn wait_for(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) -> Result<()> {
        let start = Instant::now();
        while !is_done(self) {
            let ended = self.server.0.try_wait().context("wait for the server")?;
            if ended.is_some() || start.elapsed() > PATIENCE {
                bail!("timed out waiting for {what}:\n{}", self.server_log());
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        Ok(())
    }
}

fn member_flags(etcd: &TestEtcd) -> [String; 2] {
    [
        format!("--endpoints={}", etcd.endpoint),
        format!("--data-dir={}", etcd.data_dir().display()),
    ]
}

fn start_etcd(binaries: &EtcdInstallation, dir: &Path) -> TestEtcd {
    let options = TestEtcdOptions {
        flags: vec![
            format!("--quota-backend-bytes={}", 16u64 << 30),
            format!("--max-txn-ops={MAX_TRANSACTION_CHANGES}"),
            "--unsafe-no-fsync".into(),
            // Otherwise etcd keeps all the large transactions in memory and in its WAL.
            "--snapshot-count=100".into(),
            "--snapshot-catchup-entries=100".into(),
        ],
        disk: Some(dir.into()),
        ..TestEtcdOptions::default()
    };
    TestEtcd::start_with(binaries, &options)
}

/// Writes what the commands need to take this for a cluster: a node, a namespace and the definition
/// of the resource.
fn write_cluster(etcd: &TestEtcd) {
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "node-1"},
        "status": {"nodeInfo": {"kubeletVersion": "v1.35.0"}}});
    let namespace =
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "tenant-0"}});
    let definition = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true}]}});
    for (key, object) in [
        ("minions/node-1", node),
        ("namespaces/tenant-0", namespace),
        (
            "apiextensions.k8s.io/customresourcedefinitions/widgets.example.com",
            definition,
        ),
    ] {
        let key = format!("/registry/{key}");
        etcd.client()
            .put(key.as_bytes(), object.to_string().as_bytes());
    }
}

/// The names are not in the order of their creation, so every segment of the change log has keys
/// from everywhere. That is the hardest case for a reader.
fn write_objects(
    etcd: &TestEtcd,
    args: &Args,
    numbers: impl Iterator<Item = u64>,
    generation: u64,
) {
    let now = Timestamp::now().strftime("%FT%TZ").to_string();
    let mut changes = numbers.map(|number| {
        let scattered = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let (namespace, name) = (format!("tenant-{}", (scattered >> 32) % NAMESPACES), format!("widget-{scattered:x}"));
        let mut value = format!(
            r#"{{"apiVersion":"example.com/v1","kind":"Widget","metadata":{{"name":"{name}","namespace":"{namespace}","creationTimestamp":"{now}","managedFields":[{{"manager":"bench","operation":"Update","apiVersion":"example.com/v1","time":"{now}"}}]}},"spec":{{"data":""#
        );
        let word = format!("{:016x}", scattered ^ generation);
        value += &word.repeat(args.object_bytes.saturating_sub(value.len()) / word.len() + 1);
        value += r#""}}"#;
        let key = format!("/registry/example.com/widgets/{namespace}/{name}");
        TxnOperation::Put(key.into_bytes(), value.into_bytes(), 0)
    });
    let count = (TRANSACTION_BYTES / args.object_bytes.max(1)).clamp(1, MAX_TRANSACTION_CHANGES);
    let transactions = std::iter::from_fn(|| {
        let transaction: Vec<_> = changes.by_ref().take(count).collect();
        (!transaction.is_empty()).then_some(transaction)
    });
    // etcd times out if too many large transactions wait, especially during a backup.
    let (client, mut transactions) = (etcd.client(), transactions.peekable());
    while transactions.peek().is_some() {
        client.transact_many(transactions.by_ref().take(2));
    }
}
