//! Tests that killing the process before any disk operation leaves the repository consistent.
//!
//! Existing backups remain, every listed backup is intact, and the next run removes the leftovers.

use crate::support::node::fixture::RepositoryFixture;
use crate::support::node::{assert_all_whole, backup_once, command, lifeboat, names, text, told};
use std::path::Path;
use std::process::Output;

const LEFT_BY_A_CRASH: [&str; 2] = [".partial-", ".removing-"];

/// Returns the names of the temporary directories that a crash left behind.
fn leftovers(repository: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(repository).unwrap().flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| LEFT_BY_A_CRASH.iter().any(|crash| name.starts_with(crash)))
        .collect()
}

/// Runs a command that is killed before disk operation `step`. Returns `true` if it finished first.
fn killed_at(step: u64, args: &[&str]) -> (bool, Output) {
    let output = command(args)
        .env("LIFEBOAT_TEST_KILLED_AT_STEP", step.to_string())
        .output()
        .unwrap();
    let survived = output.status.code().is_some();
    assert!(
        !survived || output.status.success(),
        "{step}: {}",
        told(&output)
    );
    (survived, output)
}

impl RepositoryFixture {
    /// Takes a backup and asserts that the run removed the leftovers.
    fn next_run(&self, step: u64) {
        let output = backup_once(&self.server, &self.repository, &[]);
        assert!(output.status.success(), "{step}: {}", told(&output));
        assert_eq!(leftovers(&self.repository), [""; 0], "{step}");
    }
}

#[test]
fn killed_backup_is_published_intact_or_not_at_all() {
    let Some(stage) = RepositoryFixture::with_backups(3) else {
        return;
    };
    let config = stage.dir.path().join("config");
    let args = [
        "cluster-backup",
        "--min-free",
        "1",
        "--endpoints",
        &stage.server.endpoint,
        "--host-root",
        text(stage.dir.path()),
        "--config-dir",
        text(&config),
        "--backup-dir",
        text(&stage.repository),
    ];
    let (mut unpublished, mut published) = (0, 0);
    for step in 1.. {
        let before = stage.backups();
        let (survived, _) = killed_at(step, &args);
        let now = stage.backups();
        assert!(
            before.iter().all(|name| now.contains(name)),
            "{step}: {before:?} became {now:?}"
        );
        assert_eq!(names(&stage.repository, "foreign"), [""; 0], "{step}");
        if survived {
            break;
        }
        if now.len() == before.len() {
            unpublished += 1;
        } else {
            published += 1;
        }
        assert_all_whole(&stage.repository);
        stage.next_run(step);
        // Prune to keep the test fast.
        let keep = ["--type", "RetentionNumber", "--max-number-of-backups", "2"];
        lifeboat(
            &[
                &["prune-backups", "--backup-path", text(&stage.repository)][..],
                &keep,
            ]
            .concat(),
        );
    }
    // Steps before publication, at least: the lock, the directory, two snapshot chunks and their
    // sync, the block hashes, the archive, the metadata, the directory sync and the rename. Steps
    // after it: the repository sync and four for the logbook entry.
    assert!(unpublished >= 14, "{unpublished}");
    assert_eq!(published, 5);
}

#[test]
fn killed_prune_removes_only_expired_backups() {
    let Some(stage) = RepositoryFixture::with_backups(3) else {
        return;
    };
    let args = [
        "prune-backups",
        "--backup-path",
        text(&stage.repository),
        "--type",
        "RetentionNumber",
        "--max-number-of-backups",
        "2",
    ];
    let (mut stayed, mut went) = (0, 0);
    for step in 1.. {
        let before = stage.backups();
        assert_eq!(before.len(), 3, "{step}");
        let (survived, _) = killed_at(step, &args);
        let now = stage.backups();
        assert_eq!(now[..2], before[..2], "{step}");
        if survived {
            assert_eq!(now.len(), 2);
            break;
        }
        if now.len() == 3 {
            stayed += 1;
        } else {
            went += 1;
        }
        assert_all_whole(&stage.repository);
        // A partially removed backup is never listed.
        assert_eq!(names(&stage.repository, "foreign"), [""; 0], "{step}");
        stage.next_run(step);
        if stage.backups().len() > 3 {
            assert!(
                lifeboat(&[&args[..5], &["--max-number-of-backups", "3"]].concat())
                    .status
                    .success()
            );
        }
    }
    // The lock and the rename; and then its sync, each file, and the directory.
    assert!(stayed >= 1 && went >= 5, "{stayed} {went}");
}

#[test]
fn a_sweep_that_is_killed_before_any_step_is_finished_by_the_next_run() {
    let Some(stage) = RepositoryFixture::with_backups(3) else {
        return;
    };
    let left_before = [".partial-2020-01-01_000000", ".removing-2020-01-01_000001"];
    let args = [
        "cluster-backup",
        "--min-free",
        "1",
        "--endpoints",
        &stage.server.endpoint,
        "--backup-dir",
        text(&stage.repository),
    ];
    // Step 1 takes the lock. The following steps remove the files and directories one by one.
    for step in 2..=7 {
        for name in left_before {
            let path = stage.repository.join(name);
            std::fs::create_dir_all(&path).unwrap();
            for file in ["a", "b"] {
                std::fs::write(path.join(file), file).unwrap();
            }
        }
        let (survived, _) = killed_at(step, &args);
        assert!(!survived);
        assert!(!leftovers(&stage.repository).is_empty(), "{step}");
        assert_all_whole(&stage.repository);
        stage.next_run(step);
    }
}
