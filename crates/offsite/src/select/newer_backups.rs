//! Detects off-site backups with more recent data than the selected one. A failure to list them
//! does not prevent the download.

use crate::catalog::cluster_backups::is_other_cluster;
use crate::catalog::filter::{Whose, clusters_of_nodes};
use crate::catalog::restorability::conditions;
use crate::download::backup::{Copy, copies};
use crate::format::{Key, Kind};
use crate::select::notice::{Notice, Notify};
use crate::select::stale_members::{newer_than, with_more};
use crate::store::{Store, StoreError};
use repository::directory::Repository;
use repository::transfer::chosen;
use restore::new_cluster::revision_bump::MARGIN;
use std::collections::BTreeSet;
use std::path::Path;

fn of_cluster(store: &dyn Store, cluster: u64) -> Result<Vec<Copy>, StoreError> {
    let (node, cluster) = (None, Some(cluster));
    copies(store, &Whose { node, cluster })
}

fn nodes_of(copies: &[Copy], cluster: u64) -> BTreeSet<String> {
    let holders = copies.iter().map(|copy| &copy.key.holder);
    let holders = holders.filter(|holder| holder.cluster == cluster);
    holders.map(|holder| holder.node.clone()).collect()
}

/// Returns the backups of `chosen`'s cluster, and those that its nodes took in other clusters,
/// since a restore changes the cluster ID. `listed` holds the backups that match `whose`. Warns if
/// some cannot be listed.
pub(super) fn related(
    store: &dyn Store,
    chosen: &Copy,
    listed: &[Copy],
    whose: &Whose<'_>,
    notify: Notify<'_>,
) -> Vec<Copy> {
    let mut all = listed.to_vec();
    if *whose == Whose::default() {
        return all;
    }
    let mut failure = None;
    let mut list = |cluster| {
        let found = of_cluster(store, cluster).map_err(|error| failure = Some(error));
        let found = found.unwrap_or_default().into_iter();
        found
            .filter(|copy| !whose.is(&copy.key.holder))
            .collect::<Vec<_>>()
    };
    let own = chosen.key.holder.cluster;
    if whose.node.is_some() {
        all.extend(list(own));
    }
    let nodes = nodes_of(&all, own);
    let clusters = clusters_of_nodes(store, &nodes);
    for other in clusters.iter().flatten().filter(|id| **id != own) {
        let copies = list(*other).into_iter();
        all.extend(copies.filter(|copy| nodes.contains(&copy.key.holder.node)));
    }
    if let Some(error) = failure.or(clusters.err()) {
        notify(Notice::ListFailed(&error));
    }
    all
}

/// Warns if another node has more recent data. The user may not know that the selected node failed
/// before the others, or was left behind by a restore.
pub(super) fn check_other_nodes(
    chosen: &Copy,
    related: &[Copy],
    counts: &dyn Fn(&Copy) -> bool,
    notify: Notify<'_>,
) {
    let mut all: Vec<_> = related.iter().filter(|copy| counts(copy)).collect();
    all.sort_by(|one, other| other.made.cmp(&one.made));
    if let Some(newer) = newer_than(chosen, &all) {
        notify(Notice::NewerOnOtherNode {
            chosen,
            newer: newer.copy,
            unchanged_since: newer.unchanged_since,
        });
    }
}

/// Warns if a more recent backup lacks its manifest. A node announces each manifest just before
/// uploading it; otherwise, deleting the newest one would leave no trace.
pub(super) fn without_manifest<'k>(
    chosen: &Copy,
    missing: &'k BTreeSet<Key>,
) -> Option<Notice<'k>> {
    let cluster = chosen.key.holder.cluster;
    let own = missing.iter().filter(|key| key.holder.cluster == cluster);
    let later = own.filter_map(|key| match &key.kind {
        Kind::Manifest { backup, revision }
            if *revision > chosen.revision && *backup > chosen.backup =>
        {
            Some((revision, backup, &key.holder.node))
        }
        _ => None,
    });
    let (revision, backup, node) = later.max()?;
    Some(Notice::MissingManifest {
        node,
        backup,
        revision: *revision,
    })
}

/// Returns the highest revision that clients have seen, if a restore bumped it far above that of
/// `chosen`. A restore knows only the revisions on its node's disk. If that disk is lost, off-site
/// backups are the only evidence.
pub(super) fn seen_revision(chosen: &Copy, related: &[Copy]) -> Option<i64> {
    /// No cluster gets this far. Anyone who can write to the store could forge a revision that
    /// leaves no headroom for a restore.
    const BELIEVED: i64 = 1 << 50;
    let nodes = nodes_of(related, chosen.key.holder.cluster);
    let related = related
        .iter()
        .filter(|copy| nodes.contains(&copy.key.holder.node));
    let revisions = related.map(|copy| copy.revision);
    let highest = revisions.filter(|revision| *revision < BELIEVED).max()?;
    // The default revision bump covers a cluster's normal growth.
    (highest.saturating_sub(chosen.revision) > MARGIN / 2).then_some(highest)
}

/// Warns if the backup, downloaded to `dir`, was taken without quorum. A partitioned member keeps
/// backing up its stale data.
pub(super) fn check_quorum(store: &dyn Store, copy: &Copy, dir: &Path, notify: Notify<'_>) {
    let repository = Repository::open(dir).ok();
    let brought = repository.and_then(|repository| chosen(&repository, Some(&copy.backup)).ok());
    let Some(brought) = brought.filter(|brought| !brought.record.linearized) else {
        return;
    };
    let mut all = of_cluster(store, copy.key.holder.cluster).unwrap_or_default();
    // A rebuilt cluster can have the same ID.
    let _ = conditions(store, &mut all);
    if let Some(own) = all.iter().find(|own| own.key == copy.key).cloned() {
        all.retain(|other| !is_other_cluster(other, &own));
    }
    let life = brought.record.life.as_ref();
    notify(Notice::NoQuorum {
        copy,
        newer: life.and_then(|since| with_more(copy, &all, since)),
        store: &store.name(),
    });
}
