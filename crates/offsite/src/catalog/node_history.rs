//! Chains lineage segments into node histories: the backups that one node is known to have taken of
//! one unbroken history, across changes of its name and encryption keys.

use crate::catalog::backups::OffsiteBackup;
use crate::catalog::segment::LineageSegment;
use crate::format::{LineageLabel, OffsiteObjectKey, QuorumPoint, UploadLineageId};
use jiff::{SignedDuration, Timestamp};
use policy::replacement::{HexId, RestoreOrigin};

#[derive(Debug)]
pub struct NodeHistory {
    /// Identifies this history within a catalog.
    pub(super) id: usize,
    /// The segment that was uploaded last.
    tip: LineageSegment,
    earlier: Vec<LineageSegment>,
    /// The last manifest that the node's disk had uploaded before this history.
    pub(super) after: Option<OffsiteObjectKey>,
    /// The ID of the node history that `after` belongs to.
    pub(super) parent: Option<usize>,
    /// Whether the parent has backups after `after`, because the disk was cloned or rolled back.
    pub(super) is_fork: bool,
    pub(super) start: Timestamp,
    /// The last time since `start` at which the member is known to have had a quorum.
    pub(super) quorum: Option<QuorumPoint>,
    /// Whether the node has declared the history ended, by uploading its final backup.
    pub(super) has_ended: bool,
}

impl NodeHistory {
    pub(crate) fn segments(&self) -> impl Iterator<Item = &LineageSegment> {
        std::iter::once(&self.tip).chain(self.earlier.iter().rev())
    }

    pub fn backups(&self) -> impl Iterator<Item = &OffsiteBackup> {
        self.segments().flat_map(LineageSegment::backups)
    }

    pub fn last(&self) -> &OffsiteBackup {
        &self.tip.last
    }

    pub fn label(&self) -> Option<&LineageLabel> {
        self.tip.label()
    }

    pub(crate) fn has_lineage(&self, id: UploadLineageId) -> bool {
        self.segments().any(|own| own.last.key.lineage.id == id)
    }

    pub(super) fn cluster_id(&self) -> u64 {
        self.last().key.lineage.cluster
    }

    pub(crate) fn uid(&self) -> Option<&String> {
        self.tip.source.cluster.as_ref()
    }

    pub(super) fn origin(&self) -> Option<&RestoreOrigin> {
        self.segments()
            .find_map(|own| own.label()?.restore.as_ref())
    }

    pub(super) fn restore_id(&self) -> Option<HexId> {
        self.origin().map(|origin| origin.id)
    }

    pub(super) fn identity(&self) -> (u64, Option<&String>) {
        (self.cluster_id(), self.uid())
    }

    /// Returns when the history was last known to run. Backups without a quorum do not count,
    /// because a member that a restore left behind keeps taking them.
    pub(super) fn end(&self) -> Timestamp {
        self.quorum.map_or(self.start, |quorum| quorum.time)
    }

    /// Returns whether nothing was ever written to this etcd.
    pub(super) fn is_empty(&self) -> bool {
        self.label().is_some_and(|label| label.revision <= 1)
    }

    pub(super) fn shares_node(&self, other: &Self) -> bool {
        self.any_pair(other, |a, b| a.last.node() == b.last.node())
    }

    pub(super) fn shares_member(&self, other: &Self) -> bool {
        self.cluster_id() == other.cluster_id()
            && self.any_pair(other, |a, b| match (&a.source.member, &b.source.member) {
                (Some(a), Some(b)) => a == b,
                _ => a.last.node() == b.last.node(),
            })
    }

    fn any_pair(&self, other: &Self, is: fn(&LineageSegment, &LineageSegment) -> bool) -> bool {
        self.segments().any(|a| other.segments().any(|b| is(a, b)))
    }

    pub(super) fn overlaps(&self, other: &Self) -> bool {
        self.quorum.is_some()
            && other.quorum.is_some()
            && self.start <= other.end()
            && other.start <= self.end()
    }

    /// Returns whether the same member had both histories at once.
    pub(super) fn is_twin_of(&self, other: &Self) -> bool {
        self.id != other.id && self.overlaps(other) && self.shares_member(other)
    }

    /// Returns whether the two cannot be views of one cluster history, if the nodes' clocks differ
    /// by at most `skew`.
    pub(super) fn conflicts_with(&self, other: &Self, skew: SignedDuration) -> bool {
        let labels = self.label().zip(other.label());
        // Members that ran together can have different records, if each was given its own snapshot.
        let restores = self.restore_id().zip(other.restore_id());
        self.cluster_id() != other.cluster_id()
            || restores.is_some_and(|(a, b)| a != b) && !self.overlaps(other)
            || self.uid().zip(other.uid()).is_some_and(|(a, b)| a != b)
            || self.tip.source.member.is_some() != other.tip.source.member.is_some()
            || self.is_empty() != other.is_empty()
            || self.parent == Some(other.id)
            || other.parent == Some(self.id)
            || self.is_twin_of(other)
            || labels.is_some_and(|(a, b)| !a.fits_raft_log(b))
            || self.fell_below(other, skew)
            || other.fell_below(self, skew)
    }

    /// Returns whether this member had a quorum at a revision that `other` had already passed.
    fn fell_below(&self, other: &Self, skew: SignedDuration) -> bool {
        let Some(quorum) = self.quorum.filter(|_| self.label().is_some()) else {
            return false;
        };
        // A snapshot can include changes up to the end of its run, and names have whole seconds.
        let run = |label: &LineageLabel| label.finished_at.duration_since(label.started_at);
        let margin = skew + other.label().map(run).unwrap_or_default().abs();
        other.backups().any(|backup| {
            backup.reached > quorum.revision
                && quorum.time.duration_since(backup.created).as_secs() > margin.as_secs() + 1
        })
    }

    /// Returns whether the node may merely have lost its upload state since `old`.
    pub(super) fn may_continue(&self, old: &Self) -> bool {
        let has_same_data = |(new, old): (&LineageLabel, &LineageLabel)| {
            new.cluster.is_some() || new.began == old.began || new.keys >= old.keys / 2
        };
        self.after.is_none()
            && !old.has_ended
            && self.restore_id() == old.restore_id()
            && !self.conflicts_with(old, SignedDuration::ZERO)
            && self.backups().all(|own| own.reached >= old.last().reached)
            && self.label().zip(old.label()).is_none_or(has_same_data)
    }

    /// Returns whether `segment` comes from the same backup directory, or from a clone of it.
    fn has_same_origin(&self, segment: &LineageSegment) -> bool {
        self.cluster_id() == segment.last.key.lineage.cluster
            && self.uid() == segment.source.cluster.as_ref()
            && match self.label().zip(segment.label()) {
                Some((own, other)) => {
                    own.began == other.began
                        && (own.member == other.member || self.last().node() == segment.last.node())
                }
                None => {
                    self.last().node() == segment.last.node()
                        && self.tip.source.member == segment.source.member
                }
            }
    }

    /// Returns whether `segment` begins with another upload of this history's last backup.
    fn is_repeated_by(&self, segment: &LineageSegment) -> bool {
        let labels = self.label().zip(segment.label());
        let (last, first) = (self.last(), segment.first());
        let has_expired = segment.first_time() == last.named_at && first.backup > last.backup;
        let labels = labels.filter(|_| segment.last.backup == last.backup);
        (first.key.kind == last.key.kind || has_expired)
            && first.node() == last.node()
            && first.reached >= last.revision
            && self.has_same_origin(segment)
            && labels.is_none_or(|(own, other)| own.started_at == other.started_at)
    }

    fn has_backup_after(&self, manifest: &OffsiteObjectKey) -> bool {
        let is_later = |last: &OffsiteObjectKey| {
            last.kind != manifest.kind
                && (last.lineage != manifest.lineage
                    || last.backup_name() >= manifest.backup_name())
        };
        let mut ends = self.segments().map(|own| &own.last.key);
        is_later(&self.last().key)
            || ends.any(|end| end.lineage == manifest.lineage && is_later(end))
    }

    fn push(&mut self, mut segment: LineageSegment) {
        self.has_ended |= segment.last.key.is_final_backup();
        if !segment.last.key.is_final_backup() || segment.last.backup > self.last().backup {
            std::mem::swap(&mut self.tip, &mut segment);
        }
        self.earlier.push(segment);
    }

    fn last_quorum(&self) -> Option<QuorumPoint> {
        let recorded = self.segments().filter_map(|segment| {
            let (time, revision) = (segment.last.created, segment.last.reached);
            let Some(label) = segment.label() else {
                return Some(QuorumPoint { time, revision });
            };
            // Go by the distance, because `created` corrects a wrong clock.
            let quorum = label.quorum_at?;
            let before = (label.started_at.as_second() - quorum.time.as_second()).abs();
            let time = time.checked_sub(SignedDuration::from_secs(before)).ok()?;
            Some(QuorumPoint { time, ..quorum })
        });
        // Older versions did not record it, but a revision advances only with a quorum.
        let revision = self.last().reached;
        let advanced = self
            .backups()
            .find(|own| own.reached < self.last().revision);
        let advanced = advanced.map(|backup| backup.created);
        let all = recorded.chain(advanced.map(|time| QuorumPoint { time, revision }));
        all.filter(|quorum| quorum.time >= self.start)
            .max_by_key(|quorum| quorum.time)
    }
}

/// Returns the node history that has `manifest` or, if that has expired, its predecessors.
fn find_owner<'n>(all: &'n [NodeHistory], manifest: &OffsiteObjectKey) -> Option<&'n NodeHistory> {
    let has_lineage = |own: &&NodeHistory| own.has_lineage(manifest.lineage.id);
    all.iter().filter(has_lineage).max_by_key(|own| {
        let keys = own.backups().map(|backup| &backup.key);
        let keys = keys.filter(|key| key.lineage == manifest.lineage && key.kind <= manifest.kind);
        keys.map(|key| &key.kind).max()
    })
}

/// Takes the first segment whose parent is not pending, so that ancestry overrides the clocks.
fn take_next(pending: &mut Vec<LineageSegment>) -> Option<LineageSegment> {
    let is_ready = |own: &LineageSegment| {
        own.after().is_none_or(|after| {
            let mut firsts = pending.iter().map(|other| &other.first().key);
            !firsts.any(|first| first.lineage == after.lineage && first.kind <= after.kind)
        })
    };
    let next = pending.iter().position(is_ready).unwrap_or(0);
    (next < pending.len()).then(|| pending.remove(next))
}

/// A segment extends a history only if it continues that history's *last* backup. After a clone or
/// a rollback there are later ones, so the chain breaks even if the node noticed nothing.
pub(super) fn chain(mut segments: Vec<LineageSegment>) -> Vec<NodeHistory> {
    segments.sort_by_cached_key(|own| {
        let (is_final, is_root) = (own.last.key.is_final_backup(), own.after().is_none());
        (is_final, own.first_time(), own.last.named_at, is_root)
    });
    let mut all: Vec<NodeHistory> = Vec::new();
    while let Some(segment) = take_next(&mut segments) {
        let (after, is_final) = (segment.after(), segment.last.key.is_final_backup());
        let parent = after.and_then(|after| find_owner(&all, after));
        let forked = parent.filter(|own| after.is_some_and(|after| own.has_backup_after(after)));
        let extended = match parent {
            Some(_) => parent.filter(|_| segment.continues() && forked.is_none()),
            None => all.iter().find(|own| own.is_repeated_by(&segment)),
        };
        let extended = extended.or_else(|| is_final.then(|| find_ended(&all, &segment))?);
        match extended.map(|own| own.id) {
            Some(id) => {
                if let Some(extended) = all.get_mut(id) {
                    extended.push(segment);
                }
            }
            None => all.push(NodeHistory {
                id: all.len(),
                start: start_of(&segment, parent, forked, &all),
                parent: parent.map(|parent| parent.id),
                is_fork: forked.is_some(),
                after: after.cloned(),
                tip: segment,
                earlier: Vec::new(),
                quorum: None,
                has_ended: is_final,
            }),
        }
    }
    for history in &mut all {
        history.quorum = history.last_quorum();
    }
    all
}

/// Returns when the history that begins with `segment` started.
fn start_of(
    segment: &LineageSegment,
    parent: Option<&NodeHistory>,
    forked: Option<&NodeHistory>,
    all: &[NodeHistory],
) -> Timestamp {
    let label = segment.label();
    // After a rollback, the disk remembers a beginning that belongs to an earlier history.
    let began = label.and_then(|label| label.began).filter(|began| {
        let is_copy = parent.is_some_and(|own| segment.continues() || *began < own.start);
        let mut labeled = all.iter().filter(|own| own.label().is_some());
        !is_copy && !labeled.any(|own| own.has_same_origin(segment))
    });
    let start = began.unwrap_or(Timestamp::MAX).min(segment.first_time());
    // It can also first upload a backup that it took before the rollback.
    match forked.zip(label.and_then(|label| label.opened_at)) {
        Some((own, at)) if start < own.last().created && own.last().created < at => at,
        _ => start,
    }
}

/// Returns the history that a final backup ends, unless a clone or rollback makes that uncertain.
fn find_ended<'n>(all: &'n [NodeHistory], segment: &LineageSegment) -> Option<&'n NodeHistory> {
    let last = &segment.last;
    let is_candidate =
        |own: &&NodeHistory| own.start <= last.created && own.has_same_origin(segment);
    let candidates = all.iter().filter(is_candidate);
    let ended = candidates.clone().max_by_key(|own| own.start)?;
    let is_alone = |own: &NodeHistory| own.id == ended.id || own.last().created < ended.start;
    let ids: Vec<_> = candidates.clone().map(|own| Some(own.id)).collect();
    let has_fork = |own: &NodeHistory| {
        own.is_fork && own.start >= ended.start && own.id != ended.id && ids.contains(&own.parent)
    };
    // It is an earlier backup if the last one has become corrupt.
    let is_in_order = if ended.last().backup < last.backup {
        ended.last().reached <= last.reached
    } else {
        let uploaded = segment.label().and_then(|label| label.opened_at);
        ended.last().backup != last.backup
            && ended.last().reached >= last.reached
            && uploaded.is_none_or(|at| ended.last().created <= at)
    };
    (is_in_order && candidates.clone().all(is_alone) && !all.iter().any(has_fork)).then_some(ended)
}
