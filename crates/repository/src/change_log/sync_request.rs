//! Lets a command ask the running server for the newest changes, which it otherwise writes to disk
//! only once a minute.
//!
//! A request is an empty file next to the segments, which the command keeps locked while it waits.
//! The server removes the file when the log is up to date, or writes the error into it. Nothing
//! else may remove the file of a waiting command, which would mistake that for success.

use super::segment_files::ChangeLog;
use crate::directory::{Repository, RepositoryError, ServerLock, lock_file};
use disk::durable_file;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const REQUEST_PREFIX: &str = ".wish-";
/// The server answers within about a second, unless it has to catch up from a snapshot.
pub const SYNC_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(30);

/// The outcome of a sync request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeLogSyncOutcome {
    /// The log has every change that etcd had at the time of the request.
    Known,
    /// No server maintains a log here.
    NoServer,
    /// The request failed for this reason.
    Unknown(String),
}

/// Pending sync requests.
#[derive(Debug, Default)]
pub struct ChangeLogSyncRequests(Vec<PathBuf>);

impl ChangeLog {
    /// Removes answers that no command is waiting for anymore.
    pub(super) fn remove_abandoned_answers(&self) {
        for (path, bytes) in self.request_files() {
            if bytes > 0 && lock_file::is_locked(&path).is_ok_and(|is_locked| !is_locked) {
                let _ = durable_file::remove_file(&path);
            }
        }
    }

    pub fn pending_sync_requests(&self) -> ChangeLogSyncRequests {
        let unanswered = self.request_files().filter(|(_, bytes)| *bytes == 0);
        ChangeLogSyncRequests(unanswered.map(|(path, _)| path).collect())
    }

    /// Returns the path and size of each request file.
    fn request_files(&self) -> impl Iterator<Item = (PathBuf, u64)> {
        let entries = std::fs::read_dir(self.dir()).into_iter().flatten();
        entries.flatten().filter_map(|entry| {
            let name = entry.file_name();
            let is_request = name
                .as_encoded_bytes()
                .starts_with(REQUEST_PREFIX.as_bytes());
            let metadata = is_request.then(|| entry.metadata().ok())??;
            Some((entry.path(), metadata.len()))
        })
    }

    /// Asks the server to bring the log up to date, and waits for its answer.
    #[must_use]
    pub fn request_sync(&self, repository: &Repository, timeout: Duration) -> ChangeLogSyncOutcome {
        let unknown =
            |error: &dyn std::error::Error| ChangeLogSyncOutcome::Unknown(error.to_string());
        match ServerLock::is_held(repository.root()) {
            Ok(true) => {}
            Ok(false) => return ChangeLogSyncOutcome::NoServer,
            Err(error) => return unknown(&error),
        }
        let id = match disk::random::random_bytes() {
            Ok(bytes) => text::display::hex(&bytes),
            Err(error) => return unknown(&error),
        };
        let path = self.dir().join(format!("{REQUEST_PREFIX}{id}"));
        let _lock = match lock_file::lock(&path) {
            Ok(lock) => lock,
            // The first backup creates the log.
            Err(RepositoryError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                return ChangeLogSyncOutcome::NoServer;
            }
            Err(error) => return unknown(&error),
        };
        let start = Instant::now();
        let answer = loop {
            match std::fs::read_to_string(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    return ChangeLogSyncOutcome::Known;
                }
                Err(error) => break error.to_string(),
                Ok(problem) if problem == "\0" => break "the backup disk is not writable".into(),
                Ok(problem) if !problem.is_empty() => break problem,
                Ok(_) if start.elapsed() >= timeout => {
                    break format!(
                        "the backup server did not respond within {}s",
                        timeout.as_secs()
                    );
                }
                Ok(_) => std::thread::sleep(POLL_INTERVAL),
            }
        };
        let _ = durable_file::remove_file(&path);
        ChangeLogSyncOutcome::Unknown(answer)
    }
}

impl ChangeLogSyncRequests {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Reports that the log is up to date, or the problem that prevents it.
    pub fn answer(&self, problem: Option<&str>) {
        for path in &self.0 {
            let Some(problem) = problem else {
                let _ = durable_file::remove_file(path);
                continue;
            };
            // The command may have given up already.
            let file = path.exists().then(|| durable_file::open_to_append(path));
            if let Some(Ok(mut file)) = file
                && durable_file::append(&mut file, problem.as_bytes()).is_err()
            {
                // On a full disk, signal failure with a one-byte hole, after dropping any partial
                // text.
                let _ =
                    durable_file::set_len(&file, 0).and_then(|()| durable_file::set_len(&file, 1));
            }
        }
    }
}
