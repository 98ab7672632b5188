//! Adds the uploaded changes to a downloaded backup.

use crate::catalog::resolve::CatalogEntry;
use crate::changes::download::{ChangeReader, WantedChanges};
use crate::download::error::{ChangeGap, FetchError};
use crate::select::downloader::BackupDownloader;
use crate::select::notice::SelectionNotice;
use change_log::TimestampedRevision;
use restore::OmittedChanges;
use restore::RestoreSource;
use std::path::Path;

#[derive(Debug, Clone, Copy, Default)]
pub struct DownloadedChanges {
    /// The last downloaded revision, if there were changes.
    pub end: Option<i64>,
    pub gap: Option<ChangeGap>,
    /// The changes after the backup, if none were wanted.
    pub omitted: Option<OmittedChanges>,
    /// Whether etcd has been reset or restored since this history.
    pub is_previous: bool,
}

impl BackupDownloader<'_> {
    /// Downloads changes from the history of `chosen` into the backup at `path`. If none are
    /// wanted, only finds out whether there are any.
    pub fn add_changes(
        &self,
        chosen: CatalogEntry<'_>,
        path: &Path,
        wanted: Option<WantedChanges>,
    ) -> Result<DownloadedChanges, FetchError> {
        let backup =
            RestoreSource::open(path).map_err(|error| FetchError::Restore(error.into()))?;
        let (notify, record) = (self.notify, backup.record.as_ref());
        let base = TimestampedRevision {
            revision: record.map_or(chosen.backup.reached, |own| own.snapshot.reached_revision()),
            at: record.map_or(chosen.backup.created, |own| own.started_at),
        };
        let since = match wanted {
            Some(WantedChanges::Since(since)) => since,
            _ => base.at,
        };
        let is_previous = chosen.history.is_previous();
        let keys = (self.options.identities, self.options.signer);
        let reader = ChangeReader::new(self.store, (&self.loaded.catalog, chosen), keys, since);
        let Some(wanted) = wanted else {
            let newest = match reader.map(|reader| reader.changes.select(base.revision, None)) {
                Ok(newest) => newest.beyond_gap.or(newest.end()),
                Err(error) => {
                    notify(SelectionNotice::ChangesUnknown(&error));
                    None
                }
            };
            return Ok(DownloadedChanges {
                omitted: newest.map(|newest| OmittedChanges {
                    after: base.revision,
                    newest,
                }),
                is_previous,
                ..DownloadedChanges::default()
            });
        };
        let mut reader = reader?;
        let selection = reader.download(&backup, base.revision, wanted, self.monitor)?;
        reader
            .problems
            .iter()
            .take(3)
            .map(SelectionNotice::SkippedChanges)
            .for_each(notify);
        selection
            .rolled_back
            .into_iter()
            .map(SelectionNotice::RolledBack)
            .for_each(notify);
        let gap = selection.beyond_gap.map(|beyond| ChangeGap {
            last: selection.end().unwrap_or(base),
            beyond,
        });
        if wanted == WantedChanges::Until(None)
            && let Some((lineage, end)) = reader
                .changes
                .newer_elsewhere(selection.end().unwrap_or(base))
        {
            notify(SelectionNotice::ChangesElsewhere { lineage, end });
        }
        let windows = reader.changes.windows();
        let is_continuous = !windows.is_empty();
        match (gap, wanted) {
            // The node's own change log may still reach the target.
            (Some(gap), WantedChanges::Until(Some(_))) if is_continuous => {
                notify(SelectionNotice::Gap(gap))
            }
            (None, WantedChanges::Until(_)) => {
                let newest = windows
                    .iter()
                    .rfind(|own| own.is_restorable && own.to.revision > base.revision);
                notify(newest.map_or(SelectionNotice::NoChanges, |window| {
                    SelectionNotice::NewestChange(window.to)
                }));
            }
            _ => {}
        }
        Ok(DownloadedChanges {
            end: selection.end().map(|end| end.revision),
            gap,
            omitted: None,
            is_previous,
        })
    }
}
