//! Connects [`Resolver`] to the terminal and to off-site destinations. Every command that takes a
//! backup goes through here.

#[cfg(feature = "offsite")]
use super::remote_backup::{RemoteBackup, TempDownload};
use crate::cli::{output, prompt};
use jiff::Timestamp;
#[cfg(feature = "offsite")]
use offsite::select::backup_url::BackupUrl;
use repository::timeline::PointInTime;
use restore::CaveatKind;
use restore::{
    BackupSource, INCARNATION_PROMPT, LatestBackup, OmittedChanges, ResolveError,
    ResolvedRecoveryPoint, Resolver, caveats_after_backup,
};
use std::path::{Path, PathBuf};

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

/// A source and a point in time on this machine. Dropping it removes any temporary download.
pub(crate) struct LocalSource {
    pub(crate) source: BackupSource,
    pub(crate) point: Option<PointInTime>,
    root: PathBuf,
    pub(crate) offsite: Option<OffsiteOrigin>,
}

#[cfg_attr(not(feature = "offsite"), allow(dead_code))]
pub(crate) struct OffsiteOrigin {
    /// Identifies exactly this backup, on any machine.
    pub(crate) url: Option<String>,
    /// Whether the user's URL selected one backup by name.
    pub(crate) is_named: bool,
    /// Describes the uploaded changes that are missing before the requested point, if any.
    pub(crate) gap: Option<String>,
    pub(crate) omitted: Option<OmittedChanges>,
    is_newest: bool,
    is_previous: bool,
    is_fallback: bool,
    #[cfg(feature = "offsite")]
    _guard: Option<TempDownload>,
}

/// What to fetch, and where to put it.
#[cfg_attr(not(feature = "offsite"), allow(dead_code))]
#[derive(Clone, Copy)]
pub(crate) struct SourceRequest<'r> {
    /// The backup directory.
    pub(crate) root: &'r Path,
    pub(crate) point: Option<PointInTime>,
    /// For queries of the changes themselves: download all of them since this time.
    pub(crate) since: Option<Timestamp>,
    pub(crate) download_dir: &'r Path,
    /// Whether the download remains after the command.
    pub(crate) is_kept: bool,
    /// Whether `--newest` may stop at a gap in the uploaded changes without the user's consent.
    pub(crate) accepts_gap: bool,
}

impl<'r> SourceRequest<'r> {
    pub(crate) fn new(root: &'r Path, point: Option<PointInTime>, download_dir: &'r Path) -> Self {
        SourceRequest {
            root,
            point,
            since: None,
            download_dir,
            is_kept: false,
            accepts_gap: false,
        }
    }
}

impl SourceArgs {
    /// Downloads the source if it is a URL.
    pub(crate) fn fetch(
        &self,
        source: &BackupSource,
        request: SourceRequest<'_>,
    ) -> anyhow::Result<LocalSource> {
        let (root, point) = (request.root.into(), request.point);
        #[cfg(feature = "offsite")]
        if let BackupSource::Url(url) = source {
            let remote = RemoteBackup {
                url: BackupUrl::parse(url)?,
                key: self.offsite_key.as_deref(),
                point,
                since: request.since,
                accepts_gap: request.accepts_gap,
            };
            let (download, guard) = if request.is_kept {
                (remote.download_to(request.download_dir)?, None)
            } else {
                let (download, guard) = remote.download_temporarily(request.download_dir)?;
                (download, Some(guard))
            };
            let offsite = Some(OffsiteOrigin {
                url: download.url,
                is_named: remote.url.names_backup(),
                gap: download.changes.gap.map(|gap| gap.to_string()),
                omitted: download.changes.omitted,
                is_newest: point == Some(PointInTime::Newest),
                is_fallback: download.is_fallback,
                is_previous: download.changes.is_previous,
                _guard: guard,
            });
            return Ok(LocalSource {
                source: BackupSource::Path(download.path),
                point: download.point,
                root,
                offsite,
            });
        }
        Ok(LocalSource {
            source: source.clone(),
            point,
            root,
            offsite: None,
        })
    }
}

impl LocalSource {
    /// Resolves the source. For `latest`, explains the choice or asks.
    pub(crate) fn resolve(&self) -> Result<ResolvedRecoveryPoint, ResolveError> {
        let choose = |latest: &LatestBackup| {
            let chosen = prompt::choose(INCARNATION_PROMPT, &latest.options());
            chosen
                .map(String::from)
                .map_err(|error| ResolveError::NotChosen(output::with_causes(&error)))
        };
        let resolver = Resolver {
            choose: Some(&choose),
            ..Resolver::new(&self.root)
        };
        let mut resolved = resolver.resolve(&self.source, self.point)?;
        if let Some(reason) = &resolved.reason {
            output::note(reason);
        }
        if let Some(offsite) = &self.offsite {
            resolved.is_fallback = offsite.is_fallback;
            if offsite.is_previous && !offsite.is_named && resolved.incarnation.is_none() {
                resolved.caveats.push(CaveatKind::PreviousHistory.with("this data is from before etcd was reset or restored. Data written since then is not included"));
            }
            if offsite.is_newest && self.point.is_none() {
                resolved
                    .caveats
                    .extend(caveats_after_backup(&resolved.backup, None));
            }
        }
        Ok(resolved)
    }

    /// Returns the recorded changes that are left behind because no point in time was given.
    pub(crate) fn omitted_changes(
        &self,
        resolved: &ResolvedRecoveryPoint,
    ) -> Option<OmittedChanges> {
        match (&self.offsite, self.point) {
            (Some(offsite), _) => offsite.omitted,
            (None, None) => {
                Resolver::new(&self.root).omitted_changes(&self.source, &resolved.backup)
            }
            (None, Some(_)) => None,
        }
    }

    /// Like [`Self::omitted_changes`], but reading an older backup by name leaves nothing behind.
    pub(crate) fn unread_changes(
        &self,
        resolved: &ResolvedRecoveryPoint,
    ) -> Option<OmittedChanges> {
        let is_newest = self.source == BackupSource::Latest
            || self.offsite.is_some()
            || restore::has_own_log(&resolved.backup);
        is_newest.then(|| self.omitted_changes(resolved))?
    }

    /// Prints the ways in which the keys of `resolved` may not be what the user expects.
    pub(crate) fn warn_about_keys(&self, resolved: &ResolvedRecoveryPoint) {
        let omitted = self
            .unread_changes(resolved)
            .map(|omitted| omitted.caveat());
        for caveat in resolved
            .caveats
            .iter()
            .chain(&omitted)
            .filter(|caveat| caveat.affects_keys())
        {
            output::note(&caveat.to_string());
        }
    }

    pub(crate) fn url(&self) -> Option<String> {
        self.offsite.as_ref()?.url.clone()
    }
}
