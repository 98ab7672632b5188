//! Lists the uploaded changes of each cluster history.

use super::listing::list_bundles;
use super::selection::{ChangeWindow, HistoryChanges};
use crate::catalog::Catalog;
use crate::catalog::filter::OffsiteFilter;
use crate::catalog::resolve::CatalogEntry;
use crate::format::BundleKind;
use crate::store::{Store, StoreError};
use jiff::Timestamp;
use std::cmp::Reverse;

fn cluster_id(entry: &CatalogEntry<'_>) -> u64 {
    entry.backup.key.lineage.cluster
}

/// Returns the newest matching backup of each history, grouped by cluster ID.
pub(super) fn newest_backups<'c>(
    catalog: &'c Catalog,
    filter: &OffsiteFilter<'_>,
) -> Vec<CatalogEntry<'c>> {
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
