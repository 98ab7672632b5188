//! Provides a node whose backup server uploads to a directory, but never on schedule.

use crate::support::node::restore::restored;
use crate::support::node::{BackupServerProcess, command, lifeboat, text, told, wait_until};
use jiff::Timestamp;
use std::path::PathBuf;
use tempfile::TempDir;
use test_support::etcd_binaries::EtcdInstallation;
use test_support::etcd_server::{PreparedMember, TestEtcd, TestEtcdOptions};

pub(super) const NO_SCHEDULE: &str = "--schedule=@every 8760h";
pub(super) const CONTINUOUS: &str = "--offsite-changes=1s";

pub(super) struct Node {
    pub(super) etcd: TestEtcd,
    dir: TempDir,
}

impl Node {
    pub(super) fn new(binaries: &EtcdInstallation, tls: bool) -> Node {
        let flags = vec![
            "--bcrypt-cost=4".into(),
            "--max-request-bytes=10485760".into(),
        ];
        let options = TestEtcdOptions {
            tls,
            flags,
            ..TestEtcdOptions::default()
        };
        let node = Node {
            etcd: TestEtcd::start_with(binaries, &options),
            dir: TempDir::new().unwrap(),
        };
        let key = lifeboat(&["offsite", "keygen", text(&node.path("private"))]);
        std::fs::write(node.path("public"), key.stdout).unwrap();
        std::fs::create_dir(node.path("bucket")).unwrap();
        std::fs::create_dir(node.path("tmp")).unwrap();
        node.etcd.client().put(b"first", b"value");
        node
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn url(&self) -> String {
        format!("file://{}", text(&self.path("bucket")))
    }

    /// Returns etcd to the state that it started with, keeping its cluster ID.
    pub(super) fn roll_back(&mut self) {
        TestEtcd::rebuild_cluster(vec![&mut self.etcd]);
        self.etcd.client().put(b"first", b"value");
    }

    pub(super) fn serve(&self, flags: &[&str]) -> BackupServerProcess {
        let _ = std::fs::remove_file(self.path("agent.log"));
        let configure = |command: &mut std::process::Command| {
            command.env("LIFEBOAT_TEST_READ_CHANGES_EVERY_S", "1");
            command.args([
                "--no-drills",
                "--offsite-schedule=@yearly",
                "--offsite",
                &self.url(),
            ]);
            command.arg("--offsite-recipients").arg(self.path("public"));
            if let Some(pki) = &self.etcd.pki {
                command.arg("--cacert").arg(&pki.ca);
                command
                    .arg("--cert")
                    .arg(&pki.client_cert)
                    .arg("--key")
                    .arg(&pki.client_key);
            }
        };
        BackupServerProcess::start_as(
            configure,
            &self.etcd,
            &self.path("backups"),
            self.dir.path(),
            flags,
        )
    }

    /// Runs a command in the node's directory.
    pub(super) fn output(&self, line: &str) -> std::process::Output {
        let line = line.replace("URL", &self.url());
        let mut command = command(&line.split(' ').collect::<Vec<_>>());
        command
            .current_dir(self.dir.path())
            .env("TMPDIR", self.path("tmp"));
        command.output().unwrap()
    }

    /// Returns the standard output of a command.
    pub(super) fn run(&self, line: &str, expected_code: i32) -> String {
        let output = self.output(line);
        assert_eq!(
            output.status.code(),
            Some(expected_code),
            "{line}: {}",
            told(&output)
        );
        String::from_utf8(output.stdout).unwrap()
    }

    pub(super) fn restore_offsite(&self) -> TestEtcd {
        let (key, none) = (self.path("private"), self.path("none"));
        let flags = [
            "--newest",
            "--offsite-key",
            text(&key),
            "--backup-dir",
            text(&none),
        ];
        let member = PreparedMember::new(&self.etcd.binaries);
        let (url, data_dir, own) = (self.url(), member.data_dir(), member.flags());
        let mut args = vec![url.as_str(), "--data-dir", text(&data_dir)];
        args.extend(own.iter().map(String::as_str));
        args.extend(flags);
        restored(&args);
        // The usual readiness check fails if authentication is on. etcdctl waits by itself.
        member.start_without_waiting()
    }
}

pub(super) fn metric(server: &BackupServerProcess, name: &str) -> f64 {
    let (name, (_, body)) = (format!("etcd_lifeboat_{name} "), server.get("/metrics"));
    let value = body.lines().find_map(|line| line.strip_prefix(&name));
    value.map_or(0.0, |value| value.parse().unwrap())
}

pub(super) fn wait_for_metric(server: &BackupServerProcess, name: &str, at_least: f64) {
    struct LogOnPanic<'s>(&'s BackupServerProcess);
    impl Drop for LogOnPanic<'_> {
        fn drop(&mut self) {
            if std::thread::panicking() {
                eprintln!("{}", self.0.log());
            }
        }
    }
    let _log = LogOnPanic(server);
    wait_until(name, || (metric(server, name) >= at_least).then_some(()));
}

pub(super) fn wait_for_uploads(server: &BackupServerProcess, count: u32) {
    wait_for_metric(
        server,
        "offsite_copies_total{outcome=\"success\"}",
        count.into(),
    );
}

/// Waits until the `local` or `offsite` recovery point has every write so far.
pub(super) fn settle(server: &BackupServerProcess, location: &str) {
    let name = format!("recovery_point_timestamp_seconds{{location=\"{location}\"}}");
    wait_for_metric(server, &name, Timestamp::now().as_duration().as_secs_f64());
}
