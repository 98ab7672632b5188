//! Tests that scrubbing finds backups that the disk corrupted, and repairs or discounts them. The
//! tests use real etcd and a fake clock.

use crate::support::node;
use crate::support::node::clock::{Clock, HALF_AN_HOUR};
use crate::support::node::{
    assert_all_whole, backup_once, fill_with_packed_noise, lifeboat, list, names, signal, text,
    told, wait_until,
};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;
use test_support::faulty_disk::{FaultyDisk, FaultyDiskFormat};

const TWO_DAYS: i64 = 96 * HALF_AN_HOUR;

/// Flags under which almost no scheduled backup is due.
const SELDOM: [&str; 4] = [
    "--schedule",
    "0 0 1 1 *",
    "--keep-hourly=0",
    "--keep-daily=0",
];

struct ScrubFixture {
    logs: tempfile::TempDir,
    clock: Clock,
    disk: FaultyDisk,
    server: TestEtcd,
    repository: PathBuf,
}

impl ScrubFixture {
    fn new() -> Option<ScrubFixture> {
        let logs = tempfile::TempDir::new().unwrap();
        let clock = Clock::new(logs.path())?;
        let disk = FaultyDisk::mount(FaultyDiskFormat::Xfs, 700)?;
        // etcd's data, which has identical blocks, is on another disk.
        let server = TestEtcd::start(&require_default()?);
        fill_with_packed_noise(&server, 8);
        Some(ScrubFixture {
            repository: disk.path().join("backups"),
            logs,
            clock,
            disk,
            server,
        })
    }

    fn back_up(&self) -> String {
        let output = backup_once(&self.server, &self.repository, &["--source", "stream"]);
        assert!(output.status.success(), "{}", told(&output));
        names(&self.repository, "backup").remove(0)
    }

    /// Corrupts a block below the filesystem, which affects all backups that share it.
    fn damage(&self, name: &str) {
        let snapshot = self
            .repository
            .join(name)
            .join(format!("snapshot_{name}.db"));
        assert_eq!(self.disk.corrupt(&snapshot, 500, 1), 1);
    }
}

/// Returns the problems that `list` reports for corrupt backups.
fn damaged(repository: &Path) -> Vec<String> {
    let all = list(repository).into_iter();
    let damaged = all.filter(|backup| backup["verified"].as_array().unwrap().is_empty());
    damaged
        .map(|backup| backup["problem"].as_str().unwrap().into())
        .collect()
}

#[test]
fn corrupt_block_is_repaired_from_another_backup() {
    let Some(mut scene) = ScrubFixture::new() else {
        return;
    };
    let first = scene.back_up();
    // Simulate a second etcd on the node.
    let events = scene.repository.join("etcd-events");
    std::fs::create_dir(&events).unwrap();
    let copied = Command::new("cp")
        .arg("-r")
        .arg(scene.repository.join(&first))
        .arg(&events)
        .status();
    assert!(copied.unwrap().success());
    scene.damage(&first);
    scene.clock.move_by(TWO_DAYS);
    let ScrubFixture {
        clock,
        server,
        repository,
        logs,
        ..
    } = &scene;
    let mut agent = clock.start(server, repository, logs.path(), &SELDOM);
    // The server takes a missed backup, which has the block and shares none with the corrupt one.
    let log = agent.wait_for(&format!("etcd-events/{first}"));
    assert!(
        log.contains("is corrupt on disk (snapshot offsets"),
        "{log}"
    );
    assert!(log.contains("corrupt blocks: 1"), "{log}");
    assert_eq!(agent.terminate(), Some(0));
    assert_all_whole(&scene.repository);
}

#[test]
fn corrupt_backups_do_not_count_until_repaired() {
    let Some(mut scene) = ScrubFixture::new() else {
        return;
    };
    let both = [scene.back_up(), scene.back_up()];
    scene.damage(&both[0]);
    scene.clock.move_by(TWO_DAYS);
    // Suspend etcd, so that no new backup can supply the block.
    let etcd = scene.server.pid().to_string();
    signal("-STOP", &etcd);
    let repository = scene.repository.clone();
    let mut agent = scene
        .clock
        .start(&scene.server, &repository, scene.logs.path(), &SELDOM);
    wait_until("that both are damaged", || {
        (damaged(&repository).len() == 2).then_some(())
    });
    let log = agent.wait_for("could not be repaired");
    assert!(!log.contains("repaired from"), "{log}");
    let problem = damaged(&repository).remove(0);
    assert!(problem.ends_with("(total corrupt blocks: 1)"), "{problem}");
    wait_until("the metric", || {
        let metrics = agent.get("/metrics").1;
        let both = "etcd_lifeboat_unreadable_backups 2";
        metrics.contains(both).then_some(())
    });

    signal("-CONT", &etcd);
    wait_until("a new backup", || {
        (names(&repository, "backup").len() == 3).then_some(())
    });
    assert_eq!(damaged(&repository).len(), 2);
    scene.clock.move_by(TWO_DAYS);
    wait_until("that all are whole again", || {
        damaged(&repository).is_empty().then_some(())
    });
    assert_eq!(agent.terminate(), Some(0));
    assert_all_whole(&scene.repository);
}

#[test]
fn corrupt_volume_backup_is_repaired_from_another_one() {
    let Some(mut scene) = ScrubFixture::new() else {
        return;
    };
    let first = scene.back_up();
    scene.back_up();
    let volume = scene.logs.path().join("volume");
    std::fs::create_dir(&volume).unwrap();
    let flags = [
        "volume-server",
        "--backup-path",
        text(&scene.repository),
        "--volume-path",
        text(&volume),
    ];
    let copied = lifeboat(&[&flags[..], &["--once"]].concat());
    assert!(copied.status.success(), "{}", told(&copied));
    let copy = volume.join(&first);
    let snapshot = copy.join(format!("snapshot_{first}.db"));
    let snapshot = std::fs::File::options().write(true).open(snapshot).unwrap();
    snapshot.write_all_at(b"damage", 2 << 20).unwrap();
    snapshot.sync_all().unwrap();
    let is_whole = || lifeboat(&["verify", text(&copy)]).status.success();
    assert!(!is_whole());

    scene.clock.move_by(TWO_DAYS);
    let mut server = node::command(&flags);
    scene.clock.show_to(&mut server);
    let mut server = server.spawn().unwrap();
    wait_until("the repair", || is_whole().then_some(()));
    signal("-TERM", &server.id().to_string());
    assert!(server.wait().unwrap().success());
    assert_all_whole(&volume);
}
