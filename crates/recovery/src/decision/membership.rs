//! Checks that the hosts belong to one cluster, and that every member is accounted for.

use super::facts::{NodeFacts, PeerFacts};
use super::types::Refusal;
use std::collections::BTreeSet;

pub(super) fn check_one_cluster(nodes: &[NodeFacts]) -> Result<(), Refusal> {
    for (index, node) in nodes.iter().enumerate() {
        for other in nodes.iter().take(index) {
            let has_cas = !node.cas.is_empty() && !other.cas.is_empty();
            // While a CA is rotated, the nodes have different bundles.
            if has_cas && !node.cas.iter().any(|ca| other.cas.contains(ca)) {
                return Err(Refusal::DifferentCas(other.name.clone(), node.name.clone()));
            }
            if node.is_member(&other.name, &other.peer_urls) {
                return Err(Refusal::Duplicate(node.name.clone()));
            }
        }
    }
    // Names prove nothing here, because many clusters use the same ones.
    let Some(first) = nodes.first() else {
        return Ok(());
    };
    let mut related: BTreeSet<_> = known_urls(first).collect();
    let mut rest: Vec<_> = nodes.iter().skip(1).collect();
    while let Some(index) = rest
        .iter()
        .position(|node| known_urls(node).any(|url| related.contains(url)))
    {
        related.extend(known_urls(rest.remove(index)));
    }
    rest.first().map_or(Ok(()), |node| {
        Err(Refusal::Unrelated(first.name.clone(), node.name.clone()))
    })
}

fn known_urls(node: &NodeFacts) -> impl Iterator<Item = &String> {
    let of_peers = node.peers.iter().flat_map(|peer| &peer.urls);
    node.peer_urls.iter().chain(of_peers)
}

/// Returns each node's view of the members that are not among the hosts.
fn absent(nodes: &[NodeFacts]) -> impl Iterator<Item = &PeerFacts> {
    let peers = nodes.iter().flat_map(|node| &node.peers);
    peers.filter(|peer| {
        !nodes
            .iter()
            .any(|node| node.is_member(&peer.name, &peer.urls))
    })
}

/// Returns the number of members that any node knows.
pub(super) fn member_count(nodes: &[NodeFacts]) -> usize {
    let absent: BTreeSet<_> = absent(nodes).map(|peer| &peer.urls).collect();
    nodes.len() + absent.len()
}

/// Checks that every member can be fenced, or is gone as far as anyone can tell.
pub(super) fn check_accounted_for(nodes: &[NodeFacts], without: &[String]) -> Result<(), Refusal> {
    // One node may know a member only by its ID.
    let excluded = absent(nodes).filter(|peer| without.contains(&peer.name));
    let urls: BTreeSet<_> = excluded.flat_map(|peer| &peer.urls).collect();
    let (gone, missing): (Vec<_>, Vec<_>) = absent(nodes).partition(|peer| {
        without.contains(&peer.name) || peer.urls.iter().any(|url| urls.contains(url))
    });
    if let Some(peer) = gone.iter().find(|peer| peer.answers) {
        return Err(Refusal::NotGone(peer.name.clone()));
    }
    let missing: BTreeSet<_> = missing.iter().map(|peer| peer.name.clone()).collect();
    if missing.is_empty() {
        Ok(())
    } else {
        Err(Refusal::Unreachable(missing.into_iter().collect()))
    }
}
