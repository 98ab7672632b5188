//! Decides whether a journaled plan is still valid, and what its next step is.

use super::facts::{NodeFacts, Operation};
use super::membership::check_accounted_for;
use super::quorum::Quorum;
use super::ranking::choose;
use super::types::{Decision, Refusal, Request, Step};
use super::{new_plan, rejoin};
use crate::journal::plan::{PlannedSource, RecoveryPlan};

struct OpenPlan<'f> {
    nodes: &'f [NodeFacts],
    node: &'f NodeFacts,
    operation: &'f Operation,
    plan: &'f RecoveryPlan,
    request: &'f Request,
}

/// Returns `None` if no plan is in progress, or if the request or later events override it.
pub(super) fn decide(
    nodes: &[NodeFacts],
    running: Option<&Quorum<'_>>,
    request: &Request,
) -> Result<Option<Decision>, Refusal> {
    let is_replaced = |plan: &RecoveryPlan| {
        let mut all = nodes.iter().filter_map(NodeFacts::plan);
        all.any(|other| other.replaces.contains(&plan.id))
    };
    let open = nodes.iter().filter_map(|node| {
        let plan = node.plan().filter(|plan| plan.node == node.name)?;
        Some(OpenPlan {
            nodes,
            node,
            operation: node.operation.as_ref()?,
            plan: Some(plan).filter(|plan| !is_replaced(plan))?,
            request,
        })
    });
    let open: Vec<_> = open.collect();
    match open.as_slice() {
        [open] if open.operation.has_served() => open.after_restore(running),
        [open] => open.before_restore(running),
        [_, _, ..] if !request.selection.is_explicit() => {
            let names = open.iter().map(|open| open.node.name.clone());
            Err(Refusal::ConflictingPlans(names.collect()))
        }
        _ => Ok(None),
    }
}

impl OpenPlan<'_> {
    fn is_repeated(&self) -> bool {
        self.request.selection == self.plan.selection
    }

    fn step(&self, next: Step) -> Result<Option<Decision>, Refusal> {
        let plan = Box::new(self.plan.clone());
        Ok(Some(Decision::Resume { plan, next }))
    }

    fn before_restore(&self, running: Option<&Quorum<'_>>) -> Result<Option<Decision>, Refusal> {
        let (nodes, plan) = (self.nodes, self.plan);
        let is_own = |id| Some(id) == self.operation.cluster_id.as_ref();
        // Only the command that was confirmed may stop a working cluster.
        let may_be_stopped = |id| Some(id) == plan.running.as_ref() && self.is_repeated();
        let mut restores = nodes.iter().flat_map(|node| &node.restores);
        if self.request.selection.is_explicit() && !self.is_repeated()
            || running.is_some_and(|quorum| !is_own(quorum.id()) && !may_be_stopped(quorum.id()))
            || restores.any(|restore| restore.start_revision > plan.highest_revision)
        {
            return Ok(None);
        }
        let without = [plan.without.as_slice(), &self.request.without].concat();
        check_accounted_for(nodes, &without)?;
        let is_started = self.operation.is_restore();
        let unfenced = nodes.iter().filter(|node| {
            let is_ready = node.is_fenced() || is_started && node.name == plan.node;
            !is_ready || node.plan().is_none_or(|other| other.id != plan.id)
        });
        let unfenced: Vec<_> = unfenced.map(|node| node.name.clone()).collect();
        if !unfenced.is_empty() {
            return self.step(Step::Fence(unfenced));
        }
        let node = plan.node.clone();
        if is_started {
            let endpoint = None;
            return self.step(Step::Resume { node, endpoint });
        }
        if let Some(better) = self.better_plan(without.clone()) {
            return Ok(Some(better));
        }
        let peers = self.node.peers.iter().map(|peer| &peer.name);
        let others = peers.chain(&plan.members).chain(&without).cloned();
        let mut without: Vec<_> = others.filter(|name| *name != node).collect();
        without.sort();
        without.dedup();
        self.step(Step::Restore { node, without })
    }

    /// Looks for data that was written between the survey and the fencing. Never proposes less
    /// data, even if the planned source has turned out to be unusable.
    fn better_plan(&self, without: Vec<String>) -> Option<Decision> {
        let (nodes, plan) = (self.nodes, self.plan);
        let mut data = nodes.iter().filter_map(|node| node.data.as_ref());
        if plan.selection.is_specific() || data.all(|data| data.revision <= plan.complete_to) {
            return None;
        }
        if let Some(decision) = new_plan::missing_options(nodes, &plan.selection) {
            return Some(decision);
        }
        let best = choose(nodes, &plan.selection).ok()?;
        // The member's own files yield whatever they have gained.
        let is_included = matches!(plan.source, PlannedSource::Member { .. })
            && (&best.node.name, &best.candidate.source) == (&plan.node, &plan.source);
        let selection = plan.selection.clone();
        let better = new_plan::build(nodes, best, &Request { selection, without }, None);
        (best.complete_to > plan.complete_to && !is_included)
            .then(|| Decision::Restore(Box::new(better)))
    }

    fn after_restore(&self, running: Option<&Quorum<'_>>) -> Result<Option<Decision>, Refusal> {
        let (plan, selection) = (self.plan, &self.request.selection);
        let is_restored = |quorum: &&Quorum<'_>| {
            Some(quorum.id()) == self.operation.cluster_id.as_ref() && quorum.includes(self.node)
        };
        let Some(quorum) = running.filter(is_restored) else {
            if self.is_repeated() && selection.is_specific() {
                return Err(Refusal::RestoredClusterDown(plan.node.clone()));
            }
            return Ok(None);
        };
        if selection.is_specific() && !self.is_repeated() {
            return Ok(None);
        }
        if selection.newest && !self.is_repeated() && plan.selection.is_specific() {
            return Err(Refusal::RollbackInProgress(Box::new(plan.clone())));
        }
        if let Decision::Rejoin { next, .. } = rejoin::decide(self.nodes, quorum)? {
            return self.step(next);
        }
        let is_done = |name: &String| {
            quorum.members.contains(name.as_str()) || self.request.without.contains(name)
        };
        let missing: Vec<_> = plan.members.iter().filter(|name| !is_done(name)).collect();
        if !missing.is_empty() {
            return Err(Refusal::Unreachable(missing.into_iter().cloned().collect()));
        }
        self.step(Step::Finish(plan.node.clone()))
    }
}
