//! Provides an etcd on a fake clock whose backups are uploaded to a directory.

use crate::support::node::clock::Clock;
use crate::support::node::{backup_command, command, names, text, told};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::SystemTime;
use tempfile::TempDir;
use test_support::etcd_binaries::{EtcdInstallation, require_default};
use test_support::etcd_server::TestEtcd;

pub(crate) const HOUR: i64 = 3600;

pub(crate) struct OffsiteFixture {
    pub(crate) binaries: EtcdInstallation,
    pub(crate) server: TestEtcd,
    pub(crate) clock: Clock,
    pub(crate) dir: TempDir,
}

impl OffsiteFixture {
    pub(crate) fn new() -> Option<OffsiteFixture> {
        let binaries = require_default()?;
        let dir = TempDir::new().unwrap();
        let mut clock = Clock::new(dir.path())?;
        // The first upload of a day is retained longer, so avoid midnight in the first hours of a
        // test.
        let hour = clock.now().as_second() / HOUR % 24;
        if hour >= 18 {
            clock.move_by((24 - hour) * HOUR);
        }
        let stage = OffsiteFixture {
            server: TestEtcd::start(&binaries),
            clock,
            binaries,
            dir,
        };
        std::fs::create_dir(stage.path("store")).unwrap();
        let key = stage.run(&["offsite", "keygen", &stage.at("private")]);
        std::fs::write(stage.path("public"), key.stdout).unwrap();
        Some(stage)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn at(&self, name: &str) -> String {
        text(&self.path(name)).into()
    }

    pub(crate) fn url(&self) -> String {
        format!("file://{}", self.at("store"))
    }

    pub(crate) fn output_of(&self, mut command: Command) -> Output {
        self.clock.show_to(&mut command);
        command.output().unwrap()
    }

    pub(crate) fn run(&self, args: &[&str]) -> Output {
        let output = self.output_of(command(args));
        assert!(output.status.success(), "{args:?}: {}", told(&output));
        output
    }

    pub(crate) fn write(&self, keys: usize) {
        for key in 0..keys {
            self.server.client().put(&key.to_be_bytes(), b"value");
        }
    }

    /// Writes the `kube-system` namespace that identifies the cluster.
    pub(crate) fn create_cluster(&self, uid: &str, created: &str) {
        let created: jiff::Timestamp = created.parse().unwrap();
        let metadata = [
            field(1, b"kube-system"),
            field(5, uid.as_bytes()),
            field(
                8,
                &[&[1 << 3], &varint(created.as_second() as u64)[..]].concat(),
            ),
        ];
        let namespace = field(2, &field(1, &metadata.concat()));
        let key = b"/registry/namespaces/kube-system";
        let value = [b"k8s\0", &namespace[..]].concat();
        self.server.client().put(key, &value);
    }

    /// Returns the name of the backup.
    pub(crate) fn back_up(&self) -> String {
        let made = self.output_of(backup_command(&self.server, &self.path("backups"), &[]));
        assert!(made.status.success(), "{}", told(&made));
        names(&self.path("backups"), "backup").remove(0)
    }

    pub(crate) fn copy_command(&self) -> Command {
        let (public, backups) = (self.at("public"), self.at("backups"));
        let flags = ["--recipients", &public, "--backup-path", &backups];
        command(&[&["offsite", "copy", &self.url()], &flags[..]].concat())
    }

    pub(crate) fn copy(&self) -> String {
        let before = SystemTime::now();
        let copied = self.output_of(self.copy_command());
        assert!(copied.status.success(), "{}", told(&copied));
        // The filesystem does not use the fake clock.
        date(&self.path("store"), before, self.clock.now().into());
        told(&copied)
    }

    /// Downloads a backup. Returns the downloaded names and the command's output.
    pub(crate) fn fetch(&self, name: &str) -> (String, String) {
        self.fetch_with(&[name])
    }

    pub(crate) fn fetch_with(&self, wanted: &[&str]) -> (String, String) {
        let dir = TempDir::new().unwrap();
        // A new machine has no such directory.
        let to = dir.path().join("backups");
        let (url, key) = (self.url(), self.at("private"));
        let flags = ["--key", &key, "--to", text(&to)];
        let fetched = self.run(&[&["offsite", "fetch", &url], wanted, &flags].concat());
        (names(&to, "backup").concat(), told(&fetched))
    }

    /// Returns the output of a download that must fail.
    pub(crate) fn fetch_fails(&self, wanted: &[&str]) -> String {
        let (url, key, to) = (self.url(), self.at("private"), self.at("refused"));
        let flags = ["--key", &key, "--to", &to];
        let output = self.output_of(command(
            &[&["offsite", "fetch", &url], wanted, &flags].concat(),
        ));
        assert_eq!(output.status.code(), Some(1), "{}", told(&output));
        told(&output)
    }

    /// Restarts etcd without data. The same flags produce the same member and cluster IDs.
    pub(crate) fn build_again(&mut self) {
        self.server.stop();
        std::fs::remove_dir_all(self.server.data_dir()).unwrap();
        self.server.restart(&self.binaries);
    }

    /// Each site has its own data and backups.
    pub(crate) fn go_to_the_other_site(&mut self) {
        self.server.stop();
        for dir in [self.server.data_dir(), self.path("backups")] {
            let other = dir.with_extension("other");
            let kept = dir.with_extension("kept");
            let _ = std::fs::rename(&other, &kept);
            std::fs::rename(&dir, &other).unwrap();
            let _ = std::fs::rename(&kept, &dir);
        }
        self.server.restart(&self.binaries);
    }

    /// Replaces the cluster with a nearly empty one. Returns the last backup of the old cluster,
    /// whose off-site backup has only a short retention.
    pub(crate) fn lose_a_cluster(&mut self) -> String {
        self.create_cluster("first", "2026-05-03T10:00:00Z");
        self.write(30);
        self.back_up();
        self.copy();
        self.write(1);
        let last = self.back_up();
        self.copy();
        self.clock.move_by(HOUR);
        self.build_again();
        self.create_cluster("second", "2026-06-12T10:00:00Z");
        self.back_up();
        last
    }
}

/// Sets the modification time of all files modified since `since` to `time`.
fn date(dir: &Path, since: SystemTime, time: SystemTime) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            date(&path, since, time);
        } else if path.metadata().unwrap().modified().unwrap() >= since {
            File::open(&path).unwrap().set_modified(time).unwrap();
        }
    }
}

/// Encodes a length-delimited protobuf field.
fn field(number: u8, value: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2], &varint(value.len() as u64)[..], value].concat()
}

fn varint(mut number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number > 0x7f {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}
