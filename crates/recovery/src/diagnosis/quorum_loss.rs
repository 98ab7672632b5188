//! Advises on a cluster that has lost quorum.

use super::types::{DiagnosisInputs, LocalMemberState, PeerState, ProbedPeer};
use crate::instructions::cluster_restore::{
    GONE_MEMBERS_PLACEHOLDER, fence_command, restore_command,
};
use restore::recovery_options::ranking::RecoveryOption;

pub(super) const NEWEST_FLAG: &str = "--newest";
const POINT_IN_TIME_HINT: &str = " To undo unwanted changes, restore to an earlier point in time instead; `etcd-lifeboat \
 list` shows the available recovery points.";

pub(super) fn peer_names_in_state(inputs: &DiagnosisInputs, state: PeerState) -> Vec<String> {
    let peers = inputs.peers.iter().filter(|peer| peer.state == state);
    peers.map(|peer| peer.name.clone()).collect()
}

/// Returns a sentence and a space if any peer runs a cluster that has lost the data.
pub(super) fn describe_reset_peers(inputs: &DiagnosisInputs) -> String {
    let reset = peer_names_in_state(inputs, PeerState::Reset);
    if reset.is_empty() {
        return String::new();
    }
    format!(
        "etcd on {} does not have the data in this node's backups, so it probably restarted with \
         an empty database. Do not join it. Fence it immediately; otherwise, Kubernetes may treat \
         running pods and other resources as orphaned and delete them. ",
        reset.join(", ")
    )
}

pub(super) fn describe_quorum_loss(inputs: &DiagnosisInputs, best: &RecoveryOption) -> String {
    if inputs.peers.is_empty() {
        let text = "etcd is unavailable on this node, which is the cluster's only known member. Try \
         restarting etcd first: if it recovers, no restore is needed and no data is lost.";
        return text.to_string() + &describe_best_option(inputs, best);
    }
    let members = inputs.peers.len() + 1;
    let quorum = members / 2 + 1;
    let mut text = match inputs.member {
        LocalMemberState::NoQuorum { .. } => {
            format!(
                "etcd is responding on this node, but the cluster has lost quorum ({quorum} \
                 of {members} members are required)."
            )
        }
        _ => format!(
            "etcd is not responding on this node, and none of the {members} members reports \
             that the cluster has quorum."
        ),
    };
    let unreachable = peer_names_in_state(inputs, PeerState::Unreachable);
    if !unreachable.is_empty() {
        text += &format!(
            " Cannot reach {}, which may be down or may still be running behind a network \
             partition. Restoring while other members are running could create a second cluster.",
            unreachable.join(", ")
        );
    }
    text += " Try restarting the failed members first: if the cluster regains quorum, no restore is \
     needed and no data is lost.";
    text + &describe_best_option(inputs, best)
}

/// Describes the best option, and how to compare it with those of the other nodes.
pub(super) fn describe_best_option(inputs: &DiagnosisInputs, best: &RecoveryOption) -> String {
    let mut text = format!(
        " The most recent recovery point on this node is {} (source: {}).",
        best.recovery_point(),
        best.source
    );
    if !inputs.peers.is_empty() {
        text += " The other nodes may have more recent data. To compare all nodes, run \
         `etcd-lifeboat recover --dry-run HOST...`. Without SSH access, run `etcd-lifeboat \
         cluster-restore` on each node, then restore on the node with the highest revision.";
        if let (Some(term), Some(committed)) = (best.raft_term, best.committed) {
            text += &format!(
                " This node's term is {term}. If another node reports a higher term, count this \
                 node only up to revision {committed}."
            );
        }
    }
    text + POINT_IN_TIME_HINT
}

pub(super) fn fence_and_restore_commands(
    inputs: &DiagnosisInputs,
    source: &'static str,
) -> Vec<String> {
    let mut next = Vec::new();
    let fence = fence_command();
    for ProbedPeer { name, state, .. } in &inputs.peers {
        match state {
            PeerState::Reset | PeerState::Answers => next.push(format!("on {name}: {fence}")),
            PeerState::Unreachable => next.push(format!("on {name}, if it still exists: {fence}")),
            PeerState::Quorum | PeerState::Stopped => {}
        }
    }
    let names: Vec<_> = inputs.peers.iter().map(|peer| peer.name.as_str()).collect();
    let is_known = |peer: &ProbedPeer| peer.state != PeerState::Unreachable;
    let without = if inputs.peers.iter().all(is_known) {
        names
    } else {
        // Use a placeholder, because only the user can know these names.
        vec![GONE_MEMBERS_PLACEHOLDER]
    };
    next.push(restore_command(source, &without));
    next
}
