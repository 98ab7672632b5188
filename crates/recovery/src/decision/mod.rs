//! Decides how to recover a cluster, from the facts of all nodes that could be reached.
//!
//! [`decide`] is pure, and runs again after every step. The diagnosis of a single node calls it
//! with that node's facts alone. It maintains these invariants:
//!
//! - **One cluster.** A node is restored only when every known member is fenced or excluded, and a
//!   node joins only the one cluster that has quorum and was not reset.
//! - **Announced loss.** The restored data has every committed change up to the plan's revision. A
//!   different plan needs a new confirmation.
//! - **Unreachable is not dead.** Only the user can exclude a member, and only if no node sees it.
//! - **No etcd data is deleted.** There is no step that does so.

pub mod facts;
mod membership;
mod new_plan;
mod quorum;
mod ranking;
mod rejoin;
mod resume;
mod types;

pub use quorum::{Quorum, Standing, is_reset};
pub use ranking::{Choice, best_on_node};
pub(crate) use rejoin::{endpoint_for, may_join};
pub use types::{Decision, JoinTarget, Refusal, Request, Step};

use facts::{MemberState, NodeFacts};

/// The result does not depend on the order of `nodes`.
#[must_use]
pub fn decide(nodes: &[NodeFacts], request: &Request) -> Decision {
    let mut nodes = nodes.to_vec();
    nodes.sort_by(|one, other| one.name.cmp(&other.name));
    decide_sorted(&nodes, request).unwrap_or_else(Decision::Refuse)
}

/// Returns the cluster that has quorum, if any. One that was reset does not count.
pub fn running_cluster(nodes: &[NodeFacts]) -> Result<Option<Quorum<'_>>, Refusal> {
    let mut all = Quorum::find_all(nodes);
    all.retain(|quorum| quorum.standing != Standing::Reset);
    if all.len() > 1 {
        return Err(Refusal::TwoClusters(
            all.iter().map(Quorum::names).collect(),
        ));
    }
    Ok(all.pop())
}

fn decide_sorted(nodes: &[NodeFacts], request: &Request) -> Result<Decision, Refusal> {
    membership::check_one_cluster(nodes)?;
    for node in nodes {
        if request.without.contains(&node.name) {
            return Err(Refusal::NotGone(node.name.clone()));
        }
        if let MemberState::Unknown(problem) = &node.member {
            let (node, problem) = (node.name.clone(), problem.clone());
            return Err(Refusal::UnknownQuorum { node, problem });
        }
    }
    let running = running_cluster(nodes)?;
    if let Some(node) = nodes.iter().find(|node| node.has_corrupt_alarm) {
        return Err(Refusal::CorruptAlarm(node.name.clone()));
    }
    if let Some(decision) = resume::decide(nodes, running.as_ref(), request)? {
        return Ok(decision);
    }
    match &running {
        Some(quorum) if !request.selection.is_specific() => match &quorum.standing {
            Standing::Disputed(node) => Err(Refusal::Disputed {
                running: quorum.names(),
                node: node.clone(),
            }),
            _ => rejoin::decide(nodes, quorum),
        },
        running => new_plan::decide(nodes, running.as_ref(), request),
    }
}
