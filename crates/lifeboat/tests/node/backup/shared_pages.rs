//! Tests that backups share unchanged pages on filesystems with reflinks.

use crate::support::node;
use crate::support::node::on_disk::{Commits, backup, put_in_pieces, server_on, shares, snapshot};
use crate::support::node::{
    assert_all_whole, backup_command, backup_once, fill_with_noise, lifeboat, names, text, told,
    wait_until,
};
use repository::directory::Repository;
use repository::directory::disk_usage::DiskUsage;
use rstest::rstest;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::{PreparedMember, TestEtcd, TestEtcdOptions};
use test_support::faulty_disk::{FaultyDisk, FaultyDiskFormat};

const MIB: u64 = 1 << 20;

/// Returns the disk space that all backups use. Free space is a worse measure, because etcd writes
/// to the same disk and filesystems free space late.
fn used_bytes(repository: &Path) -> u64 {
    let repository = Repository::open(repository).unwrap();
    let entries = repository.entries().unwrap();
    DiskUsage::measure(&repository, &entries, &|| ()).used_bytes()
}

/// All files of the backups, with their content.
fn files(repository: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for name in names(repository, "backup") {
        for file in std::fs::read_dir(repository.join(name)).unwrap() {
            let path = file.unwrap().path();
            found.insert(path.clone(), std::fs::read(path).unwrap());
        }
    }
    found
}

#[rstest]
#[case(FaultyDiskFormat::Xfs, "file")]
#[case(FaultyDiskFormat::Xfs, "stream")]
#[case(FaultyDiskFormat::Btrfs, "file")]
#[case(FaultyDiskFormat::Btrfs, "stream")]
fn backups_share_the_pages_that_did_not_change(
    #[case] filesystem: FaultyDiskFormat,
    #[case] source: &str,
) {
    let Some(disk) = FaultyDisk::mount(filesystem, 900) else {
        return;
    };
    let Some(server) = server_on(None, &disk, 64) else {
        return;
    };
    let repository = disk.path().join("backups");
    let first = backup(&server, &repository, source);
    assert_eq!(first["shares_pages_with"], Value::Null);
    disk.sync();
    let first_bytes = used_bytes(&repository);
    let mut all_changed_bytes = 0;
    for number in 0..5 {
        server
            .client()
            .put(format!("/small/{number}").as_bytes(), b"value");
        let record = backup(&server, &repository, source);
        assert_eq!(record["source"], source);
        assert!(record["shares_pages_with"].is_string(), "{record}");
        let changed_bytes = record["changed_bytes"].as_u64().unwrap();
        // The branches, and a leaf with a few large values.
        assert!(changed_bytes < 6 * MIB, "{changed_bytes}");
        all_changed_bytes += changed_bytes;
    }
    disk.sync();
    let more_bytes = used_bytes(&repository) - first_bytes;
    // Allow for the changed pages and the other files of each backup.
    assert!(
        more_bytes < all_changed_bytes + MIB,
        "five more backups use {more_bytes} bytes, and {all_changed_bytes} have changed"
    );
    let before = files(&repository);
    assert_all_whole(&repository);
    // Any of them can be removed.
    let all = names(&repository, "backup");
    for gone in [&all[5], &all[2], &all[0]] {
        std::fs::remove_dir_all(repository.join(gone)).unwrap();
    }
    let after = files(&repository);
    assert!(after.iter().all(|(path, content)| before[path] == *content));
    assert_all_whole(&repository);
    // After a defragmentation nearly all pages differ.
    server.client().defragment();
    let record = backup(&server, &repository, source);
    assert!(record["changed_bytes"].as_u64().unwrap() > 0, "{record}");
    assert_all_whole(&repository);
}

#[test]
fn a_backup_takes_the_space_of_what_changed_and_no_more_for_a_while() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Xfs, 700) else {
        return;
    };
    // Nothing else writes to this disk.
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill_with_noise(&server, 32);
    let repository = disk.path().join("backups");
    backup(&server, &repository, "stream");
    disk.sync();
    let free_bytes = disk.free_bytes();
    let mut changed_bytes = 0;
    for number in 0..10 {
        let key = format!("/small/{number}");
        server.client().put(key.as_bytes(), b"value");
        let record = backup(&server, &repository, "stream");
        changed_bytes += record["changed_bytes"].as_u64().unwrap();
    }
    disk.sync();
    let taken_bytes = free_bytes - disk.free_bytes();
    assert!(
        taken_bytes < changed_bytes + 2 * MIB,
        "{taken_bytes} bytes are taken, and {changed_bytes} have changed"
    );
}

#[test]
fn a_limit_of_the_size_and_the_list_count_shared_space_once() {
    const DB_MIB: u64 = 110;
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Xfs, 1600) else {
        return;
    };
    let Some(server) = server_on(None, &disk, DB_MIB as usize) else {
        return;
    };
    let repository = disk.path().join("backups");
    let limit = ["--type=RetentionSize", "--max-size-of-backups-gb=1"];
    let data_dir = server.data_dir();
    let flags = ["--data-dir", text(&data_dir)];
    // More than the limit, if each counted fully.
    for number in 0..11 {
        let key = format!("/small/{number}");
        server.client().put(key.as_bytes(), b"value");
        let output = backup_once(&server, &repository, &[&limit[..], &flags].concat());
        assert!(output.status.success(), "{}", told(&output));
    }
    let all = node::list(&repository);
    assert_eq!(all.len(), 11);
    let sizes = all.iter().map(|one| one["size_bytes"].as_u64().unwrap());
    assert!(sizes.sum::<u64>() > 1024 * MIB);
    let own = all
        .iter()
        .map(|one| one["own_disk_bytes"].as_u64().unwrap());
    let own_bytes: u64 = own.sum();
    assert!(own_bytes < DB_MIB * MIB, "{own_bytes}");
    let listed = told(&lifeboat(&["list", "--backup-path", text(&repository)]));
    assert!(listed.contains("Backups use 1"), "{listed}");
    assert!(listed.contains(" MiB of disk space in total."), "{listed}");
}

#[test]
fn fragmented_backup_is_not_cloned() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Xfs, 700) else {
        return;
    };
    let Some(server) = server_on(None, &disk, 24) else {
        return;
    };
    let repository = disk.path().join("backups");
    backup(&server, &repository, "stream");
    let first = names(&repository, "backup").remove(0);
    put_in_pieces(&snapshot(&repository, &first));
    let output = backup_once(&server, &repository, &["--source=stream"]);
    let said = told(&output);
    assert!(output.status.success(), "{said}");
    let why = format!("the snapshot in backup {first} is too fragmented");
    assert!(said.contains(&why), "{said}");
    assert!(backup(&server, &repository, "stream")["shares_pages_with"].is_string());
    // If a full snapshot does not fit, the run shares pages instead of removing a backup.
    let newest = names(&repository, "backup").remove(0);
    put_in_pieces(&snapshot(&repository, &newest));
    disk.leave_free(20);
    let record = backup(&server, &repository, "stream");
    assert_eq!(record["shares_pages_with"], newest.as_str());
    assert_eq!(names(&repository, "backup").len(), 4);
    assert_all_whole(&repository);
}

#[test]
fn disk_with_space_for_one_database_holds_several_backups() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Xfs, 400) else {
        return;
    };
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    fill_with_noise(&server, 100);
    let repository = disk.path().join("backups");
    backup(&server, &repository, "stream");
    disk.leave_free(30);
    for number in 2..5 {
        server.client().put(b"key", b"value");
        backup(&server, &repository, "stream");
        assert_eq!(names(&repository, "backup").len(), number);
    }
    assert_all_whole(&repository);
}

#[test]
fn unreadable_newest_backup_is_reported_and_previous_one_is_cloned() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Xfs, 500) else {
        return;
    };
    let Some(server) = server_on(None, &disk, 24) else {
        return;
    };
    let repository = disk.path().join("backups");
    backup(&server, &repository, "stream");
    backup(&server, &repository, "stream");
    let all = names(&repository, "backup");
    let hashes = repository.join(&all[0]).join("blocks.b3");
    let mut bytes = std::fs::read(&hashes).unwrap();
    bytes.truncate(100);
    std::fs::write(&hashes, bytes).unwrap();
    let output = backup_once(&server, &repository, &["--source=stream", "--output=json"]);
    let said = told(&output);
    assert!(output.status.success(), "{said}");
    assert!(
        said.contains(&format!("cannot read backup {}", all[0])),
        "{said}"
    );
    let record: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(record["shares_pages_with"], all[1].as_str());
}

#[test]
fn first_backup_after_restore_shares_no_pages_with_its_source() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Xfs, 700) else {
        return;
    };
    let Some(server) = server_on(None, &disk, 8) else {
        return;
    };
    let repository = disk.path().join("backups");
    backup(&server, &repository, "file");
    let restored_from = snapshot(&repository, &names(&repository, "backup")[0]);
    let options = TestEtcdOptions {
        disk: Some(disk.path().into()),
        data_dir: Some("restored"),
        ..TestEtcdOptions::default()
    };
    let member = PreparedMember::with(&server.binaries, &options);
    let data_dir = member.data_dir();
    let own = member.flags();
    let mut restore = vec![
        "restore",
        text(&restored_from),
        "--data-dir",
        text(&data_dir),
    ];
    restore.extend(own.iter().map(String::as_str));
    let output = lifeboat(&restore);
    assert!(output.status.success(), "{}", told(&output));
    assert!(shares(&restored_from), "a restore clones the backup");
    let restored = PreparedMember::start(vec![member]).remove(0);
    for _ in 0..2 {
        backup(&restored, &repository, "file");
    }
    let all = names(&repository, "backup");
    let [newest, first] = [&all[0], &all[1]].map(|name| &name[..]);
    // Backups of the restored cluster share pages only with each other.
    assert!(shares(&snapshot(&repository, newest)));
    std::fs::remove_dir_all(repository.join(newest)).unwrap();
    // XFS frees what was removed in the background.
    wait_until("that only one is left", || {
        disk.sync();
        (!shares(&snapshot(&repository, first))).then_some(())
    });
    assert_all_whole(&repository);
}

#[test]
fn corrupt_pages_are_not_shared() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Xfs, 700) else {
        return;
    };
    // etcd's database contains the same blocks, so keep it on another disk.
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    node::fill_with_packed_noise(&server, 8);
    let repository = disk.path().join("backups");
    for _ in 0..2 {
        backup(&server, &repository, "stream");
    }
    let damaged = names(&repository, "backup");
    assert_eq!(disk.corrupt(&snapshot(&repository, &damaged[0]), 500, 1), 1);
    let output = backup_once(&server, &repository, &["--source", "stream"]);
    assert!(output.status.success(), "{}", told(&output));
    let said = told(&output);
    assert!(
        said.contains(&format!(
            "backup {} is corrupt on disk (snapshot offsets",
            damaged[0]
        )),
        "{said}"
    );
    let newest = names(&repository, "backup").remove(0);
    let verified = lifeboat(&["verify", text(&repository.join(&newest))]);
    assert!(verified.status.success(), "{}", told(&verified));
    // All intact pages are shared.
    let record = std::fs::read(repository.join(&newest).join("backup.json")).unwrap();
    let record: Value = serde_json::from_slice(&record).unwrap();
    assert_eq!(record["shares_pages_with"], *damaged[0]);
    let changed_bytes = record["changed_bytes"].as_u64().unwrap();
    assert!(changed_bytes < MIB, "{changed_bytes}");
    // Both older backups share the corrupt block.
    for name in damaged {
        let verified = lifeboat(&["verify", text(&repository.join(&name))]);
        assert!(!verified.status.success(), "{}", told(&verified));
    }
}

#[test]
fn killed_or_failed_run_leaves_shared_backups_unchanged() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Xfs, 700) else {
        return;
    };
    let Some(server) = server_on(None, &disk, 6) else {
        return;
    };
    let repository = disk.path().join("backups");
    for source in ["stream", "file"] {
        backup(&server, &repository, source);
    }
    let before = files(&repository);
    let data_dir = server.data_dir();
    let mut changes = 0;
    // Returns whether the run succeeded.
    let mut run = |source: &str, fault: &str, at: &str| {
        changes += 1;
        let change = format!("{changes}");
        server.client().put(b"changes", change.as_bytes());
        let args = ["--source", source, "--data-dir", text(&data_dir)];
        let output = backup_command(&server, &repository, &args)
            .env(fault, at)
            .output()
            .unwrap();
        let after = files(&repository);
        for (path, content) in &before {
            let is_same = after.get(path) == Some(content);
            assert!(is_same, "{source} {fault} {at}: {path:?}");
        }
        for name in names(&repository, "backup") {
            if !before.contains_key(&snapshot(&repository, &name)) {
                let verified = lifeboat(&["verify", text(&repository.join(&name))]);
                let is_whole = verified.status.success();
                assert!(is_whole, "{source} {fault} {at}: {}", told(&verified));
                std::fs::remove_dir_all(repository.join(name)).unwrap();
            }
        }
        output.status.success()
    };
    for source in ["stream", "file"] {
        let _commits = (source == "file").then(|| Commits::start(&server));
        let mut steps = 1;
        while !run(source, "LIFEBOAT_TEST_KILLED_AT_STEP", &steps.to_string()) {
            steps += 1;
        }
        assert!(steps > 20, "{source} has {steps} steps");
        // Some failures are harmless, so the run may still succeed.
        for step in 1..steps {
            for error in ["EIO", "ENOSPC"] {
                let at = format!("{step}:{error}");
                run(source, "LIFEBOAT_TEST_FAILS_AT_STEP", &at);
            }
        }
    }
    assert_all_whole(&repository);
}
