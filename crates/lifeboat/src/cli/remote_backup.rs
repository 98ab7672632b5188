//! Turns an off-site URL into a local backup with the changes that a command needs.

use super::offsite_download::{accept_newest, download};
use super::progress_bar::TerminalProgress;
use anyhow::{anyhow, bail};
use disk::durable_file;
use disk::staging_dir::HiddenStagingDir;
use jiff::Timestamp;
use offsite::changes::download::WantedChanges;
use offsite::download::{error::FetchError, foreign_snapshots};
use offsite::encryption::AgeIdentities;
use offsite::select::downloader::DownloadOptions;
use offsite::select::{backup_url::BackupUrl, changes::DownloadedChanges};
use offsite::store::StoreSettings;
use repository::timeline::PointInTime;
use repository::transfer::TransferError;
use std::path::{Path, PathBuf};

const DOWNLOAD_DIR_PREFIX: &str = "etcd-lifeboat-copy-";

/// A directory with a decrypted download. It is removed on drop.
pub(super) struct TempDownload(HiddenStagingDir);

impl Drop for TempDownload {
    fn drop(&mut self) {
        let path = &self.0.path;
        if let Err(error) = remove_files(path) {
            super::output::note(&format!(
                "cannot remove the decrypted download {}: {error}; delete it manually",
                path.display()
            ));
        }
        // Windows may keep a directory until its deleted files are closed. The next download
        // removes it.
        let _ = durable_file::remove_recursive(path);
    }
}

/// Removes as many files as possible, and leaves the directories.
fn remove_files(path: &Path) -> std::io::Result<()> {
    if !path.symlink_metadata()?.is_dir() {
        return durable_file::remove_file(path);
    }
    let mut result = Ok(());
    for entry in path.read_dir()? {
        result = result.and(remove_files(&entry?.path()));
    }
    result
}

pub(super) struct RemoteBackup<'r> {
    pub(super) url: BackupUrl<'r>,
    pub(super) key: Option<&'r Path>,
    pub(super) point: Option<PointInTime>,
    /// Download all changes since this time, instead of those that lead to `point`.
    pub(super) since: Option<Timestamp>,
    pub(super) accepts_gap: bool,
}

#[derive(Default)]
pub(super) struct Download {
    pub(super) path: PathBuf,
    /// The point to resolve in the download. `--newest` has become its last revision.
    pub(super) point: Option<PointInTime>,
    /// Selects exactly this backup. The URL as given could select a different one on another node
    /// or a minute later.
    pub(super) url: Option<String>,
    pub(super) is_fallback: bool,
    pub(super) changes: DownloadedChanges,
}

impl RemoteBackup<'_> {
    /// Downloads to a hidden directory in `dir`.
    pub(super) fn download_temporarily(
        &self,
        dir: &Path,
    ) -> anyhow::Result<(Download, TempDownload)> {
        let scratch = durable_file::create_dir_all(dir)
            .and_then(|()| HiddenStagingDir::create(dir, "", DOWNLOAD_DIR_PREFIX, str::is_empty));
        let guard =
            TempDownload(scratch.map_err(|error| {
                anyhow!("cannot create a directory in {}: {error}", dir.display())
            })?);
        // The URL may refer to a snapshot from another tool, such as k3s.
        let bar = TerminalProgress::new();
        let foreign = foreign_snapshots::fetch(
            &self.url.store,
            &StoreSettings::default(),
            &guard.0.path,
            &bar,
        );
        bar.finish();
        if let Some(path) = foreign? {
            let point = self.point;
            return Ok((
                Download {
                    path,
                    point,
                    ..Download::default()
                },
                guard,
            ));
        }
        let downloaded = self.download_to(&guard.0.path).map_err(|error| match error.downcast_ref() {
            Some(FetchError::Write { .. }) => anyhow!(
                "{error}\nOff-site backups are downloaded to a temporary directory under {}. To \
                     use another disk, run `etcd-lifeboat offsite fetch --to DIR`, then pass the \
                     downloaded backup's path instead of the URL.",
                dir.display()
            ),
            _ => error,
        })?;
        Ok((downloaded, guard))
    }

    /// Downloads into `to`. If the backup is already there, only adds the changes.
    pub(super) fn download_to(&self, to: &Path) -> anyhow::Result<Download> {
        // etcd's user may have to pass through the parent directories.
        durable_file::create_parents(to)
            .and_then(|()| durable_file::create_dir_all(to))
            .map_err(|error| anyhow!("cannot create {}: {error}", to.display()))?;
        let identities = self.key.map(AgeIdentities::read).transpose()?;
        let store = self.url.store.open(&StoreSettings::default())?;
        let target = self.point.filter(|point| *point != PointInTime::Newest);
        let wanted = self
            .since
            .map(WantedChanges::Since)
            .or(self.point.map(|_| WantedChanges::Until(target)));
        let options = DownloadOptions {
            identities: identities.as_ref(),
            signer: None,
            to,
        };
        let mut result = Download {
            point: target,
            ..Download::default()
        };
        let (request, changes) = (self.url.request(target), (wanted, &mut result.changes));
        result.path = match download(self.url.text, &request, &*store, &options, changes) {
            Ok(backup) if backup.report.ok => {
                result.url = Some(format!("{}#{}", self.url.store, backup.fragment));
                result.is_fallback = backup.is_fallback;
                backup.path
            }
            Ok(_) => bail!(
                "the off-site backup is corrupt; run `{}` to find another one",
                text::shell::ShellCommand::new("etcd-lifeboat offsite list").arg(&self.url.store)
            ),
            Err(error) => match error.downcast::<FetchError>()? {
                FetchError::AlreadyDownloaded { path } => path,
                // Another node may have taken a backup in the same second.
                FetchError::Transfer(TransferError::AlreadyExists { path }) => bail!(
                    "cannot download the backup: {} already contains a different backup. \
                     Run `etcd-lifeboat offsite fetch --to DIR` to download it to another \
                     directory, then pass its path instead of the URL",
                    path.display()
                ),
                other => return Err(other.into()),
            },
        };
        if self.point == Some(PointInTime::Newest) && !self.accepts_gap {
            result.point = accept_newest(result.changes)?.map(PointInTime::Revision);
        }
        Ok(result)
    }
}
