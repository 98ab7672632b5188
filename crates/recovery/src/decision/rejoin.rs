//! Decides how to make every host a working member of the cluster that has quorum.

use super::facts::{BackupFacts, ClusterMember, NodeFacts, RunningCluster};
use super::quorum::{Quorum, Standing, is_restored, revision_seen_by, standing};
use super::types::{Decision, JoinTarget, Refusal, Step};
use crate::journal::{OperationStep, RecoveryOperation};

/// What a node needs next, from the most to the least urgent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    Fence,
    Resume,
    Release,
    Continue,
    Join,
    /// Its member has joined, and its API server is starting.
    Wait,
}

fn need(node: &NodeFacts, quorum: &Quorum<'_>) -> Result<Option<Need>, Refusal> {
    let is_working = quorum.includes(node);
    let Some(operation) = &node.operation else {
        return Ok((!is_working).then_some(Need::Fence));
    };
    let is_for_cluster = !operation.is_undone && operation.cluster_id.as_ref() == Some(quorum.id());
    let is_join = operation.kind == RecoveryOperation::Join;
    Ok(Some(match (is_for_cluster, is_working) {
        (true, true) if is_join && operation.next == OperationStep::StartApiServer => Need::Wait,
        (true, true) if operation.next != OperationStep::Continue => Need::Resume,
        (true, true) if is_join => Need::Continue,
        (true, true) if node.plan().is_some_and(|plan| plan.is_released) => return Ok(None),
        (true, true) => Need::Release,
        (true, false) if is_join && !operation.has_served() => Need::Resume,
        (false, true) => return Err(Refusal::Unfinished(node.name.clone())),
        (_, false) if node.is_fenced() => Need::Join,
        (_, false) => Need::Fence,
    }))
}

/// Returns the client URL through which `node` can join.
pub(crate) fn endpoint_for(node: &NodeFacts, quorum: &Quorum<'_>) -> Result<String, Refusal> {
    let mut seen = node.peers.iter().filter_map(|peer| peer.cluster.as_ref());
    if let Some(seen) = seen.find(|seen| quorum.is(seen)) {
        return Ok(seen.endpoint.clone());
    }
    // A wiped node may not know the members that it could reach.
    let is_untried = |member: &&ClusterMember| {
        quorum.members.contains(member.name.as_str())
            && member.name != node.name
            && !node.peers.iter().any(|peer| peer.urls == member.peer_urls)
    };
    let untried = quorum.cluster.members.iter().filter(is_untried);
    let url = untried.flat_map(|member| &member.client_urls).next();
    url.cloned()
        .ok_or_else(|| Refusal::Partitioned(node.name.clone()))
}

/// Returns whether the node's own facts allow it to join `cluster`, whose revision is newer than
/// they are.
pub(crate) fn may_join(node: &NodeFacts, cluster: &RunningCluster) -> bool {
    let (nodes, revision) = (
        std::slice::from_ref(node),
        Some(cluster.comparable_revision()),
    );
    standing(nodes, &cluster.history, |_| revision) == Standing::Current
        && !would_lose_data(nodes, node, cluster, revision)
}

/// Returns whether the node's own files show that `cluster` was reset, or replaced by a restore.
/// Backups are not the only evidence of that, and there may be none.
fn would_lose_data(
    nodes: &[NodeFacts],
    node: &NodeFacts,
    cluster: &RunningCluster,
    revision: Option<i64>,
) -> bool {
    let data = node.data.as_ref().filter(|data| {
        standing(nodes, &data.history, |_| None) != Standing::Reset
            && !is_restored(nodes, &cluster.history)
    });
    let data = data.map(|data| BackupFacts {
        history: data.history.clone(),
        revision: data.applied,
    });
    data.is_some_and(|data| data.shows_reset(&cluster.history, revision))
        || node.has_later_restore(&cluster.history, cluster.revision)
}

pub(super) fn decide(nodes: &[NodeFacts], quorum: &Quorum<'_>) -> Result<Decision, Refusal> {
    let mut needs = Vec::new();
    for node in nodes {
        needs.extend(need(node, quorum)?.map(|need| (need, node)));
    }
    needs.sort_by_key(|(need, _)| *need);
    let with = |wanted: &'static [Need]| {
        let needy = needs.iter().filter(move |(need, _)| wanted.contains(need));
        needy.map(|(_, node)| *node)
    };
    let names = |wanted| Vec::from_iter(with(wanted).map(|node| node.name.clone()));
    let is_on =
        |member: &ClusterMember, node: &NodeFacts| node.is_member(&member.name, &member.peer_urls);
    let members = || quorum.cluster.members.iter();
    let down = members().filter(|member| {
        !quorum.members.contains(member.name.as_str())
            && !nodes.iter().any(|node| is_on(member, node))
    });
    let down: Vec<_> = down.map(|member| member.name.clone()).collect();
    let failed = &[Need::Fence, Need::Join];
    for node in with(failed) {
        if would_lose_data(
            nodes,
            node,
            quorum.cluster,
            revision_seen_by(node, quorum.cluster),
        ) {
            let (running, node) = (quorum.names(), node.name.clone());
            return Err(Refusal::Disputed { running, node });
        }
        endpoint_for(node, quorum)?;
    }
    let has_evidence = nodes.iter().any(|node| node.backup.is_some())
        || is_restored(nodes, &quorum.cluster.history);
    let mut strangers = with(failed).filter(|node| !members().any(|member| is_on(member, node)));
    if let Some(node) = strangers.next().filter(|_| !has_evidence) {
        return Err(Refusal::Unverifiable(node.name.clone()));
    }
    let blocked = names(failed);
    if !down.is_empty() && (needs.is_empty() || !blocked.is_empty()) {
        return Err(Refusal::MembersDown { down, blocked });
    }
    // A member that is merely slow to answer may be part of the quorum.
    let voters = || members().filter(|member| !member.is_learner);
    let remaining = voters().filter(|member| {
        quorum.members.contains(member.name.as_str())
            && !with(failed).any(|node| is_on(member, node))
    });
    if !blocked.is_empty() && remaining.count() <= voters().count() / 2 {
        return Err(Refusal::NeededForQuorum(blocked));
    }
    let Some((need, first)) = needs.first() else {
        if nodes.iter().any(|node| node.has_no_space_alarm) {
            return Err(Refusal::NoSpaceAlarm);
        }
        return match nodes.iter().find(|node| !node.stopped.is_empty()) {
            None => Ok(Decision::Healthy),
            Some(node) => Err(Refusal::NotRunning {
                node: node.name.clone(),
                components: node.stopped.clone(),
            }),
        };
    };
    let node = first.name.clone();
    let next = match need {
        Need::Fence => Step::Fence(names(&[Need::Fence])),
        Need::Resume => {
            let is_restore = first.operation.as_ref().is_some_and(|one| one.is_restore());
            let endpoint = (!is_restore).then(|| endpoint_for(first, quorum));
            let endpoint = endpoint.transpose()?;
            Step::Resume { node, endpoint }
        }
        Need::Wait => Step::Wait(node),
        Need::Release => Step::Release(node),
        Need::Continue => Step::Continue(node),
        Need::Join => {
            let is_stale = |member: &&ClusterMember| {
                with(&[Need::Join]).skip(1).any(|node| is_on(member, node))
            };
            let target = JoinTarget {
                endpoint: endpoint_for(first, quorum)?,
                history: quorum.cluster.history.clone(),
                stale_members: members().filter(is_stale).map(|one| one.id).collect(),
            };
            Step::Join { node, target }
        }
    };
    let members = needs.iter().map(|(_, node)| node.name.clone()).collect();
    Ok(Decision::Rejoin { members, next })
}
