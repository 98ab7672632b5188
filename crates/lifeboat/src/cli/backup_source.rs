//! Resolves a backup argument: a name, a path, or an off-site URL such as `s3://BUCKET/PREFIX`,
//! and the point in time to restore from it.

use crate::cli::{output, prompt};
use jiff::Zoned;
use policy::time_parser::parse_time;
use restore::{
    INCARNATION_PROMPT, LATEST, RecoveryTarget, ResolvedRecoveryPoint, SelectedSnapshot,
    resolve_recovery_point, resolve_snapshot,
};
use std::ffi::OsStr;
use std::path::Path;

#[cfg(feature = "offsite")]
use {
    super::progress_bar::TerminalProgress,
    crate::cli::offsite_download::{download, split_lineage},
    disk::durable_file,
    disk::staging_dir::HiddenStagingDir,
    offsite::catalog::filter::OffsiteFilter,
    offsite::catalog::resolve::BackupRequest,
    offsite::download::error::FetchError,
    offsite::download::foreign_snapshots,
    offsite::encryption::AgeIdentities,
    offsite::format::{UploadLineage, UploadLineageId},
    offsite::select::downloader::{DownloadOptions, DownloadedBackup},
    offsite::store::{StoreSettings, StoreUrl},
    repository::directory::parse_backup_time,
    repository::transfer::TransferError,
    std::path::PathBuf,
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

/// A resolved backup or snapshot. Dropping it removes any temporary download.
pub(crate) struct ResolvedSource {
    pub(crate) selected: SelectedSnapshot,
    /// A URL that identifies exactly this off-site backup, on any machine.
    pub(crate) url: Option<String>,
    /// Whether this is an older off-site backup, because the selected one is unusable.
    pub(crate) is_fallback: bool,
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
        self.resolve_before(text.as_ref(), root, dir, None)
    }

    /// Like `resolve`, but selects an off-site backup no later than `target`.
    #[cfg_attr(not(feature = "offsite"), allow(unused_variables))]
    fn resolve_before(
        &self,
        text: &OsStr,
        root: &Path,
        dir: &Path,
        target: Option<RecoveryTarget>,
    ) -> anyhow::Result<ResolvedSource> {
        // A path may be arbitrary bytes, but a URL must be UTF-8.
        #[cfg(feature = "offsite")]
        if let Some(text) = text.to_str()
            && let Some(remote) = OffsiteBackupUrl::parse(text, target)?
        {
            return remote.download_temporarily(self.offsite_key.as_deref(), root, dir);
        }
        Ok(ResolvedSource {
            selected: disambiguate_latest(resolve_snapshot(text, root)?, root)?,
            url: None,
            is_fallback: false,
            #[cfg(feature = "offsite")]
            _fetched: None,
        })
    }

    /// Like `resolve`, but also locates `target` in the change log in `root`. `latest` then means
    /// the most recent backup before that point.
    pub(crate) fn resolve_at(
        &self,
        text: &OsStr,
        root: &Path,
        dir: &Path,
        target: Option<RecoveryTarget>,
    ) -> anyhow::Result<(ResolvedSource, Option<ResolvedRecoveryPoint>)> {
        let Some(target) = target else {
            return Ok((self.resolve(text, root, dir)?, None));
        };
        if text != LATEST {
            let source = self.resolve_before(text, root, dir, Some(target))?;
            let backup = &source.selected.path;
            let point = resolve_recovery_point(root, Some(backup), target, &|_| true)?;
            return Ok((source, Some(point)));
        }
        let point = resolve_recovery_point(root, None, target, &|_| true)?;
        let source = self.resolve(&point.backup, root, dir)?;
        Ok((source, Some(point)))
    }

    /// Downloads an off-site backup into the backup directory, where it remains, and returns its
    /// path. Returns `text` unchanged if it is not a URL.
    #[cfg_attr(not(feature = "offsite"), allow(unused_variables))]
    pub(crate) fn download_if_url(
        &self,
        text: &str,
        root: &Path,
        target: Option<RecoveryTarget>,
    ) -> anyhow::Result<String> {
        #[cfg(feature = "offsite")]
        if let Some(remote) = OffsiteBackupUrl::parse(text, target)? {
            return remote.download_permanently(self.offsite_key.as_deref(), root);
        }
        Ok(text.into())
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
        // If removal fails, the leftover directory is hidden and clearly named.
        let _ = durable_file::remove_recursive(&self.0.path);
    }
}

#[cfg(feature = "offsite")]
struct OffsiteBackupUrl<'n> {
    text: &'n str,
    store: StoreUrl,
    lineage: Option<UploadLineageId>,
    backup: Option<&'n str>,
    node: Option<&'n str>,
    /// If several backups match, selects the most recent one up to this point.
    target: Option<RecoveryTarget>,
}

#[cfg(feature = "offsite")]
impl<'n> OffsiteBackupUrl<'n> {
    /// Returns `None` if `text` is not a URL.
    fn parse(text: &'n str, target: Option<RecoveryTarget>) -> anyhow::Result<Option<Self>> {
        if !text.contains("://") {
            return Ok(None);
        }
        let (store, fragment) = text.split_once('#').unzip();
        let (fragment, lineage) = split_lineage(fragment.unwrap_or_default())?;
        // An empty fragment, as from an unset variable, must not mean `latest`.
        let fragment = Some(fragment).filter(|rest| !rest.is_empty() || text.ends_with('#'));
        let is_backup = |fragment: &&str| {
            // The name may have a revision suffix.
            let name = fragment
                .rsplit_once("-r")
                .map_or(*fragment, |(name, _)| name);
            parse_backup_time(name).is_some()
        };
        let (node, backup) = match fragment.and_then(|fragment| fragment.split_once('/')) {
            Some((node, backup)) => (Some(node), Some(backup)),
            None => (
                fragment.filter(|fragment| !is_backup(fragment)),
                fragment.filter(is_backup),
            ),
        };
        Ok(Some(OffsiteBackupUrl {
            text,
            lineage,
            store: store.unwrap_or(text).parse()?,
            backup,
            node,
            target,
        }))
    }

    fn download_temporarily(
        &self,
        key: Option<&Path>,
        root: &Path,
        dir: &Path,
    ) -> anyhow::Result<ResolvedSource> {
        let scratch = durable_file::create_dir_all(dir)
            .and_then(|()| HiddenStagingDir::create(dir, "", DOWNLOAD_DIR_PREFIX, str::is_empty));
        let scratch = scratch.map_err(|error| {
            anyhow::anyhow!("cannot create a directory in {}: {error}", dir.display())
        })?;
        let fetched = TempDownload(scratch);
        let (path, url, is_fallback) = match self.download_foreign_snapshot(&fetched.0.path)? {
            Some(snapshot) => (snapshot, None, false),
            None => {
                let downloaded = self.download_to(key, &fetched.0.path);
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
                let url = format!("{}#{}", self.store, downloaded.fragment);
                (downloaded.path, Some(url), downloaded.is_fallback)
            }
        };
        Ok(ResolvedSource {
            selected: resolve_snapshot(&path, root)?,
            url,
            is_fallback,
            _fetched: Some(fetched),
        })
    }

    fn download_permanently(&self, key: Option<&Path>, root: &Path) -> anyhow::Result<String> {
        // etcd's user may have to pass through the parent directories.
        durable_file::create_parents(root)
            .and_then(|()| durable_file::create_dir_all(root))
            .map_err(|error| anyhow::anyhow!("cannot create {}: {error}", root.display()))?;
        let path = match self.download_to(key, root) {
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
        path.map_err(|path| {
            anyhow::anyhow!(
                "the path {} is not valid UTF-8; use a different directory",
                path.display()
            )
        })
    }

    /// Downloads the snapshot if the URL refers to one from another tool, such as k3s.
    fn download_foreign_snapshot(&self, to: &Path) -> anyhow::Result<Option<PathBuf>> {
        let bar = TerminalProgress::new();
        let fetched = foreign_snapshots::fetch(&self.store, &StoreSettings::default(), to, &bar);
        bar.finish();
        Ok(fetched?)
    }

    fn download_to(&self, key: Option<&Path>, to: &Path) -> anyhow::Result<DownloadedBackup> {
        let identities = key.map(AgeIdentities::read).transpose()?;
        let store = self.store.open(&StoreSettings::default())?;
        let (not_after, not_above) = match self.target {
            Some(RecoveryTarget::Time(time)) => (Some(time), None),
            Some(RecoveryTarget::Revision(revision)) if self.backup.is_none() => {
                (None, Some(revision))
            }
            _ => (None, None),
        };
        let node = self.node.map(UploadLineage::stored_node_name);
        let request = BackupRequest {
            name: self.backup,
            filter: OffsiteFilter {
                node: node.as_deref(),
                cluster: None,
                lineage: self.lineage,
            },
            not_after,
            not_above,
        };
        let options = DownloadOptions {
            identities: identities.as_ref(),
            signer: None,
            to,
        };
        let downloaded = download(self.text, &request, &*store, &options)?;
        anyhow::ensure!(
            downloaded.report.ok,
            "the off-site backup is corrupt; run `{}` to find another one",
            text::shell::ShellCommand::new("etcd-lifeboat offsite list").arg(&self.store)
        );
        Ok(downloaded)
    }
}
