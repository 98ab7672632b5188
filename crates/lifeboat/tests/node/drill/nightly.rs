//! Tests the nightly drills of a backup server.

use super::{Fixture, RIGHT_KEY, WRONG_KEY};
use crate::support::node::restore::log_backup;
use crate::support::node::{BackupServerProcess, text, wait_until};
use disk::progress::NoopMonitor;
use drill::nightly::{NightlyDrill, remove_scratch};
use drill::schedule::DrillSubject;
use test_support::etcd_binaries::require_default;

fn start_server(fixture: &Fixture, more: &[&str]) -> BackupServerProcess {
    let (dir, config) = (fixture.dir.path(), fixture.path("etc/kubernetes"));
    let flags = [
        "--schedule=@yearly",
        "--host-root",
        text(dir),
        "--config-dir",
        text(&config),
    ];
    let soon = |command: &mut std::process::Command| {
        command.env("LIFEBOAT_TEST_DRILL_DELAY_S", "1");
    };
    BackupServerProcess::start_as(
        soon,
        &fixture.server,
        &fixture.path("backups"),
        dir,
        &[&flags, more].concat(),
    )
}

/// On a busy machine, the server rightly skips a drill. Forgetting that makes it try again.
fn wait_for_metric(fixture: &Fixture, server: &BackupServerProcess, metric: &str) -> String {
    wait_until(metric, || {
        let state = fixture.path("backups/.drill.json");
        if std::fs::read_to_string(&state).is_ok_and(|state| state.contains("\"etcd is ")) {
            std::fs::remove_file(state).unwrap();
            return None;
        }
        Some(server.get("/metrics").1)
            .filter(|all| all.contains(&format!("\netcd_lifeboat_{metric}")))
    })
}

#[test]
fn a_failure_survives_a_restart_until_a_manual_drill_passes() {
    let Some(fixture) = Fixture::new(require_default()) else {
        return;
    };
    fixture.write_keys("keys.yaml", WRONG_KEY);
    let mut server = start_server(&fixture, &[]);
    wait_for_metric(&fixture, &server, "drill_failed 1");
    assert_eq!(server.get("/readyz").0, 200);
    let scratch = fixture.path("backups/.drill");
    assert!(!scratch.exists());

    server.kill();
    std::fs::create_dir_all(scratch.join("work/data")).unwrap();
    std::fs::remove_file(fixture.path("agent.log")).unwrap();
    let server = start_server(&fixture, &[]);
    let metrics = wait_for_metric(&fixture, &server, "drill_skipped 1");
    assert!(metrics.contains("drill_failed 1") && !scratch.exists());

    fixture.write_keys("keys.yaml", RIGHT_KEY);
    fixture.back_up();
    fixture.drill(&[]);
    wait_for_metric(&fixture, &server, "drill_failed 0");
}

#[test]
fn a_drill_is_skipped_if_disk_space_is_short() {
    let Some(fixture) = Fixture::new(require_default()) else {
        return;
    };
    fixture.back_up();
    let server = start_server(&fixture, &["--min-free", "1000000000000000"]);
    wait_until("a skipped drill", || {
        assert!(wait_for_metric(&fixture, &server, "drill_skipped 1").contains("drill_failed 0"));
        server
            .log()
            .contains("drill skipped: the backup disk has only")
            .then_some(())
    });
}

#[test]
fn each_subject_restores_its_own_data() {
    let Some(fixture) = Fixture::new(require_default()) else {
        return;
    };
    let root = &fixture.path("backups");
    let [oldest, middle, newest] = [b"1", b"2", b"3"].map(|value| {
        let revision = fixture.server.client().put(b"key", value);
        let name = fixture.back_up();
        log_backup(root);
        (name, revision)
    });
    for (subject, backup, revision) in [
        (DrillSubject::NewestBackup, newest.0, None),
        (DrillSubject::OldestBackup, oldest.0, None),
        (DrillSubject::PointInTime, middle.0, Some(newest.1)),
    ] {
        let event = NightlyDrill {
            root,
            subject,
            reserve_bytes: Some(1),
            request_job: None,
            monitor: &NoopMonitor,
        }
        .run();
        assert!(
            event.to_string().ends_with("2 objects, none unreadable"),
            "{event}"
        );
        assert_eq!((event.backup, event.point_in_time), (backup, revision));
        assert!(remove_scratch(root).unwrap());
    }
}
