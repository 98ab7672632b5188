//! Resolves a backup argument: a name, a path, or an off-site URL such as `s3://BUCKET/PREFIX`.

use crate::cli::prompt;
use restore::{
    INCARNATION_PROMPT, LATEST, RecoveryTarget, ResolvedRecoveryPoint, SelectedSnapshot,
    resolve_recovery_point, resolve_snapshot,
};
use std::ffi::OsStr;
use std::path::Path;

#[cfg(feature = "offsite")]
use {
    super::output,
    super::progress_bar::TerminalProgress,
    crate::cli::signal_guard::SignalGuard,
    backup::stop::UntilStopped,
    disk::durable_file,
    disk::hidden_dir::HiddenDir,
    offsite::download::error::FetchError,
    offsite::download::foreign_snapshots,
    offsite::encryption::Identities,
    offsite::format::{Lineage, LineageId},
    offsite::select::notice::SelectionNotice,
    offsite::select::request::{BackupRequest, DownloadOptions},
    offsite::store::{Store, StoreSettings, StoreUrl},
    repository::directory::parse_backup_time,
    repository::transfer::TransferError,
    repository::verify::report::VerifyReport,
    std::path::PathBuf,
};

#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Off-site backups")]
pub(crate) struct SourceArgs {
    /// Private key file for decrypting off-site backups. To use an off-site backup, specify a URL
    /// such as s3://BUCKET/PREFIX instead of a backup name. The most recent backup is used unless
    /// you append #NAME or #NODE
    #[cfg(feature = "offsite")]
    #[arg(long, value_name = "FILE")]
    offsite_key: Option<PathBuf>,
}

/// A resolved backup or snapshot. Dropping it removes any temporary download.
pub(crate) struct ResolvedSource {
    pub(crate) chosen: SelectedSnapshot,
    /// A URL that identifies exactly this off-site backup, on any machine.
    pub(crate) url: Option<String>,
    #[cfg(feature = "offsite")]
    _fetched: Option<TempDownload>,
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
        self.resolve_before(text.as_ref(), root, dir, None)
    }

    /// Like `resolve`, but selects an off-site backup no later than `moment`.
    #[cfg(feature = "offsite")]
    fn resolve_before(
        &self,
        text: &OsStr,
        root: &Path,
        dir: &Path,
        moment: Option<RecoveryTarget>,
    ) -> anyhow::Result<ResolvedSource> {
        // A path may be arbitrary bytes, but a URL must be UTF-8.
        let copy = text
            .to_str()
            .map(|text| OffsiteBackupUrl::parse(text, moment));
        let Some(copy) = copy.transpose()?.flatten() else {
            return Ok(ResolvedSource {
                chosen: disambiguate_latest(resolve_snapshot(text, root)?, root)?,
                url: None,
                _fetched: None,
            });
        };
        let scratch = durable_file::create_dir_all(dir)
            .and_then(|()| HiddenDir::create(dir, "", DOWNLOAD_DIR_PREFIX, str::is_empty));
        let scratch = scratch.map_err(|error| {
            anyhow::anyhow!("cannot create a directory in {}: {error}", dir.display())
        })?;
        let fetched = TempDownload(scratch);
        let (path, url) = match copy.download_foreign_snapshot(&fetched.0.path)? {
            Some(snapshot) => (snapshot, None),
            None => {
                let path = copy.download_to(self.offsite_key.as_deref(), &fetched.0.path);
                let path = path.map_err(|error| match error.downcast_ref() {
                    Some(FetchError::Write { .. }) => anyhow::anyhow!(
                        "{error}\nOff-site backups are downloaded to a temporary directory \
                         under {}. To use another disk, run `etcd-lifeboat offsite fetch \
                         --to DIR`, then pass the downloaded backup's path instead of the \
                         URL.",
                        dir.display()
                    ),
                    _ => error,
                })?;
                let url = copy.exact_url(&path);
                (path, url)
            }
        };
        Ok(ResolvedSource {
            chosen: resolve_snapshot(&path, root)?,
            url,
            _fetched: Some(fetched),
        })
    }

    #[cfg(not(feature = "offsite"))]
    fn resolve_before(
        &self,
        text: &OsStr,
        root: &Path,
        _: &Path,
        _: Option<RecoveryTarget>,
    ) -> anyhow::Result<ResolvedSource> {
        let chosen = disambiguate_latest(resolve_snapshot(text, root)?, root)?;
        Ok(ResolvedSource { chosen, url: None })
    }

    /// Like `resolve`, but also locates `moment` in the change log in `root`. `latest` then means
    /// the most recent backup before that point.
    pub(crate) fn resolve_at(
        &self,
        text: &OsStr,
        root: &Path,
        dir: &Path,
        moment: Option<RecoveryTarget>,
    ) -> anyhow::Result<(ResolvedSource, Option<ResolvedRecoveryPoint>)> {
        let Some(moment) = moment else {
            return Ok((self.resolve(text, root, dir)?, None));
        };
        if text != LATEST {
            let source = self.resolve_before(text, root, dir, Some(moment))?;
            let backup = &source.chosen.path;
            let found = resolve_recovery_point(root, Some(backup), moment, &|_| true)?;
            return Ok((source, Some(found)));
        }
        let found = resolve_recovery_point(root, None, moment, &|_| true)?;
        let source = self.resolve(&found.backup, root, dir)?;
        Ok((source, Some(found)))
    }

    /// Downloads an off-site backup into the backup directory, where it remains, and returns its
    /// path. Returns `text` unchanged if it is not a URL.
    #[cfg(feature = "offsite")]
    pub(crate) fn download_if_url(
        &self,
        text: &str,
        root: &Path,
        moment: Option<RecoveryTarget>,
    ) -> anyhow::Result<String> {
        let Some(copy) = OffsiteBackupUrl::parse(text, moment)? else {
            return Ok(text.into());
        };
        durable_file::create_dir_all(root)
            .map_err(|error| anyhow::anyhow!("cannot create {}: {error}", root.display()))?;
        let path = match copy.download_to(self.offsite_key.as_deref(), root) {
            // Already downloaded, for example by a --dry-run.
            Err(error) => match error.downcast::<FetchError>()? {
                FetchError::Brought { place } => place,
                // Another node may have taken a backup in the same second.
                FetchError::Transfer(TransferError::There { place }) => anyhow::bail!(
                    "cannot download the backup: {} already contains a different backup. \
                     Run `etcd-lifeboat offsite fetch --to DIR` to download it to another \
                     directory, then pass its path instead of the URL",
                    place.display()
                ),
                other => return Err(other.into()),
            },
            Ok(path) => path,
        };
        let path = path.into_os_string().into_string();
        path.map_err(|path| {
            anyhow::anyhow!(
                "the path {} is not valid UTF-8; use a different directory",
                path.display()
            )
        })
    }

    #[cfg(not(feature = "offsite"))]
    pub(crate) fn download_if_url(
        &self,
        text: &str,
        _: &Path,
        _: Option<RecoveryTarget>,
    ) -> anyhow::Result<String> {
        Ok(text.into())
    }
}

/// Selects, downloads and verifies an off-site backup, with prompts, warnings and a progress bar.
#[cfg(feature = "offsite")]
pub(crate) fn download(
    request: &BackupRequest<'_>,
    store: &dyn Store,
    options: &DownloadOptions<'_>,
) -> anyhow::Result<(PathBuf, VerifyReport)> {
    let notify = |notice: SelectionNotice<'_>| output::note(&notice.to_string());
    let selection = request.select(
        store,
        options,
        &|question, choices| Ok(prompt::choose(question, choices)?.into()),
        &notify,
    )?;
    let bar = TerminalProgress::new();
    let work = SignalGuard::new()?;
    let monitor = UntilStopped(work.stop.clone(), bar.clone());
    let fetched = request.download(
        store,
        &selection,
        options,
        &monitor,
        &|| bar.finish(),
        &notify,
    );
    bar.finish();
    // An interrupted verification looks like corruption, and the command must not continue.
    anyhow::ensure!(!work.stop.wanted(), "interrupted");
    let needs_other_key = fetched.as_ref().is_err_and(FetchError::needs_other_key);
    fetched.map_err(|error| {
        if needs_other_key && request.name.is_none() {
            // A cluster that replaced a lost one may use a different key.
            anyhow::anyhow!(
                "{error}. Your key may still decrypt older backups; choose one from `{}` \
                 and download it by name",
                text::shell::ShellCommand::new("etcd-lifeboat offsite list").arg(store.name())
            )
        } else {
            error.into()
        }
    })
}

/// Asks which backup `latest` means if it is ambiguous because etcd was reset or restored.
fn disambiguate_latest(chosen: SelectedSnapshot, root: &Path) -> anyhow::Result<SelectedSnapshot> {
    let several = chosen.latest.as_ref().filter(|one| !one.others.is_empty());
    let Some(latest) = several else {
        return Ok(chosen);
    };
    Ok(SelectedSnapshot {
        path: root.join(prompt::choose(INCARNATION_PROMPT, &latest.options())?),
        latest: None,
        ..chosen
    })
}

#[cfg(feature = "offsite")]
struct TempDownload(HiddenDir);

#[cfg(feature = "offsite")]
const DOWNLOAD_DIR_PREFIX: &str = "etcd-lifeboat-copy-";

#[cfg(feature = "offsite")]
impl Drop for TempDownload {
    fn drop(&mut self) {
        // If removal fails, the leftover directory is hidden and clearly named.
        let _ = durable_file::remove_recursive(&self.0.path);
    }
}

#[cfg(feature = "offsite")]
struct OffsiteBackupUrl<'n> {
    place: StoreUrl,
    backup: Option<&'n str>,
    node: Option<&'n str>,
    /// If several backups match, selects the most recent one up to this point.
    moment: Option<RecoveryTarget>,
}

#[cfg(feature = "offsite")]
impl<'n> OffsiteBackupUrl<'n> {
    /// Returns `None` if `text` is not a URL.
    fn parse(text: &'n str, moment: Option<RecoveryTarget>) -> anyhow::Result<Option<Self>> {
        if !text.contains("://") {
            return Ok(None);
        }
        let (place, which) = match text.split_once('#') {
            Some((place, which)) => (place, Some(which)),
            None => (text, None),
        };
        let is_backup = |which: &&str| {
            // The name may have a revision suffix.
            let name = which.rsplit_once("-r").map_or(*which, |(name, _)| name);
            parse_backup_time(name).is_some()
        };
        let (node, backup) = match which.and_then(|which| which.split_once('/')) {
            Some((node, backup)) => (Some(node), Some(backup)),
            None => (
                which.filter(|which| !is_backup(which)),
                which.filter(is_backup),
            ),
        };
        Ok(Some(OffsiteBackupUrl {
            place: place.parse()?,
            backup,
            node,
            moment,
        }))
    }

    /// Returns the exact URL of a downloaded backup. The URL as given could select a different
    /// backup on another node or a minute later.
    fn exact_url(&self, brought: &Path) -> Option<String> {
        let record = restore::RestoreSource::open(brought).ok()?.record?;
        let (name, revision) = (brought.file_name()?.display(), record.snapshot.revision);
        // Spell the node name as the store does.
        let Lineage { node, .. } = Lineage::new(0, &record.node, LineageId(0));
        Some(format!("{}#{node}/{name}-r{revision}", self.place))
    }

    /// Downloads the snapshot if the URL refers to one from another tool, such as k3s.
    fn download_foreign_snapshot(&self, to: &Path) -> anyhow::Result<Option<PathBuf>> {
        let bar = TerminalProgress::new();
        let fetched = foreign_snapshots::fetch(&self.place, &StoreSettings::default(), to, &bar);
        bar.finish();
        Ok(fetched?)
    }

    fn download_to(&self, key: Option<&Path>, to: &Path) -> anyhow::Result<PathBuf> {
        let identities = key.map(Identities::read).transpose()?;
        let settings = StoreSettings::default();
        let store = self.place.open(&settings)?;
        let (not_after, not_above) = match self.moment {
            Some(RecoveryTarget::Time(time)) => (Some(time), None),
            Some(RecoveryTarget::Revision(revision)) if self.backup.is_none() => {
                (None, Some(revision))
            }
            _ => (None, None),
        };
        let wanted = BackupRequest {
            name: self.backup,
            node: self.node,
            not_after,
            not_above,
            ..BackupRequest::default()
        };
        let how = DownloadOptions {
            identities: identities.as_ref(),
            signer: None,
            to,
        };
        let (path, report) = download(&wanted, &*store, &how)?;
        anyhow::ensure!(
            report.ok,
            "the off-site backup is corrupt; run `{}` to find another one",
            text::shell::ShellCommand::new("etcd-lifeboat offsite list").arg(&self.place)
        );
        Ok(path)
    }
}
