//! Provides the files of one seed, and reads which backups and recovery windows they offer.

use super::etcd::{Etcd, Ports, USER_FLAG, items};
use super::truth::{SECOND, Snapshot, Truth};
use crate::support::cluster::other_program;
use crate::support::node::{BackupServerProcess, log_file, text, told};
use jiff::Timestamp;
use serde_json::Value;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use test_support::etcd_binaries::{EtcdInstallation, require_default};
use test_support::scratch_dir::TestDir;
use test_support::systemd_machine::install_program;

/// Names a directory that receives a copy of the files of each failed audit.
const KEEP: &str = "LIFEBOAT_TEST_KEEP";

pub(super) struct Site {
    pub binaries: EtcdInstallation,
    /// The ports of the etcd that is backed up.
    pub ports: Ports,
    dir: TestDir,
    seed: u64,
}

/// What the backup directory or the destination holds.
#[derive(Default)]
pub(super) struct Inventory {
    /// Oldest first.
    pub backups: Vec<Snapshot>,
    /// The periods that `list` or `offsite list` reports as restorable.
    pub windows: Vec<RangeInclusive<Timestamp>>,
}

pub(super) fn succeed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", told(&output));
    String::from_utf8(output.stdout).unwrap()
}

impl Site {
    pub(super) fn create(seed: u64) -> Option<Site> {
        let site = Site {
            binaries: require_default()?,
            ports: Ports::default(),
            dir: TestDir::create("lifeboat-conformance-"),
            seed,
        };
        for name in "backups bucket files logs root root/etc scratch".split(' ') {
            std::fs::create_dir(site.path(name)).unwrap();
        }
        install_program(&other_program(), &site.path("etcd-lifeboat"));
        install_program(&site.binaries.etcd, &site.path("etcd"));
        let public = succeed(&mut site.lifeboat("offsite keygen files/key"));
        std::fs::write(site.path("root/etc/recipients"), public).unwrap();
        site.connect_destination();
        Some(site)
    }

    pub(super) fn root(&self) -> &str {
        text(self.dir.path())
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn url(&self) -> String {
        format!("file://{}/bucket", self.root())
    }

    /// The server uploads through a link, so that the bucket stays readable during an outage.
    pub(super) fn connect_destination(&self) {
        let _ = std::fs::remove_file(self.path("destination"));
        std::os::unix::fs::symlink("bucket", self.path("destination")).unwrap();
    }

    pub(super) fn disconnect_destination(&self) {
        std::fs::write(self.path("obstacle"), "").unwrap();
        std::fs::rename(self.path("obstacle"), self.path("destination")).unwrap();
    }

    pub(super) fn command(&self, program: &Path, arguments: &str) -> Command {
        let mut command = Command::new(program);
        command
            .args(arguments.split_whitespace())
            .current_dir(self.root())
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .env("TZ", "UTC")
            .env("KUBECONFIG", "missing")
            .stdin(Stdio::null());
        command
    }

    pub(super) fn lifeboat(&self, arguments: &str) -> Command {
        self.command(&other_program(), arguments)
    }

    pub(super) fn restore_with_etcdutl(&self, snapshot: &Path, flags: &str) {
        let binaries = &self.binaries;
        let program = binaries.etcdutl.as_ref().unwrap_or(&binaries.etcdctl);
        let arguments = format!("snapshot restore {flags}");
        succeed(self.command(program, &arguments).arg(snapshot));
    }

    pub(super) fn start_etcd(&self, ports: &Ports, data_dir: &str) -> Etcd {
        Etcd::start(&self.binaries.etcd, ports, &self.path(data_dir))
    }

    pub(super) fn backup_flags(&self) -> String {
        let (root, endpoint) = (self.root(), self.ports.endpoint());
        format!(
            "--endpoints={endpoint} {USER_FLAG} --node-name=m1 --min-free=1 \
             --backup-dir={root}/backups --host-root={root}/root --config-dir={root}/root/etc"
        )
    }

    pub(super) fn start_server(&self, schedule: &str) -> BackupServerProcess {
        let (root, flags) = (self.root(), self.backup_flags());
        let log = self.path(&format!("logs/server-{:.3}", Timestamp::now()));
        let mut command = self.lifeboat(&format!(
            "backup-server {flags} --listen=127.0.0.1:0 --no-drills --type=None \
             --offsite=file://{root}/destination --offsite-changes=1s \
             --offsite-recipients={root}/root/etc/recipients"
        ));
        command.args(["--schedule", schedule, "--offsite-schedule", schedule]);
        let child = command.stderr(log_file(&log)).spawn().unwrap();
        BackupServerProcess { child, log }
    }

    /// Returns the backups in a directory, oldest first.
    pub(super) fn backups_in(&self, dir: &str, truth: &Truth) -> Vec<Snapshot> {
        let read = |path: PathBuf| {
            let metadata = std::fs::read_to_string(path.join("backup.json")).ok()?;
            let metadata: policy::metadata::BackupMetadata =
                serde_json::from_str(&metadata).ok()?;
            let period = [metadata.started_at, metadata.finished_at];
            Some(Snapshot {
                states: truth.during(period, metadata.snapshot.reached_revision()),
                finished_at: metadata.finished_at,
                changes_until: None,
                path,
            })
        };
        let entries = self.path(dir).read_dir().unwrap().flatten();
        let published = entries.filter(|one| !one.file_name().to_string_lossy().starts_with('.'));
        let mut backups: Vec<_> = published.filter_map(|one| read(one.path())).collect();
        backups.sort_by_key(|backup| backup.finished_at);
        backups
    }

    pub(super) fn local_inventory(&self, truth: &Truth) -> Inventory {
        let listing = succeed(&mut self.lifeboat("list --backup-dir=backups"));
        let line = listing.split_once("Recovery window: ").unwrap().1;
        let windows = line.split(['.', '(']).next().unwrap().split(", ");
        Inventory {
            backups: self.backups_in("backups", truth),
            windows: windows.map(parse_window).collect(),
        }
    }

    pub(super) fn offsite_inventory(&self, truth: &Truth) -> Inventory {
        let list = || self.lifeboat(&format!("offsite list {}", self.url()));
        let listed: Value = succeed(list().arg("-ojson")).parse().unwrap();
        let mut backups = self.backups_in("backups", truth);
        backups.retain(|backup| {
            items(&listed).any(|one| backup.path.ends_with(one["name"].as_str().unwrap()))
        });
        let table = succeed(&mut list());
        let rows = table.split_once("RESTORABLE").unwrap().1.lines();
        let rows = rows.filter(|row| row.trim_end().ends_with("yes"));
        let windows = rows.filter_map(|row| row.split("  ").find(|cell| cell.contains(" to ")));
        Inventory {
            backups,
            windows: windows.map(parse_window).collect(),
        }
    }

    /// Copies the files if [`KEEP`] is set, and rewrites the paths in a report to match.
    pub(super) fn keep(&self, name: &str, report: &str) -> String {
        let Some(dir) = std::env::var_os(KEEP) else {
            return report.into();
        };
        let copy = Path::new(&dir).join(format!("seed-{}-{name}", self.seed));
        if !copy.exists() {
            std::fs::create_dir_all(copy.join("scratch")).unwrap();
            let mut cp = self.command(Path::new("cp"), "-a backups bucket files logs root");
            // A running server can remove a file during the copy.
            let _ = cp.arg(&copy).status();
        }
        report.replace(self.root(), text(&copy))
    }
}

fn parse_window(window: &str) -> RangeInclusive<Timestamp> {
    let (from, to) = window.split_once(" to ").unwrap();
    let parse = |time: &str| -> Timestamp { time.trim().replace(" UTC", "Z").parse().unwrap() };
    // A start without seconds stands for some time in that minute.
    let rounding = if from.matches(':').count() < 2 { 60 } else { 0 };
    parse(from) + SECOND * rounding..=parse(to)
}
