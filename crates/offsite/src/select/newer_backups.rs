//! What other copies in its place have that a copy off the node has not. What the store does not answer is left out: the copy is wanted all the same.

use crate::cli::output;
use offsite::catalog::cluster_backups::is_other_cluster;
use offsite::catalog::filter::{Whose, clusters_of_nodes};
use offsite::catalog::restorability::conditions;
use offsite::download::backup::{Copy, copies};
use offsite::format::{Key, Kind};
use offsite::select::stale_members::{newer_than, with_more};
use offsite::store::{Store, StoreError};
use repository::directory::Repository;
use repository::transfer::chosen;
use restore::new_cluster::revision_bump::MARGIN;
use std::collections::BTreeSet;
use std::path::Path;
use text::shell::ShellCommand;

fn of_cluster(store: &dyn Store, cluster: u64) -> Result<Vec<Copy>, StoreError> {
    let (node, cluster) = (None, Some(cluster));
    copies(store, &Whose { node, cluster })
}

fn nodes_of(copies: &[Copy], cluster: u64) -> BTreeSet<String> {
    let holders = copies.iter().map(|copy| &copy.key.holder);
    let holders = holders.filter(|holder| holder.cluster == cluster);
    holders.map(|holder| holder.node.clone()).collect()
}

/// The copies of the cluster of a chosen one, and those that its nodes have made in other clusters: a restore makes another cluster ID. `listed` has the
/// copies of `whose`. Warns if some cannot be listed.
pub(crate) fn related(
    store: &dyn Store,
    chosen: &Copy,
    listed: &[Copy],
    whose: &Whose<'_>,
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
        output::note(&format!(
            "warning: cannot list the other off-site backups: {error}\nIf the cluster was \
             restored after this backup was taken, the revision bump may be too small and watch \
             clients could miss changes.\nTo retry, move the downloaded backup out of the way \
             and download it again. Alternatively, set the revision manually with `restore \
             --bump-to-revision`."
        ));
    }
    all
}

/// Who asks for the newest copy of a node may not know that this one was lost before the others, or left behind by a restore, which makes another cluster ID.
pub(crate) fn of_other_node(
    chosen: &Copy,
    related: &[Copy],
    counts: &dyn Fn(&Copy) -> bool,
) -> Option<String> {
    let mut all: Vec<_> = related.iter().filter(|copy| counts(copy)).collect();
    all.sort_by(|one, other| other.made.cmp(&one.made));
    let newer = newer_than(chosen, &all)?;
    let (node, other) = (&chosen.key.holder.node, &newer.copy.key.holder.node);
    Some(format!(
        "warning: node {other} has a more recent off-site backup ({}). The data from node {node} \
         has not changed since backup {} and may be out of date. To use the more recent backup, \
         specify `{}` or URL#NODE",
        newer.copy.backup,
        newer.unchanged_since.backup,
        ShellCommand::fragment().option("--node", other)
    ))
}

/// A node announces each manifest just before it sends it. Otherwise, nothing would show that the newest one was removed.
pub(crate) fn without_manifest(chosen: &Copy, missing: &BTreeSet<Key>) -> Option<String> {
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
    Some(format!(
        "warning: node {node} has a more recent backup ({backup}, revision {revision}), but it \
         cannot be used because its manifest is missing. Either the upload did not finish or the \
         manifest was deleted. If the bucket is versioned, you may be able to recover the \
         manifest"
    ))
}

/// The highest revision that clients have seen, if a restore has raised it far above that of the chosen copy. A restore knows only the revisions that the disk of its node
/// shows. If that was lost, the copies are all that is left of these.
pub(crate) fn seen_revision(chosen: &Copy, related: &[Copy]) -> Option<i64> {
    /// No cluster comes so far. Everybody who can write to the store can name a revision that leaves no room for a restore.
    const BELIEVED: i64 = 1 << 50;
    let nodes = nodes_of(related, chosen.key.holder.cluster);
    let related = related
        .iter()
        .filter(|copy| nodes.contains(&copy.key.holder.node));
    let revisions = related.map(|copy| copy.revision);
    let highest = revisions.filter(|revision| *revision < BELIEVED).max()?;
    // The margin of a restore covers what a cluster does by itself.
    (highest.saturating_sub(chosen.revision) > MARGIN / 2).then_some(highest)
}

/// A member that is cut off goes on to back up what it had. `dir` is where the copy was brought to.
pub(crate) fn without_quorum(store: &dyn Store, copy: &Copy, dir: &Path) -> Option<String> {
    let brought = chosen(&Repository::open(dir).ok()?, Some(&copy.backup)).ok()?;
    if brought.record.linearized {
        return None;
    }
    let mut all = of_cluster(store, copy.key.holder.cluster).unwrap_or_default();
    // A cluster that was built again can have the same ID.
    let _ = conditions(store, &mut all);
    if let Some(own) = all.iter().find(|own| own.key == copy.key).cloned() {
        all.retain(|other| !is_other_cluster(other, &own));
    }
    let life = brought.record.life.as_ref();
    let advice = match life.and_then(|since| with_more(copy, &all, since)) {
        Some(more) => format!(
            "Backup {} from {} has more recent data (revision {}). To use that backup, specify \
             its name without selecting a node",
            more.backup, more.key.holder.node, more.revision
        ),
        None => format!(
            "If the other members kept running, their backups may be more recent; run `{}` to \
             find them",
            ShellCommand::new("etcd-lifeboat offsite list").arg(store.name())
        ),
    };
    Some(format!(
        "warning: {} had no quorum when backup {} was taken, so changes after revision {} \
         may be missing. {advice}",
        copy.key.holder.node, copy.backup, copy.revision
    ))
}
