//! Groups node histories into cluster histories, and determines which of those replaced which.
//!
//! This is the only inference in the catalog. The members of a cluster cannot share an identifier,
//! because they could exchange it only through etcd, and a clone would inherit it.
//! Where a restore has recorded its origin, [`policy::replacement`] overrides the inference.

use crate::catalog::backups::OffsiteBackup;
use crate::catalog::node_history::{NodeHistory, chain};
use crate::catalog::segment::LineageSegment;
use jiff::{SignedDuration, Timestamp};
use policy::replacement::{HexId, HistorySummary, RestoreOrigin, recorded_restores};
use policy::select_latest::SETTLED_AFTER;
use repository::directory::format_backup_name;
use std::cmp::Reverse;

/// A node uploads only if its clock is within five minutes of the object store's.
const MAX_NODE_SKEW: SignedDuration = SignedDuration::from_mins(10);
/// The window within which the nodes of a cluster take their staggered backups.
const ROW_WINDOW: SignedDuration = SignedDuration::from_mins(15);

/// The off-site backups at a destination, by cluster history.
#[derive(Debug)]
pub struct Catalog {
    /// Ordered by their end, so a successor always comes later.
    pub histories: Vec<ClusterHistory>,
}

/// The backups that a cluster's members took between two resets or restores.
#[derive(Debug)]
pub struct ClusterHistory {
    /// The position in the catalog.
    pub id: usize,
    /// The number that users see. Histories are counted from 1, in the order in which they began.
    pub number: usize,
    pub nodes: Vec<NodeHistory>,
    pub successor: Option<Succession>,
    /// The ID of the history that replaced this one according to its origin record.
    pub(crate) replaced_by: Option<usize>,
    /// The ID of the history that this one was restored from, and their last shared revision.
    pub(crate) shared_past: Option<(usize, i64)>,
}

/// A node history with the cluster history that it belongs to.
type Member<'c> = (&'c ClusterHistory, &'c NodeHistory);

/// How a cluster history was replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Succession {
    pub at: Timestamp,
    /// The ID of the history that replaced it.
    pub by: usize,
    /// Whether etcd may have kept running, and a node merely lost its upload state.
    pub may_continue: bool,
}

impl Catalog {
    pub fn new(segments: Vec<LineageSegment>) -> Self {
        let mut groups = group_members(chain(segments));
        groups.sort_by_key(|nodes| start(nodes));
        let mut groups: Vec<_> = (1..).zip(groups).collect();
        groups.sort_by_key(|(_, nodes)| end(nodes));
        let histories = groups.into_iter().enumerate();
        let histories = histories.map(|(id, (number, nodes))| ClusterHistory {
            id,
            number,
            nodes,
            successor: None,
            replaced_by: None,
            shared_past: None,
        });
        let histories = histories.collect();
        let mut catalog = Catalog { histories };
        for id in 0..catalog.histories.len() {
            for (old, succession) in catalog.find_predecessors(id) {
                if let Some(old) = catalog.histories.get_mut(old) {
                    old.successor = old.successor.into_iter().chain([succession]).min();
                }
            }
        }
        catalog.apply_origin_records();
        catalog
    }

    fn apply_origin_records(&mut self) {
        let with_data = self.histories.iter().filter(|own| !own.is_empty());
        let summaries = with_data.map(|own| (own.id, own.summary())).collect();
        let restores = recorded_restores(&summaries, &|old, new| {
            let both = self.histories.get(old).zip(self.histories.get(new));
            both.is_some_and(|(old, new)| self.leads_to(old, new) && old.shares_node(new))
        });
        for restore in restores {
            let Some((earlier, [new, ..])) = self.histories.split_at_mut_checked(restore.child)
            else {
                continue;
            };
            new.shared_past = restore.shared_past;
            let succession = Succession {
                at: new.start(),
                by: new.id,
                may_continue: false,
            };
            for old in earlier
                .iter_mut()
                .filter(|old| restore.replaced.contains(&old.id))
            {
                old.replaced_by.get_or_insert(new.id);
                old.successor.get_or_insert(succession);
            }
        }
    }

    /// Returns the restored history that replaced `old`, the one that replaced that, and so on.
    pub(super) fn replacements(
        &self,
        old: &ClusterHistory,
    ) -> impl Iterator<Item = &ClusterHistory> {
        let next = |old: &ClusterHistory| self.histories.get(old.replaced_by?);
        std::iter::successors(next(old), move |old| next(old))
    }

    pub fn nodes(&self) -> impl Iterator<Item = Member<'_>> + Clone {
        let all = self.histories.iter();
        all.flat_map(|history| history.nodes.iter().map(move |node| (history, node)))
    }

    /// Returns the history that replaced `old`, the one that replaced that, and so on.
    pub fn successors(&self, old: &ClusterHistory) -> impl Iterator<Item = &ClusterHistory> {
        let next = |old: &ClusterHistory| self.histories.get(old.successor?.by);
        std::iter::successors(next(old), move |old| next(old))
    }

    pub fn leads_to(&self, old: &ClusterHistory, new: &ClusterHistory) -> bool {
        self.successors(old).any(|later| later.id == new.id)
    }

    /// Returns the last successor of `old`, or else `old` itself.
    pub fn current<'c>(&'c self, old: &'c ClusterHistory) -> &'c ClusterHistory {
        self.successors(old).last().unwrap_or(old)
    }

    /// Returns the histories that should still be growing. Another tool's restore onto new machines
    /// names no predecessor, so a history also counts as over if its cluster reappeared after its
    /// end. That is not certain enough for selecting or pruning backups.
    pub fn expected_to_upload(&self) -> Vec<&ClusterHistory> {
        let has_moved = |old: &ClusterHistory| {
            let mut later = self.histories.iter().filter(|new| {
                new.start() > end(&old.nodes) && new.id > old.id && !new.may_be_test_of(old)
            });
            later.any(|new| {
                pairs(&old.nodes, &new.nodes).any(|(a, b)| a.uid().is_some() && a.uid() == b.uid())
            })
        };
        self.histories
            .iter()
            .filter(|own| own.successor.is_none() && !has_moved(own))
            .collect()
    }

    /// Returns when a history with data replaced `old`. An empty etcd replaces nothing.
    pub fn replaced_at(&self, old: &ClusterHistory) -> Option<Timestamp> {
        let replaced = std::iter::once(old).chain(self.successors(old));
        let mut pairs = replaced.zip(self.successors(old));
        let (last, _) = pairs.find(|(_, new)| !new.is_empty())?;
        Some(last.successor?.at)
    }

    /// Returns whether the successors of `old` have been taking backups for a day.
    pub fn is_closed(&self, old: &ClusterHistory) -> bool {
        self.replaced_at(old).is_some_and(|at| {
            let mut successors = self.successors(old);
            successors.any(|new| end(&new.nodes).duration_since(at) >= SETTLED_AFTER)
        })
    }

    /// Returns `old` if `latest` can still mean it, or else the first such successor.
    pub(super) fn first_open<'c>(&'c self, old: &'c ClusterHistory) -> &'c ClusterHistory {
        let mut line = std::iter::once(old).chain(self.successors(old));
        let open = line.find(|own| own.is_previous() && !own.is_empty() && !self.is_closed(own));
        open.unwrap_or(self.current(old))
    }

    /// Returns the IDs of the histories that the history `by` replaced.
    fn find_predecessors(&self, by: usize) -> Vec<(usize, Succession)> {
        let Some((earlier, [new, ..])) = self.histories.split_at_checked(by) else {
            return Vec::new();
        };
        let outlasted = |old: &ClusterHistory| Some((old.id, old.gives_way_to(new)?));
        let mut found: Vec<_> = earlier.iter().filter_map(outlasted).collect();
        for node in &new.nodes {
            for (history, old) in self.earlier_on_same_node(node) {
                // Members can rejoin a restored cluster one by one, or return to their own. But a
                // machine that moves to another running cluster does not make that a successor.
                let has_returned = new.nodes.iter().any(|own| old.parent == Some(own.id));
                let is_rejoin =
                    node.parent == Some(old.id) && (old.uid() == node.uid() || has_returned);
                let succession = Succession {
                    at: if is_rejoin { node.start } else { new.start() },
                    by,
                    may_continue: node.may_continue(old),
                };
                if history.id < by
                    && end(&history.nodes) < succession.at
                    && !new.may_be_test_of(history)
                {
                    found.push((history.id, succession));
                }
            }
        }
        found
    }

    /// Returns what the machine of `node` was backing up before.
    fn earlier_on_same_node(&self, node: &NodeHistory) -> Vec<Member<'_>> {
        let parent = self.nodes().find(|(_, old)| node.parent == Some(old.id));
        let namesakes = self.nodes().filter(|(_, old)| {
            old.end() < node.start && (old.shares_node(node) || old.shares_member(node))
        });
        // A new disk names no parent, and a rolled-back one has forgotten the latest.
        let is_possible = |(history, old): &Member<'_>| match (parent, &node.after) {
            (Some((parent, _)), _) => node.is_fork && self.leads_to(parent, history),
            (None, Some(after)) => old.identity() == (after.lineage.cluster, node.uid()),
            (None, None) => true,
        };
        let mut possible = namesakes.clone().filter(is_possible);
        // If two clusters used the name at once, only their IDs show whose disk this is.
        let likeness = |(history, old): &Member<'_>| {
            let has_same_id = old.cluster_id() == node.cluster_id();
            history
                .successor
                .is_none()
                .then_some((old.uid() == node.uid(), has_same_id))
        };
        let rank = |old: &Member<'_>| (likeness(old).unwrap_or_default(), old.1.end());
        let latest = possible.clone().max_by_key(rank).filter(|old| {
            let is_rival = |other: Member<'_>| {
                other.0.id != old.0.id
                    && other.1.overlaps(old.1)
                    && likeness(&other) == Some(rank(old).0)
            };
            // Data without a quorum can be arbitrarily old.
            !possible.any(is_rival) && (node.quorum.is_some() || old.1.quorum.is_none())
        });
        // A history can be so short that only its final backup was uploaded.
        let ended = namesakes.filter(|(_, old)| old.has_ended);
        parent.into_iter().chain(latest).chain(ended).collect()
    }
}

impl ClusterHistory {
    pub fn backups(&self) -> impl Iterator<Item = &OffsiteBackup> {
        self.nodes.iter().flat_map(NodeHistory::backups)
    }

    pub fn is_empty(&self) -> bool {
        self.nodes.iter().all(NodeHistory::is_empty)
    }

    pub(crate) fn start(&self) -> Timestamp {
        start(&self.nodes)
    }

    /// Members agree on the record, unless only some were given `--replaces`.
    fn origin(&self) -> Option<&RestoreOrigin> {
        let origins = self.nodes.iter().filter_map(NodeHistory::origin);
        origins.max_by_key(|origin| origin.replaces_parent)
    }

    fn summary(&self) -> HistorySummary<'_, Timestamp> {
        let segments = || self.nodes.iter().flat_map(NodeHistory::segments);
        let members = segments().filter_map(|own| HexId::parse(own.source.member.as_ref()?));
        let began = segments().filter_map(|own| own.label()?.began);
        HistorySummary {
            origin: self.origin(),
            cluster_id: self.nodes.first().map(|node| HexId(node.cluster_id())),
            uid: self.nodes.iter().find_map(NodeHistory::uid),
            members: members.collect(),
            first_backups: began.map(format_backup_name).collect(),
            start: self.start(),
            end: end(&self.nodes),
        }
    }

    /// Returns whether a node of `new` has the name or the disk of one of this history's nodes.
    fn shares_node(&self, new: &Self) -> bool {
        pairs(&self.nodes, &new.nodes)
            .any(|(old, new)| old.shares_node(new) || new.parent == Some(old.id))
    }

    /// Returns whether this history was restored onto other nodes than those of `old`, without the
    /// intent to replace anything.
    fn may_be_test_of(&self, old: &Self) -> bool {
        let origin = self
            .origin()
            .filter(|own| Some(own.id) != old.origin().map(|old| old.id));
        origin.is_some_and(|origin| !origin.replaces_parent) && !old.shares_node(self)
    }

    /// Handles two histories that a running one outlasts: that of a member that never had a quorum,
    /// and that of a restore that was undone before its first regular upload.
    fn gives_way_to(&self, new: &Self) -> Option<Succession> {
        let has_no_quorum = self.nodes.iter().all(|own| own.quorum.is_none());
        let is_undone = self.backups().all(|own| own.key.is_final_backup());
        let (old, peer) = pairs(&self.nodes, &new.nodes).find(|(old, peer)| {
            peer.quorum.is_some()
                && peer.uid() == old.uid()
                && (has_no_quorum && peer.cluster_id() == old.cluster_id()
                    || is_undone && peer.shares_node(old))
        })?;
        Some(Succession {
            at: end(&self.nodes).max(new.start()),
            by: new.id,
            may_continue: !is_undone && !peer.conflicts_with(old, MAX_NODE_SKEW),
        })
    }

    /// Returns whether etcd is known to have been reset or restored since.
    pub fn is_previous(&self) -> bool {
        self.successor.is_some_and(|next| !next.may_continue)
    }
}

/// Groups backups of one history that different nodes took at about the same time, newest first. A
/// backup that was uploaded several times appears once, with its latest expiry time.
pub fn group_into_rows(mut backups: Vec<&OffsiteBackup>) -> Vec<Vec<&OffsiteBackup>> {
    backups.sort_by_key(|own| Reverse((own.created, &own.key.kind, own.node(), own.key.expires)));
    backups.dedup_by(|a, b| a.is_same_backup(b));
    let mut rows: Vec<Vec<&OffsiteBackup>> = Vec::new();
    for backup in backups {
        let fits = |other: &&OffsiteBackup| {
            other.node() != backup.node()
                && other.created.duration_since(backup.created) <= ROW_WINDOW
        };
        match rows.last_mut().filter(|row| row.iter().all(fits)) {
            Some(row) => row.push(backup),
            None => rows.push(vec![backup]),
        }
    }
    rows
}

fn start(nodes: &[NodeHistory]) -> Timestamp {
    let starts = nodes.iter().map(|node| node.start);
    starts.min().unwrap_or_default()
}

fn end(nodes: &[NodeHistory]) -> Timestamp {
    let quorums = nodes.iter().filter_map(|node| Some(node.quorum?.time));
    quorums.max().unwrap_or_else(|| start(nodes))
}

fn pairs<'t, T>(one: &'t [T], other: &'t [T]) -> impl Iterator<Item = (&'t T, &'t T)> {
    one.iter().flat_map(|a| other.iter().map(move |b| (a, b)))
}

/// Members that had a quorum at the same time are one cluster, unless they conflict.
fn group_members(mut nodes: Vec<NodeHistory>) -> Vec<Vec<NodeHistory>> {
    let agree = |a: &NodeHistory, b: &NodeHistory| !a.conflicts_with(b, MAX_NODE_SKEW);
    // If a member exists twice, a node that agrees with both could belong to either.
    let has_twin = |node: &&NodeHistory| nodes.iter().any(|other| node.is_twin_of(other));
    let twins: Vec<_> = nodes.iter().filter(has_twin).collect();
    let contested = nodes.iter().filter(|node| {
        let mut peers = twins.clone();
        peers.retain(|twin| !twin.shares_member(node) && agree(node, twin));
        pairs(&peers, &peers).any(|(a, b)| a.is_twin_of(b))
    });
    let contested: Vec<_> = contested.map(|node| node.id).collect();
    let alone = nodes.extract_if(.., |node| contested.contains(&node.id));
    let alone: Vec<_> = alone.map(|node| vec![node]).collect();
    nodes.sort_by_key(|node| Reverse(node.end()));
    let mut groups: Vec<Vec<NodeHistory>> = Vec::new();
    for node in nodes {
        let fits = |group: &&mut Vec<NodeHistory>| {
            group.iter().any(|peer| peer.overlaps(&node))
                && group.iter().all(|peer| agree(peer, &node))
        };
        match groups.iter_mut().find(fits) {
            Some(group) => group.push(node),
            None => groups.push(vec![node]),
        }
    }
    merge_consecutive(groups).into_iter().chain(alone).collect()
}

/// Joins members whose first backups do not overlap yet. With less evidence, the test is stricter.
fn merge_consecutive(mut groups: Vec<Vec<NodeHistory>>) -> Vec<Vec<NodeHistory>> {
    groups.sort_by_key(|group| start(group));
    let mut merged: Vec<Vec<NodeHistory>> = Vec::new();
    for group in groups {
        let mut related = merged.iter_mut().rev().filter(|other| {
            pairs(other, &group)
                .any(|(a, b)| a.identity() == b.identity() && a.is_empty() == b.is_empty())
        });
        let (before, is_only) = (related.next(), related.next().is_none());
        // A member without a quorum can have been left behind by any earlier history.
        let fits = |(old, new): (&NodeHistory, &NodeHistory)| {
            new.quorum.map_or(is_only, |_| !old.shares_member(new))
                && !old.conflicts_with(new, SignedDuration::ZERO)
        };
        match before.filter(|before| pairs(before, &group).all(fits)) {
            Some(before) => before.extend(group),
            None => merged.push(group),
        }
    }
    merged
}
