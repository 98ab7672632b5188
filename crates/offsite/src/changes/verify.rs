//! Verifies the uploaded changes that a restore would use.
//!
//! Only the database shows whether changes continue a backup, so the newest backup of a history is
//! downloaded to a temporary directory if changes follow it.

use super::download::{ChangeReader, WantedChanges};
use super::overview::newest_backups;
use super::selection::ChangeSelection;
use crate::catalog::Catalog;
use crate::catalog::backups::OffsiteBackup;
use crate::catalog::filter::OffsiteFilter;
use crate::catalog::resolve::CatalogEntry;
use crate::download::backup::{fetch, load_manifest};
use crate::download::error::{ChangeGap, FetchError};
use crate::download::file_assembly::write_error;
use crate::download::verify::OffsiteVerifyStats;
use crate::encryption::AgeIdentities;
use crate::store::Store;
use change_log::TimestampedRevision;
use disk::progress::ProgressMonitor;
use disk::staging_dir::HiddenStagingDir;
use disk::{durable_file, scratch_file};
use repository::transfer::TransferError;
use repository::verify::changes::verify_changes;
use restore::RestoreSource;
use std::path::Path;

/// The result for the changes after one backup.
pub struct ChangesReport<'c> {
    pub backup: &'c OffsiteBackup,
    /// Where the changes end, or `None` if there are none.
    pub end: Result<Option<TimestampedRevision>, FetchError>,
    /// Set if the backup itself was found intact, so that it need not be read again.
    pub backup_stats: Option<OffsiteVerifyStats>,
    pub warnings: Vec<String>,
}

impl<'c> ChangesReport<'c> {
    fn new(backup: &'c OffsiteBackup) -> Self {
        ChangesReport {
            backup,
            end: Ok(None),
            backup_stats: None,
            warnings: Vec::new(),
        }
    }
}

pub struct UploadedChangeVerifier<'v> {
    pub store: &'v dyn Store,
    pub catalog: &'v Catalog,
    pub identities: Option<&'v AgeIdentities>,
    pub signer: Option<&'v str>,
    pub monitor: &'v dyn ProgressMonitor,
}

impl<'v> UploadedChangeVerifier<'v> {
    /// Verifies the changes after the newest matching backup of each current history. Also decrypts
    /// and authenticates those after the `older` backups.
    pub fn run(
        mut self,
        filter: &OffsiteFilter<'_>,
        older: &[&'v OffsiteBackup],
    ) -> Vec<ChangesReport<'v>> {
        let is_one_node = filter.node.is_some() || filter.lineage.is_some();
        // Changes belong to the cluster: any node may have uploaded and signed them.
        let backup_signer = self.signer;
        self.signer = self.signer.filter(|_| !is_one_node);
        let mut reports = Vec::new();
        for entry in newest_backups(self.catalog, filter) {
            let is_current = entry.history.successor.is_none();
            let is_older = |own: &&OffsiteBackup| {
                older.iter().any(|other| other.key == own.key)
                    && !(is_current && own.key == entry.backup.key)
            };
            self.verify_older(
                entry,
                entry.history.backups().filter(is_older).collect(),
                &mut reports,
            );
            if is_current {
                let mut report = ChangesReport::new(entry.backup);
                report.end = match self.verify_newest(entry, &mut report) {
                    // Another node's backup may be beyond the gap.
                    Err(FetchError::Gap(gap)) if is_one_node => {
                        report.warnings.push(gap.to_string());
                        Ok(Some(gap.last))
                    }
                    end => end,
                };
                report
                    .backup_stats
                    .take_if(|_| backup_signer != self.signer);
                reports.push(report);
            }
        }
        reports
    }

    fn reader(
        &self,
        entry: CatalogEntry<'v>,
        from: &OffsiteBackup,
    ) -> Result<ChangeReader<'v>, FetchError> {
        let keys = (self.identities, self.signer);
        Ok(ChangeReader::new(
            self.store,
            (self.catalog, entry),
            keys,
            from.created,
        )?)
    }

    /// Chains end when a server restarts, and expire before their backups, so gaps are normal here.
    fn verify_older(
        &self,
        entry: CatalogEntry<'v>,
        mut backups: Vec<&'v OffsiteBackup>,
        reports: &mut Vec<ChangesReport<'v>>,
    ) {
        backups.sort_by_key(|backup| (backup.reached, backup.created));
        let Some(&oldest) = backups.first() else {
            return;
        };
        let mut add = |backup, end| {
            reports.push(ChangesReport {
                end,
                ..ChangesReport::new(backup)
            })
        };
        let mut reader = match self.reader(entry, oldest) {
            Ok(reader) => reader,
            Err(error) => return add(oldest, Err(error)),
        };
        let mut verified = None;
        for backup in backups {
            let end = reader.changes.select(backup.reached, None).end();
            if end > verified {
                verified = end;
                let end = reader
                    .verify(backup.reached)
                    .map(|selection| selection.end());
                add(
                    backup,
                    std::mem::take(&mut reader.problems).pop().map_or(end, Err),
                );
            }
        }
    }

    fn verify_newest(
        &self,
        entry: CatalogEntry<'v>,
        report: &mut ChangesReport<'_>,
    ) -> Result<Option<TimestampedRevision>, FetchError> {
        let base = TimestampedRevision {
            revision: entry.backup.reached,
            at: entry.backup.created,
        };
        let mut reader = self.reader(entry, entry.backup)?;
        let mut selection = reader.changes.select(base.revision, None);
        if selection.end().is_some() {
            let parent = scratch_file::dir();
            let staging = HiddenStagingDir::create(&parent, "", "lifeboat-verify-", str::is_empty);
            let replayed = staging.map_err(write_error(&parent)).and_then(|staging| {
                let replayed = self.replay(&mut reader, &staging.path, report);
                // The next run removes what is left.
                let _ = durable_file::remove_recursive(&staging.path);
                replayed
            });
            selection = match replayed {
                Err(
                    error @ (FetchError::Write { .. }
                    | FetchError::Transfer(TransferError::NoSpace { .. })),
                ) => {
                    report.warnings.push(format!(
                        "not compared with the backup ({error}). To compare them, set TMPDIR to a \
                         directory with room for the backup"
                    ));
                    reader.verify(base.revision)?
                }
                replayed => replayed?,
            };
        }
        if let Some(beyond) = selection.beyond_gap {
            let last = selection.end().unwrap_or(base);
            return Err(reader
                .problems
                .pop()
                .unwrap_or(ChangeGap { last, beyond }.into()));
        }
        let skipped = reader.problems.iter();
        report.warnings.extend(
            skipped.map(|problem| format!("{problem}; another upload has the same revisions")),
        );
        Ok(selection.end())
    }

    /// Downloads the backup and its changes into `dir`, as a restore does, and verifies both.
    fn replay(
        &self,
        reader: &mut ChangeReader<'_>,
        dir: &Path,
        report: &mut ChangesReport<'_>,
    ) -> Result<ChangeSelection, FetchError> {
        let Self {
            store,
            identities,
            signer,
            monitor,
            ..
        } = *self;
        let backup = report.backup;
        let (path, mut verified) = fetch(store, backup, identities, signer, dir, None, monitor)?;
        let mut selection = ChangeSelection::default();
        if verified.ok {
            let manifest = load_manifest(store, &backup.key, identities, signer)?;
            report.backup_stats = Some(OffsiteVerifyStats::of(&manifest));
            let source =
                RestoreSource::open(&path).map_err(|error| FetchError::Restore(error.into()))?;
            selection =
                reader.download(&source, backup.reached, WantedChanges::Until(None), monitor)?;
            let known = verified.checks.len();
            verify_changes(&path, dir, &mut verified, monitor);
            let added = verified.checks.iter().skip(known);
            report
                .warnings
                .extend(added.flat_map(|check| check.warnings.clone()));
        }
        match verified
            .checks
            .iter()
            .find(|check| !verified.ok && check.ok != Some(true))
        {
            None => Ok(selection),
            Some(check) => Err(FetchError::Changes {
                name: format!("the changes after {}", backup.backup),
                problem: check.errors.first().unwrap_or(&check.detail).clone(),
            }),
        }
    }
}
