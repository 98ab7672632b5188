//! Advice for a cluster that has lost its quorum.

use super::facts::{MemberState, NodeFacts, PeerFacts, PeerState};
use crate::restore::instructions::ours::{self, GONE_MEMBERS};
use crate::restore::options::RecoveryOption;

pub(super) const NEWEST: &str = "--newest";
const IF_DATA_IS_WRONG: &str = " If the data itself is wrong, restore a point in time before the mistake instead; `etcd-lifeboat list` shows which are available.";

pub(super) fn names(facts: &NodeFacts, state: PeerState) -> Vec<String> {
    let peers = facts.peers.iter().filter(|peer| peer.state == state);
    peers.map(|peer| peer.name.clone()).collect()
}

pub(super) fn quorum_lost(facts: &NodeFacts, best: &RecoveryOption) -> String {
    if facts.peers.is_empty() {
        let text = "etcd does not work on this node, which is its only known member. First try to start it again: then nothing has to be restored, and nothing is lost.";
        return text.to_string() + &best_option(facts, best);
    }
    let all = facts.peers.len() + 1;
    let quorum = all / 2 + 1;
    let mut text = match facts.member {
        MemberState::NoQuorum { .. } => {
            format!("etcd answers on this node, but a quorum needs {quorum} of {all} members.")
        }
        _ => format!(
            "etcd does not answer on this node, and no quorum of the {all} members is known."
        ),
    };
    let unreachable = names(facts, PeerState::Unreachable);
    if !unreachable.is_empty() {
        text += &format!(
            " Cannot be reached: {}. Each may be off, or cut off from here and at work.",
            unreachable.join(", ")
        );
    }
    text += " First try to start the members that are lost: with a quorum, nothing has to be restored, and nothing is lost.";
    text + &best_option(facts, best)
}

/// Names the best option, and says how to compare it with the other nodes.
pub(super) fn best_option(facts: &NodeFacts, best: &RecoveryOption) -> String {
    let mut text = format!(
        " The newest recoverable state on this node is {}, from {}.",
        best.recovery_point(),
        best.source
    );
    if !facts.peers.is_empty() {
        text += " Run this command on the other nodes too, and restore on the one with the highest revision.";
        if let Some(term) = best.raft_term {
            text += &format!(
                " If the nodes show different Raft terms, the highest term wins, whatever the revision. This node's is {term}."
            );
        }
    }
    text + IF_DATA_IS_WRONG
}

pub(super) fn next_without_quorum(facts: &NodeFacts, source: &'static str) -> Vec<String> {
    let mut next = Vec::new();
    for peer in &facts.peers {
        match peer.state {
            PeerState::Answers => next.push(format!("on {}: {}", peer.name, ours::stand_down())),
            PeerState::Unreachable => {
                next.push(format!(
                    "on {}, unless it is destroyed: {}",
                    peer.name,
                    ours::stand_down()
                ));
            }
            PeerState::Quorum | PeerState::Stopped => {}
        }
    }
    let names: Vec<_> = facts.peers.iter().map(|peer| peer.name.as_str()).collect();
    let is_known = |peer: &PeerFacts| peer.state != PeerState::Unreachable;
    let without = match facts.peers.iter().all(is_known) {
        true => names,
        // A person types these, because only a person can know.
        false => vec![GONE_MEMBERS],
    };
    next.push(ours::restore(source, &without));
    next
}
