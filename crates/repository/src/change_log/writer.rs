//! Writes new segments.

use super::error::ChangeLogError;
use super::segment_files::{ChangeLog, KEY_INDEX_FILE, RECENT_KEY_INDEX_FILE};
use crate::change_log::disk_budget::LogBudget;
use crate::directory::lock_file;
use change_log::key_index::{KeyIndex, KeyIndexError, KeyIndexTable};
use change_log::{
    IncarnationId, IngestError, IngestStart, LogPosition, Segment, SegmentHeader, SegmentName,
    SegmentWriteOptions, SourceDatabase, build_key_index,
};
use disk::durable_file::{self, SYNC_INTERVAL_BYTES};
use disk::progress::SharedMonitor;
use disk::regular_file::RegularFile;
use disk::scratch_file;
use etcd_file::ReadAt;
use jiff::Timestamp;
use std::cell::Cell;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::rc::Rc;

pub const TEMP_PREFIX: &str = ".new-";
pub(super) const COMPRESSION_LEVEL: i32 = 3;

/// Exclusive write access to a change log, until it is dropped or the process exits.
pub struct ChangeLogWriter {
    pub(super) log: ChangeLog,
    pub(super) monitor: SharedMonitor,
    pub(super) budget: LogBudget,
    /// When the lock was acquired.
    pub(super) now: Timestamp,
    lock: File,
}

/// The cluster and time that a snapshot comes from.
#[derive(Debug, Clone, Copy)]
pub struct SnapshotClusterAndTime {
    pub cluster_id: u64,
    pub at: Timestamp,
}

/// Segments that are written but not yet published.
#[must_use]
#[derive(Debug, Default)]
pub struct StagedSegments {
    pub(super) files: Vec<(PathBuf, PathBuf)>,
    pub(super) summary: IngestSummary,
    /// The snapshot's revision, and where the log continues after it. `None` if the log is ahead of
    /// it.
    pub next: Option<(i64, IngestStart)>,
}

/// Returns a random hash key, so that object names cannot be chosen to collide.
fn random_hash_key() -> [u64; 2] {
    let random = RandomState::new();
    [random.hash_one(0u8), random.hash_one(1u8)]
}

/// A summary of the changes added to the log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IngestSummary {
    pub records: u64,
    /// The revisions between which changes are missing.
    pub gap: Option<(i64, i64)>,
    /// Whether the changes start a new incarnation.
    pub is_new_incarnation: bool,
}

impl IngestSummary {
    /// Describes `records` that were written from `start`, when `newest` was the newest segment.
    pub(super) fn new(
        newest: Option<&(SegmentName, SegmentHeader)>,
        start: &IngestStart,
        records: u64,
    ) -> Self {
        let newest = newest.map(|(name, _)| name);
        let gap =
            newest.filter(|name| name.incarnation == start.incarnation && name.to < start.after);
        IngestSummary {
            records,
            gap: gap.map(|name| (name.to.main(), start.after.main())),
            is_new_incarnation: newest.is_some_and(|name| name.incarnation != start.incarnation),
        }
    }

    pub fn add(&mut self, later: &IngestSummary) {
        self.records += later.records;
        self.gap = self.gap.or(later.gap);
        self.is_new_incarnation |= later.is_new_incarnation;
    }
}

/// A byte budget shared by new files.
pub(super) struct WriteAllowance {
    max_bytes: u64,
    left_bytes: Cell<u64>,
    is_exceeded: Cell<bool>,
}

impl WriteAllowance {
    pub(super) fn new(bytes: u64) -> Rc<Self> {
        Rc::new(WriteAllowance {
            max_bytes: bytes,
            left_bytes: Cell::new(bytes),
            is_exceeded: Cell::new(false),
        })
    }
}

/// A new file that reports progress and fails when it exceeds its allowance.
pub(super) struct BudgetedFile {
    file: File,
    unsynced_bytes: u64,
    allowance: Rc<WriteAllowance>,
    monitor: SharedMonitor,
}

impl Write for BudgetedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = bytes.len() as u64;
        let Some(left) = self.allowance.left_bytes.get().checked_sub(len) else {
            self.allowance.is_exceeded.set(true);
            return Err(io::ErrorKind::QuotaExceeded.into());
        };
        self.allowance.left_bytes.set(left);
        durable_file::append(&mut self.file, bytes)?;
        self.unsynced_bytes += len;
        if self.unsynced_bytes >= SYNC_INTERVAL_BYTES {
            durable_file::sync_data(&self.file)?;
            self.unsynced_bytes = 0;
        }
        if self.monitor.advance(len).is_break() {
            return Err(io::Error::other("stopped"));
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl ChangeLog {
    /// Locks the log for writing, creating its directory and removing crash leftovers as needed.
    pub fn writer(
        &self,
        reserve_bytes: Option<u64>,
        now: Timestamp,
        monitor: SharedMonitor,
    ) -> Result<ChangeLogWriter, ChangeLogError> {
        let dir = self.dir();
        durable_file::create_dir_all(dir).map_err(ChangeLogError::io("create", dir))?;
        let lock = self.lock()?;
        let writer = ChangeLogWriter {
            log: self.clone(),
            monitor,
            budget: LogBudget::load(self, reserve_bytes, now)?,
            now,
            lock,
        };
        writer.sweep()?;
        self.remove_abandoned_answers();
        Ok(writer)
    }
}

impl ChangeLogWriter {
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.log.dir().join(name)
    }

    /// Removes temporary files left by a crash.
    fn sweep(&self) -> Result<(), ChangeLogError> {
        let dir = self.log.dir();
        let entries = std::fs::read_dir(dir).map_err(ChangeLogError::io("list", dir))?;
        for entry in entries.flatten() {
            let name = entry.file_name();
            if name.as_encoded_bytes().starts_with(TEMP_PREFIX.as_bytes())
                && !lock_file::is_locked(&entry.path()).unwrap_or(false)
            {
                self.remove(&entry.path())?;
            }
        }
        Ok(())
    }

    pub(super) fn remove(&self, path: &Path) -> Result<(), ChangeLogError> {
        durable_file::remove_file_if_exists(path).map_err(ChangeLogError::io("remove", path))
    }

    /// Creates a temporary file to be renamed later.
    pub(super) fn create(
        &self,
        name: &str,
        allowance: &Rc<WriteAllowance>,
    ) -> io::Result<(PathBuf, BudgetedFile)> {
        let path = self.path(&format!("{TEMP_PREFIX}{name}"));
        let file = BudgetedFile {
            file: durable_file::create(&path)?,
            unsynced_bytes: 0,
            allowance: allowance.clone(),
            monitor: self.monitor.clone(),
        };
        Ok((path, file))
    }

    /// Releases the log's lock while `fill` writes a temporary file, so that new changes need not
    /// wait. The file's own lock keeps other writers from removing it as a leftover.
    pub(super) fn fill_unlocked<T>(
        &self,
        file: &mut BudgetedFile,
        fill: impl FnOnce(&mut BudgetedFile) -> T,
    ) -> io::Result<T> {
        file.file.lock()?;
        self.lock.unlock()?;
        let filled = fill(file);
        self.lock.lock()?;
        Ok(filled)
    }

    /// Returns the newest readable segment. The database may still have the changes of skipped
    /// ones.
    pub(super) fn newest(&self) -> Result<Option<(SegmentName, SegmentHeader)>, ChangeLogError> {
        for entry in self.log.list_segments()?.into_iter().rev() {
            if let Some(segment) = self.open(&entry.name)? {
                return Ok(Some((entry.name, segment.head().clone())));
            }
        }
        Ok(None)
    }

    /// Builds the key index in one pass over a snapshot.
    fn rebuild_key_index(
        &self,
        database: &SourceDatabase<'_>,
        incarnation: IncarnationId,
        up_to: LogPosition,
    ) -> Result<KeyIndex<'static>, ChangeLogError> {
        let allowance = WriteAllowance::new(self.budget.for_key_index_bytes(&self.log)?);
        let failed = || ChangeLogError::io("write", &self.path(KEY_INDEX_FILE));
        let (path, file) = self.create(KEY_INDEX_FILE, &allowance).map_err(failed())?;
        let mut file = BufWriter::with_capacity(1 << 16, file);
        let built = build_key_index(
            database,
            incarnation,
            up_to,
            random_hash_key(),
            &|| scratch_file::create_with_fallback_dir(self.log.dir()),
            &mut |bytes| self.monitor.advance(bytes),
            &mut file,
        );
        // No existing index is read during a rebuild, so key index errors are I/O errors.
        let built = built.map_err(|error| match error {
            IngestError::KeyIndex(KeyIndexError::Read(error) | KeyIndexError::Write(error)) => {
                failed()(error)
            }
            error => error.into(),
        });
        let written = built.and_then(|()| file.flush().map_err(failed()));
        written.map_err(|error| self.classify_error(error, &allowance))?;
        self.persist(&path, KEY_INDEX_FILE).map_err(failed())?;
        self.remove(&self.path(RECENT_KEY_INDEX_FILE))?;
        let key_index = RegularFile::open(&self.path(KEY_INDEX_FILE))
            .map_err(|error| KeyIndexError::from(io::Error::other(error)))
            .and_then(|file| KeyIndex::open(KeyIndexTable::open(Box::new(file))?, None));
        Ok(key_index.map_err(IngestError::from)?)
    }

    /// Durably renames a temporary file to `name`.
    pub(super) fn persist(&self, new: &Path, name: &str) -> io::Result<()> {
        durable_file::sync(&File::open(new)?)?;
        durable_file::rename(new, &self.path(name))?;
        durable_file::sync_dir(self.log.dir())
    }

    /// Writes a database's new changes to segments that take effect once published. On failure the
    /// log is unchanged, except that unreadable files may have been quarantined.
    pub fn stage(
        &self,
        database: &dyn ReadAt,
        origin: &SnapshotClusterAndTime,
    ) -> Result<StagedSegments, ChangeLogError> {
        match self.stage_once(database, origin) {
            Err(ChangeLogError::Database(IngestError::KeyIndex(_))) => {
                self.remove_key_index()?;
                self.stage_once(database, origin)
            }
            staged => staged,
        }
    }

    /// Removes an unreadable key index. The next snapshot rebuilds it.
    pub(super) fn remove_key_index(&self) -> Result<(), ChangeLogError> {
        self.remove(&self.path(KEY_INDEX_FILE))?;
        self.remove(&self.path(RECENT_KEY_INDEX_FILE))?;
        self.sweep()
    }

    /// Returns the key prefixes that the segment after `newest` omits.
    pub(super) fn excluded_prefixes(
        &self,
        newest: Option<&(SegmentName, SegmentHeader)>,
    ) -> Vec<String> {
        let previous = newest.map(|(_, head)| &head.left_out);
        let prefixes = self.log.excluded.as_ref().or(previous);
        prefixes.cloned().unwrap_or_default()
    }

    fn stage_once(
        &self,
        database: &dyn ReadAt,
        origin: &SnapshotClusterAndTime,
    ) -> Result<StagedSegments, ChangeLogError> {
        let newest = self.newest()?;
        let database = SourceDatabase::open(database)?;
        if self.already_covers(&database, origin, newest.as_ref())? {
            return Ok(StagedSegments::default());
        }
        let start = IngestStart::for_database(&database, origin.cluster_id, newest.as_ref())?;
        // Errors in opening the key index are ignored, because it can be rebuilt.
        let stored = self.log.key_index();
        let mut key_index = match stored.filter(|key_index| start.can_use_index(key_index)) {
            Some(key_index) => key_index,
            None => self.rebuild_key_index(&database, start.incarnation, start.after)?,
        };
        let stored_up_to = key_index.up_to();
        let allowance = WriteAllowance::new(self.budget.for_new_bytes(&self.log)?);
        let mut new = Vec::new();
        let mut create = || {
            let (path, file) = self.create(&new.len().to_string(), &allowance)?;
            new.push(path);
            Ok(file)
        };
        let heads = start.ingest(
            (&database, origin.at),
            &mut key_index,
            SegmentWriteOptions {
                excluded: &self.excluded_prefixes(newest.as_ref()),
                level: COMPRESSION_LEVEL,
            },
            &|| scratch_file::create_with_fallback_dir(self.log.dir()),
            &mut |bytes| self.monitor.advance(bytes),
            &mut create,
        );
        let heads = heads.map_err(|error| self.classify_error(error.into(), &allowance));
        let heads = heads.inspect_err(|_| self.discard(&new))?;
        let revision = database.revision()?;
        let (summary, next) = match heads.last().and_then(|head| Some((head.name()?, head))) {
            Some((name, head)) => {
                let records = heads.iter().map(|head| head.records).sum();
                let summary = IngestSummary::new(newest.as_ref(), &start, records);
                (summary, IngestStart::after_segment(&name, head))
            }
            // A gap or a new cluster is reported with the next change.
            None => (
                IngestSummary::default(),
                start.unchanged_at(revision, origin.at),
            ),
        };
        let mut files: Vec<_> = heads
            .iter()
            .filter_map(SegmentHeader::name)
            .zip(new)
            .map(|(name, path)| (path, self.path(&name.to_string())))
            .collect();
        if key_index.up_to() != stored_up_to {
            files.push(self.write_key_index(&key_index)?);
        }
        let next = Some((revision, next));
        Ok(StagedSegments {
            files,
            summary,
            next,
        })
    }

    /// Returns whether the log already covers this database, as when it advanced while the backup
    /// was still running.
    fn already_covers(
        &self,
        database: &SourceDatabase<'_>,
        origin: &SnapshotClusterAndTime,
        newest: Option<&(SegmentName, SegmentHeader)>,
    ) -> Result<bool, ChangeLogError> {
        let revision = database.revision()?;
        let Some((newest, _)) = newest.filter(|(newest, _)| {
            newest.incarnation.cluster_id == origin.cluster_id && revision < newest.to.main()
        }) else {
            return Ok(false);
        };
        let stored = self.log.list_segments()?;
        let in_incarnation = || {
            let names = stored.iter().map(|entry| &entry.name);
            names.filter(|name| name.incarnation == newest.incarnation)
        };
        let Some(covering) = in_incarnation().find(|name| name.to.main() >= revision) else {
            return Ok(false);
        };
        let earlier = in_incarnation().take_while(|name| name.to.main() < revision);
        let before = earlier.last();
        if covering.after >= LogPosition::end_of(revision) {
            // There is nothing to compare. In a gap, newer databases will show whether the log
            // continues. Before the log's start, the database is from another incarnation only if
            // it is newer than the log; otherwise it predates the removal of the oldest changes.
            return Ok(before.is_some() || origin.at < newest.until);
        }
        let before = before.map(|name| self.open(name)).transpose()?.flatten();
        // A segment that was just quarantined counts as a gap.
        let Some(segment) = self.open(covering)? else {
            return Ok(true);
        };
        match database.is_earlier_state(before.as_ref().map(Segment::head), &segment) {
            Err(IngestError::Segment(problem)) => self.quarantine(covering, problem).map(|()| true),
            is_earlier => Ok(is_earlier?),
        }
    }

    pub(super) fn discard(&self, files: &[PathBuf]) {
        for path in files {
            // The next writer removes any leftovers.
            let _ = self.remove(path);
        }
    }

    /// Replaces a write error with its cause, if the allowance ran out or a stop was requested.
    pub(super) fn classify_error(
        &self,
        error: ChangeLogError,
        allowance: &WriteAllowance,
    ) -> ChangeLogError {
        if allowance.is_exceeded.get() {
            let max_bytes = allowance.max_bytes;
            ChangeLogError::OverBudget { max_bytes }
        } else if self.monitor.advance(0).is_break() {
            ChangeLogError::Stopped
        } else {
            error
        }
    }

    /// Writes the recent part of the key index, or all of it if that part has grown too long.
    pub(super) fn write_key_index(
        &self,
        key_index: &KeyIndex<'_>,
    ) -> Result<(PathBuf, PathBuf), ChangeLogError> {
        let name = if key_index.needs_rewrite() {
            KEY_INDEX_FILE
        } else {
            RECENT_KEY_INDEX_FILE
        };
        let allowance = WriteAllowance::new(self.budget.for_key_index_bytes(&self.log)?);
        let failed = || ChangeLogError::io("write", &self.path(name));
        let (path, file) = self.create(name, &allowance).map_err(failed())?;
        let mut file = BufWriter::with_capacity(1 << 16, file);
        let written = if key_index.needs_rewrite() {
            key_index.write_all(&mut file).map_err(|error| match error {
                KeyIndexError::Write(error) => failed()(error),
                error => IngestError::from(error).into(),
            })
        } else {
            key_index.write_recent(&mut file).map_err(failed())
        };
        let written = written.and_then(|()| file.flush().map_err(failed()));
        written.map_err(|error| self.classify_error(error, &allowance))?;
        Ok((path, self.path(name)))
    }

    /// Adds staged segments to the log. After a failure, some of them may be published, and the
    /// next write continues after those.
    pub fn publish(&self, staged: StagedSegments) -> Result<IngestSummary, ChangeLogError> {
        let dir = self.log.dir();
        for (new, _) in &staged.files {
            let synced = File::open(new).and_then(|file| durable_file::sync(&file));
            synced.map_err(ChangeLogError::io("write", new))?;
        }
        // The key index comes last, because it must never be ahead of the log.
        for (new, target) in &staged.files {
            durable_file::rename(new, target).map_err(ChangeLogError::io("rename", new))?;
            durable_file::sync_dir(dir).map_err(ChangeLogError::io("sync", dir))?;
        }
        self.budget.save(&self.log);
        Ok(staged.summary)
    }
}
