//! Tests that data, scripts, dashboards and manifests from released versions keep working.
//!
//! `released/` holds files written by released binaries, and only grows. CONTRIBUTING.md lists the
//! commits.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod interface;
#[path = "../support/mod.rs"]
mod support;

use crate::support::node::restore::start_restored;
use crate::support::node::{assert_all_whole, backup_once, lifeboat, list, names, text, told};
use recovery::journal::Journal;
use repository::logbook::{DailySummary, LogbookEvent, Timestamped};
use rstest::rstest;
use serde_json::Value;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;

/// Copies a sample repository into `dir` and sets the file modes that git does not preserve.
fn backups_of(version: u8, dir: &Path) -> PathBuf {
    sample(&format!("version-{version}"), dir)
}

fn sample(name: &str, dir: &Path) -> PathBuf {
    fn copy(from: &Path, to: &Path) {
        let mode = |mode| std::fs::Permissions::from_mode(mode);
        std::fs::create_dir(to).unwrap();
        std::fs::set_permissions(to, mode(0o700)).unwrap();
        for entry in from.read_dir().unwrap() {
            let entry = entry.unwrap();
            let to = to.join(entry.file_name());
            if entry.file_type().unwrap().is_dir() {
                copy(&entry.path(), &to);
            } else {
                std::fs::copy(entry.path(), &to).unwrap();
                std::fs::set_permissions(&to, mode(0o600)).unwrap();
            }
        }
    }
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    let repository = dir.join("backups");
    copy(&samples.join(name), &repository);
    repository
}

#[rstest]
fn released_backups_can_be_listed_verified_restored_and_pruned(#[values(1, 2)] version: u8) {
    let Some(binaries) = require_default() else {
        return;
    };
    let dir = TempDir::new().unwrap();
    let repository = backups_of(version, dir.path());
    let before = list(&repository);
    assert_eq!(before.len(), 2);
    assert!(before.iter().all(|backup| backup["kind"] == "backup"));
    assert_eq!(before[0]["held"], version == 2);
    assert_all_whole(&repository);

    for backup in &before {
        let path = repository.join(backup["name"].as_str().unwrap());
        let (server, result) = start_restored(&binaries, text(&path), &[]);
        assert_eq!(result["proof"], "blocks");
        let report = lifeboat(&["verify", "--output=json", text(&path)]);
        let report: Value = serde_json::from_slice(&report.stdout).unwrap();
        // The total matches the number of keys that a client sees.
        let keys = server.etcdctl_ok(&["get", "", "--prefix", "--keys-only"]);
        let keys = keys.split_whitespace().count();
        assert_eq!(report["total_keys"], keys, "{report:#}");
    }

    // Retention applies to old and new backups alike, and keeps a held one.
    let server = TestEtcd::start(&binaries);
    server.etcdctl_ok(&["put", "key", "value"]);
    let made = backup_once(&server, &repository, &["--type=None"]);
    assert!(made.status.success(), "{}", told(&made));
    let again = backup_once(&server, &repository, &["--type=None"]);
    assert!(again.status.success(), "{}", told(&again));
    let mut all = names(&repository, "backup");
    assert_eq!(all.len(), 4);
    let prune = [
        "prune-backups",
        "--type=RetentionNumber",
        "--max-number-of-backups=1",
    ];
    let pruned = lifeboat(&[&prune[..], &["--backup-path", text(&repository)]].concat());
    assert!(pruned.status.success(), "{}", told(&pruned));
    // Both backups of the previous cluster remain, along with the newest backup.
    all.remove(1);
    assert_eq!(names(&repository, "backup"), all);
    assert_all_whole(&repository);
}

#[test]
fn released_change_log_restores_every_revision() {
    let Some(binaries) = require_default() else {
        return;
    };
    let dir = TempDir::new().unwrap();
    let repository = sample("changes-1", dir.path());
    let listed = told(&lifeboat(&["list", "--backup-path", text(&repository)]));
    assert!(listed.contains("Recovery window: 20"), "{listed}");
    // The expected value, version and lease of the key at each revision.
    for (revision, expected) in [
        (2, "old 1 0"),
        (3, "new 2 0"),
        (4, "leased 3 4660"),
        (5, ""),
        (6, "again 1 0"),
    ] {
        let revision = revision.to_string();
        let flags = [
            "--backup-path",
            text(&repository),
            "--to-revision",
            &revision,
        ];
        let (server, _) = start_restored(&binaries, "latest", &flags);
        let found = server.etcdctl_ok(&["get", "/registry/pods/shop/web", "-w", "fields"]);
        let field = |name: &str| {
            let lines = found.lines();
            let mut fields = lines.filter_map(|line| line.strip_prefix(&format!("\"{name}\" : ")));
            fields
                .next()
                .map(|value| value.trim_matches('"').to_string())
        };
        let found = ["Value", "Version", "Lease"].map(field);
        let found: Vec<_> = found.into_iter().flatten().collect();
        assert_eq!(found.join(" "), expected, "revision {revision}");
    }
}

/// Returns whether `now` has every field of `stored` with the same value. It may have more.
fn contains(now: &Value, stored: &Value) -> bool {
    match stored {
        Value::Object(fields) => fields
            .iter()
            .all(|(name, value)| contains(&now[name], value)),
        Value::Array(items) => {
            now.as_array().map(Vec::len) == Some(items.len())
                && items
                    .iter()
                    .enumerate()
                    .all(|(at, item)| contains(&now[at], item))
        }
        _ => now == stored,
    }
}

#[test]
fn a_logbook_of_a_released_version_is_read_completely() {
    let dir = TempDir::new().unwrap();
    let repository = sample("logbook-1", dir.path());
    let stored = std::fs::read_to_string(repository.join(".logbook.jsonl")).unwrap();
    let args = ["logbook", "--backup-path", text(&repository)];
    let printed = told(&lifeboat(&[&args[..], &["--output=json"]].concat()));
    assert_eq!(printed.lines().count(), stored.lines().count(), "{printed}");
    for (line, printed) in stored.lines().zip(printed.lines()) {
        let stored: Value = serde_json::from_str(line).unwrap();
        assert!(
            contains(&printed.parse::<Value>().unwrap(), &stored),
            "{printed}"
        );
        // The command prints lines that it does not understand too, so check that this one is.
        let understood = if stored["kind"] == "day" {
            let mut day: DailySummary = serde_json::from_str(line).unwrap();
            day.other.retain(|name, _| name == "at" || name == "kind");
            serde_json::to_value(day)
        } else {
            serde_json::to_value(serde_json::from_str::<Timestamped<LogbookEvent>>(line).unwrap())
        };
        assert!(contains(&understood.unwrap(), &stored), "{line}");
    }

    // One day is stored as a summary, the other as single events. Both have 3 backups, 1 failed
    // run and 1 upload.
    let table = lifeboat(&args);
    assert!(
        table.status.success() && table.stderr.is_empty(),
        "{}",
        told(&table)
    );
    let table = told(&table);
    let counts = table.lines().skip(1).map(|row| {
        let cells: Vec<_> = row.split_whitespace().take(4).collect();
        cells.join(" ")
    });
    assert_eq!(
        counts.collect::<Vec<_>>(),
        ["2026-12-26 3 1 1", "2026-12-25 3 1 1"],
        "{table}"
    );
}

#[test]
fn restore_journals_of_a_released_version_are_read_completely() {
    let dir = TempDir::new().unwrap();
    let files: Vec<_> = sample("journal-1", dir.path())
        .read_dir()
        .unwrap()
        .collect();
    assert!(!files.is_empty());
    for file in files {
        let path = file.unwrap().path();
        let bytes = std::fs::read(&path).unwrap();
        let journal =
            Journal::from_json(&bytes).unwrap_or_else(|error| panic!("{path:?}: {error}"));
        let understood = serde_json::to_value(journal).unwrap();
        let stored: Value = serde_json::from_slice(&bytes).unwrap();
        assert!(contains(&understood, &stored), "{path:?}: {understood:#}");
    }
}
