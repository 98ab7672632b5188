//! Selects the data to restore among the options of all nodes.

use super::facts::{Candidate, NodeFacts};
use super::quorum::{Standing, standing};
use super::types::Refusal;
use crate::journal::plan::{History, PlannedSource, Selection};
use std::cmp::Reverse;

#[derive(Debug, Clone, Copy)]
pub struct Choice<'f> {
    pub node: &'f NodeFacts,
    pub candidate: &'f Candidate,
    /// The revision up to which the candidate has every committed change.
    pub complete_to: i64,
}

impl Choice<'_> {
    /// Returns a sort key. Higher is better.
    fn rank(&self, selection: &Selection) -> impl Ord + '_ {
        let candidate = self.candidate;
        (
            selection.is_point_in_time() && !candidate.is_inexact,
            self.complete_to,
            self.complete_to == candidate.revision,
            candidate.preference,
            candidate.term,
            Reverse(&self.node.name),
        )
    }
}

fn is_backup(candidate: &Candidate) -> bool {
    matches!(candidate.source, PlannedSource::Backup { .. })
}

/// Returns how much of a candidate counts. A deposed leader's WAL can end in entries that were
/// never committed, and whose revisions the cluster then used for other changes (`isUpToDate` in
/// etcd-io/raft, `log.go`). Its uncommitted part therefore does not count if another member has a
/// later term, or if a backup, which has no term, shows that the cluster committed more.
fn complete_to(nodes: &[NodeFacts], node: &NodeFacts, candidate: &Candidate) -> i64 {
    let is_related = |history: &History| history.matches(&candidate.history);
    let backed_up = |node: &NodeFacts| {
        let backups = node.candidates().filter(|other| is_backup(other));
        let usable = backups.filter(|other| other.is_valid && is_related(&other.history));
        usable.map(|other| other.revision).max().unwrap_or_default()
    };
    let committed = candidate.committed.max(backed_up(node));
    let is_overtaken = nodes.iter().any(|other| {
        let options = other.candidates().filter(|one| is_related(&one.history));
        let data = other.data.iter().filter(|data| is_related(&data.history));
        let mut terms = options
            .map(|one| one.term)
            .chain(data.map(|data| data.term));
        backed_up(other) > committed || terms.any(|term| term > candidate.term)
    });
    if is_overtaken {
        committed.min(candidate.revision)
    } else {
        candidate.revision
    }
}

fn valid_choices<'f>(nodes: &'f [NodeFacts], node: &'f NodeFacts) -> Vec<Choice<'f>> {
    let valid = node.candidates().filter(|candidate| candidate.is_valid);
    let choice = |candidate| Choice {
        node,
        candidate,
        complete_to: complete_to(nodes, node, candidate),
    };
    valid.map(choice).collect()
}

/// Returns the best data of one node, whichever history it belongs to.
#[must_use]
pub fn best_on_node<'f>(nodes: &'f [NodeFacts], node: &'f NodeFacts) -> Option<Choice<'f>> {
    best(valid_choices(nodes, node), &Selection::default())
}

fn best<'f>(choices: Vec<Choice<'f>>, selection: &Selection) -> Option<Choice<'f>> {
    // Among equal options the first wins, as on a single node.
    let choices = choices.into_iter().rev();
    choices.max_by(|one, other| one.rank(selection).cmp(&other.rank(selection)))
}

/// Returns whether a restore has replaced the history of `old`. The bump puts a restored cluster
/// above every revision of its predecessors.
fn is_replaced(old: &Candidate, all: &[Choice<'_>]) -> bool {
    let last_seen = |history: &History| {
        let same = all
            .iter()
            .filter(|one| one.candidate.history.matches(history));
        same.filter_map(|one| one.candidate.time).max()
    };
    all.iter().map(|new| &new.candidate.history).any(|new| {
        let times = last_seen(&old.history).zip(last_seen(new));
        new.cluster_id != old.history.cluster_id
            && new.restore.is_some_and(|restore| restore.start > old.revision)
            // Otherwise it outlived the restored cluster, and may have been brought back.
            && times.is_none_or(|(old, new)| old <= new)
    })
}

/// Returns whether the cluster was restored after `chosen`, and that cluster's data is lost.
fn predates_restore(nodes: &[NodeFacts], chosen: &Candidate) -> bool {
    (nodes.iter()).any(|node| node.has_later_restore(&chosen.history, chosen.revision))
}

pub(super) fn choose<'f>(
    nodes: &'f [NodeFacts],
    selection: &Selection,
) -> Result<Choice<'f>, Refusal> {
    if let Some(name) = &selection.node {
        let node = nodes.iter().find(|node| node.name == *name);
        let node = node.ok_or_else(|| Refusal::NoSuchNode(name.clone()))?;
        return best_on_node(nodes, node).ok_or(Refusal::NothingToRestore);
    }
    let all = nodes.iter().flat_map(|node| valid_choices(nodes, node));
    let all: Vec<_> = all
        .filter(|one| standing(nodes, &one.candidate.history, |_| None) != Standing::Reset)
        .collect();
    let mut current = all.clone();
    current.retain(|one| !is_replaced(one.candidate, &all));
    let mut histories: Vec<Choice<'_>> = Vec::new();
    while let Some(next) = best(current.clone(), selection) {
        current.retain(|one| !one.candidate.history.matches(&next.candidate.history));
        histories.push(next);
    }
    match histories.as_slice() {
        [] => Err(Refusal::NothingToRestore),
        [only] if !selection.is_specific() && predates_restore(nodes, only.candidate) => {
            Err(Refusal::Replaced(only.node.name.clone()))
        }
        [only] => Ok(*only),
        several => {
            let names = several.iter().map(|one| one.node.name.clone());
            Err(Refusal::Ambiguous(names.collect()))
        }
    }
}
