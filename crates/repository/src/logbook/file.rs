//! Reads and appends to a repository's logbook file, and folds finished days into summaries.
//!
//! Nothing depends on the logbook or fails because of it; a writer gets at most one warning.

use super::event::RestoreEvent;
use crate::directory::{Repository, RepositoryError, lock_file};
use crate::logbook::event::{LogbookEvent, Timestamped, encode_line};
use crate::logbook::format::{
    LogbookTail, TAIL_BYTES, daily_summaries, fold_days, parse_tail, utc_date,
};
use crate::logbook::resource_sizes::ResourceSizes;
use disk::regular_file::{FileOpenError, RegularFile};
use disk::{durable_file, run_without_runtime};
use etcd_file::ReadAt;
use jiff::Timestamp;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The file name in a repository, and in a downloaded backup.
pub const FILE: &str = ".logbook.jsonl";
const LOCK_FILE: &str = ".logbook.lock";
/// Larger than any valid logbook. Only the tail of a larger file is read.
const MAX_BYTES: u64 = 16 << 20;
/// Other writers hold the lock only briefly.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Whether this process has already reported a write failure, so that not every run does.
static IS_REPORTED: AtomicBool = AtomicBool::new(false);

/// The record of the last 13 months of events on this node.
#[derive(Debug, Clone)]
pub struct Logbook {
    path: PathBuf,
    lock: PathBuf,
}

/// Appends an event to the logbook in `root`, if that directory exists, waiting at most 30 s for
/// the disk. Returns a warning as [`Logbook::write_or_warn`] does.
#[must_use]
pub fn record_event(root: &Path, event: LogbookEvent) -> Option<String> {
    let root = root.to_path_buf();
    let write = move || {
        let repository = Repository::open_as_owner(&root).ok()?;
        Logbook::for_repository(&repository).write_or_warn(Timestamp::now(), |_| vec![event])
    };
    let written = run_without_runtime("writing the logbook", write);
    written.unwrap_or_else(|hang| Some(hang.to_string()))
}

impl Logbook {
    #[must_use]
    pub fn for_repository(repository: &Repository) -> Self {
        Logbook {
            path: repository.root().join(FILE),
            lock: repository.root().join(LOCK_FILE),
        }
    }

    /// Returns the raw lines, oldest first. A missing file counts as empty.
    pub fn read(&self) -> Result<Vec<u8>, RepositoryError> {
        self.read_tail_bytes(MAX_BYTES)
    }

    /// Returns the last restore that replaced the cluster, if the logbook is readable and has one.
    pub fn last_replacement(&self) -> Option<Timestamped<RestoreEvent>> {
        let days = super::format::daily_summaries(&self.read().ok()?, jiff::civil::Date::MAX);
        let lines = days.into_values().flat_map(|day| day.events);
        let mut restores = lines.filter_map(|line| {
            serde_json::from_value::<Timestamped<RestoreEvent>>(line.into()).ok()
        });
        restores.rfind(|restore| restore.what.replaces)
    }

    pub fn tail(&self, now: Timestamp) -> Result<LogbookTail, RepositoryError> {
        Ok(parse_tail(&self.read_tail_bytes(TAIL_BYTES)?, now))
    }

    /// Returns the resource sizes of recent days, oldest first.
    pub fn sizes(
        &self,
        now: Timestamp,
    ) -> Result<Vec<Timestamped<ResourceSizes>>, RepositoryError> {
        let days = daily_summaries(&self.read_tail_bytes(TAIL_BYTES)?, utc_date(now)).into_values();
        // Future timestamps come from a wrong clock.
        let sizes = days.filter_map(|day| day.sizes);
        Ok(sizes.filter(|sizes| sizes.at <= now).collect())
    }

    /// Appends the events that `events` derives from the logbook's tail. Returns a warning on
    /// failure, unless this process has already reported one.
    pub fn write_or_warn(
        &self,
        now: Timestamp,
        events: impl FnOnce(&LogbookTail) -> Vec<LogbookEvent>,
    ) -> Option<String> {
        let problem = self.write(now, events).err();
        let was_reported = IS_REPORTED.swap(problem.is_some(), Ordering::Relaxed);
        let problem = problem.filter(|_| !was_reported)?;
        Some(format!(
            "cannot write to the logbook: {problem}. Backups are not affected. Until this is \
             fixed, logbook reports and database growth forecasts will not include new events"
        ))
    }

    /// Like [`Logbook::write_or_warn`], but returns every error, including a failure to fold
    /// finished days.
    pub fn write(
        &self,
        now: Timestamp,
        events: impl FnOnce(&LogbookTail) -> Vec<LogbookEvent>,
    ) -> Result<(), RepositoryError> {
        let _lock = self.lock()?;
        let mut tail = self.tail(now)?;
        let mut fold = Ok(());
        if tail.must_fold {
            fold = self.fold(now);
            match &fold {
                Ok(()) => tail.is_torn = false,
                // Stop appending, or the file would fill the disk.
                Err(_) if self.bytes() > MAX_BYTES => return fold,
                Err(_) => {}
            }
        }
        let at = Timestamp::from_second(now.as_second()).unwrap_or(now);
        let events = events(&tail);
        if !events.is_empty() {
            let mut text = Vec::from_iter(tail.is_torn.then_some(b'\n'));
            for event in events {
                text.extend(encode_line(&Timestamped { at, what: event }));
            }
            self.append(&text)
                .map_err(RepositoryError::io("write", &self.path))?;
        }
        fold
    }

    fn append(&self, text: &[u8]) -> io::Result<()> {
        let is_new = !self.path.exists();
        let mut file = durable_file::open_to_append(&self.path)?;
        let before = file.metadata()?.len();
        if let Err(error) = durable_file::append(&mut file, text) {
            // Remove a partially written line. If that fails, readers skip it.
            let _ = durable_file::set_len(&file, before);
            return Err(error);
        }
        durable_file::sync(&file)?;
        match self.path.parent() {
            Some(parent) if is_new => durable_file::sync_dir(parent),
            _ => Ok(()),
        }
    }

    fn fold(&self, now: Timestamp) -> Result<(), RepositoryError> {
        let text = fold_days(&self.read()?, now);
        durable_file::replace(&self.path, &text).map_err(RepositoryError::io("write", &self.path))
    }

    fn bytes(&self) -> u64 {
        self.path.metadata().map_or(0, |file| file.len())
    }

    /// Reads the tail of the file, which may start mid-line.
    fn read_tail_bytes(&self, max_bytes: u64) -> Result<Vec<u8>, RepositoryError> {
        let failed = || RepositoryError::io("read", &self.path);
        let file = match RegularFile::open(&self.path) {
            Ok(file) => file,
            Err(FileOpenError::Open { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                return Ok(Vec::new());
            }
            Err(error) => return Err(failed()(io::Error::other(error))),
        };
        let bytes = file.size_bytes().min(max_bytes);
        let mut text = vec![0; usize::try_from(bytes).unwrap_or_default()];
        file.read_exact_at(&mut text, file.size_bytes() - bytes)
            .map_err(failed())?;
        Ok(text)
    }

    fn lock(&self) -> Result<File, RepositoryError> {
        let deadline = Instant::now() + LOCK_TIMEOUT;
        loop {
            if let Some(file) = lock_file::lock(&self.lock)? {
                return Ok(file);
            }
            if Instant::now() >= deadline {
                let busy = io::ErrorKind::ResourceBusy.into();
                return Err(RepositoryError::io("lock", &self.lock)(busy));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logbook::event::{BackupFailureEvent, VersionChangeEvent};
    use jiff::SignedDuration;
    use std::os::unix::fs::MetadataExt;

    fn failure(problem: &str) -> LogbookEvent {
        LogbookEvent::Failure(BackupFailureEvent {
            reason: "member".into(),
            problem: problem.into(),
        })
    }

    fn logbook() -> (tempfile::TempDir, Logbook) {
        let dir = tempfile::tempdir().unwrap();
        let logbook = Logbook::for_repository(&Repository::open(dir.path()).unwrap());
        (dir, logbook)
    }

    fn failures(logbook: &Logbook) -> u64 {
        let text = logbook.read().unwrap();
        let days = daily_summaries(&text, utc_date(Timestamp::UNIX_EPOCH));
        assert!(days.values().all(|day| day.damaged_lines == 0));
        days.values().map(|day| day.failures.count).sum()
    }

    #[test]
    fn concurrent_writers_lose_no_lines() {
        let (_dir, logbook) = logbook();
        let start: Timestamp = "2026-11-22T00:00:00Z".parse().unwrap();
        std::thread::scope(|scope| {
            for writer in 0..4 {
                let logbook = &logbook;
                scope.spawn(move || {
                    for run in 0..50 {
                        // Each writer has its own clock, so nearly every line ends a day.
                        let now = start + SignedDuration::from_hours(24 * (run + writer));
                        // The lock is not fair, so a writer can time out on a slow disk.
                        while let Err(error) = logbook.write(now, |_| vec![failure("x")]) {
                            let is_busy = matches!(
                                error,
                                RepositoryError::Io {
                                    operation: "lock",
                                    ..
                                }
                            );
                            assert!(is_busy, "{error}");
                        }
                    }
                });
            }
        });
        assert_eq!(failures(&logbook), 200);
    }

    #[test]
    fn append_after_torn_line_is_intact_and_private() {
        let (_dir, logbook) = logbook();
        let now = Timestamp::now();
        logbook.write(now, |_| vec![failure("x")]).unwrap();
        let mut text = logbook.read().unwrap();
        text.extend(b"{\"at\":\"2026-");
        std::fs::write(&logbook.path, &text).unwrap();
        logbook.write(now, |_| vec![failure("y")]).unwrap();
        let days = daily_summaries(&logbook.read().unwrap(), utc_date(now));
        let day = days.values().next().unwrap();
        assert_eq!((day.failures.count, day.damaged_lines), (2, 1));
        assert_eq!(logbook.path.metadata().unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn write_failure_is_reported_once() {
        let (_dir, logbook) = logbook();
        std::fs::create_dir(&logbook.path).unwrap();
        let note = || logbook.write_or_warn(Timestamp::now(), |_| vec![failure("x")]);
        let problem = note().unwrap();
        assert!(problem.contains("cannot write to the logbook"), "{problem}");
        assert_eq!(note(), None);
        std::fs::remove_dir(&logbook.path).unwrap();
        assert_eq!(note(), None);
        assert_eq!(failures(&logbook), 1);
    }

    #[test]
    fn no_events_create_no_file() {
        let (_dir, logbook) = logbook();
        logbook.write(Timestamp::now(), |_| Vec::new()).unwrap();
        assert!(!logbook.path.exists());
        let version = |_: &_| {
            vec![LogbookEvent::Version(VersionChangeEvent {
                of: "etcd".into(),
                from: "3.5.1".into(),
                to: "3.6.0".into(),
            })]
        };
        logbook.write(Timestamp::now(), version).unwrap();
        assert!(logbook.read().unwrap().ends_with(b"\"to\":\"3.6.0\"}\n"));
    }
}
