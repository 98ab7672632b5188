//! Compares the keys of two sources to show what a restore would change.

use crate::data_dir_lock::{DB_FILE, SNAP_DIR, is_locked};
use crate::database_facts::read_facts;
use crate::error::RestoreError;
use crate::source::Source;
use crate::wal_files::{LogFiles, LogSummary, WAL_DIR};
use disk::progress::Monitor;
use disk::regular_file::LocalFile;
use disk::scratch_file;
use etcd_file::ReadAt;
use etcd_file::bolt::{Bolt, Rewrite};
use etcd_file::keyspace::{
    Change, ChangeType, Fingerprints, KeyState, KeyspaceError, LiveKeys, Replayed, SortedKeys,
    compare, read, replay,
};
use kubernetes_objects::{Object, label_of, object_of};
use serde::Serialize;
use std::path::{Path, PathBuf};
use text::hex::hex;

/// One of the two sources in a comparison.
#[derive(Debug, Clone, Serialize)]
pub struct Side {
    /// The file, or the data directory.
    pub path: PathBuf,
    /// The revision of its last change.
    pub revision: i64,
    /// `None` if the source has no WAL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<LogPart>,
}

/// The WAL entries that were replayed on top of a data directory's database.
#[derive(Debug, Clone, Serialize)]
pub struct LogPart {
    /// Number of entries that were applied.
    pub entries: u64,
    /// How many of them, at the end, are not known to be committed.
    pub maybe_uncommitted_entries: u64,
    pub left_out_entries: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left_out_because: Option<String>,
}

/// A key that a restore changes. Scripts depend on its JSON.
#[derive(Debug, Clone, Serialize)]
pub struct ChangedKey {
    pub change: ChangeType,
    /// The key, converted lossily to UTF-8.
    pub key: String,
    /// The bytes of the key, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_hex: Option<String>,
    /// The Kubernetes object stored at the key, if any.
    #[serde(flatten)]
    pub object: Option<Object>,
    /// The state before the restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<KeyRecord>,
    /// The state after the restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<KeyRecord>,
}

/// The newest record of a key.
#[derive(Debug, Clone, Serialize)]
pub struct KeyRecord {
    pub mod_revision: i64,
    pub value_bytes: u64,
}

impl ChangedKey {
    fn of(change: &Change, fingerprints: &Fingerprints) -> Self {
        let record = |state: &KeyState| KeyRecord {
            mod_revision: state.mod_revision.main,
            value_bytes: state.value_bytes,
        };
        let (change, state, from, to) = match change {
            Change::Vanishes(state) => (ChangeType::Vanishes, state, Some(record(state)), None),
            Change::Returns(state) => (ChangeType::Returns, state, None, Some(record(state))),
            Change::Differs { from, to } => (
                ChangeType::Differs,
                to,
                Some(record(from)),
                Some(record(to)),
            ),
        };
        let label = fingerprints.label(state);
        ChangedKey {
            change,
            key: String::from_utf8_lossy(&state.key).into_owned(),
            key_hex: std::str::from_utf8(&state.key)
                .is_err()
                .then(|| hex(&state.key)),
            object: label.and_then(|kind| object_of(&state.key, kind)),
            from,
            to,
        }
    }
}

/// The keys of two sources, loaded for comparison.
pub struct Difference {
    /// The source before the restore.
    pub from: Side,
    /// The source after the restore.
    pub to: Side,
    keys: [(SortedKeys, Replayed); 2],
    fingerprints: Fingerprints,
}

impl Difference {
    /// Reads the keys of both sources. Each is a backup, a snapshot, a database, or the data
    /// directory of a stopped member. `wal_dir` locates a WAL outside the data directory.
    pub fn read(
        from: &Path,
        to: &Path,
        wal_dir: Option<&Path>,
        monitor: &dyn Monitor,
    ) -> Result<Self, RestoreError> {
        let mut fingerprints = Fingerprints::new(label_of);
        if wal_dir.is_some() && ![from, to].iter().any(|path| path.join(DB_FILE).exists()) {
            return Err(RestoreError::Unreadable {
                path: from.into(),
                problem: "--wal-dir can only be used when one of the two paths is a data directory"
                    .into(),
            });
        }
        let one = read_side(from, wal_dir, "old keys", &mut fingerprints, monitor)?;
        // `wal_dir` applies only to the first data directory.
        let wal_dir = wal_dir.filter(|_| one.0.log.is_none());
        let other = read_side(to, wal_dir, "new keys", &mut fingerprints, monitor)?;
        Ok(Difference {
            from: one.0,
            to: other.0,
            keys: [one.1, other.1],
            fingerprints,
        })
    }

    /// Calls `on_change` for each changed key, in key order. Returns the number of unchanged keys.
    pub fn each(
        &self,
        on_change: &mut dyn FnMut(ChangedKey),
        monitor: &dyn Monitor,
    ) -> Result<u64, RestoreError> {
        let [one, other] = &self.keys;
        let mut from = LiveKeys::of(&one.0, &one.1);
        let mut to = LiveKeys::of(&other.0, &other.1);
        monitor.step("compare", 0);
        let mut show = |change| on_change(ChangedKey::of(&change, &self.fingerprints));
        compare(&mut from, &mut to, &mut show, &mut |_| monitor.advance(0))
            .map_err(|failure| failed(&self.from.path, failure.into()))
    }
}

type Keys = (SortedKeys, Replayed);

fn read_side(
    path: &Path,
    wal_dir: Option<&Path>,
    step: &'static str,
    fingerprints: &mut Fingerprints,
    monitor: &dyn Monitor,
) -> Result<(Side, Keys), RestoreError> {
    let db = path.join(DB_FILE);
    if db.symlink_metadata().is_err() {
        if let (true, Some(above)) = (path.join("snap/db").exists(), path.parent()) {
            return Err(RestoreError::Unreadable {
                path: path.into(),
                problem: format!(
                    "this path is inside a data directory; specify {} instead",
                    above.display()
                ),
            });
        }
        let source = Source::open(path)?;
        let keys = read_keys(&source.data(), &source.path, step, fingerprints, monitor)?;
        let facts = read_facts(&source.data(), &source.path)?;
        let side = Side {
            path: source.path,
            revision: facts.current_revision,
            log: None,
        };
        return Ok((side, (keys, Replayed::default())));
    }
    if is_locked(path) {
        return Err(RestoreError::EtcdRuns { path: path.into() });
    }
    let wal_dir = wal_dir.map_or_else(|| path.join(WAL_DIR), Path::to_path_buf);
    let log = LogFiles::open(&wal_dir)?;
    let summary = log.summary();
    let summary = summary.map_err(|error| without_log(path, &db, error.to_string()))?;
    let db = database_of(path, db, &summary)?;
    let file = LocalFile::open(&db)?;
    belongs_to(&summary, &file, &db, path)?;
    let keys = read_keys(&file, &db, step, fingerprints, monitor)?;
    let replayed = replay(
        &file,
        &keys,
        &log.segments(),
        fingerprints,
        &scratch_file::create,
    )
    .map_err(|error| match failed(path, error) {
        RestoreError::Unreadable { problem, .. } => without_log(path, &db, problem),
        error => error,
    })?;
    let stopped = replayed.stopped.as_ref();
    let side = Side {
        path: path.into(),
        revision: replayed.revision,
        log: Some(LogPart {
            entries: replayed.entries,
            maybe_uncommitted_entries: replayed.maybe_uncommitted,
            left_out_entries: stopped.map_or(0, |stopped| stopped.entries),
            left_out_because: stopped.map(|stopped| stopped.reason.clone()),
        }),
    };
    Ok((side, (keys, replayed)))
}

/// Returns the database that the member would start from. After a crash, that can be one received
/// from the leader but not yet moved into place (etcd-io/etcd: `server/storage/backend.go`).
fn database_of(data_dir: &Path, db: PathBuf, log: &LogSummary) -> Result<PathBuf, RestoreError> {
    let reflected = read_facts(&LocalFile::open(&db)?, &db)?.consistent_index;
    match log.snapshot {
        Some(index) if index > reflected.unwrap_or_default() => {
            let received = data_dir.join(format!("{SNAP_DIR}/{index:016x}.snap.db"));
            match received.symlink_metadata() {
                Ok(_) => Ok(received),
                Err(_) => Err(without_log(
                    data_dir,
                    &db,
                    format!(
                        "the WAL entries after index {index} depend on a snapshot received \
                         from the leader, but {} does not exist",
                        received.display()
                    ),
                )),
            }
        }
        _ => Ok(db),
    }
}

/// Checks that the WAL's member is a current or removed member in the database, if it lists any.
fn belongs_to(
    log: &LogSummary,
    file: &LocalFile,
    db: &Path,
    data_dir: &Path,
) -> Result<(), RestoreError> {
    let damaged = |error: &dyn ToString| RestoreError::damaged(db, error.to_string());
    let bolt = Bolt::open(file).map_err(|error| damaged(&error))?;
    let rewrite = Rewrite::of(&bolt).map_err(|error| damaged(&error))?;
    let mut members = rewrite.read(b"members").map_err(|error| damaged(&error))?;
    let removed = rewrite.read(b"members_removed");
    members.extend(removed.map_err(|error| damaged(&error))?);
    let Some(id) = log.member_id.filter(|_| !members.is_empty()) else {
        return Ok(());
    };
    if members.contains_key(format!("{id:x}").as_bytes()) {
        Ok(())
    } else {
        Err(without_log(
            data_dir,
            db,
            format!(
                "the WAL does not match the database: it was written by member {id:x}, which is \
                 not listed in {}",
                db.display()
            ),
        ))
    }
}

fn without_log(path: &Path, db: &Path, problem: String) -> RestoreError {
    RestoreError::Unreadable {
        path: path.into(),
        problem: format!(
            "{problem}; to compare without the WAL, specify {}",
            db.display()
        ),
    }
}

fn read_keys(
    data: &dyn ReadAt,
    path: &Path,
    step: &'static str,
    fingerprints: &mut Fingerprints,
    monitor: &dyn Monitor,
) -> Result<SortedKeys, RestoreError> {
    let bytes = data.size_bytes().map_err(RestoreError::io("read", path))?;
    monitor.step(step, bytes);
    let mut progress = |bytes| monitor.advance(bytes);
    read(data, fingerprints, &scratch_file::create, &mut progress)
        .map_err(|error| failed(path, error))
}

fn failed(path: &Path, error: KeyspaceError) -> RestoreError {
    match error.failure() {
        Ok(failure) => RestoreError::failed(path, failure),
        Err(error) => RestoreError::Unreadable {
            path: path.into(),
            problem: error.to_string(),
        },
    }
}
