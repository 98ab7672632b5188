//! `cargo xtask soak file` takes backups from a member's database file during puts, deletions,
//! leases, compactions, defragmentations and restarts.

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use test_support::etcd_binaries::EtcdInstallation;
use test_support::etcd_client::BlockingEtcdClient;
use test_support::etcd_server::{PreparedMember, TestEtcd, TestEtcdOptions};
use test_support::faulty_disk::{FaultyDisk, FaultyDiskFormat};

/// How many backups are retained to share pages with.
const KEPT: usize = 4;
/// Every Nth backup is restored, and a member is started from it.
const RESTORED_EACH: u64 = 10;

const EQUAL: &str = "equal to the member by HashKV";

/// Clients that write continuously.
struct Load {
    stop: Arc<AtomicBool>,
    /// The newest revision that was acknowledged.
    acknowledged: Arc<AtomicI64>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    fn start(endpoint: &str) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicI64::new(0));
        let threads = (0..3u64).map(|worker| {
            let (stop, acknowledged) = (stop.clone(), acknowledged.clone());
            let client = BlockingEtcdClient::connect(endpoint);
            std::thread::spawn(move || {
                for number in 0u64.. {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let key = format!("/registry/load/{worker}/{}", number % 3000);
                    let value = (number + worker)
                        .to_le_bytes()
                        .repeat(60 + (number % 200) as usize);
                    match client.try_put(key.as_bytes(), &value) {
                        Some(revision) => {
                            acknowledged.fetch_max(revision, Ordering::SeqCst);
                        }
                        // The member is restarting or defragmenting.
                        None => std::thread::sleep(Duration::from_millis(100)),
                    }
                }
            })
        });
        Load {
            threads: threads.collect(),
            stop,
            acknowledged,
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

/// Takes `runs` backups from the file, and checks each one.
pub(crate) fn run(
    binaries: &EtcdInstallation,
    lifeboat: &Path,
    filesystem: FaultyDiskFormat,
    runs: u64,
) -> Result<()> {
    let start = Instant::now();
    let disk = FaultyDisk::mount(filesystem, 6000).context("cannot mount a reflink filesystem")?;
    let options = TestEtcdOptions {
        disk: Some(disk.path().into()),
        ..TestEtcdOptions::default()
    };
    let mut server = TestEtcd::start_with(binaries, &options);
    let repository = disk.path().join("backups");
    let load = Load::start(&server.endpoint);
    // A smaller database would be streamed instead.
    while load.acknowledged.load(Ordering::SeqCst) < 10_000 {
        std::thread::sleep(Duration::from_millis(100));
    }
    let mut seen: BTreeMap<&str, u64> = BTreeMap::new();
    for number in 1..=runs {
        for what in disturb(&mut server, binaries, number) {
            *seen.entry(what).or_default() += 1;
        }
        let acknowledged = load.acknowledged.load(Ordering::SeqCst);
        let record = backup(lifeboat, &server, &repository)?;
        let revision = record.pointer("/snapshot/revision").and_then(Value::as_i64);
        let revision = revision.unwrap_or_default();
        let source = record.get("source").and_then(Value::as_str);
        ensure!(source == Some("file"), "{record}");
        ensure!(
            revision >= acknowledged,
            "revision {acknowledged} was acknowledged before the backup started, but the backup is \
             at revision {revision}"
        );
        let newest = names(&repository)?.pop().context("no backup found")?;
        if compare(lifeboat, &server, &repository.join(&newest))? {
            *seen.entry(EQUAL).or_default() += 1
        } else {
            *seen.entry("already compacted").or_default() += 1
        }
        if record.get("shares_pages_with").is_some() {
            *seen.entry("shares pages").or_default() += 1;
        }
        if number.is_multiple_of(RESTORED_EACH) {
            restore(lifeboat, binaries, disk.path(), &repository.join(&newest))?;
            *seen.entry("restored and started").or_default() += 1;
        }
        let mut all = names(&repository)?;
        all.truncate(all.len().saturating_sub(KEPT));
        for old in all {
            std::fs::remove_dir_all(repository.join(old))?;
        }
        eprint!(
            "\r{number} of {runs} backups, {} s ",
            start.elapsed().as_secs()
        );
    }
    eprintln!();
    let compared = seen.get(EQUAL).copied().unwrap_or_default();
    ensure!(
        compared >= runs / 2,
        "only {compared} of {runs} backups could be compared with the member"
    );
    println!(
        "{runs} backups on {filesystem:?} in {} s: each passed all checks and contains every write \
         acknowledged before it started",
        start.elapsed().as_secs()
    );
    println!("{seen:?}");
    Ok(())
}

/// Disrupts the member before a backup run, and returns what it did.
fn disturb(server: &mut TestEtcd, binaries: &EtcdInstallation, number: u64) -> Vec<&'static str> {
    let client = server.client();
    let mut done = Vec::new();
    if number.is_multiple_of(3) {
        client.delete(b"/registry/load/1/1", b"/registry/load/1/2");
        done.push("deletion");
    }
    if number.is_multiple_of(5) {
        let lease = i64::try_from(number).unwrap_or(1);
        client.grant_lease(lease, 60);
        client.revoke_lease(lease);
        done.push("lease");
    }
    if number.is_multiple_of(20) {
        client.compact((client.member_id_and_revision().1 - 500).max(1));
        done.push("compaction");
    }
    if number.is_multiple_of(25) {
        // In the middle of the run.
        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(200));
            client.defragment();
        });
        done.push("defragmentation");
    }
    if number.is_multiple_of(40) {
        server.stop();
        server.restart(binaries);
        done.push("restart");
    }
    done
}

fn backup(lifeboat: &Path, server: &TestEtcd, repository: &Path) -> Result<Value> {
    let output = Command::new(lifeboat)
        .args(["cluster-backup", "--source", "file", "--min-free", "1"])
        .args(["--output", "json", "--endpoints", &server.endpoint])
        .arg("--data-dir")
        .arg(server.data_dir())
        .arg("--backup-dir")
        .arg(repository)
        .output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn names(repository: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(repository)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if !name.starts_with('.') {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

/// Checks that the member has the same hash at the backup's revision. Returns `false` if it has
/// compacted that revision.
fn compare(lifeboat: &Path, server: &TestEtcd, backup: &Path) -> Result<bool> {
    let output = Command::new(lifeboat)
        .args(["verify", "--output", "json", "--against", &server.endpoint])
        .arg(backup)
        .output()?;
    let report: Value = serde_json::from_slice(&output.stdout)
        .with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())?;
    let checks = report.get("checks").and_then(Value::as_array);
    let has_failed = |check: &&Value| check.get("ok") == Some(&Value::Bool(false));
    if let Some(failed) = checks.context("checks")?.iter().find(has_failed) {
        bail!("{}: {failed}", backup.display());
    }
    Ok(output.status.success())
}

/// Restores a backup, and starts a member from it.
fn restore(lifeboat: &Path, binaries: &EtcdInstallation, disk: &Path, backup: &Path) -> Result<()> {
    let options = TestEtcdOptions {
        disk: Some(disk.into()),
        data_dir: Some("restored"),
        ..TestEtcdOptions::default()
    };
    let member = PreparedMember::with(binaries, &options);
    let data_dir: PathBuf = member.data_dir();
    let output = Command::new(lifeboat)
        .arg("restore")
        .arg(backup)
        .arg("--data-dir")
        .arg(&data_dir)
        .args(member.flags())
        .output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    for restored in PreparedMember::start(vec![member]) {
        let found = restored.etcdctl_ok(&["get", "/registry/load/0/0", "--keys-only"]);
        ensure!(found.contains("/registry/load/0/0"), "{found}");
    }
    std::fs::remove_dir_all(&data_dir)?;
    Ok(())
}
