//! Provides helpers that run etcd-lifeboat on a node, inspect its backups and fill etcd.

pub(crate) mod clock;
pub(crate) mod fixture;
pub(crate) mod on_disk;
pub(crate) mod restore;

use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::time::{Duration, Instant};
use test_support::etcd_binaries::EtcdInstallation;
use test_support::etcd_server::{TestEtcd, TestEtcdOptions};

pub(crate) fn command(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_etcd-lifeboat"));
    command.args(args).env_remove("ETCDCTL_ENDPOINTS");
    command
}

pub(crate) fn lifeboat(args: &[&str]) -> Output {
    command(args).output().unwrap()
}

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Long enough for a slow machine.
const PATIENCE: Duration = Duration::from_secs(120);

/// A running `backup-server`; dropping it kills it.
pub(crate) struct BackupServerProcess {
    pub child: Child,
    pub log: PathBuf,
}

impl BackupServerProcess {
    pub(crate) fn start(
        server: &TestEtcd,
        repository: &Path,
        more: &[&str],
    ) -> BackupServerProcess {
        BackupServerProcess::start_logging_in(
            server,
            repository,
            repository.parent().unwrap(),
            more,
        )
    }

    pub(crate) fn start_logging_in(
        server: &TestEtcd,
        repository: &Path,
        log_dir: &Path,
        more: &[&str],
    ) -> BackupServerProcess {
        BackupServerProcess::start_as(|_| {}, server, repository, log_dir, more)
    }

    pub(crate) fn start_as(
        change: impl Fn(&mut Command),
        server: &TestEtcd,
        repository: &Path,
        log_dir: &Path,
        more: &[&str],
    ) -> BackupServerProcess {
        let log = log_dir.join("agent.log");
        let flags = [
            "backup-server",
            "--listen",
            "127.0.0.1:0",
            "--endpoints",
            &server.endpoint,
            "--backup-path",
            text(repository),
        ];
        let reserve: &[&str] = if more.contains(&"--min-free") {
            &[]
        } else {
            &["--min-free", "1"]
        };
        let mut command = command(&[&flags, reserve, more].concat());
        change(&mut command);
        let child = command.stderr(log_file(&log)).spawn().unwrap();
        BackupServerProcess { child, log }
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    pub(crate) fn wait_for(&self, told: &str) -> String {
        let mut log = String::new();
        let deadline = Instant::now() + PATIENCE;
        while !log.contains(told) {
            assert!(Instant::now() < deadline, "never logged: {told}\n{log}");
            std::thread::sleep(Duration::from_millis(20));
            log = self.log();
        }
        log
    }

    /// Sends a GET request to the backup server. Returns the status and body.
    pub(crate) fn get(&self, path: &str) -> (u16, String) {
        let log = self.wait_for("metrics on http://");
        let address = log.split("metrics on http://").nth(1).unwrap();
        http_get(address.split('/').next().unwrap(), path)
    }

    pub(crate) fn signal(&self, name: &str) {
        signal(name, &self.child.id().to_string());
    }

    pub(crate) fn terminate(&mut self) -> Option<i32> {
        self.signal("-TERM");
        let status = wait_until("the exit after SIGTERM", || self.child.try_wait().unwrap());
        status.code()
    }

    pub(crate) fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for BackupServerProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Opens a log file for appending.
pub(crate) fn log_file(path: &Path) -> std::fs::File {
    let mut options = std::fs::File::options();
    options.create(true).append(true).open(path).unwrap()
}

pub(crate) fn signal(name: &str, pid: &str) {
    let status = Command::new("kill").args([name, pid]).status();
    assert!(status.unwrap().success(), "{name} {pid}");
}

/// Returns the status and body of a GET request.
pub(crate) fn http_get(address: &str, path: &str) -> (u16, String) {
    use std::io::{Read, Write};
    let mut stream = std::net::TcpStream::connect(address).unwrap();
    // With HTTP/1.1, etcd would split a long response into chunks.
    write!(
        stream,
        "GET {path} HTTP/1.0\r\nHost: {address}\r\nConnection: close\r\n\r\n"
    )
    .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (
        head.split(' ').nth(1).unwrap().parse().unwrap(),
        body.into(),
    )
}

/// Polls until `condition` returns a value.
pub(crate) fn wait_until<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    let often = Duration::from_millis(20);
    wait_within(PATIENCE, often, what, condition)
}

pub(crate) fn wait_within<T>(
    limit: Duration,
    look_each: Duration,
    what: &str,
    mut condition: impl FnMut() -> Option<T>,
) -> T {
    let deadline = Instant::now() + limit;
    loop {
        let look = Instant::now();
        if let Some(value) = condition() {
            return value;
        }
        assert!(Instant::now() < deadline, "never came: {what}");
        // Back off after slow polls, such as kubectl, which take CPU from the awaited process.
        let pause = (look.elapsed() * 4).min(Duration::from_secs(5));
        std::thread::sleep(look_each.max(pause));
    }
}

/// Waits until `observe` has returned the same value for `period`. Unlike a comparison after a
/// fixed delay, this tolerates work that finishes late, but still fails if the work recurs.
pub(crate) fn wait_until_stable<T: PartialEq>(
    what: &str,
    period: Duration,
    mut observe: impl FnMut() -> T,
) {
    let (mut last, mut since) = (observe(), Instant::now());
    wait_within(PATIENCE, period / 10, what, || {
        let elapsed = since.elapsed();
        let current = observe();
        if current != last {
            (last, since) = (current, Instant::now());
            return None;
        }
        (elapsed >= period).then_some(())
    });
}

pub(crate) fn list(repository: &Path) -> Vec<Value> {
    // Before the first run there is none.
    if !repository.exists() {
        return Vec::new();
    }
    let output = lifeboat(&[
        "list",
        "--backup-path",
        text(repository),
        "--output",
        "json",
    ]);
    serde_json::from_slice(&output.stdout).unwrap()
}

/// The backups of an origin, as the command lists them, newest first.
pub(crate) fn of_origin(repository: &Path, origin: &str) -> Vec<Value> {
    let all = list(repository).into_iter();
    all.filter(|entry| entry["origin"] == origin).collect()
}

/// Returns the names of the recent backups, excluding hourly and daily ones.
pub(crate) fn newest(repository: &Path) -> Vec<String> {
    let is_newest = |entry: &&Value| {
        let origin = entry["origin"].as_str().unwrap_or_default();
        entry["kind"] == "backup" && !origin.ends_with("-history")
    };
    let all = list(repository);
    let newest = all.iter().filter(is_newest);
    newest
        .map(|entry| entry["name"].as_str().unwrap().to_string())
        .collect()
}

pub(crate) fn names(repository: &Path, kind: &str) -> Vec<String> {
    list(repository)
        .iter()
        .filter(|entry| entry["kind"] == kind)
        .map(|entry| entry["name"].as_str().unwrap().to_string())
        .collect()
}

/// Builds a command that takes one backup with a minimal free space reserve.
pub(crate) fn backup_command(server: &TestEtcd, repository: &Path, more: &[&str]) -> Command {
    let flags = [
        "cluster-backup",
        "--backup-dir",
        text(repository),
        "--min-free",
        "1",
    ];
    let member = ["--endpoints", &server.endpoint];
    command(&[&flags[..], &member, more].concat())
}

pub(crate) fn backup_once(server: &TestEtcd, repository: &Path, more: &[&str]) -> Output {
    backup_command(server, repository, more).output().unwrap()
}

pub(crate) fn told(output: &Output) -> String {
    String::from_utf8_lossy(&[output.stdout.as_slice(), &output.stderr].concat()).into_owned()
}

/// Asserts that every listed backup passes `verify`.
pub(crate) fn assert_all_whole(repository: &Path) {
    for name in names(repository, "backup") {
        let backup = repository.join(&name);
        let output = lifeboat(&["verify", text(&backup)]);
        // A server that runs may have removed it meanwhile.
        assert!(
            output.status.success() || !backup.exists(),
            "{}",
            told(&output)
        );
    }
}

/// The command lines under "Examples:".
pub(crate) fn examples(help: &str) -> Vec<String> {
    let (_, examples) = help
        .split_once("Examples:\n")
        .expect("the help has examples");
    let joined = examples.replace("\\\n      ", "");
    let lines: Vec<_> = joined
        .lines()
        .take_while(|line| line.starts_with("  "))
        .map(|line| line.trim().to_string())
        .collect();
    assert!(!lines.is_empty());
    lines
}

/// A member with a cluster id that no other one has.
pub(crate) fn another_cluster(binaries: &EtcdInstallation) -> TestEtcd {
    let options = TestEtcdOptions {
        flags: vec!["--initial-cluster-token=another".into()],
        ..TestEtcdOptions::default()
    };
    TestEtcd::start_with(binaries, &options)
}

pub(crate) fn fill(server: &TestEtcd, mib: usize) {
    let client = server.client();
    for number in 0..mib {
        client.put(format!("/big/{number}").as_bytes(), &vec![7; 1 << 20]);
    }
    client.force_commit();
}

/// Changes a bit of this value wherever the snapshot of a backup has it.
pub(crate) fn damage_value(repository: &Path, name: &str, value: &[u8]) {
    let snapshot = repository.join(name).join(format!("snapshot_{name}.db"));
    let mut bytes = std::fs::read(&snapshot).unwrap();
    let find = |bytes: &[u8]| bytes.windows(value.len()).position(|found| found == value);
    assert!(find(&bytes).is_some());
    while let Some(at) = find(&bytes) {
        bytes[at] ^= 1;
    }
    std::fs::write(&snapshot, bytes).unwrap();
}

/// Writes pseudorandom values, so that their disk blocks are unique.
pub(crate) fn fill_with_noise(server: &TestEtcd, mib: usize) {
    put_noise(server, mib, 0);
}

/// Like `fill_with_noise`, but defragments, so that all snapshots are identical from their first
/// MiB to near their end. Otherwise the commit before each snapshot could write to any free page.
pub(crate) fn fill_with_packed_noise(server: &TestEtcd, mib: usize) {
    fill_with_noise(server, mib);
    server.client().defragment();
}

/// Replaces the noise and rewrites every page, so that nothing matches an earlier backup.
pub(crate) fn renew_noise(server: &TestEtcd, mib: usize, seed: u64) {
    put_noise(server, mib, seed);
    let client = server.client();
    client.compact(client.member_id_and_revision().1);
    client.defragment();
}

fn put_noise(server: &TestEtcd, mib: usize, seed: u64) {
    let client = server.client();
    let mut state = 0x9e37_79b9_7f4a_7c15u64 ^ seed;
    for number in 0..mib {
        let mut value = Vec::with_capacity(1 << 20);
        while value.len() < 1 << 20 {
            // Marsaglia's xorshift.
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            value.extend_from_slice(&state.to_le_bytes());
        }
        client.put(format!("/noise/{number}").as_bytes(), &value);
    }
    client.force_commit();
}

/// A PersistentVolumeClaim for the volume of the same name.
pub(crate) fn pvc(namespace: &str, name: &str) -> String {
    format!(
        "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: ''
  resources: {{requests: {{storage: 1Gi}}}}
"
    )
}

/// A tmpfs of limited size.
pub(crate) struct SmallDisk(pub PathBuf);

impl SmallDisk {
    pub(crate) fn mount(dir: &Path, mib: u32) -> Option<SmallDisk> {
        let mount = dir.join("disk");
        std::fs::create_dir(&mount).unwrap();
        let size = format!("size={mib}m");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "tmpfs", text(&mount)])
            .output()
            .is_ok_and(|output| output.status.success());
        if !mounted {
            test_support::requirement::skip("a tmpfs can't be mounted here: run as root");
            return None;
        }
        Some(SmallDisk(mount))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// Returns the number of etcd's open read transactions. Each pins pages and so grows the database.
pub(crate) fn open_reads(server: &TestEtcd) -> u64 {
    // etcd updates the metric when a read transaction begins, which happens after a commit.
    server.client().put(b"counted", b"");
    std::thread::sleep(Duration::from_millis(200));
    let address = server.endpoint.strip_prefix("http://").unwrap();
    let (_, metrics) = http_get(address, "/metrics");
    let line = metrics
        .lines()
        .find_map(|line| line.strip_prefix("etcd_mvcc_db_open_read_transactions "))
        .unwrap();
    line.trim().parse::<f64>().unwrap() as u64
}

/// Returns how many snapshot bytes a run has written. `list` would be too slow for this.
pub(crate) fn partial_bytes(repository: &Path) -> Option<u64> {
    let mut all = repository.read_dir().ok()?.flatten();
    let partial = all.find(|one| one.file_name().to_string_lossy().starts_with(".partial-"))?;
    let files = partial.path().read_dir().ok()?.flatten();
    let sizes = files.filter_map(|file| Some(file.metadata().ok()?.len()));
    sizes.max()
}

/// Waits until a run has written the first MiB of a snapshot.
pub(crate) fn wait_for_first_mib(repository: &Path) {
    wait_until("the first MiB", || {
        partial_bytes(repository).filter(|bytes| *bytes > 1 << 20)
    });
}
