//! Provides a bucket, and backup servers that upload their changes to it.

use crate::support::node::restore::revision;
use crate::support::node::{BackupServerProcess, command, lifeboat, text, told};
use jiff::Timestamp;
use offsite::format::{ChangeBundle, ROOT};
use offsite::store::{Store, StoreSettings, StoreUrl};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use test_support::etcd_binaries::{EtcdInstallation, require_default};
use test_support::etcd_server::{PreparedMember, TestEtcd};
use test_support::object_stores::{BUCKET, TestS3Server};

pub(super) const OFFSITE_POINT: &str = "recovery_point_timestamp_seconds{location=\"offsite\"}";
pub(super) const LOCAL_POINT: &str = "recovery_point_timestamp_seconds{location=\"local\"}";
pub(super) const FAST: [&str; 3] = [
    "--offsite-changes=1s",
    "--schedule=@yearly",
    "--offsite-schedule=@yearly",
];

pub(super) struct Site {
    pub(super) binaries: EtcdInstallation,
    pub(super) s3: TestS3Server,
    pub(super) url: String,
    pub(super) dir: TempDir,
}

/// Returns 0 for a metric that is absent.
pub(super) fn metric(server: &BackupServerProcess, name: &str) -> f64 {
    let (name, (_, body)) = (format!("etcd_lifeboat_{name} "), server.get("/metrics"));
    body.lines()
        .find_map(|line| line.strip_prefix(&name))
        .map_or(0.0, |value| value.parse().unwrap())
}

pub(super) fn seconds(time: Timestamp) -> f64 {
    time.as_duration().as_secs_f64()
}

/// Waits until a recovery point has passed `time`.
pub(super) fn wait_for_point(server: &BackupServerProcess, name: &str, time: Timestamp) {
    let start = Instant::now();
    while metric(server, name) <= seconds(time) {
        assert!(
            start.elapsed().as_secs() < 180,
            "{name} is stuck:\n{}",
            server.log()
        );
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Waits until the server reports that every write so far is off-site.
pub(super) fn settle(server: &BackupServerProcess) {
    wait_for_point(server, OFFSITE_POINT, Timestamp::now());
}

impl Site {
    pub(super) fn new() -> Option<Site> {
        let dir = TempDir::new().unwrap();
        let site = Site {
            binaries: require_default()?,
            s3: TestS3Server::start(dir.path())?,
            url: format!("s3://{BUCKET}/etcd"),
            dir,
        };
        let key = lifeboat(&["offsite", "keygen", text(&site.path("private"))]);
        std::fs::write(site.path("public"), key.stdout).unwrap();
        std::fs::create_dir(site.path("credentials")).unwrap();
        for (name, value) in site.s3.client_env() {
            std::fs::write(site.path("credentials").join(name), value).unwrap();
        }
        Some(site)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn start_etcd(&self) -> TestEtcd {
        let etcd = TestEtcd::start(&self.binaries);
        etcd.client().put(b"key", b"in the backup");
        etcd
    }

    pub(super) fn serve(
        &self,
        etcd: &TestEtcd,
        node: &str,
        flags: &[&str],
        configure: impl Fn(&mut Command),
    ) -> BackupServerProcess {
        let (dir, public) = (self.path(node), self.path("public"));
        std::fs::create_dir_all(&dir).unwrap();
        let _ = std::fs::remove_file(dir.join("agent.log"));
        let common = [
            "--no-drills",
            "--node-name",
            node,
            "--offsite",
            &self.url,
            "--offsite-recipients",
            text(&public),
        ];
        let configure = |command: &mut Command| configure(command.envs(self.s3.client_env()));
        BackupServerProcess::start_as(
            configure,
            etcd,
            &dir.join("backups"),
            &dir,
            &[&common, flags].concat(),
        )
    }

    /// Runs a command on a machine that has nothing but the credentials and the private key.
    pub(super) fn run(&self, line: &str, expected_code: i32) -> String {
        let line = line.replace("URL", &self.url);
        let (empty, words) = (
            TempDir::new().unwrap(),
            line.split_whitespace().collect::<Vec<_>>(),
        );
        let mut command = command(&words);
        command.arg("--offsite-key").arg(self.path("private"));
        command.args((words[0] != "offsite").then_some("--backup-dir=none"));
        let output = command
            .envs(self.s3.client_env())
            .current_dir(empty.path())
            .output()
            .unwrap();
        assert_eq!(
            output.status.code(),
            Some(expected_code),
            "{line}: {}",
            told(&output)
        );
        told(&output)
    }

    /// Restores a member and starts it.
    pub(super) fn restore(&self, arguments: &str) -> TestEtcd {
        let member = PreparedMember::new(&self.binaries);
        let flags = member.flags().join(" ");
        self.run(
            &format!(
                "restore {arguments} {flags} --data-dir {}",
                text(&member.data_dir())
            ),
            0,
        );
        PreparedMember::start(vec![member]).remove(0)
    }

    /// Compares all keys, values and revisions with those that `original` had at `expected`.
    pub(super) fn assert_restores(&self, arguments: &str, original: &TestEtcd, expected: i64) {
        let restored = self.restore(arguments);
        assert_eq!(revision(&restored), expected, "{arguments}");
        assert!(
            contents(&restored, expected) == contents(original, expected),
            "{arguments}"
        );
    }

    pub(super) fn store(&self) -> Box<dyn Store + Send> {
        let settings = StoreSettings {
            credentials: Some(self.path("credentials")),
            ..StoreSettings::default()
        };
        self.url
            .parse::<StoreUrl>()
            .unwrap()
            .open(&settings)
            .unwrap()
    }

    /// Returns the completely uploaded bundles.
    pub(super) fn bundles(&self) -> Vec<ChangeBundle> {
        let objects = self.store().list(ROOT).unwrap();
        let parts = objects
            .iter()
            .filter_map(|object| ChangeBundle::parse_part(&object.name));
        parts
            .filter_map(|(bundle, part)| (part == bundle.parts).then_some(bundle))
            .collect()
    }
}

pub(super) fn contents(etcd: &TestEtcd, revision: i64) -> serde_json::Value {
    let json = etcd.etcdctl_ok(&[
        "get",
        "",
        "--prefix",
        "-w",
        "json",
        "--rev",
        &revision.to_string(),
    ]);
    serde_json::from_str::<serde_json::Value>(&json).unwrap()["kvs"].take()
}
