//! Tests that backups warn before etcd reaches its quota, and report when it has.

use crate::support::full_etcd::{
    KEYS, MIB, QUOTA_MIB, VALUE, fill_up, quota, with_one_smaller_quota,
};
use crate::support::node::{
    BackupServerProcess, backup_once, command, list, text, told, wait_until,
};
use jiff::{SignedDuration, Timestamp};
use repository::logbook::file::FILE;
use serde_json::{Value, json};
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;

#[test]
fn backups_report_a_full_etcd_and_the_smallest_quota() {
    let Some(binaries) = require_default() else {
        return;
    };
    let (_, mut servers) = with_one_smaller_quota(&binaries);
    let dir = TempDir::new().unwrap();
    let backups = dir.path().join("backups");
    let back_up = |server: &TestEtcd| {
        let output = backup_once(server, &backups, &[]);
        assert!(output.status.success(), "{}", told(&output));
        (told(&output), list(&backups)[0]["space"].clone())
    };
    let is_told =
        |log: &str| log.contains("etcd is full and is rejecting all writes; run `etcd-life");
    let (log, space) = back_up(&servers[1]);
    assert!(!is_told(&log), "{log}");
    assert_eq!(space["full"], false);
    assert_eq!(space["quota_bytes"], QUOTA_MIB * MIB);
    assert_eq!(space["unknown_quotas"], Value::Null);
    fill_up(&servers[1], KEYS);
    let (log, space) = back_up(&servers[1]);
    assert!(is_told(&log), "{log}");
    assert_eq!(space["full"], true);
    // Compaction does not shrink the file, so the live size is what counts.
    let status = servers[1].etcdctl_ok(&["endpoint", "status", "-w", "json"]);
    let status: Value = serde_json::from_str(&status).unwrap();
    let revision = status[0]["Status"]["header"]["revision"].to_string();
    servers[1].etcdctl_ok(&["compact", "--physical", &revision]);
    let (_, space) = back_up(&servers[1]);
    let left = space["defragmented_bytes"].as_u64().unwrap() as usize;
    assert!((KEYS * VALUE..2 * KEYS * VALUE).contains(&left), "{left}");
    for show in ["list", "top"] {
        let output = command(&[show, "--backup-path", text(&backups)]).output();
        let log = told(&output.unwrap());
        assert!(is_told(&log), "{show}: {log}");
        assert!(log.contains("(quota: 24.00 MiB)"), "{show}: {log}");
    }
    let mut agent = BackupServerProcess::start(&servers[1], &backups, &[]);
    agent.wait_for("etcd is full and is rejecting all writes");
    let metrics = wait_until("metrics of a full etcd", || {
        let (_, metrics) = agent.get("/metrics");
        metrics.contains("etcd_full 1").then_some(metrics)
    });
    assert!(metrics.contains(&format!("etcd_quota_bytes {}", QUOTA_MIB * MIB)));
    agent.terminate();
    // An unreachable member's quota is unknown, and the backup does not wait for it.
    drop(servers.remove(0));
    let (_, space) = back_up(&servers[0]);
    assert_eq!(space["quota_bytes"], 4 * QUOTA_MIB * MIB);
    assert_eq!(space["unknown_quotas"], 1);
}

#[test]
fn backup_forecasts_when_etcd_fills_up_and_names_the_writer() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start_with(&binaries, &quota(QUOTA_MIB));
    let report = |number: usize| {
        let time = format!("2026-12-01T00:00:{number:02}Z");
        let manager = json!({"manager": "reporter", "time": time});
        let text = "x".repeat(VALUE);
        json!({"metadata": {"managedFields": [manager]}, "text": text}).to_string()
    };
    for number in 0..60 {
        let key = format!("/registry/example.com/reports/shop/{number}");
        server
            .client()
            .put(key.as_bytes(), report(number).as_bytes());
    }
    // Record a growth of 20 objects per day.
    let dir = TempDir::new().unwrap();
    let day = |ago: i32, objects: usize| {
        let at = Timestamp::now() - SignedDuration::from_hours(24) * ago;
        let reports = json!({"objects": objects, "bytes": objects * VALUE});
        let resources = json!({"example.com/reports": reports});
        json!({"at": at, "kind": "sizes", "resources": resources}).to_string() + "\n"
    };
    std::fs::write(dir.path().join(FILE), day(2, 20) + &day(1, 40)).unwrap();
    let output = backup_once(&server, dir.path(), &[]);
    let log = told(&output);
    let foretold = "etcd is projected to reach its quota in 1 day and will then reject all \
                    writes. Main source of growth: 60 example.com/reports written by reporter \
                    (+5.0";
    assert!(output.status.success() && log.contains(foretold), "{log}");
    let forecast = &list(dir.path())[0]["space"]["forecast"];
    assert_eq!(forecast["objects"], 60);
    assert_eq!(forecast["writer"], "reporter");
}
