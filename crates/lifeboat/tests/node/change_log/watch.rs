//! Tests the load that the server's watch puts on etcd, and how it recovers after falling behind.

use crate::change_log::{MAY_BE_MISSING, ONE_BACKUP, logged, reach};
use crate::support::node::{
    BackupServerProcess, fill_with_noise, http_get, lifeboat, names, text, told, wait_until,
};
use repository::change_log::ChangeLog;
use repository::directory::Repository;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_client::TxnOperation;
use test_support::etcd_server::{TestEtcd, TestEtcdOptions};

const CATCHING_UP: &str = "the change log is catching up from a snapshot";
pub(crate) const CONFIG_MAP: &str = "/registry/configmaps/shop/web";

/// A backup server that cannot see etcd's data directory, with a watch that is up to date.
pub(crate) struct WatchFixture {
    pub(crate) agent: BackupServerProcess,
    pub(crate) server: TestEtcd,
    pub(crate) repository: PathBuf,
    _dir: TempDir,
}

impl WatchFixture {
    pub(crate) fn start(prepare: impl FnOnce(&TestEtcd)) -> Option<Self> {
        let server = TestEtcd::start(&require_default()?);
        put_config_map(&server, "first");
        prepare(&server);
        let dir = TempDir::new().unwrap();
        let repository = dir.path().join("backups");
        let agent = BackupServerProcess::start(&server, &repository, &ONE_BACKUP);
        wait_until("the changes of the first backup", || logged(&repository));
        let following = WatchFixture {
            agent,
            server,
            repository,
            _dir: dir,
        };
        following.wait_until_current();
        Some(following)
    }

    /// Asks for the newest changes, as every command does, until the server has them.
    pub(crate) fn wait_until_current(&self) {
        let (_, revision) = self.server.client().member_id_and_revision();
        wait_until("the newest changes", || {
            let output = lifeboat(&log_command(&self.repository));
            let is_known = !told(&output).contains(MAY_BE_MISSING);
            (is_known && logged(&self.repository)? >= revision).then_some(())
        });
    }

    /// The sum of etcd's metrics whose lines contain all of these parts.
    fn metric(&self, parts: &[&str]) -> f64 {
        let address = self.server.endpoint.strip_prefix("http://").unwrap();
        let (_, metrics) = http_get(address, "/metrics");
        let lines = metrics.lines().filter(|line| !line.starts_with('#'));
        let lines = lines.filter(|line| parts.iter().all(|part| line.contains(part)));
        lines
            .map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap())
            .sum()
    }

    fn snapshots(&self) -> f64 {
        self.metric(&["grpc_server_started_total", "\"Snapshot\""])
    }

    /// Nothing is missing, and etcd has seen neither a failed request nor an abandoned watcher.
    fn assert_healthy(&self) {
        assert_eq!(reach(&self.repository).unwrap().gaps, 0);
        assert_eq!(names(&self.repository, "backup").len(), 1);
        wait_until("exactly one watcher", || {
            (self.metric(&["etcd_debugging_mvcc_watcher_total"]) == 1.0).then_some(())
        });
        let failures = ["Unknown", "Unavailable", "DeadlineExceeded", "Internal"];
        for code in failures {
            let failed = self.metric(&["grpc_server_handled_total", code]);
            // Only the test deletes keys, and its request can time out.
            let of_test = self.metric(&["grpc_server_handled_total", code, "\"DeleteRange\""]);
            assert_eq!(failed, of_test, "{code}");
        }
    }
}

pub(crate) fn put_config_map(server: &TestEtcd, value: &str) -> i64 {
    let object = serde_json::json!({
        "kind": "ConfigMap",
        "apiVersion": "v1",
        "metadata": {"name": "web", "namespace": "shop"},
        "data": {"v": value},
    });
    let (key, value) = (CONFIG_MAP.as_bytes(), object.to_string());
    server.client().put(key, value.as_bytes())
}

fn log_command(repository: &Path) -> Vec<&str> {
    let object = ["log", "configmap/web", "-n", "shop"];
    [&object[..], &["--backup-path", text(repository)]].concat()
}

#[test]
fn commands_see_latest_changes_without_a_snapshot() {
    let Some(following) = WatchFixture::start(|server| fill_with_noise(server, 6)) else {
        return;
    };
    let snapshots = following.snapshots();
    put_config_map(&following.server, "second");
    following.wait_until_current();
    let before = jiff::Timestamp::now().as_second();
    following.server.client().delete(CONFIG_MAP.as_bytes(), b"");
    following.wait_until_current();
    let after = jiff::Timestamp::now().as_second();
    let command = [log_command(&following.repository), vec!["-o", "json"]].concat();
    let output = lifeboat(&command);
    let events: Value = serde_json::from_slice(&output.stdout).unwrap();
    let mut lines = events.as_array().unwrap().iter();
    let deletion = lines.find_map(|line| line.get("event")).unwrap();
    assert_eq!(deletion["what"], "deleted", "{events}");
    assert_eq!(deletion["is_exact"], true, "{events}");
    let at: jiff::Timestamp = deletion["at"].as_str().unwrap().parse().unwrap();
    assert!((before..=after).contains(&at.as_second()), "{events}");
    assert_eq!(following.snapshots(), snapshots);
    following.assert_healthy();
    // `cargo xtask skew` sets this to another version, which has to read the same log.
    if let Some(other) = std::env::var_os("LIFEBOAT_TEST_OTHER_PROGRAM") {
        let mut get = Command::new(other);
        get.args(["get", "configmap/web", "-n", "shop", "-o", "yaml"])
            .args(["--at", "before-deletion", "--backup-path"]);
        let found = told(&get.arg(&following.repository).output().unwrap());
        assert!(found.contains("v: second"), "{found}");
    }
}

/// Deletes a prefix of `keys` keys in one request, and checks that every deleted value is logged.
fn delete_prefix(keys: usize, key_bytes: usize) {
    let Some(following) = WatchFixture::start(|server| {
        let put = |number| {
            let key = format!("/registry/events/{number:0key_bytes$}");
            TxnOperation::Put(key.into(), vec![7; 100], 0)
        };
        let chunk = |first| (first..keys.min(first + 125)).map(put);
        let client = server.client();
        // One at a time, because queued transactions time out on a loaded machine.
        for first in (0..keys).step_by(125) {
            client.transact(chunk(first));
        }
        client.compact(put_config_map(server, "compacted"));
        put_config_map(server, "the first change in the log");
    }) else {
        return;
    };
    let snapshots = following.snapshots();
    let deleted_at = following.server.client().member_id_and_revision().1 + 1;
    // On a slow machine the request times out, but etcd still applies it.
    let delete = ["del", "--prefix", "/registry/events/"];
    let _ = following.server.etcdctl(&delete);
    following.agent.wait_for("many keys were deleted at once");
    put_config_map(&following.server, "after the deletion");
    following.wait_until_current();
    let log = ChangeLog::for_repository(&Repository::open(&following.repository).unwrap());
    let (history, problems) = log.history(None).unwrap();
    assert!(problems.is_empty(), "{problems:?}");
    let (mut values, mut deletions) = (0, 0);
    let prefix = b"/registry/events/";
    let counted = history.for_each_version(prefix, deleted_at - 1, deleted_at, &mut |version| {
        match version.record.value() {
            Some(_) => values += 1,
            None => deletions += 1,
        }
        std::ops::ControlFlow::Continue(())
    });
    counted.unwrap();
    assert_eq!((values, deletions), (keys, keys));
    assert_eq!(following.snapshots(), snapshots + 1.0);
    following.assert_healthy();
}

#[test]
fn a_deletion_that_is_too_large_for_the_watch_is_read_from_one_snapshot() {
    delete_prefix(5000, 1000);
}

#[test]
#[ignore = "takes several minutes and requires --release on a slow machine"]
fn the_deletion_of_a_prefix_with_600_000_keys_leaves_no_gap() {
    delete_prefix(600_000, 40);
}

#[test]
fn a_server_that_was_paused_does_not_make_etcd_replay_a_large_backlog() {
    let Some(following) = WatchFixture::start(|_| {}) else {
        return;
    };
    following.agent.signal("-STOP");
    let paused_at = std::time::Instant::now();
    let put = |number: usize| {
        vec![TxnOperation::Put(
            format!("/k/{number}").into(),
            vec![7; 2000],
            0,
        )]
    };
    following.server.client().transact_many((0..3000).map(put));
    wait_until("etcd to consider the watcher slow", || {
        let is_slow = following.metric(&["etcd_debugging_mvcc_slow_watcher_total"]) > 0.0;
        (is_slow && paused_at.elapsed().as_secs() > 3).then_some(())
    });
    following.agent.signal("-CONT");
    following.agent.wait_for(CATCHING_UP);
    following.wait_until_current();
    following.assert_healthy();
}

#[test]
fn the_last_changes_are_written_when_etcd_or_the_server_stops() {
    let Some(mut following) = WatchFixture::start(|_| {}) else {
        return;
    };
    let repository = following.repository.clone();
    // Looking up the previous record is the last thing that the server needs from etcd for a change.
    let change = |following: &WatchFixture, value| {
        let lookups = || following.metric(&["grpc_server_handled_total", "\"Range\""]);
        let polls = || following.metric(&["grpc_server_handled_total", "\"Status\""]);
        let before = lookups();
        let revision = put_config_map(&following.server, value);
        wait_until("the lookup", || (lookups() > before).then_some(()));
        let before = polls();
        wait_until("the next poll", || (polls() > before).then_some(()));
        revision
    };
    let revision = change(&following, "before etcd stops");
    following.server.stop();
    wait_until("the change", || {
        (logged(&repository)? >= revision).then_some(())
    });
    following.agent.wait_for("cannot update the change log");
    let binaries = following.server.binaries.clone();
    following.server.restart(&binaries);
    following.wait_until_current();
    let revision = change(&following, "before the server stops");
    assert_eq!(following.snapshots(), 0.0);
    assert_eq!(following.agent.terminate(), Some(0));
    assert_eq!(logged(&repository), Some(revision));
}

#[test]
fn a_member_without_a_quorum_is_not_reported_as_up_to_date() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut members = TestEtcd::start_cluster(&binaries, &TestEtcdOptions::default(), 2);
    put_config_map(&members[0], "first");
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let flush_often = |command: &mut Command| {
        command.env("LIFEBOAT_TEST_READ_CHANGES_EVERY_S", "1");
    };
    let agent = BackupServerProcess::start_as(
        flush_often,
        &members[0],
        &repository,
        dir.path(),
        &ONE_BACKUP,
    );
    let is_known = || {
        let output = lifeboat(&log_command(&repository));
        (output.status.success() && !told(&output).contains(MAY_BE_MISSING)).then_some(())
    };
    wait_until("the newest changes", is_known);
    members[1].crash();
    agent.wait_for("cannot update the change log: the member cannot reach a quorum");
    let output = told(&lifeboat(&log_command(&repository)));
    assert!(output.contains("cannot reach a quorum"), "{output}");
    members[1].restart(&binaries);
    wait_until("the quorum", is_known);
}
