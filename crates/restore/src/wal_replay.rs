//! Replays the tail of a WAL onto a copy of a database.
//!
//! Only etcd knows exactly what each entry does, so the node's own etcd applies them. It never sees
//! the member's WAL or snapshot files, which may be corrupt. It gets a new data directory with the
//! requests of the tail, all marked as committed: a member can learn of a commit after the client
//! does, so the last entries may have been acknowledged even if the WAL does not say so.
//!
//! That data directory has a second member that never starts. Without quorum, etcd applies the
//! committed entries but adds none, not even lease expirations, so the replay is deterministic.

use super::error::RestoreError;
use super::rewrite_database::{read_database_info, rewrite_pages, write_rewritten_pages};
use super::source::RestoreSource;
use crate::copy_database::clone_or_copy;
use crate::etcd_fatal_log::EtcdFatalLogScanner;
use crate::stopped_member_state::{DB_FILE, SNAP_DIR};
use crate::wal_files::WAL_DIR;
use disk::durable_file;
use disk::progress::ProgressMonitor;
use disk::regular_file::RegularFile;
use etcd_file::bolt::{BoltFile, BoltRewrite};
use etcd_file::membership::{NewClusterMember, cluster_id};
use etcd_file::new_cluster::{NewClusterOptions, has_alarm, prepare_replay};
use etcd_file::raft::{WalTail, WalWriter, changes_data, no_space_alarm_request, snapshot_file};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const REPLAY_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const REPLAY_MEMBER_NAME: &str = "replay";

/// Creates `data_dir`, replays `tail` onto a copy of `source`, and returns the database path.
pub(super) fn replay(
    source: &RestoreSource,
    tail: &WalTail<'_, '_>,
    etcd: &Path,
    data_dir: &Path,
    monitor: &dyn ProgressMonitor,
) -> Result<PathBuf, RestoreError> {
    let member =
        |name, url: &str| NewClusterMember::new(name, vec![url.into()], REPLAY_MEMBER_NAME);
    let local = member(REPLAY_MEMBER_NAME, "http://127.0.0.1:2380");
    let member_id = local.id;
    let mut members = [local, member("absent", "http://127.0.0.1:1")];
    members.sort_by_key(|member| member.id);
    write_snap_dir(source, &members, data_dir, monitor)?;
    write_wal(tail, &members, member_id, &data_dir.join(WAL_DIR))?;
    let db = data_dir.join(DB_FILE);
    monitor.step("replay", 0);
    run_etcd_until(etcd, data_dir, &|| has_end_marker(&db, member_id))?;

    // Every rewrite clears NOSPACE alarms, which removes the end marker.
    let file = RegularFile::open(&db)?;
    let info = read_database_info(&file, &db)?;
    let rewritten = rewrite_pages(&db, &file, &info, &NewClusterOptions::default())?;
    let file = std::fs::OpenOptions::new().write(true).open(&db);
    let file = file.map_err(RestoreError::io("open", &db))?;
    write_rewritten_pages(&file, &db, &rewritten)?;
    Ok(db)
}

fn write_snap_dir(
    source: &RestoreSource,
    members: &[NewClusterMember],
    data_dir: &Path,
    monitor: &dyn ProgressMonitor,
) -> Result<(), RestoreError> {
    let (dir, db) = (data_dir.join(SNAP_DIR), data_dir.join(DB_FILE));
    durable_file::create_dir_all(&dir).map_err(RestoreError::io("create", &dir))?;
    let copied = clone_or_copy(source, &db, monitor)?;
    let copy = RegularFile::open(&db)?;
    let bolt = BoltFile::open(&copy).map_err(RestoreError::corrupt_in(&source.path))?;
    let mut rewrite = BoltRewrite::new(&bolt).map_err(RestoreError::corrupt_in(&source.path))?;
    let rewritten = prepare_replay(&mut rewrite, members).and_then(|()| rewrite.finish());
    let rewritten = rewritten.map_err(RestoreError::corrupt_in(&source.path))?;
    write_rewritten_pages(&copied.file, &db, &rewritten)?;
    let (name, bytes) = snapshot_file(members);
    let path = dir.join(name);
    durable_file::write(&path, &bytes).map_err(RestoreError::io("write", &path))
}

fn write_wal(
    tail: &WalTail<'_, '_>,
    members: &[NewClusterMember],
    member_id: u64,
    dir: &Path,
) -> Result<(), RestoreError> {
    let path = dir.join(WalWriter::FILE_NAME);
    let created = durable_file::create_dir_all(dir).and_then(|()| durable_file::create(&path));
    let mut file = created.map_err(RestoreError::io("create", &path))?;
    let mut wal = WalWriter::begin(members, member_id, cluster_id(members));
    let mut written = Ok(());
    let read = tail.for_each_entry(&mut |entry| {
        if written.is_ok() && changes_data(entry) {
            wal.request(entry.data);
            written = durable_file::append(&mut file, &wal.take());
        }
    });
    read.map_err(RestoreError::not_replayed)?;
    wal.request(&no_space_alarm_request(member_id));
    wal.commit();
    written
        .and_then(|()| durable_file::append(&mut file, &wal.take()))
        .map_err(RestoreError::io("write", &path))
}

/// Returns whether etcd has committed the last entry to its database. A read that races with a
/// commit can fail, and is retried by the caller.
fn has_end_marker(db: &Path, member_id: u64) -> bool {
    let read = || {
        let file = RegularFile::open(db).ok()?;
        let bolt = BoltFile::open(&file).ok()?;
        has_alarm(&BoltRewrite::new(&bolt).ok()?, member_id).ok()
    };
    read() == Some(true)
}

/// Runs etcd in its own network namespace, and kills it once `is_done` returns true.
fn run_etcd_until(
    etcd: &Path,
    data_dir: &Path,
    is_done: &dyn Fn() -> bool,
) -> Result<(), RestoreError> {
    let child = Command::new("unshare")
        .arg("--net")
        .arg(etcd)
        .args(["--name", REPLAY_MEMBER_NAME, "--data-dir"])
        .arg(data_dir)
        .args([
            "--listen-client-urls=http://0.0.0.0:2379",
            "--advertise-client-urls=http://127.0.0.1:2379",
            "--listen-peer-urls=http://0.0.0.0:2380",
            "--logger=zap",
            "--log-outputs=stderr",
            // Disable the quota. If the member hit it, the tail contains the alarm entry.
            "--quota-backend-bytes=-1",
        ])
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap_or_default())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| RestoreError::not_replayed(format!("cannot start unshare: {error}")))?;
    let mut child = KillOnDrop(child);
    let log = child.0.stderr.take().map(BufReader::new);
    let reader = std::thread::spawn(move || {
        let (mut cause, mut last) = (EtcdFatalLogScanner::default(), None);
        for line in log
            .into_iter()
            .flat_map(|log| log.split(b'\n'))
            .map_while(Result::ok)
        {
            let line = String::from_utf8_lossy(&line).into_owned();
            cause.read(&line);
            last = Some(line);
        }
        cause.finish().or(last)
    });
    let deadline = Instant::now() + REPLAY_TIMEOUT;
    while !is_done() {
        if let Ok(Some(status)) = child.0.try_wait() {
            let cause = reader.join().ok().flatten();
            let cause = cause.unwrap_or_else(|| status.to_string());
            return Err(RestoreError::not_replayed(format!("etcd exited: {cause}")));
        }
        if Instant::now() > deadline {
            let seconds = REPLAY_TIMEOUT.as_secs();
            return Err(RestoreError::not_replayed(format!(
                "etcd did not finish within {seconds}s"
            )));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
