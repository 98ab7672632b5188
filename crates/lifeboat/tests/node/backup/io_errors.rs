//! Tests that an I/O error at any step of a backup run is reported, loses no verified backup and
//! publishes no corrupt one.

use crate::support::node::fixture::RepositoryFixture;
use crate::support::node::{assert_all_whole, backup_once, command, names, text, told};

#[test]
fn a_disk_that_fails_at_any_call_costs_no_backup_and_is_reported() {
    let Some(stage) = RepositoryFixture::with_backups(2) else {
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
        "--type",
        "RetentionNumber",
        "--max-number-of-backups",
        "2",
    ];
    // Few code paths distinguish the two errors, so ENOSPC is injected at every fourth step only.
    for (errno, every) in [("EIO", 1), ("ENOSPC", 4)] {
        let mut failed = 0;
        for step in (1..).step_by(every) {
            let before = stage.backups();
            let output = command(&args)
                .env("LIFEBOAT_TEST_FAILS_AT_STEP", format!("{step}:{errno}"))
                .output()
                .unwrap();
            let now = stage.backups();
            let said = told(&output);
            // Only retention may remove backups.
            assert!(now.len() >= before.len().min(2), "{step}: {said}");
            assert!(now.contains(&before[0]), "{step}: {said}");
            assert_eq!(names(&stage.repository, "unreadable"), [""; 0], "{step}");
            assert_all_whole(&stage.repository);
            let reported = ["os error 5", "os error 28"]
                .iter()
                .any(|error| said.contains(error));
            if !output.status.success() {
                failed += 1;
                assert!(reported, "{step}: {said}");
            } else if !reported {
                // The run has fewer steps than `step`, so no fault was injected.
                break;
            }
            // Leftovers do not affect the next run.
            let output = backup_once(&stage.server, &stage.repository, &args[11..]);
            assert!(output.status.success(), "{step}: {}", told(&output));
            assert_eq!(names(&stage.repository, "partial"), [""; 0], "{step}");
        }
        assert!(failed * every >= 14, "{errno}: {failed}");
    }
}

#[test]
fn failed_run_does_not_repeat_the_daily_hash_request() {
    let Some(stage) = RepositoryFixture::with_backups(2) else {
        return;
    };
    let repository = stage.dir.path().join("others");
    let run = |fails_at: Option<u64>| {
        let args = [
            "cluster-backup",
            "--min-free",
            "1",
            "--endpoints",
            &stage.server.endpoint,
            "--backup-dir",
            text(&repository),
            "--output",
            "json",
        ];
        let mut command = command(&args);
        if let Some(step) = fails_at {
            command.env("LIFEBOAT_TEST_FAILS_AT_STEP", format!("{step}:EIO"));
        }
        command.output().unwrap()
    };
    // Find the first failure after the HashKV request has been recorded in the notes file.
    let notes = repository.join(".notes.json");
    // If the notes cannot be written, the run skips the request and continues.
    let failed = (1..200).any(|step| {
        let output = run(Some(step));
        !output.status.success() && notes.exists()
    });
    assert!(failed);
    let output = run(None);
    let record: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let verified = record["verified"].as_array().unwrap();
    assert!(
        !verified.contains(&"member".into()),
        "it was asked again: {record}"
    );
    assert!(record["compared_at"].is_string(), "{record}");
}
