//! Compares the keys of two sources to show what a restore would change, as a summary or as JSON.

use crate::error::RestoreError;
use crate::rewrite_database::read_database_info;
use crate::source::RestoreSource;
use crate::stopped_member_state::{DB_FILE, SNAP_DIR, is_locked, resolve_wal_dir};
use crate::wal_files::{WalSegmentFiles, WalSummary};
use disk::progress::ProgressMonitor;
use disk::regular_file::RegularFile;
use disk::scratch_file;
use etcd_file::ReadAt;
use etcd_file::bolt::{BoltFile, BoltRewrite};
use etcd_file::keyspace::{
    KeyDifference, KeyDifferenceKind, KeyMetadata, KeyspaceError, LiveKeys, SortedKeys,
    ValueFingerprinter, WalReplayOutcome, compare, read, replay,
};
use kubernetes_objects::{ObjectIdentity, kind_label, parse_object_key};
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use text::display::hex;
use text::escape::{json_line, one_line};

/// Maximum number of keys in the table. The JSON output has all of them.
const MAX_ROWS: usize = 50;
/// Maximum number of summary rows. Further groups share one row.
const MAX_GROUPS: usize = 1000;
/// Kinds that change constantly. They are counted but not listed in the table.
const COUNTED_ONLY: [&str; 2] = ["Event", "Lease"];

/// One of the two sources in a comparison.
#[derive(Debug, Clone, Default, Serialize)]
pub struct DiffSide {
    /// The file, or the data directory.
    pub path: PathBuf,
    /// The revision of its last change.
    pub revision: i64,
    /// `None` if the source has no WAL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<WalReplaySummary>,
}

/// The WAL entries that were replayed on top of a data directory's database.
#[derive(Debug, Clone, Serialize)]
pub struct WalReplaySummary {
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
    pub change: KeyDifferenceKind,
    /// The key, converted lossily to UTF-8.
    pub key: String,
    /// The bytes of the key, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_hex: Option<String>,
    /// The Kubernetes object stored at the key, if any.
    #[serde(flatten)]
    pub object: Option<ObjectIdentity>,
    /// The state before the restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<DiffKeyState>,
    /// The state after the restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<DiffKeyState>,
}

/// The newest record of a key.
#[derive(Debug, Clone, Serialize)]
pub struct DiffKeyState {
    pub mod_revision: i64,
    pub value_bytes: u64,
}

impl ChangedKey {
    fn from_change(change: &KeyDifference, fingerprints: &ValueFingerprinter) -> Self {
        let record = |state: &KeyMetadata| DiffKeyState {
            mod_revision: state.mod_revision.main,
            value_bytes: state.value_bytes,
        };
        let (change, state, from, to) = match change {
            KeyDifference::Vanishes(old) => (KeyDifferenceKind::Vanishes, old, Some(old), None),
            KeyDifference::Returns(new) => (KeyDifferenceKind::Returns, new, None, Some(new)),
            KeyDifference::Differs { from, to } => {
                (KeyDifferenceKind::Differs, to, Some(from), Some(to))
            }
        };
        let label = fingerprints.label(state);
        ChangedKey {
            change,
            key: String::from_utf8_lossy(&state.key).into_owned(),
            key_hex: std::str::from_utf8(&state.key)
                .is_err()
                .then(|| hex(&state.key)),
            object: label.and_then(|kind| parse_object_key(&state.key, kind)),
            from: from.map(record),
            to: to.map(record),
        }
    }
}

/// The keys of two sources, loaded for comparison.
pub struct KeyspaceDiff {
    /// The source before the restore.
    pub from: DiffSide,
    /// The source after the restore.
    pub to: DiffSide,
    keys: [(SortedKeys, WalReplayOutcome); 2],
    fingerprints: ValueFingerprinter,
}

impl KeyspaceDiff {
    /// Reads the keys of both sources. Each is a backup, a snapshot, a database, or the data
    /// directory of a stopped member. `wal_dir` locates a WAL outside the data directory.
    pub fn read(
        from: &Path,
        to: &Path,
        wal_dir: Option<&Path>,
        monitor: &dyn ProgressMonitor,
    ) -> Result<Self, RestoreError> {
        let mut fingerprints = ValueFingerprinter::new(kind_label);
        if wal_dir.is_some() && ![from, to].iter().any(|path| path.join(DB_FILE).exists()) {
            let problem =
                "--wal-dir can only be used when one of the two paths is a data directory";
            return Err(unreadable(from, problem));
        }
        let before = read_side(from, wal_dir, "old keys", &mut fingerprints, monitor)?;
        // `wal_dir` applies only to the first data directory.
        let wal_dir = wal_dir.filter(|_| before.0.log.is_none());
        let after = read_side(to, wal_dir, "new keys", &mut fingerprints, monitor)?;
        Ok(KeyspaceDiff {
            from: before.0,
            to: after.0,
            keys: [before.1, after.1],
            fingerprints,
        })
    }

    /// Calls `on_change` for each changed key, in key order. Returns the number of unchanged keys.
    pub fn for_each_change(
        &self,
        on_change: &mut dyn FnMut(ChangedKey),
        monitor: &dyn ProgressMonitor,
    ) -> Result<u64, RestoreError> {
        let [before, after] = &self.keys;
        let mut from = LiveKeys::new(&before.0, &before.1);
        let mut to = LiveKeys::new(&after.0, &after.1);
        monitor.step("compare", 0);
        let mut emit = |change| on_change(ChangedKey::from_change(&change, &self.fingerprints));
        compare(&mut from, &mut to, &mut emit, &mut |_| monitor.advance(0))
            .map_err(|failure| keyspace_error(&self.from.path, failure.into()))
    }
}

type Keys = (SortedKeys, WalReplayOutcome);

fn read_side(
    path: &Path,
    wal_dir: Option<&Path>,
    step: &'static str,
    fingerprints: &mut ValueFingerprinter,
    monitor: &dyn ProgressMonitor,
) -> Result<(DiffSide, Keys), RestoreError> {
    let db = path.join(DB_FILE);
    if db.symlink_metadata().is_err() {
        if let (true, Some(parent)) = (path.join("snap/db").exists(), path.parent()) {
            let parent = parent.display();
            let problem = format!("this path is inside a data directory; specify {parent} instead");
            return Err(unreadable(path, problem));
        }
        let source = RestoreSource::open(path)?;
        let keys = read_keys(&source.data(), &source.path, step, fingerprints, monitor)?;
        let side = DiffSide {
            revision: source.facts()?.current_revision,
            path: source.path,
            log: None,
        };
        return Ok((side, (keys, WalReplayOutcome::default())));
    }
    if is_locked(path) {
        return Err(RestoreError::EtcdRunning { path: path.into() });
    }
    let wal_dir = resolve_wal_dir(path, wal_dir);
    let log = WalSegmentFiles::open(&wal_dir)?;
    let mut summary = WalSummary::default();
    log.summarize(&mut summary)
        .map_err(|error| unusable_wal_error(path, &db, error.to_string()))?;
    let db = effective_database(path, db, &summary)?;
    let file = RegularFile::open(&db)?;
    check_wal_matches_database(&summary, &file, &db, path)?;
    let keys = read_keys(&file, &db, step, fingerprints, monitor)?;
    let replayed = replay(
        &file,
        &keys,
        &log.segments(),
        fingerprints,
        &scratch_file::create,
    )
    .map_err(|error| match keyspace_error(path, error) {
        RestoreError::Unreadable { problem, .. } => unusable_wal_error(path, &db, problem),
        error => error,
    })?;
    let stopped = replayed.stopped.as_ref();
    let side = DiffSide {
        path: path.into(),
        revision: replayed.revision,
        log: Some(WalReplaySummary {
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
fn effective_database(
    data_dir: &Path,
    db: PathBuf,
    log: &WalSummary,
) -> Result<PathBuf, RestoreError> {
    let applied = read_database_info(&RegularFile::open(&db)?, &db)?.consistent_index;
    let Some(index) = log.snapshot.filter(|index| *index > applied.unwrap_or(0)) else {
        return Ok(db);
    };
    let received = data_dir.join(format!("{SNAP_DIR}/{index:016x}.snap.db"));
    if received.symlink_metadata().is_ok() {
        return Ok(received);
    }
    let problem = format!(
        "the WAL entries after index {index} depend on a snapshot received from the leader, but {} \
         does not exist",
        received.display()
    );
    Err(unusable_wal_error(data_dir, &db, problem))
}

/// Checks that the WAL's member is a current or removed member in the database, if it lists any.
fn check_wal_matches_database(
    log: &WalSummary,
    file: &RegularFile,
    db: &Path,
    data_dir: &Path,
) -> Result<(), RestoreError> {
    let bolt = BoltFile::open(file).map_err(RestoreError::corrupt_in(db))?;
    let rewrite = BoltRewrite::new(&bolt).map_err(RestoreError::corrupt_in(db))?;
    let bucket = |name: &[u8]| rewrite.read(name).map_err(RestoreError::corrupt_in(db));
    let mut members = bucket(b"members")?;
    members.extend(bucket(b"members_removed")?);
    let Some(id) = log.member_id.filter(|_| !members.is_empty()) else {
        return Ok(());
    };
    if members.contains_key(format!("{id:x}").as_bytes()) {
        return Ok(());
    }
    let problem = format!(
        "the WAL does not match the database: it was written by member {id:x}, which is not listed \
         in {}",
        db.display()
    );
    Err(unusable_wal_error(data_dir, db, problem))
}

fn unreadable(path: &Path, problem: impl ToString) -> RestoreError {
    let (path, problem) = (path.into(), problem.to_string());
    RestoreError::Unreadable { path, problem }
}

fn unusable_wal_error(path: &Path, db: &Path, problem: String) -> RestoreError {
    let db = db.display();
    let problem = format!("{problem}; to compare without the WAL, specify {db}");
    unreadable(path, problem)
}

fn read_keys(
    data: &dyn ReadAt,
    path: &Path,
    step: &'static str,
    fingerprints: &mut ValueFingerprinter,
    monitor: &dyn ProgressMonitor,
) -> Result<SortedKeys, RestoreError> {
    let bytes = data.size_bytes().map_err(RestoreError::io("read", path))?;
    monitor.step(step, bytes);
    let mut progress = |bytes| monitor.advance(bytes);
    read(data, fingerprints, &scratch_file::create, &mut progress)
        .map_err(|error| keyspace_error(path, error))
}

fn keyspace_error(path: &Path, error: KeyspaceError) -> RestoreError {
    match error.failure() {
        Ok(failure) => RestoreError::from_failure(path, failure),
        Err(error) => unreadable(path, error),
    }
}

/// The number of keys for each type of change.
#[derive(Debug, Default, Clone, Copy, Serialize)]
pub struct DiffTotals {
    /// Keys that exist only before the restore.
    pub vanish: u64,
    /// Keys that exist only after the restore.
    pub r#return: u64,
    pub differ: u64,
}

impl DiffTotals {
    fn count(&mut self, change: KeyDifferenceKind) {
        match change {
            KeyDifferenceKind::Vanishes => self.vanish += 1,
            KeyDifferenceKind::Returns => self.r#return += 1,
            KeyDifferenceKind::Differs => self.differ += 1,
        }
    }

    #[must_use]
    pub fn sum(self) -> u64 {
        self.vanish + self.r#return + self.differ
    }
}

#[derive(Debug, thiserror::Error)]
pub enum DiffWriteError {
    #[error(transparent)]
    Read(#[from] RestoreError),
    #[error(transparent)]
    Write(#[from] io::Error),
}

impl From<serde_json::Error> for DiffWriteError {
    fn from(error: serde_json::Error) -> Self {
        DiffWriteError::Write(error.into())
    }
}

/// Streams the changes as JSON, because there can be millions. A closed pipe is not an error.
pub fn write_diff_json(
    diff: &KeyspaceDiff,
    out: &mut dyn Write,
    monitor: &dyn ProgressMonitor,
) -> Result<(), DiffWriteError> {
    let mut out = io::BufWriter::new(out);
    let (from, to) = (json_line(&diff.from)?, json_line(&diff.to)?);
    let mut totals = DiffTotals::default();
    let mut written = write!(out, "{{\"from\":{from},\n\"to\":{to},\n\"changes\":[");
    let mut separator = "\n";
    let unchanged = diff.for_each_change(
        &mut |key| {
            totals.count(key.change);
            if written.is_ok() {
                written = json_line(&key)
                    .map_err(Into::into)
                    .and_then(|key| write!(out, "{separator}{key}"));
            }
            separator = ",\n";
        },
        monitor,
    )?;
    monitor.finish();
    let totals = json_line(&totals)?;
    let end = format!("\n],\n\"totals\":{totals},\n\"unchanged\":{unchanged}}}");
    let written = written.and_then(|()| writeln!(out, "{end}"));
    match written.and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

/// A bounded summary of a diff, for table output.
#[derive(Debug, Clone, Default)]
pub struct DiffSummary {
    /// The source before the restore.
    pub from: DiffSide,
    /// The source after the restore.
    pub to: DiffSide,
    pub unchanged: u64,
    /// Totals by kind and namespace.
    pub groups: BTreeMap<[String; 2], DiffTotals>,
    /// Totals of the groups beyond the row limit.
    pub others: DiffTotals,
    pub totals: DiffTotals,
    /// The first changes, excluding Events and Leases.
    pub changes: Vec<ChangedKey>,
    /// Number of changes that are not in `changes`.
    pub not_shown: u64,
}

impl DiffSummary {
    pub fn from_diff(
        diff: &KeyspaceDiff,
        monitor: &dyn ProgressMonitor,
    ) -> Result<Self, RestoreError> {
        let mut summary = DiffSummary {
            from: diff.from.clone(),
            to: diff.to.clone(),
            ..DiffSummary::default()
        };
        let mut add = |key: ChangedKey| {
            summary.totals.count(key.change);
            let object = key.object.as_ref();
            let namespace = object.and_then(|object| object.namespace.as_deref());
            let group = [display_kind(&key), namespace.unwrap_or_default()].map(one_line);
            if summary.groups.len() < MAX_GROUPS || summary.groups.contains_key(&group) {
                summary.groups.entry(group).or_default().count(key.change);
            } else {
                summary.others.count(key.change);
            }
            let is_shown = !COUNTED_ONLY.contains(&display_kind(&key));
            if is_shown && summary.changes.len() < MAX_ROWS {
                summary.changes.push(key);
            } else {
                summary.not_shown += 1;
            }
        };
        summary.unchanged = diff.for_each_change(&mut add, monitor)?;
        monitor.finish();
        Ok(summary)
    }
}

/// Returns the kind of the key's object, falling back to its resource.
#[must_use]
pub fn display_kind(key: &ChangedKey) -> &str {
    let object = key.object.as_ref();
    object.map_or("(not an object)", |object| {
        object.kind.as_ref().unwrap_or(&object.resource)
    })
}
