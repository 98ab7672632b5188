//! Provides helpers for backing up a member whose data is on a test filesystem.

use super::{backup_once, fill_with_noise, text, told};
use serde_json::Value;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;
use test_support::etcd_binaries::{EtcdMinorVersion, require, require_default};
use test_support::etcd_server::{TestEtcd, TestEtcdOptions};
use test_support::faulty_disk::FaultyDisk;

/// A member whose data is on the disk, with some MiB of it.
pub(crate) fn server_on(
    version: Option<EtcdMinorVersion>,
    disk: &FaultyDisk,
    mib: usize,
) -> Option<TestEtcd> {
    let binaries = match version {
        Some(version) => require(version)?,
        None => require_default()?,
    };
    let options = TestEtcdOptions {
        disk: Some(disk.path().into()),
        ..TestEtcdOptions::default()
    };
    let server = TestEtcd::start_with(&binaries, &options);
    fill_with_noise(&server, mib);
    Some(server)
}

/// Makes a member commit regularly without changing any key, until it is dropped. The file of an
/// idle member is not copied.
pub(crate) struct Commits {
    _stop: Sender<()>,
}

impl Commits {
    pub(crate) fn start(server: &TestEtcd) -> Self {
        let ((stop, stopped), client) = (channel(), server.client());
        let modified = || server.db().metadata().unwrap().modified().unwrap();
        let before = modified();
        std::thread::spawn(move || {
            while stopped.recv_timeout(Duration::from_millis(50)) == Err(RecvTimeoutError::Timeout)
            {
                client.try_grant_lease(0, 2);
            }
        });
        super::wait_until("a commit", || (modified() != before).then_some(()));
        Commits { _stop: stop }
    }
}

/// Takes a backup and returns its metadata.
pub(crate) fn backup(server: &TestEtcd, repository: &Path, source: &str) -> Value {
    let data_dir = server.data_dir();
    let flags = [
        "--source",
        source,
        "--data-dir",
        text(&data_dir),
        "--output",
        "json",
    ];
    let _commits = (source != "stream").then(|| Commits::start(server));
    let output = backup_once(server, repository, &flags);
    assert!(output.status.success(), "{}", told(&output));
    serde_json::from_slice(&output.stdout).unwrap()
}

pub(crate) fn snapshot(repository: &Path, name: &str) -> PathBuf {
    repository.join(name).join(format!("snapshot_{name}.db"))
}

/// Whether another file shares blocks with this one, as the filesystem says.
pub(crate) fn shares(path: &Path) -> bool {
    let output = Command::new("filefrag")
        .arg("-v")
        .arg(path)
        .output()
        .unwrap();
    let said = told(&output);
    assert!(output.status.success(), "{said}");
    said.contains("shared")
}

/// Fragments a file so that each page has its own extent.
pub(crate) fn put_in_pieces(path: &Path) {
    const PAGE_BYTES: usize = 4096;
    let content = std::fs::read(path).unwrap();
    let pieces = path.with_extension("pieces");
    let file = std::fs::File::create(&pieces).unwrap();
    // XFS preallocates extra space for writes past the end of a file.
    file.set_len(content.len() as u64).unwrap();
    // Every second page, and then those between.
    for odd in [0, 1] {
        for (number, page) in content.chunks(PAGE_BYTES).enumerate() {
            if number % 2 == odd {
                file.write_all_at(page, (number * PAGE_BYTES) as u64)
                    .unwrap();
            }
        }
        file.sync_all().unwrap();
    }
    std::fs::rename(&pieces, path).unwrap();
}
