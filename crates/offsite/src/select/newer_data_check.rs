//! Detects off-site backups with more recent data than the selected one. A failure to list them
//! does not prevent the download.

use crate::catalog::backups::{OffsiteBackup, list_backups};
use crate::catalog::cluster_backups::is_other_cluster;
use crate::catalog::filter::{OffsiteFilter, list_clusters_with_nodes};
use crate::catalog::restorability::check_restorability;
use crate::format::{OffsiteObjectKey, OffsiteObjectKind};
use crate::select::notice::{SelectionNotice, SelectionNoticeSink};
use crate::select::stale_members::{find_newer_on_other_node, nearest_with_higher_revision};
use crate::store::{Store, StoreError};
use repository::directory::Repository;
use repository::transfer::select_backup;
use restore::new_cluster::revision_bump::MIN_AUTO_BUMP;
use std::collections::BTreeSet;
use std::path::Path;

fn list_cluster_backups(store: &dyn Store, cluster: u64) -> Result<Vec<OffsiteBackup>, StoreError> {
    let (node, cluster) = (None, Some(cluster));
    list_backups(store, &OffsiteFilter { node, cluster })
}

fn cluster_node_names(copies: &[OffsiteBackup], cluster: u64) -> BTreeSet<String> {
    let holders = copies.iter().map(|copy| &copy.key.lineage);
    let holders = holders.filter(|lineage| lineage.cluster == cluster);
    holders.map(|lineage| lineage.node.clone()).collect()
}

/// Returns the backups of `chosen`'s cluster, and those that its nodes took in other clusters,
/// since a restore changes the cluster ID. `listed` holds the backups that match `whose`. Warns if
/// some cannot be listed.
pub(super) fn list_related_backups(
    store: &dyn Store,
    chosen: &OffsiteBackup,
    listed: &[OffsiteBackup],
    whose: &OffsiteFilter<'_>,
    notify: SelectionNoticeSink<'_>,
) -> Vec<OffsiteBackup> {
    let mut all = listed.to_vec();
    if *whose == OffsiteFilter::default() {
        return all;
    }
    let mut failure = None;
    let mut list = |cluster| {
        let found = list_cluster_backups(store, cluster).map_err(|error| failure = Some(error));
        let found = found.unwrap_or_default().into_iter();
        found
            .filter(|copy| !whose.matches(&copy.key.lineage))
            .collect::<Vec<_>>()
    };
    let own = chosen.key.lineage.cluster;
    if whose.node.is_some() {
        all.extend(list(own));
    }
    let nodes = cluster_node_names(&all, own);
    let clusters = list_clusters_with_nodes(store, &nodes);
    for other in clusters.iter().flatten().filter(|id| **id != own) {
        let copies = list(*other).into_iter();
        all.extend(copies.filter(|copy| nodes.contains(&copy.key.lineage.node)));
    }
    if let Some(error) = failure.or(clusters.err()) {
        notify(SelectionNotice::ListFailed(&error));
    }
    all
}

/// Warns if another node has more recent data. The user may not know that the selected node failed
/// before the others, or was left behind by a restore.
pub(super) fn check_other_nodes(
    chosen: &OffsiteBackup,
    related: &[OffsiteBackup],
    counts: &dyn Fn(&OffsiteBackup) -> bool,
    notify: SelectionNoticeSink<'_>,
) {
    let mut all: Vec<_> = related.iter().filter(|copy| counts(copy)).collect();
    all.sort_by(|a, b| b.created.cmp(&a.created));
    if let Some(newer) = find_newer_on_other_node(chosen, &all) {
        notify(SelectionNotice::NewerOnOtherNode {
            chosen,
            newer: newer.copy,
            unchanged_since: newer.unchanged_since,
        });
    }
}

/// Warns if a more recent backup lacks its manifest. A node announces each manifest just before
/// uploading it; otherwise, deleting the newest one would leave no trace.
pub(super) fn check_missing_manifest<'k>(
    chosen: &OffsiteBackup,
    missing: &'k BTreeSet<OffsiteObjectKey>,
) -> Option<SelectionNotice<'k>> {
    let cluster = chosen.key.lineage.cluster;
    let own = missing.iter().filter(|key| key.lineage.cluster == cluster);
    let later = own.filter_map(|key| match &key.kind {
        OffsiteObjectKind::Manifest { backup, revision }
            if *revision > chosen.revision && *backup > chosen.backup =>
        {
            Some((revision, backup, &key.lineage.node))
        }
        _ => None,
    });
    let (revision, backup, node) = later.max()?;
    Some(SelectionNotice::MissingManifest {
        node,
        backup,
        revision: *revision,
    })
}

/// Returns the highest revision that clients have seen, if a restore bumped it far above that of
/// `chosen`. A restore knows only the revisions on its node's disk. If that disk is lost, off-site
/// backups are the only evidence.
pub(super) fn highest_seen_revision(
    chosen: &OffsiteBackup,
    related: &[OffsiteBackup],
) -> Option<i64> {
    /// No cluster gets this far. Anyone who can write to the store could forge a revision that
    /// leaves no headroom for a restore.
    const MAX_PLAUSIBLE_REVISION: i64 = 1 << 50;
    let nodes = cluster_node_names(related, chosen.key.lineage.cluster);
    let related = related
        .iter()
        .filter(|copy| nodes.contains(&copy.key.lineage.node));
    let revisions = related.map(|copy| copy.revision);
    let highest = revisions
        .filter(|revision| *revision < MAX_PLAUSIBLE_REVISION)
        .max()?;
    // The default revision bump covers a cluster's normal growth.
    (highest.saturating_sub(chosen.revision) > MIN_AUTO_BUMP / 2).then_some(highest)
}

/// Warns if the backup, downloaded to `dir`, was taken without quorum. A partitioned member keeps
/// backing up its stale data.
pub(super) fn check_quorum(
    store: &dyn Store,
    copy: &OffsiteBackup,
    dir: &Path,
    notify: SelectionNoticeSink<'_>,
) {
    let repository = Repository::open(dir).ok();
    let local =
        repository.and_then(|repository| select_backup(&repository, Some(&copy.backup)).ok());
    let Some(local) = local.filter(|local| !local.record.linearized) else {
        return;
    };
    let mut all = list_cluster_backups(store, copy.key.lineage.cluster).unwrap_or_default();
    // A rebuilt cluster can have the same ID.
    let _ = check_restorability(store, &mut all);
    if let Some(own) = all.iter().find(|own| own.key == copy.key).cloned() {
        all.retain(|other| !is_other_cluster(other, &own));
    }
    let began = local.record.incarnation.as_ref();
    notify(SelectionNotice::NoQuorum {
        copy,
        newer: began.and_then(|since| nearest_with_higher_revision(copy, &all, since)),
        store: &store.name(),
    });
}
