//! Tests that a backup overwrites an expired snapshot file, unless anyone could notice.

use crate::support::node::on_disk::{Commits, snapshot};
use crate::support::node::{
    assert_all_whole, backup_command, fill_with_noise, lifeboat, names, text, told,
};
use rstest::rstest;
use serde_json::Value;
use std::fs::{File, Permissions};
use std::io::Read;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::PathBuf;
use std::process::Command;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;
use test_support::faulty_disk::{FaultyDisk, FaultyDiskFormat};

/// A directory on ext4 that retains one backup, and has a spare file.
struct Fixture {
    server: TestEtcd,
    repository: PathBuf,
    disk: FaultyDisk,
}

impl Fixture {
    fn new(mib: usize) -> Option<Self> {
        let (server, disk) = (
            TestEtcd::start(&require_default()?),
            FaultyDisk::mount(FaultyDiskFormat::Ext4, 100)?,
        );
        fill_with_noise(&server, mib);
        server.client().put(b"key", b"value");
        let fixture = Fixture {
            server,
            repository: disk.path().join("backups"),
            disk,
        };
        fixture.back_up("stream");
        fixture.back_up("stream");
        Some(fixture)
    }

    /// Runs without capabilities, as in a pod.
    fn command(&self, source: &str) -> Command {
        let flags = [
            "--type=RetentionNumber",
            "--max-number-of-backups=1",
            "--output=json",
            "--source",
            source,
        ];
        let backup = backup_command(&self.server, &self.repository, &flags);
        let mut command = Command::new("setpriv");
        command
            .args(["--bounding-set=-all", "--inh-caps=-all"])
            .arg(backup.get_program())
            .args(backup.get_args());
        command.arg("--data-dir").arg(self.server.data_dir());
        command
    }

    /// Returns the bytes written to the snapshot, or `None` if it is a new file.
    fn back_up(&self, source: &str) -> Option<u64> {
        let output = self.command(source).output().unwrap();
        assert!(output.status.success(), "{}", told(&output));
        serde_json::from_slice::<Value>(&output.stdout).unwrap()["changed_bytes"].as_u64()
    }

    fn newest(&self) -> PathBuf {
        snapshot(&self.repository, &names(&self.repository, "backup")[0])
    }

    fn spare(&self) -> PathBuf {
        self.repository.join(".removing-spare")
    }
}

#[rstest]
fn only_the_blocks_that_differ_are_written(#[values("auto", "stream")] source: &str) {
    let Some(fixture) = Fixture::new(6) else {
        return;
    };
    let (client, _commits) = (fixture.server.client(), Commits::start(&fixture.server));
    for change in ["grow", "corrupt", "shrink"] {
        match change {
            "grow" => {
                client.put(b"new", &[7; 100_000]);
            }
            "corrupt" => File::options()
                .write(true)
                .open(fixture.spare())
                .unwrap()
                .write_all_at(&[9; 100], 3 << 20)
                .unwrap(),
            _ => {
                client.delete(b"/noise/0", b"/noise/3");
                client.compact(client.put(b"key", b"other"));
                client.defragment();
            }
        }
        let old = std::fs::read(fixture.spare()).unwrap();
        let written = fixture.back_up(source).unwrap();
        let new = std::fs::read(fixture.newest()).unwrap();
        let mut old_pages = old.chunks(4096);
        let differing: usize = new
            .chunks(4096)
            .filter(|page| old_pages.next() != Some(page))
            .map(<[u8]>::len)
            .sum();
        assert!(
            (differing..=differing + new.len() / 100).contains(&(written as usize)),
            "{change}: {written} for {differing}"
        );
        assert_all_whole(&fixture.repository);
        if let Some(etcdutl) = &fixture.server.binaries.etcdutl {
            let mut restore = Command::new(etcdutl);
            restore
                .args(["snapshot", "restore", "--data-dir"])
                .arg(fixture.server.dir().join(change));
            let output = restore.arg(fixture.newest()).output().unwrap();
            assert!(output.status.success(), "{}", told(&output));
        }
    }
    let pruned = lifeboat(&[
        "prune",
        "--type=RetentionNumber",
        "--backup-dir",
        text(&fixture.repository),
    ]);
    assert!(
        pruned.status.success() && !fixture.spare().exists(),
        "{}",
        told(&pruned)
    );
}

#[test]
fn a_file_that_someone_else_can_read_is_never_overwritten() {
    let Some(fixture) = Fixture::new(1) else {
        return;
    };
    for user in [
        "reader",
        "hard link",
        "file symlink",
        "directory symlink",
        "permissions",
    ] {
        let (path, mut other) = (fixture.newest(), fixture.disk.path().join(user));
        let expected = std::fs::read(&path).unwrap();
        let reader = (user == "reader").then(|| File::open(&path).unwrap());
        let move_and_link = |from: &std::path::Path| {
            std::fs::rename(from, &other).unwrap();
            std::os::unix::fs::symlink(&other, from).unwrap();
        };
        match user {
            "hard link" => std::fs::hard_link(&path, &other).unwrap(),
            "file symlink" => move_and_link(&path),
            "directory symlink" => {
                move_and_link(path.parent().unwrap());
                other.push(path.file_name().unwrap());
            }
            "permissions" => {
                std::fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap()
            }
            _ => {}
        }
        fixture.server.client().put(b"key", user.as_bytes());
        assert!(fixture.back_up("stream").is_some(), "{user}");
        assert_eq!(fixture.back_up("stream"), None, "{user}");
        if user != "permissions" {
            let mut found = Vec::new();
            reader
                .unwrap_or_else(|| File::open(other).unwrap())
                .read_to_end(&mut found)
                .unwrap();
            assert!(found == expected, "{user}");
        }
    }
}

#[test]
fn a_kill_or_an_error_at_any_step_leaves_an_intact_backup() {
    let Some(fixture) = Fixture::new(0) else {
        return;
    };
    for step in 1.. {
        let faults = [
            ("LIFEBOAT_TEST_KILLED_AT_STEP", step.to_string()),
            ("LIFEBOAT_TEST_FAILS_AT_STEP", format!("{step}:EIO")),
        ];
        let [killed, _] = faults.map(|fault| {
            fixture.server.client().put(b"key", fault.1.as_bytes());
            let status = fixture
                .command("stream")
                .envs([fault])
                .output()
                .unwrap()
                .status;
            assert!(fixture.newest().exists());
            assert_all_whole(&fixture.repository);
            fixture.back_up("stream");
            assert!(fixture.spare().exists(), "{step}");
            status
        });
        if killed.success() {
            assert!(step > 30, "{step}");
            break;
        }
    }
}
