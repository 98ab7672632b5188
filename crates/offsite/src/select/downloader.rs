//! Downloads the selected off-site backup, falling back to older backups of the same cluster
//! history if it is lost.

use crate::catalog::backups::OffsiteBackup;
use crate::catalog::filter::OffsiteFilter;
use crate::catalog::resolve::{BackupRequest, CatalogEntry, Resolution};
use crate::catalog::restorability::{Restorability, check_restorability};
use crate::download::backup::{fetch, load_manifest};
use crate::download::error::FetchError;
use crate::encryption::AgeIdentities;
use crate::select::load_catalog::LoadedCatalog;
use crate::select::notice::{SelectionNotice, SelectionNoticeSink};
use crate::store::Store;
use disk::progress::ProgressMonitor;
use jiff::SignedDuration;
use policy::metadata::BackupMetadata;
use repository::verify::report::VerifyReport;
use restore::new_cluster::revision_bump::MIN_AUTO_BUMP;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// An old key decrypts only old backups. Beyond this age, they are no substitute for `latest`.
const MAX_OLD_KEY_AGE: SignedDuration = SignedDuration::from_hours(24);
/// With hourly uploads, the backups of all nodes are within this age of each other.
const STALE_AFTER: SignedDuration = SignedDuration::from_hours(2);
const MAX_FALLBACKS: usize = 100;
/// No cluster gets this far. Anyone who can write to the store could forge a revision that leaves
/// no headroom for a restore.
const MAX_PLAUSIBLE_REVISION: i64 = 1 << 50;

pub struct DownloadOptions<'b> {
    pub identities: Option<&'b AgeIdentities>,
    /// The required signer.
    pub signer: Option<&'b str>,
    /// The parent of the downloaded backup's directory.
    pub to: &'b Path,
}

pub struct DownloadedBackup {
    pub path: PathBuf,
    pub report: VerifyReport,
    /// The URL fragment that selects exactly this backup.
    pub fragment: String,
    /// Whether this is an older backup, because the selected one is unusable.
    pub is_fallback: bool,
}

/// Returns the first of `order` that is not known to be lost.
pub fn first_restorable<'o, 'c>(
    store: &dyn Store,
    order: &'o [CatalogEntry<'c>],
) -> Option<&'o CatalogEntry<'c>> {
    order.iter().take(MAX_FALLBACKS).find(|entry| {
        let found = check_restorability(store, std::slice::from_ref(entry.backup));
        !matches!(found.as_deref(), Ok([Restorability::Lost(_)]))
    })
}

/// Downloads a backup that the catalog or the user has chosen.
pub struct BackupDownloader<'d> {
    pub store: &'d dyn Store,
    pub loaded: &'d LoadedCatalog,
    pub request: &'d BackupRequest<'d>,
    pub options: &'d DownloadOptions<'d>,
    pub monitor: &'d dyn ProgressMonitor,
    pub notify: SelectionNoticeSink<'d>,
}

impl BackupDownloader<'_> {
    /// Downloads and verifies `best` or, if that is lost, the first restorable one of `fallbacks`.
    pub fn download(
        &self,
        best: CatalogEntry<'_>,
        fallbacks: &[CatalogEntry<'_>],
    ) -> Result<DownloadedBackup, FetchError> {
        let is_unusable = |error: &FetchError| error.is_lost() || error.needs_other_key();
        let error = match self.download_one(best) {
            Err(error) if error.is_backup_specific() => error,
            done => return done,
        };
        for entry in fallbacks.iter().take(MAX_FALLBACKS) {
            let (newest, used) = (best.backup, entry.backup);
            let is_old = newest.created.duration_since(used.created) > MAX_OLD_KEY_AGE;
            let is_same = used.is_same_backup(newest);
            if !is_same && (!is_unusable(&error) || error.needs_other_key() && is_old) {
                break;
            }
            let done = self.download_one(*entry);
            if !is_same && matches!(done, Ok(_) | Err(FetchError::AlreadyDownloaded { .. })) {
                (self.notify)(SelectionNotice::Fallback {
                    newest,
                    used,
                    error: &error,
                });
            }
            if !done.as_ref().is_err_and(FetchError::is_backup_specific) {
                return done.map(|backup| DownloadedBackup {
                    is_fallback: !is_same,
                    ..backup
                });
            }
        }
        // The first error explains why the best backup is unusable.
        Err(error)
    }

    fn download_one(&self, entry: CatalogEntry<'_>) -> Result<DownloadedBackup, FetchError> {
        let DownloadOptions {
            identities,
            signer,
            to,
        } = *self.options;
        let (store, backup) = (self.store, entry.backup);
        let head = load_manifest(store, &backup.key, identities, signer)?.head;
        // The label that led here is unsigned, unlike its copy in the manifest.
        if self.request.name.is_none()
            && let Some(segment) = entry.node.segments().find(|own| own.last == *backup)
            && let Some(signed) = head.label
            && segment.label().is_some_and(|label| *label != signed)
        {
            return Err(FetchError::Label {
                name: backup.key.to_string(),
            });
        }
        let seen = self.highest_seen_revision(backup, entry.node.uid());
        let fetched = fetch(store, backup, identities, signer, to, seen, self.monitor);
        if let (Some(seen), Err(FetchError::AlreadyDownloaded { path })) = (seen, &fetched) {
            (self.notify)(SelectionNotice::StaleRevisionBump { seen, path });
        }
        if matches!(fetched, Ok(_) | Err(FetchError::AlreadyDownloaded { .. })) {
            let record = BackupMetadata::from_json(head.record.as_bytes());
            self.report_newer_data(entry, record.is_ok_and(|record| record.linearized));
        }
        let (path, report) = fetched?;
        Ok(DownloadedBackup {
            path,
            report,
            fragment: self.exact_fragment(backup),
            is_fallback: false,
        })
    }

    /// Omits the lineage unless it is needed, because older versions do not understand it.
    fn exact_fragment(&self, backup: &OffsiteBackup) -> String {
        let name = format!("{}-r{}", backup.backup, backup.revision);
        let request = BackupRequest {
            name: Some(&name),
            filter: OffsiteFilter {
                node: Some(backup.node()),
                ..OffsiteFilter::default()
            },
            ..BackupRequest::default()
        };
        match self.loaded.catalog.resolve(&request) {
            Resolution::Answer(_) => format!("{}/{name}", backup.node()),
            _ => backup.exact_name(),
        }
    }

    /// Warns about every sign that more recent data exists than `entry` has.
    fn report_newer_data(&self, entry: CatalogEntry<'_>, had_quorum: bool) {
        let (request, notify, chosen) = (self.request, self.notify, entry.backup);
        if let Some(error) = &self.loaded.incomplete {
            notify(SelectionNotice::ListFailed(error));
        }
        if request.name.is_some_and(|name| !chosen.has_name(name)) {
            notify(SelectionNotice::Corresponding(chosen));
        }
        let peers = entry
            .history
            .backups()
            .filter(|own| own.node() != chosen.node());
        let ahead: Vec<_> = peers.filter(|own| own.reached > chosen.reached).collect();
        if !had_quorum {
            let distance = |own: &&OffsiteBackup| own.created.duration_since(chosen.created).abs();
            notify(SelectionNotice::NoQuorum {
                copy: chosen,
                newer: ahead.iter().copied().min_by_key(distance),
                store: &self.store.name(),
            });
        }
        if request.name.is_none()
            && let Some(other) = self.loaded.catalog.excluded_alternative(request, entry)
        {
            notify(SelectionNotice::OtherHistory { chosen, other });
        }
        if request.name.is_some() || request.not_above.is_some() {
            return;
        }
        let is_in_time = |own: &&OffsiteBackup| request.is_in_time(own);
        let unchanged = entry
            .node
            .backups()
            .filter(|own| own.reached == chosen.reached);
        let unchanged_since = unchanged.last().unwrap_or(chosen);
        if let Some(newer) = ahead
            .into_iter()
            .filter(is_in_time)
            .max_by_key(|own| own.reached)
            && newer.created.duration_since(unchanged_since.created) > STALE_AFTER
        {
            notify(SelectionNotice::NewerOnOtherNode {
                chosen,
                newer,
                unchanged_since,
            });
        }
        if request.not_after.is_none()
            && let Some(notice) = self.loaded.missing_after(chosen)
        {
            notify(notice);
        }
    }

    /// Returns the highest revision that clients may have seen, if a restore bumped it far above
    /// that of `chosen`. Once the nodes' disks are lost, off-site backups are the only evidence.
    /// Too high a value is harmless, so every backup of a node with the same name or
    /// Kubernetes cluster counts.
    fn highest_seen_revision(&self, chosen: &OffsiteBackup, uid: Option<&String>) -> Option<i64> {
        let all = || {
            self.loaded
                .catalog
                .nodes()
                .flat_map(|(_, node)| node.backups())
        };
        let own = all().filter(|own| own.key.lineage.cluster == chosen.key.lineage.cluster);
        let moved = self
            .loaded
            .catalog
            .nodes()
            .filter(|(_, node)| uid.is_some() && node.uid() == uid);
        let nodes: BTreeSet<_> = own
            .chain(moved.map(|(_, node)| node.last()))
            .map(OffsiteBackup::node)
            .collect();
        let revisions = all()
            .filter(|own| nodes.contains(own.node()))
            .map(|own| own.revision);
        let highest = revisions
            .filter(|own| *own < MAX_PLAUSIBLE_REVISION)
            .max()?;
        // The default revision bump covers a cluster's normal growth.
        (highest.saturating_sub(chosen.revision) > MIN_AUTO_BUMP / 2).then_some(highest)
    }
}
