//! Benchmarks reading a past version of an object against restoring into a temporary etcd.

use super::copies::{KEYS_PER_MIB, key_of, write_keys};
use super::cost::{measure, print_medians};
use super::filled::filled_server;
use super::programs::{self, Programs};
use anyhow::{Result, bail};
use jiff::Timestamp;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use test_support::etcd_binaries::EtcdInstallation;
use test_support::etcd_server::{PreparedMember, TestEtcd};
use xtask::command::{output, target_dir};

const PATIENCE: Duration = Duration::from_secs(120);

#[derive(clap::Args)]
pub(super) struct Args {
    /// Size of the database
    #[arg(long, default_value = "1024", value_name = "MIB")]
    size_mib: u64,
    /// Number of backups that the change log covers
    #[arg(long, default_value = "5")]
    backups: u64,
    /// Number of changes between backups
    #[arg(long, default_value = "100000")]
    changes: u64,
    /// Number of runs per tool; the median is reported
    #[arg(long, default_value = "5")]
    runs: usize,
    /// Measure this binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

/// A backup server that is stopped when the benchmark ends.
pub(super) struct BackupServer(Child);

impl Drop for BackupServer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl BackupServer {
    pub(super) fn start(lifeboat: &Path, server: &TestEtcd, repository: &Path) -> Result<Self> {
        let mut command = Command::new(lifeboat);
        command
            .args(["backup-server", "--schedule", "@every 1s", "--min-free=1"])
            .args(["--listen=127.0.0.1:0", "--endpoints", &server.endpoint])
            .arg("--data-dir")
            .arg(server.data_dir())
            .arg("--backup-path")
            .arg(repository);
        let child = command.stdin(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(BackupServer(child))
    }
}

pub(super) fn run(args: &Args) -> Result<()> {
    let Programs {
        binaries,
        etcdutl,
        lifeboat,
    } = programs::provide(args.program.as_deref())?;
    let scratch = tempfile::tempdir_in(target_dir())?;
    let repository = scratch.path().join("backups");
    let server = filled_server(&binaries, 16, 1000, None);
    let keys = args.size_mib * KEYS_PER_MIB;
    let mut written = 0;
    write_keys(&server, keys, keys, &mut written);
    with_a_temporary_etcd(&binaries, &etcdutl, &server, &key_of(keys / 2), args.runs)?;
    let agent = BackupServer::start(&lifeboat, &server, &repository)?;
    let log = repository.join(".changes");
    // The log begins with the first backup, and its first segment with the first change after it.
    wait_until_it_is(&log.join("places"), Path::exists)?;
    let mut middle = Timestamp::now();
    for taken in 1..=args.backups {
        write_keys(&server, keys, args.changes, &mut written);
        wait_for_log(&log, &server)?;
        if taken == args.backups / 2 {
            middle = Timestamp::now();
        }
    }
    drop(agent);

    let key = key_of(keys / 2);
    let mut parts = key.rsplit('/');
    let (Some(pod), Some(namespace)) = (parts.next(), parts.next()) else {
        bail!("{key:?} is not the key of an object");
    };
    let mut get = Command::new(&lifeboat);
    get.args(["get", "pod", pod, "--namespace", namespace, "--output=json"])
        .arg(format!("--at={middle}"))
        .arg("--backup-path")
        .arg(&repository);
    let costs: Result<Vec<_>> = (0..args.runs).map(|_| measure(&mut get)).collect();
    print_medians(vec![("point-in-time object read", costs?)]);
    Ok(())
}

fn with_a_temporary_etcd(
    binaries: &EtcdInstallation,
    etcdutl: &Path,
    server: &TestEtcd,
    key: &str,
    runs: usize,
) -> Result<()> {
    let snapshot = server.snapshot("snapshot.db", &[]);
    let mut all = Vec::new();
    for _ in 0..runs {
        let start = Instant::now();
        let member = PreparedMember::new(binaries);
        let mut restore = Command::new(etcdutl);
        restore.args(["snapshot", "restore"]).arg(&snapshot);
        restore.arg("--data-dir").arg(member.data_dir());
        output(restore.args(member.flags()))?;
        for member in PreparedMember::start(vec![member]) {
            member.etcdctl_ok(&["get", key]);
        }
        all.push(start.elapsed().as_secs_f64());
    }
    all.sort_by(f64::total_cmp);
    println!(
        "`etcdutl snapshot restore`, a temporary etcd and `etcdctl get`, at snapshot time only: \
         {:.1} s",
        all.get(all.len() / 2).copied().unwrap_or_default()
    );
    Ok(())
}

/// Returns the last revision in a change log.
fn last_revision(log: &Path) -> i64 {
    let entries = std::fs::read_dir(log).into_iter().flatten().flatten();
    let revisions = entries.filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        // A segment's name starts with INCARNATION-CLUSTER-AFTER-TO.
        name.split('-').nth(3)?.split('.').next()?.parse().ok()
    });
    revisions.max().unwrap_or_default()
}

pub(super) fn wait_for_log(log: &Path, server: &TestEtcd) -> Result<()> {
    let revision = server.client().member_id_and_revision().1;
    wait_until_it_is(log, |log| last_revision(log) >= revision)
}

pub(super) fn wait_until_it_is(path: &Path, is_ready: impl Fn(&Path) -> bool) -> Result<()> {
    let start = Instant::now();
    while !is_ready(path) {
        if start.elapsed() > PATIENCE {
            bail!("the change log is not growing: {}", path.display());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}
