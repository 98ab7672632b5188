//! Lists and verifies the uploaded changes of each cluster history.

use super::download::ChangeReader;
use super::listing::list_bundles;
use super::selection::{ChangeWindow, HistoryChanges};
use crate::catalog::Catalog;
use crate::catalog::backups::OffsiteBackup;
use crate::catalog::filter::OffsiteFilter;
use crate::catalog::resolve::CatalogEntry;
use crate::download::error::{ChangeGap, FetchError};
use crate::encryption::AgeIdentities;
use crate::format::BundleKind;
use crate::store::{Store, StoreError};
use change_log::TimestampedRevision;
use jiff::Timestamp;
use std::cmp::Reverse;

fn cluster_id(entry: &CatalogEntry<'_>) -> u64 {
    entry.backup.key.lineage.cluster
}

/// Returns the newest matching backup of each history, grouped by cluster ID.
fn newest_backups<'c>(catalog: &'c Catalog, filter: &OffsiteFilter<'_>) -> Vec<CatalogEntry<'c>> {
    let mut entries = catalog.entries(filter);
    entries.sort_by_key(|own| {
        (
            cluster_id(own),
            own.history.number,
            Reverse((own.backup.reached, own.backup.created)),
        )
    });
    entries.dedup_by_key(|own| own.history.id);
    entries
}

/// Returns the point-in-time recovery windows, each with the number of its history.
pub fn list_windows(
    store: &dyn Store,
    catalog: &Catalog,
    filter: &OffsiteFilter<'_>,
) -> Result<Vec<(usize, ChangeWindow)>, StoreError> {
    let (mut windows, mut listed) = (Vec::new(), (None, Vec::new()));
    for entry in newest_backups(catalog, filter) {
        if listed.0.replace(cluster_id(&entry)) != listed.0 {
            listed.1 = list_bundles(store, cluster_id(&entry), &BundleKind::ALL, Timestamp::MIN)?;
        }
        let own = HistoryChanges::new(catalog, entry, listed.1.clone()).windows();
        windows.extend(own.into_iter().map(|window| (entry.history.number, window)));
    }
    windows.sort_by_key(|(history, _)| *history);
    Ok(windows)
}

/// Reads the changes after the newest backup of each current history that has any, and returns
/// where they end. `keys` are the private keys and the required signer.
pub fn verify_newest<'c>(
    store: &dyn Store,
    catalog: &'c Catalog,
    filter: &OffsiteFilter<'_>,
    keys: (Option<&AgeIdentities>, Option<&str>),
) -> Vec<(&'c OffsiteBackup, Result<TimestampedRevision, FetchError>)> {
    // Changes belong to the cluster: any node may have uploaded and signed them.
    if filter.node.is_some() || filter.lineage.is_some() {
        return Vec::new();
    }
    let verify = |entry: CatalogEntry<'_>| {
        let base = TimestampedRevision {
            revision: entry.backup.reached,
            at: entry.backup.created,
        };
        let mut reader = ChangeReader::new(store, (catalog, entry), keys, base.at)?;
        let selection = reader.verify(base.revision)?;
        let gap = selection.beyond_gap.map(|beyond| ChangeGap {
            last: selection.end().unwrap_or(base),
            beyond,
        });
        gap.map_or(Ok(selection.end()), |gap| {
            Err(reader.problems.pop().unwrap_or(gap.into()))
        })
    };
    let current = newest_backups(catalog, filter)
        .into_iter()
        .filter(|own| own.history.successor.is_none());
    current
        .filter_map(|entry| Some((entry.backup, verify(entry).transpose()?)))
        .collect()
}
