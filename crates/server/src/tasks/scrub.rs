//! Rereads one retained backup per day to detect corruption.

use backup::stop_signal::{StopSignal, StopSignalMonitor};
use disk::DiskWatchdog;
use disk::progress::NoopMonitor;
use jiff::Timestamp;
use repository::directory::{Repository, RepositoryError};
use repository::verify::scrub::{ScrubError, ScrubResult, Scrubber};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

const POLL_INTERVAL: Duration = Duration::from_secs(15);
/// Lets the disk rest after an error.
const ERROR_BACKOFF: Duration = Duration::from_secs(3600);
/// The retry delay while another process, such as a user's command, has locked the repository.
const LOCK_RETRY_DELAY: Duration = Duration::from_secs(5);

pub(crate) struct ScrubTask<'s> {
    pub(crate) backup_path: &'s Path,
    pub(crate) stop: &'s StopSignal,
    /// Returns whether this server is known to be responsible for the repository.
    pub(crate) is_active: &'s (dyn Fn() -> bool + Sync),
    /// Called after each backup is scrubbed.
    pub(crate) on_read: &'s (dyn Fn() + Sync),
    /// Held while the repository is modified.
    pub(crate) write_lock: &'s Mutex<()>,
    pub(crate) max_bytes_per_s: Option<u64>,
}

impl ScrubTask<'_> {
    /// Never returns.
    pub(crate) async fn run(&self) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if !(self.is_active)() {
                continue;
            }
            match self.scrub_all_repositories().await {
                Ok(()) | Err(ScrubError::Stopped | ScrubError::Removed) => {}
                Err(error) => {
                    tracing::warn!("cannot scrub backups: {error}; will retry later");
                    tokio::time::sleep(ERROR_BACKOFF).await;
                }
            }
        }
    }

    /// Scrubs each of the node's repositories. An error in one does not stop the others.
    async fn scrub_all_repositories(&self) -> Result<(), ScrubError> {
        // Use a separate watchdog, so that a slow read of a bad sector does not block backup runs.
        let disk = DiskWatchdog::default();
        let path = self.backup_path.to_path_buf();
        let opening = move || {
            // The first backup run creates the directory.
            if !path.is_dir() {
                return Ok(Vec::new());
            }
            Repository::open_as_owner(&path)?.with_additional_etcds()
        };
        let mut result = Ok(());
        for repository in disk.run("opening the backup directory", opening).await?? {
            let scrubber = Scrubber {
                repository,
                disk: disk.clone(),
                monitor: Arc::new(StopSignalMonitor(self.stop.clone(), NoopMonitor)),
                max_bytes_per_s: self.max_bytes_per_s,
            };
            match self.scrub_repository(&scrubber).await {
                // A deleted backup must not mask an error in the next repository.
                Err(ScrubError::Removed) => {}
                done => result = result.and(done),
            }
        }
        result
    }

    async fn scrub_repository(&self, scrubber: &Scrubber) -> Result<(), ScrubError> {
        let due = scrubber.due(Timestamp::now()).await?;
        if let Some(next) = due.next
            && self.scrub_backup(scrubber, &next).await? != ScrubResult::Intact
        {
            for name in due.others {
                self.scrub_backup(scrubber, &name).await?;
            }
        }
        for name in due.damaged {
            if let ScrubResult::Damaged { .. } = self.scrub_backup(scrubber, &name).await? {
                break;
            }
        }
        Ok(())
    }

    async fn scrub_backup(
        &self,
        scrubber: &Scrubber,
        name: &str,
    ) -> Result<ScrubResult, ScrubError> {
        // Log the backup under the name that `list` shows.
        let path = scrubber.repository.root().join(name);
        let display_name = path.strip_prefix(self.backup_path).unwrap_or(&path);
        let display_name = display_name.display().to_string();
        let damage = match scrubber.read(name).await {
            Err(ScrubError::DiskHang(problem)) => {
                tracing::error!(
                    backup = display_name,
                    "cannot scrub backup: {problem}; run `etcd-lifeboat verify` on this backup \
                     to check it for corruption"
                );
                scrubber.postpone(name, Timestamp::now()).await?;
                return Err(problem.into());
            }
            damage => damage?,
        };
        let result = loop {
            // Keep this server from starting a backup run in the meantime.
            let guard = self.write_lock.lock().await;
            let now = Timestamp::now();
            match scrubber.repair_or_mark(name, damage.clone(), now).await {
                Err(ScrubError::Repository(RepositoryError::Locked { .. })) => {}
                result => break result?,
            }
            drop(guard);
            tokio::time::sleep(LOCK_RETRY_DELAY).await;
        };
        match &result {
            ScrubResult::Intact => {
                tracing::info!(
                    backup = display_name,
                    "scrubbed backup: no corruption found"
                );
            }
            ScrubResult::Repaired { blocks, from } => tracing::warn!(
                backup = display_name,
                "backup was corrupt on disk and has been repaired from {} (corrupt blocks: \
                 {blocks}); check the disk",
                from.join(", ")
            ),
            ScrubResult::Damaged { problem } => tracing::error!(
                backup = display_name,
                "backup is corrupt on disk and could not be repaired: {problem}; check the disk"
            ),
        }
        (self.on_read)();
        Ok(result)
    }
}
