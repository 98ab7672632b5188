//! What other copies in its place have that a copy off the node has not. What the store does not answer is left out: the copy is wanted all the same.

use backup_plan::restore::revision::MARGIN;
use backup_store::repository::Repository;
use backup_store::transfer::chosen;
use offsite::backups::is_other_cluster;
use offsite::behind::{newer_than, with_more};
use offsite::condition::conditions;
use offsite::fetch::{Copy, copies};
use offsite::store::Store;
use offsite::whose::{Whose, clusters_of_nodes};
use std::collections::BTreeSet;
use std::path::Path;

/// Of how many other clusters of the same nodes the copies are listed.
const MOST_CLUSTERS: usize = 8;

fn of_cluster(store: &dyn Store, cluster: u64) -> Option<Vec<Copy>> {
    let (node, cluster) = (None, Some(cluster));
    copies(store, &Whose { node, cluster }).ok()
}

/// Who asks for the newest copy of a node may not know that this one was lost before the others, or left behind by a restore, which makes another cluster ID.
pub(crate) fn of_other_node(
    store: &dyn Store,
    chosen: &Copy,
    of_any_cluster: bool,
    is_in_time: &dyn Fn(&Copy) -> bool,
) -> Option<String> {
    let cluster = chosen.key.holder.cluster;
    let mut all = of_cluster(store, cluster)?;
    if of_any_cluster {
        let nodes = all.iter().map(|copy| copy.key.holder.node.clone());
        let nodes: BTreeSet<_> = nodes.collect();
        let others = clusters_of_nodes(store, &nodes).ok()?.into_iter();
        for other in others.filter(|id| *id != cluster).take(MOST_CLUSTERS) {
            let copies = of_cluster(store, other)?.into_iter();
            all.extend(copies.filter(|copy| nodes.contains(&copy.key.holder.node)));
        }
    }
    let mut all: Vec<_> = all.iter().filter(|copy| is_in_time(copy)).collect();
    all.sort_by(|one, other| other.made.cmp(&one.made));
    let newer = newer_than(chosen, &all)?;
    let (node, other) = (&chosen.key.holder.node, &newer.copy.key.holder.node);
    Some(format!(
        "warning: {other} has a newer copy, {}. {node} has nothing newer than {}: `--node {other}` takes the newer one",
        newer.copy.backup, newer.unchanged_since.backup,
    ))
}

/// The highest revision that clients have seen, if a restore has raised it far above that of the chosen copy. A restore knows only the revisions that the disk of its node
/// shows. If that was lost, the copies are all that is left of these. `listed` has all copies of the node, unless `is_one_cluster`.
pub(crate) fn seen_revision(
    store: &dyn Store,
    chosen: &Copy,
    listed: &[Copy],
    is_one_cluster: bool,
) -> Option<i64> {
    /// No cluster comes so far. Everybody who can write to the store can name a revision that leaves no room for a restore.
    const BELIEVED: i64 = 1 << 50;
    let own = &chosen.key.holder;
    // A restore makes another cluster ID.
    let (node, cluster) = (Some(&*own.node), None);
    let of_node = is_one_cluster.then(|| copies(store, &Whose { node, cluster }).ok());
    let of_node = of_node.flatten().unwrap_or_default();
    let related = listed
        .iter()
        .chain(&of_node)
        .filter(|copy| copy.key.holder.node == own.node || copy.key.holder.cluster == own.cluster);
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
            "{} of {} has more, up to revision {}: to take it, give only its name",
            more.backup, more.key.holder.node, more.revision
        ),
        None => format!(
            "If other members went on without it, `etcd-lifeboat offsite list {}` shows their copies",
            store.name()
        ),
    };
    Some(format!(
        "warning: {} had no quorum when it made {}, so changes after revision {} can be missing. {advice}",
        copy.key.holder.node, copy.backup, copy.revision
    ))
}
