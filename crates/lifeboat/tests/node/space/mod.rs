//! Tests that `space` makes a full etcd accept writes again without losing data.

mod auto_defrag;
mod concurrent_activity;
mod platforms;
mod quota_warnings;

use crate::support::full_etcd::{
    KEYS, MIB, QUOTA_MIB, fill_up, key, quota, start_full_of_objects, with_one_smaller_quota,
};
use crate::support::node::{
    BackupServerProcess, SmallDisk, backup_once, command, names, text, told, wait_until,
};
use repository::change_log::ChangeLog;
use repository::directory::Repository;
use rstest::rstest;
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use tempfile::TempDir;
use test_support::etcd_binaries::{EtcdInstallation, EtcdMinorVersion, require, require_default};
use test_support::etcd_server::{TestEtcd, TestEtcdOptions};

fn space(server: &TestEtcd, dir: &Path, more: &[&str]) -> Command {
    let (backups, data_dir) = (dir.join("backups"), server.data_dir());
    let certificates = server.pki.as_ref().map(|pki| {
        let files = [&pki.ca, &pki.client_cert, &pki.client_key];
        let flags = ["--cacert", "--cert", "--key"].into_iter().zip(files);
        flags.flat_map(|(flag, file)| [flag, text(file)])
    });
    let certificates: Vec<_> = certificates.into_iter().flatten().collect();
    let flags = [
        "space",
        "--endpoints",
        &server.endpoint,
        "--data-dir",
        text(&data_dir),
        "--host-root",
        text(dir),
        "--backup-path",
        text(&backups),
        "--min-free",
        "1",
    ];
    command(&[&flags, &*certificates, more].concat())
}

const FREE: [&str; 4] = ["--free", "--yes", "--watch-for=1s", "--disks-have-room"];

fn free(server: &TestEtcd, dir: &Path) -> Output {
    space(server, dir, &FREE).output().unwrap()
}

fn found(server: &TestEtcd, dir: &Path) -> Value {
    let output = space(server, dir, &["--output=json"]).output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", told(&output)))
}

fn takes_writes(server: &TestEtcd) -> bool {
    server.client().put_unless_full(b"/test", b"")
}

/// The commands that the runbook runs on a node.
fn documented() -> Vec<String> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/runbooks/quota-exceeded.md");
    let page = std::fs::read_to_string(page).unwrap();
    let blocks = page.split("```sh full-etcd\n").skip(1);
    let commands = blocks.map(|block| block.split("\n```").next().unwrap().to_string());
    commands.collect()
}

/// Keeps a stall of a few seconds from causing an election.
fn with_stable_leader(mut options: TestEtcdOptions) -> TestEtcdOptions {
    options.flags.push("--election-timeout=5000".into());
    options
}

fn leader<'s>(servers: &'s mut [TestEtcd], dir: &Path) -> &'s mut TestEtcd {
    let endpoint = wait_until("a leader", || {
        let found = found(&servers[0], dir);
        let members = found["members"].as_array().unwrap();
        let leader = members.iter().find(|member| member["is_leader"] == true)?;
        Some(leader["endpoint"].as_str().unwrap().to_string())
    });
    let mut servers = servers.iter_mut();
    servers.find(|server| server.endpoint == endpoint).unwrap()
}

#[test]
fn the_commands_of_the_page_work_as_they_are_written() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start_with(&binaries, &quota(QUOTA_MIB));
    let dir = TempDir::new().unwrap();
    fill_up(&server, KEYS);
    let commands = documented();
    assert_eq!(commands.len(), 3);
    let mut is_freed = false;
    for line in &commands {
        let flags = line.strip_prefix("etcd-lifeboat space").unwrap();
        let mut flags: Vec<_> = flags.split_whitespace().collect();
        if flags.contains(&"--free") {
            flags = FREE.to_vec();
            is_freed = true;
        }
        let output = space(&server, dir.path(), &flags).output().unwrap();
        assert_eq!(
            output.status.success(),
            is_freed,
            "{line}: {}",
            told(&output)
        );
    }
    assert!(takes_writes(&server));
}

#[rstest]
fn an_etcd_that_is_full_of_old_versions_takes_writes_again(
    #[values(
        EtcdMinorVersion(3, 4),
        EtcdMinorVersion(3, 5),
        EtcdMinorVersion(3, 6),
        EtcdMinorVersion(3, 7)
    )]
    version: EtcdMinorVersion,
) {
    let Some(binaries) = require(version) else {
        return;
    };
    let server = TestEtcd::start_with(&binaries, &quota(QUOTA_MIB));
    let dir = TempDir::new().unwrap();
    fill_up(&server, KEYS);
    let output = space(&server, dir.path(), &[]).output().unwrap();
    let shown = told(&output);
    assert_eq!(output.status.code(), Some(1), "{shown}");
    for told in [
        "Cluster ",
        "1 member",
        "NOSPACE",
        "24.00 MiB",
        "clear the NOSPACE alarm",
        "space --free",
    ] {
        assert!(shown.contains(told), "{told}: {shown}");
    }
    assert!(!takes_writes(&server));
    assert!(!dir.path().join("backups").exists());

    let output = free(&server, dir.path());
    assert!(output.status.success(), "{}", told(&output));
    assert!(takes_writes(&server));
    let found = found(&server, dir.path());
    assert_eq!(found["takes_writes"], true, "{found:#}");
    assert_eq!(found["steps"], Value::Array(Vec::new()), "{found:#}");
    let size = found["members"][0]["size_bytes"].as_u64().unwrap();
    assert!(size < 3 * MIB as u64, "{found:#}");
    let keys = server.etcdctl_ok(&["get", "/registry", "--prefix", "--keys-only"]);
    assert_eq!(keys.split_whitespace().count(), KEYS);
    // There is nothing left to do, so there is no second backup.
    assert!(free(&server, dir.path()).status.success());
    assert_eq!(names(&dir.path().join("backups"), "backup").len(), 1);
}

#[test]
fn nearly_full_etcd_is_reported_and_freed_before_the_alarm() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start_with(&binaries, &quota(QUOTA_MIB));
    let dir = TempDir::new().unwrap();
    let client = server.client();
    while auto_defrag::size(&server) < (QUOTA_MIB * MIB * 83 / 100) as u64 {
        for number in 0..KEYS * 4 {
            client.put(&key(number % KEYS), &vec![0; 32 << 10]);
        }
        client.force_commit();
    }
    assert!(auto_defrag::size(&server) < (QUOTA_MIB * MIB * 9 / 10) as u64);
    let output = space(&server, dir.path(), &[]).output().unwrap();
    let shown = told(&output);
    assert!(
        shown.contains("nearly full") && shown.contains("space --free"),
        "{shown}"
    );
    assert_eq!(output.status.code(), Some(1), "{shown}");
    let backup = told(&backup_once(&server, &dir.path().join("backups"), &[]));
    assert!(backup.contains("nearly full"), "{backup}");

    let output = free(&server, dir.path());
    assert!(output.status.success(), "{}", told(&output));
    assert!(
        told(&output).contains("has enough free space"),
        "{}",
        told(&output)
    );
}

#[test]
fn a_script_reads_only_the_result_from_standard_output() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start_with(&binaries, &quota(QUOTA_MIB));
    let dir = TempDir::new().unwrap();
    fill_up(&server, KEYS);
    let flags = [&FREE[..], &["--output=json"]].concat();
    let output = space(&server, dir.path(), &flags).output().unwrap();
    assert!(output.status.success(), "{}", told(&output));
    let found: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(found["takes_writes"], true, "{found:#}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("PLAN"));
}

fn full_cluster(binaries: &EtcdInstallation) -> Vec<TestEtcd> {
    let servers = TestEtcd::start_cluster(binaries, &quota(QUOTA_MIB), 3);
    fill_up(&servers[0], KEYS);
    servers
}

#[rstest]
fn of_three_members_each_is_defragmented_once_and_never_while_it_leads(
    // etcd 3.5 reports its quota only in its metrics.
    #[values(EtcdMinorVersion(3, 5), EtcdMinorVersion(3, 6))] version: EtcdMinorVersion,
) {
    let Some(binaries) = require(version) else {
        return;
    };
    let options = TestEtcdOptions {
        tls: true,
        ..with_stable_leader(quota(QUOTA_MIB))
    };
    let mut servers = TestEtcd::start_cluster(&binaries, &options, 3);
    fill_up(&servers[0], KEYS);
    let dir = TempDir::new().unwrap();
    let before = leader(&mut servers, dir.path()).endpoint.clone();
    let output = free(&servers[0], dir.path());
    let log = told(&output);
    assert!(output.status.success(), "{log}");
    assert_eq!(log.matches("  defragmenting ").count(), 3, "{log}");
    let (_, last) = log.split_once("transferring leadership to").unwrap();
    assert_eq!(last.matches("  defragmenting ").count(), 1, "{log}");
    assert_ne!(leader(&mut servers, dir.path()).endpoint, before);
    assert!(servers.iter().all(takes_writes));
}

#[test]
fn oversized_live_data_is_reported_without_defragmenting() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = start_full_of_objects(&binaries);
    let dir = TempDir::new().unwrap();
    let output = free(&server, dir.path());
    let log = told(&output);
    assert_eq!(output.status.code(), Some(1), "{log}");
    assert!(log.contains("compaction cannot free enough space"), "{log}");
    assert!(log.contains("configmaps"), "{log}");
    assert!(!log.contains("  defragmenting "), "{log}");
    assert!(!takes_writes(&server));
    // etcd accepts deletions even when it is full.
    server.client().delete(&key(1), &key(9));
    let output = free(&server, dir.path());
    assert!(output.status.success(), "{}", told(&output));
    assert!(takes_writes(&server));
}

#[test]
fn one_member_with_a_smaller_quota_is_found_and_only_it_is_defragmented() {
    let Some(binaries) = require_default() else {
        return;
    };
    let (small, servers) = with_one_smaller_quota(&binaries);
    fill_up(&servers[1], KEYS);
    let dir = TempDir::new().unwrap();
    let output = free(&servers[1], dir.path());
    let log = told(&output);
    assert!(output.status.success(), "{log}");
    assert_eq!(log.matches("  defragmenting ").count(), 1, "{log}");
    assert!(log.contains(&format!("defragmenting {small}")), "{log}");
    assert!(servers.iter().all(takes_writes));
}

/// Runs the command and calls `then` at the first matching line of its standard error. Returns
/// whether a line matched, and the log followed by the exit status.
fn interrupted(
    mut command: Command,
    mut is_line: impl FnMut(&str) -> bool,
    then: impl FnOnce(&mut std::process::Child),
) -> (bool, String) {
    command.stderr(Stdio::piped()).stdout(Stdio::null());
    let mut child = command.spawn().unwrap();
    let mut log = String::new();
    let mut then = Some(then);
    for line in BufReader::new(child.stderr.take().unwrap()).lines() {
        let line = line.unwrap();
        log += &format!("{line}\n");
        if is_line(&line)
            && let Some(then) = then.take()
        {
            then(&mut child);
        }
    }
    let ended = child.wait().unwrap();
    (then.is_none(), format!("{log}{ended}"))
}

#[test]
fn a_command_that_is_killed_after_any_step_goes_on_when_it_runs_again() {
    let Some(binaries) = require_default() else {
        return;
    };
    let servers = full_cluster(&binaries);
    let dir = TempDir::new().unwrap();
    let mut runs = 0;
    for lines in 1.. {
        let command = space(&servers[0], dir.path(), &FREE);
        let mut seen = 0;
        let is_last = |_: &str| {
            seen += 1;
            seen == lines
        };
        let (was_killed, log) = interrupted(command, is_last, |child| child.kill().unwrap());
        println!("{log}");
        if !was_killed {
            assert!(log.contains("exit status: 0"), "{log}");
            break;
        }
        runs += 1;
        // etcd completes a requested defragmentation and does not respond in the meantime.
        let found: Value = wait_until("an answer", || {
            let output = space(&servers[0], dir.path(), &["--output=json"]).output();
            serde_json::from_slice(&output.unwrap().stdout).ok()
        });
        let members = found["members"].as_array().unwrap();
        let is_full = |member: &Value| {
            member["size_bytes"].as_u64().unwrap() * 10
                >= member["quota_bytes"].as_u64().unwrap() * 9
        };
        assert!(
            found["takes_writes"] == false || !members.iter().any(is_full),
            "the alarm was cleared too early: {found:#}"
        );
    }
    assert!(runs > 3, "{runs}");
    assert!(servers.iter().all(takes_writes));
}

#[test]
fn leader_loss_is_reported_and_the_next_run_finishes() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut servers = full_cluster(&binaries);
    let dir = TempDir::new().unwrap();
    let lost = leader(&mut servers, dir.path()).endpoint.clone();
    let here = servers.iter().position(|server| server.endpoint != lost);
    let command = space(&servers[here.unwrap()], dir.path(), &FREE);
    let at = servers.iter().position(|server| server.endpoint == lost);
    let lost = &mut servers[at.unwrap()];
    let is_line = |line: &str| line.contains("compacting up to");
    let (was_running, log) = interrupted(command, is_line, |_| lost.crash());
    assert!(was_running && log.contains("exit status: 1"), "{log}");
    assert!(!log.contains("cleared the NOSPACE alarm"), "{log}");
    lost.restart(&binaries);
    let output = free(&servers[here.unwrap()], dir.path());
    assert!(output.status.success(), "{}", told(&output));
    assert!(servers.iter().all(takes_writes));
}

#[test]
fn the_change_log_has_every_version_that_a_compaction_removes() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start_with(&binaries, &quota(QUOTA_MIB));
    server.client().put(&key(0), b"");
    let dir = TempDir::new().unwrap();
    let (backups, data_dir) = (dir.path().join("backups"), server.data_dir());
    // The next backup is due in a year, and the next change log update in minutes.
    let flags = ["--schedule", "@every 8760h", "--data-dir", text(&data_dir)];
    let _agent = BackupServerProcess::start(&server, &backups, &flags);
    let log = || Some(ChangeLog::for_repository(&Repository::open(&backups).ok()?));
    wait_until("the changes of the first backup", || {
        log()?.coverage().ok()?
    });
    fill_up(&server, KEYS);
    let (_, revision) = server.client().member_id_and_revision();
    let output = free(&server, dir.path());
    assert!(output.status.success(), "{}", told(&output));
    let newest = log().unwrap().list_segments().unwrap().pop().unwrap();
    assert!(newest.name.to.main() >= revision, "{newest:?}");
    assert_eq!(log().unwrap().coverage().unwrap().unwrap().gaps, 0);
}

#[test]
fn no_space_for_a_backup_requires_the_without_backup_flag() {
    let Some(binaries) = require_default() else {
        return;
    };
    let dir = TempDir::new().unwrap();
    let Some(disk) = SmallDisk::mount(dir.path(), 8) else {
        return;
    };
    let server = TestEtcd::start_with(&binaries, &quota(QUOTA_MIB));
    fill_up(&server, KEYS);
    let output = free(&server, &disk.0);
    let log = told(&output);
    assert_eq!(output.status.code(), Some(1), "{log}");
    assert!(log.contains("not enough space"), "{log}");
    assert!(log.contains("--without-backup"), "{log}");
    assert!(!takes_writes(&server));
    let flags = [&FREE[..], &["--without-backup"]].concat();
    let output = space(&server, &disk.0, &flags).output().unwrap();
    assert!(output.status.success(), "{}", told(&output));
    assert!(takes_writes(&server));
}

#[test]
fn backup_taken_after_the_alarm_suffices_on_a_full_disk() {
    let Some(binaries) = require_default() else {
        return;
    };
    let dir = TempDir::new().unwrap();
    let Some(disk) = SmallDisk::mount(dir.path(), 40) else {
        return;
    };
    let server = TestEtcd::start_with(&binaries, &quota(QUOTA_MIB));
    fill_up(&server, KEYS);
    let output = backup_once(&server, &disk.0.join("backups"), &[]);
    assert!(output.status.success(), "{}", told(&output));
    server.client().delete(&key(0), b"");
    let output = free(&server, &disk.0);
    let log = told(&output);
    assert!(output.status.success(), "{log}");
    assert!(
        log.contains("the only changes since it was taken are deletions"),
        "{log}"
    );
    assert!(takes_writes(&server));
}

#[test]
fn what_was_deleted_since_the_only_backup_that_fits_frees_its_space() {
    let Some(binaries) = require_default() else {
        return;
    };
    let dir = TempDir::new().unwrap();
    let Some(disk) = SmallDisk::mount(dir.path(), 40) else {
        return;
    };
    let server = start_full_of_objects(&binaries);
    let output = backup_once(&server, &disk.0.join("backups"), &[]);
    assert!(output.status.success(), "{}", told(&output));
    server.client().delete(&key(1), &key(9));
    let output = free(&server, &disk.0);
    let log = told(&output);
    assert!(
        log.contains("instead, because the only changes since it was taken are deletions"),
        "{log}"
    );
    assert!(output.status.success(), "{log}");
    assert!(takes_writes(&server));
}

#[test]
fn backups_of_another_etcd_are_left_alone() {
    let Some(binaries) = require_default() else {
        return;
    };
    let dir = TempDir::new().unwrap();
    let backups = dir.path().join("backups");
    let other = TestEtcd::start(&binaries);
    other.client().put(&key(0), b"");
    assert!(backup_once(&other, &backups, &[]).status.success());
    let server = TestEtcd::start_with(&binaries, &quota(QUOTA_MIB));
    fill_up(&server, KEYS);
    let output = free(&server, dir.path());
    let log = told(&output);
    assert_eq!(output.status.code(), Some(1), "{log}");
    assert!(
        log.contains("contains a backup of a different cluster"),
        "{log}"
    );
    assert_eq!(names(&backups, "backup").len(), 1);
}

#[test]
fn an_etcd_with_users_is_asked_as_one_of_them() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start_with(&binaries, &quota(QUOTA_MIB));
    let dir = TempDir::new().unwrap();
    fill_up(&server, KEYS);
    server.client().enable_auth("secret");
    let output = free(&server, dir.path());
    assert!(
        told(&output).contains("specify a user with --user"),
        "{}",
        told(&output)
    );
    let flags = [&FREE[..], &["--user=root:secret"]].concat();
    let output = space(&server, dir.path(), &flags).output().unwrap();
    assert!(output.status.success(), "{}", told(&output));
    server.etcdctl_ok(&["--user=root:secret", "put", "key", "value"]);
}

#[test]
fn nothing_is_changed_without_confirmation() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start_with(&binaries, &quota(QUOTA_MIB));
    let dir = TempDir::new().unwrap();
    fill_up(&server, KEYS);
    let output = space(&server, dir.path(), &["--free"])
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let log = told(&output);
    assert_eq!(output.status.code(), Some(1), "{log}");
    assert!(log.contains("pass --yes"), "{log}");
    assert!(!dir.path().join("backups").exists());
    // The first revision has not been compacted.
    server.etcdctl_ok(&["get", "x", "--rev=2"]);
}

#[test]
fn nothing_is_begun_while_a_member_is_away() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut servers = full_cluster(&binaries);
    servers[2].crash();
    let dir = TempDir::new().unwrap();
    let output = free(&servers[0], dir.path());
    let log = told(&output);
    assert_eq!(output.status.code(), Some(1), "{log}");
    let name = servers[2].dir().file_name().unwrap().to_str().unwrap();
    assert!(
        log.contains(&format!("member {name} is not responding")),
        "{log}"
    );
    assert!(!dir.path().join("backups").exists());
}

#[test]
fn a_program_that_fills_etcd_again_is_noticed() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start_with(&binaries, &quota(QUOTA_MIB));
    let dir = TempDir::new().unwrap();
    fill_up(&server, KEYS);
    let flags = ["--free", "--yes", "--watch-for=1m"];
    let command = space(&server, dir.path(), &flags);
    // This is the last line before the command watches for the alarm.
    let (_, log) = interrupted(
        command,
        |line| line.contains("is accepting writes; monitoring alarms"),
        |_| fill_up(&server, KEYS),
    );
    assert!(log.contains("exceeded its quota again"), "{log}");
    assert!(log.contains("exit status: 1"), "{log}");
}

/// Returns the start and end times of the member's defragmentations, from its log.
fn defragmentations(server: &TestEtcd) -> Vec<(String, String)> {
    let log = std::fs::read_to_string(server.dir().join("log")).unwrap();
    let times = |message: &str| {
        let lines = log
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let told = lines.filter(|line| line["msg"] == message);
        told.map(|line| line["ts"].as_str().unwrap().to_string())
            .collect::<Vec<_>>()
    };
    let begun = times("starting defragment").into_iter();
    begun.zip(times("finished defragment")).collect()
}

#[test]
fn concurrent_runs_never_defragment_two_members_at_once() {
    let Some(binaries) = require_default() else {
        return;
    };
    let servers = full_cluster(&binaries);
    let dirs = [(); 2].map(|()| TempDir::new().unwrap());
    let outputs = std::thread::scope(|scope| {
        let runs = servers.iter().zip(&dirs);
        let runs: Vec<_> = runs
            .map(|(server, dir)| scope.spawn(|| free(server, dir.path())))
            .collect();
        runs.into_iter()
            .map(|run| run.join().unwrap())
            .collect::<Vec<_>>()
    });
    for output in &outputs {
        println!("{}", told(output));
    }
    assert!(outputs.iter().all(|output| output.status.success()));
    assert!(servers.iter().all(takes_writes));
    let all: Vec<_> = servers.iter().map(defragmentations).collect();
    println!("{all:#?}");
    for (index, one) in all.iter().enumerate() {
        for (begun, ended) in one {
            let others = all[index + 1..].iter().flatten();
            let mut overlaps = others.filter(|other| *begun < other.1 && other.0 < *ended);
            assert!(overlaps.next().is_none(), "{all:#?}");
        }
    }
}
