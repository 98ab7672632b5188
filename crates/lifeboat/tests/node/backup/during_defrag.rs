//! Tests that a concurrent defragmentation and backup do not harm each other.

use crate::support::node::on_disk::Commits;
use crate::support::node::{
    assert_all_whole, backup_command, fill_with_noise, names, text, told, wait_for_first_mib,
};
use rstest::rstest;
use serde_json::Value;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;
use test_support::faulty_disk::{FaultyDisk, FaultyDiskFormat};

fn start_backup(server: &TestEtcd, repository: &Path, source: &str) -> Child {
    let data_dir = server.data_dir();
    let args = [
        "--data-dir",
        text(&data_dir),
        "--source",
        source,
        "--output",
        "json",
    ];
    let mut command = backup_command(server, repository, &args);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().unwrap()
}

fn is_defragmenting(server: &TestEtcd) -> bool {
    let snap = server.db().parent().unwrap().read_dir().unwrap();
    let mut names = snap.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.any(|name| name.starts_with("db.tmp."))
}

#[test]
fn a_backup_begins_after_the_defragmentation_and_has_everything() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill_with_noise(&server, 96);
    let dir = TempDir::new().unwrap();
    std::thread::scope(|scope| {
        loop {
            let defragmenting = scope.spawn(|| server.client().defragment());
            while !is_defragmenting(&server) && !defragmenting.is_finished() {
                std::thread::yield_now();
            }
            // Pause etcd to simulate the long defragmentation of a large database.
            server.signal("-STOP");
            if is_defragmenting(&server) {
                break;
            }
            // On a busy machine it can end before it is stopped.
            server.signal("-CONT");
            defragmenting.join().unwrap();
        }
        let mut backup = start_backup(&server, dir.path(), "stream");
        let mut stderr = BufReader::new(backup.stderr.take().unwrap());
        let mut log = String::new();
        while !log.contains("etcd is defragmenting its database") {
            assert_ne!(stderr.read_line(&mut log).unwrap(), 0, "{log}");
        }
        // The backup keeps waiting instead of timing out.
        std::thread::sleep(Duration::from_secs(4));
        assert!(is_defragmenting(&server));
        assert!(backup.try_wait().unwrap().is_none());
        server.signal("-CONT");
        let output = backup.wait_with_output().unwrap();
        stderr.read_to_string(&mut log).unwrap();
        assert!(output.status.success(), "{log}");
        let record: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(record["linearized"], true, "{record}");
        assert_eq!(record["warnings"], Value::Null, "{record}");
    });
    assert_all_whole(dir.path());
}

#[rstest]
fn etcd_does_not_wait_for_a_backup_when_it_defragments_its_database(
    #[values("file", "stream")] source: &str,
) {
    let Some(binaries) = require_default() else {
        return;
    };
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Ext4, 600) else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill_with_noise(&server, 96);
    let repository = disk.path().join("backups");
    let _commits = Commits::start(&server);
    let backup = start_backup(&server, &repository, source);
    wait_for_first_mib(&repository);
    // The stream stays open as long as the disk does not write.
    let frozen = disk.freeze();
    // If this waited for the backup to give up on the disk, the backup would fail below.
    server.client().defragment();
    drop(frozen);
    let output = backup.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", told(&output));
    assert_eq!(names(&repository, "backup").len(), 1);
    assert_all_whole(&repository);
}
