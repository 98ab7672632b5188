//! Plans a restore, once it is clear that nothing less will do.

use super::facts::{MemberState, NodeFacts};
use super::membership::{check_accounted_for, member_count};
use super::quorum::{Quorum, Standing, standing};
use super::ranking::{Choice, choose};
use super::types::{Decision, Refusal, Request};
use crate::journal::plan::{RecoveryPlan, Selection};

pub(super) fn decide(
    nodes: &[NodeFacts],
    running: Option<&Quorum<'_>>,
    request: &Request,
) -> Result<Decision, Refusal> {
    let selection = &request.selection;
    check_accounted_for(nodes, &request.without)?;
    if !selection.is_explicit() {
        check_nothing_else_helps(nodes)?;
    }
    if let Some(decision) = missing_options(nodes, selection) {
        return Ok(decision);
    }
    let choice = choose(nodes, selection)?;
    let plan = build(nodes, choice, request, running);
    Ok(Decision::Restore(Box::new(plan)))
}

pub(super) fn missing_options(nodes: &[NodeFacts], selection: &Selection) -> Option<Decision> {
    let is_wanted = |node: &NodeFacts| selection.node.as_ref().is_none_or(|one| *one == node.name);
    let missing = nodes
        .iter()
        .filter(|node| node.options.is_none() && is_wanted(node));
    let missing: Vec<_> = missing.map(|node| node.name.clone()).collect();
    (!missing.is_empty()).then_some(Decision::NeedsOptions(missing))
}

fn check_nothing_else_helps(nodes: &[NodeFacts]) -> Result<(), Refusal> {
    for node in nodes {
        let Some(operation) = &node.operation else {
            continue;
        };
        if operation.is_restore() && !operation.has_served() {
            return Err(Refusal::Unfinished(node.name.clone()));
        }
        if operation.had_quorum && !operation.has_served() {
            return Err(Refusal::FencedWhileHealthy(node.name.clone()));
        }
    }
    let intact = nodes.iter().filter(|node| is_intact(nodes, node));
    let intact: Vec<_> = intact.map(|node| node.name.clone()).collect();
    if intact.len() > member_count(nodes) / 2 {
        return Err(Refusal::DataIntact(intact));
    }
    Ok(())
}

/// Returns whether the member could contribute to a quorum again. One that has quorum was reset.
fn is_intact(nodes: &[NodeFacts], node: &NodeFacts) -> bool {
    let is_in_place = node.operation.as_ref().is_none_or(|one| one.has_served());
    let data = node.data.as_ref().filter(|data| {
        // Only a member's own backups show that it is not merely lagging.
        let revision = |other: &NodeFacts| (other.name == node.name).then_some(data.revision);
        standing(nodes, &data.history, revision) != Standing::Reset
    });
    is_in_place && data.is_some() && !matches!(node.member, MemberState::Quorum(_))
}

pub(super) fn build(
    nodes: &[NodeFacts],
    choice: Choice<'_>,
    request: &Request,
    running: Option<&Quorum<'_>>,
) -> RecoveryPlan {
    let candidate = choice.candidate;
    let replaces = nodes.iter().filter_map(NodeFacts::plan);
    let mut replaces: Vec<_> = replaces.map(|plan| plan.id.clone()).collect();
    replaces.sort();
    replaces.dedup();
    let is_result_of_request = |quorum: &Quorum<'_>| {
        let mut restores = nodes.iter().flat_map(|node| &node.restores);
        restores.any(|one| {
            one.cluster_id == *quorum.id() && one.selection.as_ref() == Some(&request.selection)
        })
    };
    RecoveryPlan {
        id: String::new(),
        replaces,
        selection: request.selection.clone(),
        node: choice.node.name.clone(),
        source: candidate.source.clone(),
        label: candidate.label.clone(),
        history: candidate.history.clone(),
        revision: candidate.revision,
        complete_to: choice.complete_to,
        time: candidate.time,
        highest_revision: nodes.iter().map(highest_revision).max().unwrap_or_default(),
        members: nodes.iter().map(|node| node.name.clone()).collect(),
        without: request.without.clone(),
        running: running.map(|quorum| quorum.id().clone()),
        warnings: candidate.warnings.clone(),
        is_repeat: running.is_some_and(is_result_of_request),
        is_released: false,
    }
}

fn highest_revision(node: &NodeFacts) -> i64 {
    let live = node.observations().map(|(_, cluster)| cluster.revision);
    // The revision of data that failed its checks may itself be corrupt.
    let options = node.candidates().filter(|one| one.is_valid);
    live.chain(options.map(|one| one.revision))
        .chain(node.data.iter().map(|data| data.revision))
        .chain(node.backup.iter().map(|backup| backup.revision))
        .chain(node.restores.iter().map(|restore| restore.start_revision))
        .max()
        .unwrap_or_default()
}
