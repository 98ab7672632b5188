//! Tests that the memory use of commands does not grow with the change log, and that commands
//! cannot exhaust a limit that they share with a server.

use crate::support::node::{
    BackupServerProcess, backup_once, command, text, told, wait_until, wait_within,
};
use change_log::{
    LastRecordChecksum, LogRecord, RaftProgress, SegmentHeader, SegmentWriter, TimestampedRevision,
};
use etcd_file::mvcc::Revision;
use jiff::Timestamp;
use rustix::fs::{FlockOperation, flock};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_content::key_value;
use test_support::etcd_server::TestEtcd;
use test_support::peak_memory::PeakMemory;

const COMMAND_TARGET_MIB: f64 = 48.0;
const SERVER_TARGET_MIB: f64 = 64.0;
/// Midnight, years before any backup of these tests.
const START_S: i64 = 1_600_041_600;

/// A change of a ConfigMap: its name, its version, and its data. Version 0 deletes it.
type Change = (String, i64, String);

/// A repository with a change log that is written directly, which is much quicker than through
/// etcd.
struct SyntheticLog {
    dir: TempDir,
    incarnation: u64,
    revision: i64,
    second: i64,
}

impl SyntheticLog {
    fn new() -> Self {
        let log = SyntheticLog {
            dir: TempDir::new().unwrap(),
            incarnation: 1,
            revision: 1,
            second: START_S,
        };
        std::fs::create_dir_all(log.repository().join(".changes")).unwrap();
        log
    }

    fn repository(&self) -> PathBuf {
        self.dir.path().join("backups")
    }

    fn mark(&self) -> TimestampedRevision {
        TimestampedRevision {
            revision: self.revision,
            at: Timestamp::from_second(self.second).unwrap(),
        }
    }

    /// Adds a segment that spans some seconds and has a mark for each. The names must be in
    /// ascending order.
    fn add(&mut self, seconds: i64, changes: impl Iterator<Item = Change>) {
        let (mut file, mut marks) = (Vec::new(), vec![self.mark()]);
        let mut writer = SegmentWriter::new(&mut file, 1).unwrap();
        for (name, version, data) in changes {
            self.revision += 1;
            let key = format!("/registry/configmaps/shop/{name}");
            let value = match version {
                0 => String::new(),
                _ => format!(
                    r#"{{"kind":"ConfigMap","apiVersion":"v1","metadata":{{"name":"{name}"}},"data":{{"v":"{data}"}}}}"#
                ),
            };
            let main = self.revision;
            let stored = key_value(key.as_bytes(), 2, main, version, value.as_bytes(), 0);
            let record = LogRecord::parse(Revision { main, sub: 0 }, version == 0, &stored);
            writer.push(&record.unwrap()).unwrap();
        }
        for _ in 0..seconds {
            (self.revision, self.second) = (self.revision + 1, self.second + 1);
            marks.push(self.mark());
        }
        let mut head = SegmentHeader {
            version: 1,
            incarnation: self.incarnation,
            cluster_id: format!("{:016x}", 7),
            after: marks[0].revision.to_string(),
            to: self.revision.to_string(),
            marks,
            last: LastRecordChecksum {
                revision: self.revision,
                sub: 0,
                crc32c: 0,
            },
            progress: RaftProgress::default(),
            records: 0,
            without_base: 0,
            restore: None,
            left_out: Vec::new(),
            leases: BTreeMap::new(),
        };
        writer.finish(&mut head).unwrap();
        let name = head.name().unwrap().to_string();
        std::fs::write(self.repository().join(".changes").join(name), file).unwrap();
    }

    /// Adds segments with a full block each, whose keys alternate.
    fn add_burst(&mut self, segments: usize) {
        for segment in 0..segments {
            let change = |number| (format!("{number:02}-{segment}"), 1, "x".repeat(32 << 10));
            self.add(1, (0..16).map(change));
        }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = command(&line.split(' ').collect::<Vec<_>>());
        command.args(["--backup-path", text(&self.repository())]);
        command
    }

    /// Runs a command, and returns its output and its peak in MiB.
    fn measure(&self, line: &str) -> (String, f64) {
        let mut command = self.command(line);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = command.spawn().unwrap();
        let peak = PeakMemory::watch(child.id());
        let output = child.wait_with_output().unwrap();
        let peak_mib = peak.finish_mib();
        eprintln!("{line}: {peak_mib:.1} MiB");
        (told(&output), peak_mib)
    }

    fn run_within_target(&self, line: &str) -> String {
        let (output, peak_mib) = self.measure(line);
        assert!(peak_mib <= COMMAND_TARGET_MIB, "{line}: {peak_mib} MiB");
        output
    }
}

#[test]
fn memory_does_not_grow_with_the_number_of_segments() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut log = SyntheticLog::new();
    log.add_burst(110);
    let backup = backup_once(&TestEtcd::start(&binaries), &log.repository(), &[]);
    assert!(backup.status.success(), "{}", told(&backup));
    let changes = log.run_within_target("log all -A --etcd-prefix /registry");
    assert!(changes.contains("(1660 more not shown)"), "{changes}");
    let top = log.run_within_target("top --output json");
    assert!(top.contains("\"changes\": 1760"), "{top}");
}

#[test]
fn memory_does_not_grow_with_the_number_of_changes_that_are_shown() {
    let mut log = SyntheticLog::new();
    for version in 1..=2 {
        let data = version.to_string().repeat(64 << 10);
        let change = |number| (format!("{number:03}"), version, data.clone());
        log.add(60, (0..250).map(change));
    }
    let since = Timestamp::from_second(START_S + 60).unwrap();
    for flags in ["--limit 65535", "--sum"] {
        let line = format!("log all -A -o lines --since {since} {flags}");
        let lines = log.run_within_target(&line);
        assert_eq!(lines.matches(r#""what":"changed""#).count(), 250);
    }
}

#[test]
fn a_week_with_a_mark_for_every_second_takes_little_memory() {
    let peak_mib = |seconds| {
        let mut log = SyntheticLog::new();
        for version in 1..=28 {
            log.add(
                seconds,
                [("web".into(), version, version.to_string())].into_iter(),
            );
        }
        let (changes, peak_mib) = log.measure("log configmap/web -n shop");
        assert_eq!(changes.matches("data.v").count(), 27, "{changes}");
        peak_mib
    };
    // Decoded, the marks alone have 14 MiB.
    let growth_mib = peak_mib(6 * 3600) - peak_mib(1);
    assert!(growth_mib < 12.0, "{growth_mib} MiB");
}

#[test]
fn more_segments_than_the_soft_limit_on_open_files_leave_no_gap() {
    let mut log = SyntheticLog::new();
    for version in 1..=100 {
        log.add(
            1,
            [("web".into(), version, version.to_string())].into_iter(),
        );
    }
    let command = log.command("log configmap/web -n shop");
    let output = Command::new("sh")
        .args(["-c", r#"ulimit -Sn 50 && exec "$@""#, "sh"])
        .arg(command.get_program())
        .args(command.get_args())
        .output();
    let changes = told(&output.unwrap());
    assert_eq!(changes.matches("data.v").count(), 99, "{changes}");
}

#[test]
#[ignore = "reads millions of changes, which takes minutes in a debug build"]
fn memory_does_not_grow_with_deletions_or_keys_before_a_restore() {
    let mut log = SyntheticLog::new();
    let deletions = |count| (0..count).map(|number| (format!("{number:07}"), 0, String::new()));
    log.add(1, deletions(2_000_000));
    // There is no backup, so it ends when it has found the point in time.
    let deleted = log.run_within_target("get configmaps -n shop --at before-deletion");
    assert!(!deleted.contains("no deletions of"), "{deleted}");
    log.incarnation += 1;
    log.add(1, deletions(1));
    let changes = log.run_within_target("log all -A");
    assert!(changes.contains("(1999901 more not shown)"), "{changes}");
}

#[test]
#[ignore = "the server merges in short slices, so this can take minutes"]
fn a_server_merges_a_day_of_segments_within_its_target() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut log = SyntheticLog::new();
    for hour in 0..24 {
        let change = |number| (format!("{number:02}-{hour}"), 1, "x".repeat(32 << 10));
        log.add(3600, (0..32).map(change));
    }
    let etcd = TestEtcd::start(&binaries);
    etcd.client().put(b"key", b"value");
    let agent = BackupServerProcess::start(&etcd, &log.repository(), &["--schedule", "@every 1s"]);
    let peak = PeakMemory::watch(agent.child.id());
    let (limit, every) = (Duration::from_secs(900), Duration::from_millis(200));
    wait_within(limit, every, "the merges", || {
        let files = std::fs::read_dir(log.repository().join(".changes")).unwrap();
        let is_old =
            |file: &std::fs::DirEntry| file.file_name().to_string_lossy().starts_with("1-");
        (files.flatten().filter(is_old).count() <= 2).then_some(())
    });
    let peak_mib = peak.finish_mib();
    eprintln!("backup-server: {peak_mib:.1} MiB");
    assert!(peak_mib <= SERVER_TARGET_MIB, "{peak_mib} MiB");
}

/// The files of a cgroup, in a directory. The kernel does not enforce this limit: the commands have
/// to.
fn write_cgroup(dir: &Path, limit_bytes: u64, pids: &[u32]) {
    let pids: String = pids.iter().map(|pid| format!("{pid}\n")).collect();
    std::fs::write(dir.join("memory.max"), format!("{limit_bytes}\n")).unwrap();
    std::fs::write(dir.join("cgroup.procs"), pids).unwrap();
}

#[test]
fn commands_beside_a_server_queue_and_fail_before_memory_runs_out() {
    let Some(binaries) = require_default() else {
        return;
    };
    let (etcd, cgroup) = (TestEtcd::start(&binaries), TempDir::new().unwrap());
    let agent =
        BackupServerProcess::start(&etcd, &cgroup.path().join("backups"), &["--enabled=false"]);
    agent.wait_for("not taking backups");
    let mut log = SyntheticLog::new();
    log.add_burst(40);
    let in_cgroup = |line: &str| {
        let mut command = log.command(line);
        command.env("LIFEBOAT_TEST_CGROUP_DIR", cgroup.path());
        command
    };
    let mut pids = vec![agent.child.id()];
    write_cgroup(cgroup.path(), 128 << 20, &pids);

    // As if a command were running.
    let running = File::open(cgroup.path().join("memory.max")).unwrap();
    flock(&running, FlockOperation::LockExclusive).unwrap();
    let mut waiting = Vec::new();
    for number in 0..8 {
        let messages = cgroup.path().join(format!("messages-{number}"));
        let mut command = in_cgroup("log configmap/00-0 -n shop");
        command.stderr(File::create(&messages).unwrap());
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        wait_until("the message that it waits", || {
            assert!(child.try_wait().unwrap().is_none(), "it did not wait");
            let messages = std::fs::read_to_string(&messages).unwrap();
            messages
                .contains("waiting for another command")
                .then_some(())
        });
        if number == 0 {
            assert!(in_cgroup("list").output().unwrap().status.success());
        }
        pids.push(child.id());
        write_cgroup(cgroup.path(), 128 << 20, &pids);
        waiting.push(child);
    }
    let refused = told(&in_cgroup("log all -A").output().unwrap());
    assert!(
        refused.contains("too many commands (8) are already running"),
        "{refused}"
    );
    drop(running);
    for child in waiting {
        let output = child.wait_with_output().unwrap();
        assert!(told(&output).contains("created"), "{}", told(&output));
    }

    // This leaves less than the 16 MiB that the command needs for so many segments.
    let server_mib = PeakMemory::watch(agent.child.id()).finish_mib() as u64;
    write_cgroup(cgroup.path(), (server_mib + 28) << 20, &pids[..1]);
    let stopped = in_cgroup("log all -A").output().unwrap();
    let message = told(&stopped);
    assert!(
        message.contains("this command was aborted while using")
            && message.contains("The backup server's container is close to"),
        "{message}"
    );
    assert_eq!(stopped.status.code(), Some(1));
    // Without a server, the command may use all of the limit.
    write_cgroup(cgroup.path(), (server_mib + 28) << 20, &[]);
    assert!(in_cgroup("log all -A").output().unwrap().status.success());
}
