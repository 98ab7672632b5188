//! Finds the clusters that have quorum, and tells a reset one from the one that has the data.

use super::facts::{NodeFacts, RunningCluster};
use crate::journal::plan::History;
use std::collections::BTreeSet;

/// How the nodes' backups judge a history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    Current,
    /// It began when etcd was wiped, and no node prefers it.
    Reset,
    /// The backups on this node show a reset, but another node prefers this history.
    Disputed(String),
}

#[derive(Debug, Clone)]
pub struct Quorum<'f> {
    pub cluster: &'f RunningCluster,
    /// The members that answered for it.
    pub members: BTreeSet<&'f str>,
    pub standing: Standing,
}

impl<'f> Quorum<'f> {
    #[must_use]
    pub fn find_all(nodes: &'f [NodeFacts]) -> Vec<Self> {
        let mut all: Vec<Self> = Vec::new();
        for (name, cluster) in nodes.iter().flat_map(NodeFacts::observations) {
            if let Some(known) = all.iter_mut().find(|known| known.is(cluster)) {
                known.members.insert(name);
                continue;
            }
            let revision = |node: &NodeFacts| revision_seen_by(node, cluster);
            all.push(Quorum {
                cluster,
                members: BTreeSet::from([name]),
                standing: standing(nodes, &cluster.history, revision),
            });
        }
        all
    }

    pub fn is(&self, cluster: &RunningCluster) -> bool {
        is_same(self.cluster, cluster)
    }

    pub fn includes(&self, node: &NodeFacts) -> bool {
        node.cluster().is_some_and(|own| self.is(own))
    }

    pub(super) fn id(&self) -> &String {
        &self.cluster.history.cluster_id
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.members.iter().map(|name| name.to_string()).collect()
    }
}

/// Returns whether the node's member runs a cluster that has lost the data.
#[must_use]
pub fn is_reset(nodes: &[NodeFacts], node: &NodeFacts) -> bool {
    let mut all = Quorum::find_all(nodes).into_iter();
    all.any(|quorum| quorum.standing == Standing::Reset && quorum.includes(node))
}

pub(super) fn revision_seen_by(node: &NodeFacts, cluster: &RunningCluster) -> Option<i64> {
    let seen = node.observations().map(|(_, seen)| seen);
    seen.filter(|seen| is_same(seen, cluster))
        .map(RunningCluster::comparable_revision)
        .max()
}

/// Without Kubernetes, only the member list tells a wiped first member from its former cluster.
fn is_same(one: &RunningCluster, other: &RunningCluster) -> bool {
    let ids = |cluster: &RunningCluster| Vec::from_iter(cluster.members.iter().map(|one| one.id));
    one.history.matches(&other.history) && ids(one) == ids(other)
}

/// Returns whether a user chose this history by restoring it. A restore picks a random cluster ID,
/// which a reset does not reproduce.
pub(super) fn is_restored(nodes: &[NodeFacts], history: &History) -> bool {
    let mut restores = nodes.iter().flat_map(|node| &node.restores);
    restores.any(|restore| restore.cluster_id == history.cluster_id)
}

/// Judges a history. `revision` returns what a node itself has read from the cluster: another
/// node's reading may predate this node's newest backup.
pub(super) fn standing(
    nodes: &[NodeFacts],
    history: &History,
    revision: impl Fn(&NodeFacts) -> Option<i64>,
) -> Standing {
    if is_restored(nodes, history) {
        return Standing::Current;
    }
    let (mut accuser, mut is_preferred) = (None, false);
    for node in nodes {
        let Some(backup) = &node.backup else { continue };
        let revision = revision(node);
        if backup.shows_reset(history, revision) {
            accuser.get_or_insert(&node.name);
        } else if backup.history.uid == history.uid {
            is_preferred |= history.uid.is_some() || revision.is_some();
        }
    }
    match accuser {
        None => Standing::Current,
        Some(node) if is_preferred => Standing::Disputed(node.clone()),
        Some(_) => Standing::Reset,
    }
}
