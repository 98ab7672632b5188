//! Resolves a backup argument: a name, a path, or an off-site URL such as `s3://BUCKET/PREFIX`,
//! and the point in time to restore from it.

use crate::cli::{exit_code::usage_error, output, prompt};
use jiff::{Timestamp, Zoned};
use policy::time_parser::parse_time;
use repository::change_log::ChangeLog;
use restore::{
    INCARNATION_PROMPT, LATEST, RecoveryTarget, ResolvedRecoveryPoint, SelectedSnapshot,
    resolve_recovery_point, resolve_snapshot,
};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

#[cfg(feature = "offsite")]
use {
    super::progress_bar::TerminalProgress,
    crate::cli::offsite_download::{accept_newest, download},
    disk::durable_file,
    disk::staging_dir::HiddenStagingDir,
    offsite::changes::download::WantedChanges,
    offsite::download::{error::FetchError, foreign_snapshots},
    offsite::encryption::AgeIdentities,
    offsite::select::downloader::{DownloadOptions, DownloadedBackup},
    offsite::select::{backup_url::BackupUrl, changes::DownloadedChanges},
    offsite::store::StoreSettings,
    repository::transfer::TransferError,
};

#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Off-site backups")]
pub(crate) struct SourceArgs {
    /// Private key file for decrypting off-site backups. To use an off-site backup, specify a URL
    /// such as s3://BUCKET/PREFIX instead of a backup name. The most recent backup is used unless
    /// you append #NAME, #NODE or #@LINEAGE
    #[cfg(feature = "offsite")]
    #[arg(long, value_name = "FILE")]
    pub(crate) offsite_key: Option<PathBuf>,
}

#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Point-in-time recovery")]
pub(crate) struct RollForwardArgs {
    /// Use the state as of TIME, such as 1h (one hour ago), "yesterday 22:00" or
    /// 2026-11-22T03:15:00Z. With this flag, `latest` selects the most recent backup before that
    /// time
    #[arg(id = "moment", long = "at", alias = "to", value_name = "TIME")]
    time: Option<String>,
    /// Use the state at this etcd revision. With this flag, `latest` selects the most recent backup
    /// before that revision
    #[arg(long = "at-revision", alias = "to-revision", value_name = "REVISION", conflicts_with = "moment", value_parser = clap::value_parser!(i64).range(1..))]
    to_revision: Option<i64>,
}

impl RollForwardArgs {
    /// Returns the requested point in time, or `None` to use the backup as is.
    pub(crate) fn point_in_time(&self) -> Result<Option<RecoveryTarget>, String> {
        let Some(text) = &self.time else {
            return Ok(self.to_revision.map(RecoveryTarget::Revision));
        };
        let time = parse_time(text, &Zoned::now()).map_err(|error| format!("--at {error}"))?;
        Ok(Some(RecoveryTarget::Time(time)))
    }
}

/// Which uploaded changes a command needs along with an off-site backup.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Changes {
    None,
    /// None, but the user is told about `--newest`.
    Mention,
    Newest,
    Until(RecoveryTarget),
    Since(Timestamp),
}

impl Changes {
    pub(crate) fn from_flags(target: Option<RecoveryTarget>, newest: bool) -> Self {
        let default = if newest { Self::Newest } else { Self::Mention };
        target.map_or(default, Self::Until)
    }

    fn target(self) -> Option<RecoveryTarget> {
        match self {
            Self::Until(target) => Some(target),
            _ => None,
        }
    }
}

/// Returns `text` if it is a URL, which `--newest` requires. A path may be arbitrary bytes.
fn as_url(text: &OsStr, changes: Changes) -> anyhow::Result<Option<&str>> {
    let url = text.to_str().filter(|text| text.contains("://"));
    if url.is_none() && changes == Changes::Newest {
        return Err(usage_error(
            "--newest can be combined only with an off-site URL",
        ));
    }
    Ok(url)
}

/// A resolved backup or snapshot. Dropping it removes any temporary download.
pub(crate) struct ResolvedSource {
    pub(crate) selected: SelectedSnapshot,
    /// A URL that identifies exactly this off-site backup, on any machine.
    pub(crate) url: Option<String>,
    /// Whether this is an older off-site backup, because the selected one is unusable.
    pub(crate) is_fallback: bool,
    /// The requested point in time, which for `--newest` is known only after the download.
    target: Option<RecoveryTarget>,
    #[cfg(feature = "offsite")]
    _fetched: Option<TempDownload>,
}

impl ResolvedSource {
    /// Prints why `latest` selected this backup, if it did.
    pub(crate) fn explain_latest(&self) {
        if let Some(latest) = &self.selected.latest {
            output::note(&latest.reason);
        }
    }
}

impl SourceArgs {
    /// Resolves `text` to a snapshot. An off-site backup is downloaded to a hidden directory in
    /// `dir`.
    pub(crate) fn resolve(
        &self,
        text: impl AsRef<OsStr>,
        root: &Path,
        dir: &Path,
    ) -> anyhow::Result<ResolvedSource> {
        self.resolve_with(text.as_ref(), root, dir, Changes::None)
    }

    #[cfg_attr(not(feature = "offsite"), allow(unused_variables))]
    fn resolve_with(
        &self,
        text: &OsStr,
        root: &Path,
        dir: &Path,
        changes: Changes,
    ) -> anyhow::Result<ResolvedSource> {
        if let Some(url) = as_url(text, changes)? {
            #[cfg(feature = "offsite")]
            return self.remote(url, changes)?.download_temporarily(root, dir);
        }
        Ok(ResolvedSource {
            selected: disambiguate_latest(resolve_snapshot(text, root)?, root)?,
            url: None,
            is_fallback: false,
            target: changes.target(),
            #[cfg(feature = "offsite")]
            _fetched: None,
        })
    }

    /// Like `resolve`, but also locates the point in time in a change log. `latest` then means
    /// the most recent backup before that point.
    pub(crate) fn resolve_at(
        &self,
        text: &OsStr,
        root: &Path,
        dir: &Path,
        changes: Changes,
    ) -> anyhow::Result<(ResolvedSource, Option<ResolvedRecoveryPoint>)> {
        if let Some(target) = changes.target().filter(|_| text == LATEST) {
            let point = resolve_recovery_point(root, None, target, &|_| true)?;
            return Ok((self.resolve(&point.backup, root, dir)?, Some(point)));
        }
        let source = self.resolve_with(text, root, dir, changes)?;
        let backup = Some(source.selected.path.as_path());
        let resolve = |target| resolve_recovery_point(root, backup, target, &|_| true);
        let point = source.target.map(resolve).transpose()?;
        Ok((source, point))
    }

    /// Resolves `--from`. If changes were downloaded, also returns a backup directory with them.
    pub(crate) fn resolve_history(
        &self,
        text: &OsStr,
        root: &Path,
        changes: Changes,
    ) -> anyhow::Result<(ResolvedSource, Option<PathBuf>)> {
        let dir = std::env::temp_dir();
        #[cfg(feature = "offsite")]
        if let Some(url) = as_url(text, Changes::None)? {
            let mut remote = self.remote(url, changes)?;
            let source = remote.download_temporarily(root, &dir)?;
            let dir = remote
                .outcome
                .into_repository(&source.selected.path, changes.target())?;
            return Ok((source, dir));
        }
        let source = self.resolve(text, root, &dir)?;
        let backup = source.selected.path.clone();
        let log = ChangeLog::inside(&backup);
        let coverage = log.dir().exists().then(|| log.coverage()).transpose()?;
        let Some(coverage) = coverage.flatten() else {
            if changes == Changes::Newest {
                return Err(usage_error(
                    "--newest requires an off-site URL or a backup with a .changes directory",
                ));
            }
            return Ok((source, None));
        };
        let is_wanted = !matches!(changes, Changes::None | Changes::Mention);
        let until = text::display::format_local(coverage.until);
        let verb = if is_wanted {
            "using"
        } else {
            "pass --at or --at-revision to use"
        };
        output::note(&format!(
            "{verb} the changes downloaded with this backup, which end at {until}"
        ));
        Ok((source, is_wanted.then_some(backup)))
    }

    /// Downloads an off-site backup into the backup directory, where it remains. Returns its path,
    /// or `text` if that is not a URL, and the point in time to restore.
    #[cfg_attr(not(feature = "offsite"), allow(unused_variables))]
    pub(crate) fn download_if_url(
        &self,
        text: &str,
        root: &Path,
        changes: Changes,
    ) -> anyhow::Result<(String, Option<RecoveryTarget>)> {
        if let Some(url) = as_url(text.as_ref(), changes)? {
            #[cfg(feature = "offsite")]
            return self.remote(url, changes)?.download_permanently(root);
        }
        Ok((text.into(), changes.target()))
    }

    #[cfg(feature = "offsite")]
    fn remote<'r>(&'r self, url: &'r str, changes: Changes) -> anyhow::Result<RemoteBackup<'r>> {
        Ok(RemoteBackup {
            url: BackupUrl::parse(url)?,
            key: self.offsite_key.as_deref(),
            changes,
            outcome: DownloadedChanges::default(),
        })
    }
}

/// Asks which backup `latest` means if it is ambiguous because etcd was reset or restored.
fn disambiguate_latest(
    selected: SelectedSnapshot,
    root: &Path,
) -> anyhow::Result<SelectedSnapshot> {
    let latest = selected.latest.as_ref();
    let Some(latest) = latest.filter(|choice| !choice.others.is_empty()) else {
        return Ok(selected);
    };
    Ok(SelectedSnapshot {
        path: root.join(prompt::choose(INCARNATION_PROMPT, &latest.options())?),
        latest: None,
        ..selected
    })
}

#[cfg(feature = "offsite")]
struct TempDownload(HiddenStagingDir);

#[cfg(feature = "offsite")]
const DOWNLOAD_DIR_PREFIX: &str = "etcd-lifeboat-copy-";

#[cfg(feature = "offsite")]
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
#[cfg(feature = "offsite")]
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

#[cfg(feature = "offsite")]
struct RemoteBackup<'r> {
    url: BackupUrl<'r>,
    key: Option<&'r Path>,
    changes: Changes,
    outcome: DownloadedChanges,
}

#[cfg(feature = "offsite")]
impl RemoteBackup<'_> {
    fn target(&self) -> anyhow::Result<Option<RecoveryTarget>> {
        match self.changes {
            Changes::Newest => Ok(accept_newest(self.outcome)?.map(RecoveryTarget::Revision)),
            changes => Ok(changes.target()),
        }
    }

    fn download_temporarily(&mut self, root: &Path, dir: &Path) -> anyhow::Result<ResolvedSource> {
        let scratch = durable_file::create_dir_all(dir)
            .and_then(|()| HiddenStagingDir::create(dir, "", DOWNLOAD_DIR_PREFIX, str::is_empty));
        let scratch = scratch.map_err(|error| {
            anyhow::anyhow!("cannot create a directory in {}: {error}", dir.display())
        })?;
        let fetched = TempDownload(scratch);
        let (path, url, is_fallback) = match self.download_foreign_snapshot(&fetched.0.path)? {
            Some(snapshot) => (snapshot, None, false),
            None => {
                let downloaded = self.download_to(&fetched.0.path);
                let downloaded = downloaded.map_err(|error| match error.downcast_ref() {
                    Some(FetchError::Write { .. }) => anyhow::anyhow!(
                        "{error}\nOff-site backups are downloaded to a temporary directory \
                         under {}. To use another disk, run `etcd-lifeboat offsite fetch \
                         --to DIR`, then pass the downloaded backup's path instead of the \
                         URL.",
                        dir.display()
                    ),
                    _ => error,
                })?;
                // The URL as given could select a different backup on another node or a minute later.
                let url = format!("{}#{}", self.url.store, downloaded.fragment);
                (downloaded.path, Some(url), downloaded.is_fallback)
            }
        };
        Ok(ResolvedSource {
            selected: resolve_snapshot(&path, root)?,
            url,
            is_fallback,
            target: self.target()?,
            _fetched: Some(fetched),
        })
    }

    fn download_permanently(
        &mut self,
        root: &Path,
    ) -> anyhow::Result<(String, Option<RecoveryTarget>)> {
        // etcd's user may have to pass through the parent directories.
        durable_file::create_parents(root)
            .and_then(|()| durable_file::create_dir_all(root))
            .map_err(|error| anyhow::anyhow!("cannot create {}: {error}", root.display()))?;
        let path = match self.download_to(root) {
            // Already downloaded, for example by a --dry-run.
            Err(error) => match error.downcast::<FetchError>()? {
                FetchError::AlreadyDownloaded { path } => path,
                // Another node may have taken a backup in the same second.
                FetchError::Transfer(TransferError::AlreadyExists { path }) => anyhow::bail!(
                    "cannot download the backup: {} already contains a different backup. \
                     Run `etcd-lifeboat offsite fetch --to DIR` to download it to another \
                     directory, then pass its path instead of the URL",
                    path.display()
                ),
                other => return Err(other.into()),
            },
            Ok(downloaded) => downloaded.path,
        };
        let path = path.into_os_string().into_string();
        let target = self.target()?;
        path.map(|path| (path, target)).map_err(|path| {
            anyhow::anyhow!(
                "the path {} is not valid UTF-8; use a different directory",
                path.display()
            )
        })
    }

    /// Downloads the snapshot if the URL refers to one from another tool, such as k3s.
    fn download_foreign_snapshot(&self, to: &Path) -> anyhow::Result<Option<PathBuf>> {
        let bar = TerminalProgress::new();
        let fetched =
            foreign_snapshots::fetch(&self.url.store, &StoreSettings::default(), to, &bar);
        bar.finish();
        Ok(fetched?)
    }

    fn download_to(&mut self, to: &Path) -> anyhow::Result<DownloadedBackup> {
        let identities = self.key.map(AgeIdentities::read).transpose()?;
        let store = self.url.store.open(&StoreSettings::default())?;
        let request = self.url.request(self.changes.target());
        let wanted = match self.changes {
            Changes::None | Changes::Mention => None,
            Changes::Since(time) => Some(WantedChanges::Since(time)),
            changes => Some(WantedChanges::Until(changes.target())),
        };
        let changes = (self.changes != Changes::None).then_some((wanted, &mut self.outcome));
        let options = DownloadOptions {
            identities: identities.as_ref(),
            signer: None,
            to,
        };
        let downloaded = download(self.url.text, &request, &*store, &options, changes)?;
        anyhow::ensure!(
            downloaded.report.ok,
            "the off-site backup is corrupt; run `{}` to find another one",
            text::shell::ShellCommand::new("etcd-lifeboat offsite list").arg(&self.url.store)
        );
        Ok(downloaded)
    }
}
