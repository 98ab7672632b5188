//! Tests that a command that asks the server for the newest changes sees success only if the server
//! reports it.

use crate::change_log::fixture::{at, database, log_in, take};
use disk::progress::NoopMonitor;
use repository::change_log::{ChangeLog, ChangeLogSyncOutcome, ChangeLogSyncRequests};
use repository::directory::{Repository, ServerLock};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tempfile::TempDir;
use test_support::faulty_disk::{FaultyDisk, FaultyDiskFormat};

/// Returns what a command learns if the server handles its request with `serve`.
fn request(
    dir: &Path,
    serve: impl FnOnce(&ChangeLog, ChangeLogSyncRequests),
) -> ChangeLogSyncOutcome {
    let (repository, log) = (Repository::open(dir).unwrap(), log_in(dir));
    take(&log, &database(5), 5).unwrap();
    let _server = ServerLock::try_acquire(dir).unwrap().unwrap();
    std::thread::scope(|scope| {
        let command = scope.spawn(|| log.request_sync(&repository, Duration::from_secs(60)));
        while log.pending_sync_requests().is_empty() {
            assert!(!command.is_finished());
            std::thread::sleep(Duration::from_millis(5));
        }
        serve(&log, log.pending_sync_requests());
        command.join().unwrap()
    })
}

fn request_files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir.join(".changes")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let requests = paths.filter(|path| path.to_str().unwrap().contains("/.wish-"));
    requests.collect()
}

fn start_writing(log: &ChangeLog) {
    log.writer(Some(1), at(10), Arc::new(NoopMonitor)).unwrap();
}

#[test]
fn a_request_stays_pending_when_the_clock_jumps() {
    let dir = TempDir::new().unwrap();
    let newest = request(dir.path(), |log, wishes| {
        let file = std::fs::File::open(&request_files(dir.path())[0]).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        start_writing(log);
        wishes.answer(Some("etcd is down"));
        start_writing(log);
    });
    assert_eq!(newest, ChangeLogSyncOutcome::Unknown("etcd is down".into()));
}

#[test]
fn a_full_disk_does_not_turn_a_problem_into_success() {
    let Some(disk) = FaultyDisk::mount(FaultyDiskFormat::Ext4, 64) else {
        return;
    };
    let problem = "a problem that needs several blocks ".repeat(4000);
    let newest = request(disk.path(), |_, wishes| {
        disk.leave_free(0);
        wishes.answer(Some(&problem));
    });
    let ChangeLogSyncOutcome::Unknown(reason) = newest else {
        panic!("{newest:?}");
    };
    assert!(reason.len() < problem.len(), "the disk was not full");
}

#[test]
fn an_answer_that_nobody_waits_for_is_removed() {
    let dir = TempDir::new().unwrap();
    let newest = request(dir.path(), |_, wishes| wishes.answer(None));
    assert_eq!(newest, ChangeLogSyncOutcome::Known);
    std::fs::write(dir.path().join(".changes/.wish-killed"), "etcd is down").unwrap();
    start_writing(&log_in(dir.path()));
    assert_eq!(request_files(dir.path()), Vec::<PathBuf>::new());
}
