//! Decides whether a node uploads changes, which ones, and when.
//!
//! The leader's node uploads. The others watch the listing, and step in if it falls behind. Members
//! need no agreement, because each has its own chain: two uploaders only cost more.

use super::chain::{LEAD, ListedBundle, anchor, group_by_chain, path, reach};
use super::recovery_point::{CheckpointHistory, OffsiteRecoveryPoint};
use crate::format::{BundleKind, ChainId, ChangeBundle, UploaderRole};
use change_log::compaction::SegmentFileInfo;
use change_log::{Checkpoint, LogPosition, SegmentName, covered_until};
use jiff::{SignedDuration, Timestamp};

/// Two minutes, less the time allowed for the upload itself.
const MAX_DEFERRAL: SignedDuration = SignedDuration::from_secs(115);
/// A former leader continues for this long, while its successor catches up.
const HANDOVER: SignedDuration = SignedDuration::from_mins(1);
/// A working uploader has sent every change of this age.
const OVERDUE: SignedDuration = SignedDuration::from_mins(3);
/// An election is over long before this.
const QUORUM_LOST_AFTER: SignedDuration = SignedDuration::from_secs(15);
/// On S3, a listing costs as much as an upload.
const LISTING_INTERVAL: SignedDuration = SignedDuration::from_mins(5);
/// By then, the local log has merged the finished hour into one segment.
const HOURLY_DELAY_S: i64 = 120;
/// Segment names, listings and the destination's clock each have a resolution of one second.
const ROUNDING: SignedDuration = SignedDuration::from_secs(3);
const RECOVERY_WINDOW: SignedDuration = SignedDuration::from_hours(7 * 24);
/// These limits bound the memory and time of the merge that builds a bundle.
const MAX_BUNDLE_SEGMENTS: usize = 128;
const MAX_BUNDLE_BYTES: u64 = 2 << 20;

/// An intact off-site backup of this node, from the same history as its change log.
#[derive(Debug, Clone, Copy)]
pub struct BaseBackup {
    pub revision: i64,
    pub taken_at: Timestamp,
    pub expires: Timestamp,
}

/// What a node knows without contacting the destination.
pub struct NodeView<'v> {
    pub now: Timestamp,
    /// The readable segments of the current incarnation, in order.
    pub segments: &'v [SegmentFileInfo],
    /// `None` while the member has no quorum or is not being watched.
    pub checkpoint: Option<Checkpoint>,
    /// Oldest first.
    pub backups: &'v [BaseBackup],
}

#[derive(Debug)]
pub enum UploadStep {
    /// List the bundles that expire at or after this time, and call `record_listing`.
    List(BundleKind, Timestamp),
    /// Read the changes in this range, and call `record_inspection`.
    Inspect(LogPosition, LogPosition),
    /// Upload this bundle, and call `record_upload`.
    Upload(ChangeBundle),
}

pub struct ChangeScheduler {
    chain: ChainId,
    interval: SignedDuration,
    attempts: u64,
    /// This chain's bundles, as last listed or acknowledged since.
    own: Vec<ChangeBundle>,
    checkpoints: CheckpointHistory,
    /// The first and last revision that only a newer backup can restore.
    unrestorable: Option<(i64, i64)>,
    led_at: Option<Timestamp>,
    quorum_at: Timestamp,
    is_standby: bool,
    /// When `recent` was last listed, and which revision other members were expected to have sent.
    listed: Option<(Timestamp, Option<i64>)>,
    peers_point: Option<Timestamp>,
    /// The hour before which `hourly` was last listed, and the other chains that it showed.
    hourly: (i64, Option<Vec<Vec<ChangeBundle>>>),
}

fn hour(time: Timestamp) -> i64 {
    time.as_second().div_euclid(3600)
}

fn first_unfinished_hour(now: Timestamp) -> i64 {
    (now.as_second() - HOURLY_DELAY_S).div_euclid(3600)
}

impl NodeView<'_> {
    /// A clock that is set back makes everything due rather than nothing.
    fn age(&self, time: Timestamp) -> SignedDuration {
        self.now.duration_since(time).abs()
    }

    fn names(&self) -> Vec<SegmentName> {
        self.segments.iter().map(|segment| segment.name).collect()
    }

    /// Returns the run of adjacent segments that has the change after `position`.
    fn run_around(&self, position: LogPosition) -> &[SegmentFileInfo] {
        let has_change = |own: &SegmentFileInfo| (own.name.after..own.name.to).contains(&position);
        let mut runs = self
            .segments
            .chunk_by(|a, b| a.name.is_followed_by(&b.name));
        runs.find(|run| run.iter().any(has_change))
            .unwrap_or_default()
    }

    /// Returns whether another chain's bundle can be of this history. A previous cluster can have
    /// had the same ID and revisions, but it uploaded them before this one made them.
    fn is_contemporary(&self, listed: &ListedBundle) -> bool {
        let own = self
            .segments
            .iter()
            .rfind(|own| own.name.after < listed.bundle.to);
        own.is_some_and(|own| own.name.since.duration_since(listed.written_at) <= ROUNDING)
    }
}

impl ChangeScheduler {
    /// `interval` is the time between checkpoints.
    pub fn new(chain: ChainId, interval: SignedDuration, now: Timestamp) -> Self {
        ChangeScheduler {
            chain,
            interval,
            attempts: 0,
            own: Vec::new(),
            checkpoints: CheckpointHistory::default(),
            unrestorable: None,
            led_at: None,
            quorum_at: now,
            is_standby: false,
            listed: None,
            peers_point: None,
            // Waiting for the next hour keeps a crash loop from uploading the same day repeatedly.
            hourly: (first_unfinished_hour(now), None),
        }
    }

    pub fn chain(&self) -> ChainId {
        self.chain
    }

    pub fn is_uploading(&self) -> bool {
        self.led_at.is_some() || self.is_standby
    }

    /// Takes note of the newest checkpoint. The other methods expect the same view.
    pub fn observe(&mut self, view: &NodeView<'_>) {
        self.own.retain(|bundle| bundle.expires > view.now);
        self.led_at.take_if(|at| view.age(*at) > HANDOVER);
        let base = view.backups.last().map_or(0, |base| base.revision);
        self.unrestorable.take_if(|(_, last)| *last <= base);
        let Some(checkpoint) = view.checkpoint else {
            return;
        };
        self.quorum_at = view.now;
        self.checkpoints
            .add(checkpoint, self.uploaded_revision(view));
        if checkpoint.is_leader {
            self.listed = self.listed.filter(|_| self.is_uploading());
            (self.led_at, self.is_standby) = (Some(view.now), false);
        }
    }

    /// Returns the next step that the recovery point depends on.
    pub fn next_step(&mut self, view: &NodeView<'_>) -> Option<UploadStep> {
        if self.is_listing_due(view) {
            let recently =
                BundleKind::Recent.expiry(view.now.checked_sub(LEAD).unwrap_or(view.now));
            let needed = self
                .own_path(view)
                .into_iter()
                .filter(|own| own.kind == BundleKind::Recent);
            let from = needed.map(|own| own.expires).fold(recently, Ord::min);
            return Some(UploadStep::List(BundleKind::Recent, from));
        }
        let after = self.resume_position(view).filter(|_| self.is_uploading())?;
        let end = view.run_around(after).last()?.name.to;
        let inspected = self.checkpoints.inspected_to().unwrap_or(after).max(after);
        if inspected < end {
            return Some(UploadStep::Inspect(inspected, end));
        }
        // Backups do not count here: the other members judge by the bundles alone.
        let complete = self
            .checkpoints
            .recovery_point(after.last_complete_revision())
            .complete;
        let can_wait = view.checkpoint.is_some()
            && !self.checkpoints.has_urgent_after(after)
            && complete.is_some_and(|at| view.age(at) + self.interval <= MAX_DEFERRAL);
        if can_wait {
            return None;
        }
        self.plan_upload(view, BundleKind::Recent, after, end)
    }

    /// Returns the next step toward this goal: from each backup that outlives the recent bundles,
    /// some chain's hourly bundles lead to the next such backup.
    pub fn next_hourly_step(&mut self, view: &NodeView<'_>) -> Option<UploadStep> {
        let unfinished = first_unfinished_hour(view.now);
        if !self.is_uploading() {
            return None;
        } else if self.hourly.0 != unfinished {
            return Some(UploadStep::List(BundleKind::Hourly, view.now));
        }
        let others = self.hourly.1.as_ref()?;
        let mut own = self.own.clone();
        own.retain(|bundle| bundle.kind == BundleKind::Hourly);
        let mut lasting = view.backups.to_vec();
        lasting.retain(|base| base.expires.duration_since(base.taken_at).as_hours() >= 3 * 24);
        let mut next = LogPosition::end_of(i64::MAX);
        let (after, end) = lasting.iter().rev().find_map(|base| {
            let (from, limit) = (anchor(base.revision), next);
            next = LogPosition::end_of(base.revision);
            let after = reach(&own, from);
            let finished = view.run_around(after).iter().map(|segment| segment.name);
            let mut finished =
                finished.filter(|name| name.to > after && hour(name.until) < unfinished);
            let (first, last) = (finished.clone().next()?, finished.next_back()?);
            // Resolving a time needs the change after it too, so the chain must pass the backup.
            let is_done = |end: LogPosition| end >= last.to || end > limit;
            let is_needed = view.age(first.until) < RECOVERY_WINDOW
                && !is_done(after)
                && !others.iter().any(|chain| is_done(reach(chain, from)));
            is_needed.then_some((if after == from { first.after } else { after }, last.to))
        })?;
        self.plan_upload(view, BundleKind::Hourly, after, end)
    }

    fn plan_upload(
        &mut self,
        view: &NodeView<'_>,
        kind: BundleKind,
        after: LogPosition,
        end: LogPosition,
    ) -> Option<UploadStep> {
        let mut pending = view
            .run_around(after)
            .iter()
            .filter(|own| own.name.to > after && own.name.to <= end);
        let SegmentFileInfo {
            name: first,
            mut bytes,
        } = *pending.next()?;
        let more = pending.take(MAX_BUNDLE_SEGMENTS - 1).take_while(|next| {
            bytes = bytes.saturating_add(next.bytes);
            bytes <= MAX_BUNDLE_BYTES && next.name.is_thinned == first.is_thinned
        });
        let last = more.last().map_or(first, |last| last.name);
        let confirmed = view.checkpoint.filter(|own| {
            kind == BundleKind::Recent && own.revision <= last.to.last_complete_revision()
        });
        self.attempts += 1;
        Some(UploadStep::Upload(ChangeBundle {
            chain: self.chain,
            kind,
            expires: kind.expiry(view.now),
            attempt: self.attempts,
            role: match confirmed {
                Some(checkpoint) if checkpoint.is_leader => UploaderRole::Leader,
                Some(_) => UploaderRole::Standby,
                None => UploaderRole::Backlog,
            },
            after,
            to: last.to,
            since: first.since,
            until: last.until,
            parts: 1,
        }))
    }

    fn own_path(&self, view: &NodeView<'_>) -> Vec<ChangeBundle> {
        view.backups
            .last()
            .map_or_else(Vec::new, |base| path(&self.own, anchor(base.revision)))
    }

    /// Returns the position after which the chain lacks changes that the newest backup needs.
    fn resume_position(&self, view: &NodeView<'_>) -> Option<LogPosition> {
        if let Some(last) = self.own_path(view).last() {
            return Some(last.to);
        }
        let base = view.backups.last()?;
        let from = anchor(base.revision);
        let mut run = view.run_around(from).iter().map(|segment| segment.name);
        let first =
            run.find(|name| name.to > from || base.taken_at.duration_since(name.until) <= LEAD)?;
        let sent = self
            .own
            .iter()
            .map(|bundle| bundle.to)
            .filter(|to| *to <= from);
        Some(sent.fold(first.after, Ord::max))
    }

    fn has_lost_quorum(&self, view: &NodeView<'_>) -> bool {
        view.age(self.quorum_at) >= QUORUM_LOST_AFTER
    }

    /// Returns a revision that some member should have uploaded by now.
    fn overdue_revision(&self, view: &NodeView<'_>) -> Option<i64> {
        if self.has_lost_quorum(view) {
            return Some(view.segments.last()?.name.to.last_complete_revision());
        }
        self.checkpoints.revision_before(view.now, OVERDUE)
    }

    fn is_listing_due(&self, view: &NodeView<'_>) -> bool {
        let is_old = self
            .listed
            .is_none_or(|(at, _)| view.age(at) >= LISTING_INTERVAL);
        if self.is_uploading() {
            return is_old;
        }
        let has_news = self.overdue_revision(view) > self.listed.and_then(|(_, checked)| checked);
        has_news && (is_old || self.has_lost_quorum(view))
    }

    /// Returns whether the destination has lost a bundle that the recovery point depended on.
    /// The write times must be on this node's clock.
    pub fn record_listing(
        &mut self,
        view: &NodeView<'_>,
        kind: BundleKind,
        listed: &[ListedBundle],
    ) -> bool {
        let before = self.uploaded_revision(view);
        let usable = listed
            .iter()
            .filter(|own| {
                own.is_usable && (own.bundle.chain == self.chain || view.is_contemporary(own))
            })
            .map(|own| own.bundle);
        let (own, others): (Vec<_>, Vec<_>) = usable.partition(|bundle| bundle.chain == self.chain);

        self.own.retain(|bundle| bundle.kind != kind);
        self.own.extend(own);
        match kind {
            BundleKind::Recent => self.judge_peers(view, &others),
            BundleKind::Hourly => {
                self.hourly = (
                    first_unfinished_hour(view.now),
                    Some(group_by_chain(others)),
                )
            }
        }
        self.uploaded_revision(view) < before
    }

    fn judge_peers(&mut self, view: &NodeView<'_>, others: &[ChangeBundle]) {
        let overdue = self.overdue_revision(view);
        self.listed = Some((view.now, overdue));
        let newest = others.iter().max_by_key(|bundle| bundle.to);
        self.peers_point = newest.and_then(|bundle| {
            let known = self
                .checkpoints
                .recovery_point(bundle.to.last_complete_revision());
            known.urgent.or(Some(bundle.until.min(view.now)))
        });
        let Some(overdue) = overdue.map(LogPosition::end_of) else {
            return;
        };
        let mut current = others.iter().filter(|bundle| bundle.to >= overdue);
        let outranks = |other: &ChangeBundle| match other.role {
            UploaderRole::Leader => true,
            UploaderRole::Standby => other.chain < self.chain || view.checkpoint.is_none(),
            UploaderRole::Backlog => false,
        };
        self.is_standby = !view.checkpoint.is_some_and(|own| own.is_leader)
            && !current.any(|other| !self.is_standby || outranks(other));
    }

    /// `unrestorable` is the first and last revision that only a newer backup can restore.
    pub fn record_inspection(
        &mut self,
        (after, to): (LogPosition, LogPosition),
        is_urgent: bool,
        unrestorable: Option<(i64, i64)>,
    ) {
        self.checkpoints.record_inspection(after, to, is_urgent);
        let both = self.unrestorable.into_iter().chain(unrestorable);
        self.unrestorable = both.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
    }

    pub fn record_upload(&mut self, bundle: ChangeBundle) {
        self.own.push(bundle);
    }

    /// Returns the revision that the newest backup and this chain restore, or 0.
    fn uploaded_revision(&self, view: &NodeView<'_>) -> i64 {
        let Some(base) = view.backups.last() else {
            return 0;
        };
        let sent = reach(&self.own, anchor(base.revision)).last_complete_revision();
        let limit = self.unrestorable.map_or(i64::MAX, |(first, _)| first - 1);
        sent.min(limit).max(base.revision)
    }

    pub fn recovery_point(&self, view: &NodeView<'_>) -> OffsiteRecoveryPoint {
        self.checkpoints
            .recovery_point(self.uploaded_revision(view))
    }

    /// Returns how far other chains reached at the last listing. This measures a failover.
    pub fn peers_recovery_point(&self) -> Option<Timestamp> {
        self.peers_point
    }

    /// Returns the lowest acceptable revision if the chain cannot continue without a new backup.
    pub fn required_backup(&self, view: &NodeView<'_>) -> Option<i64> {
        let checkpoint = view.checkpoint.filter(|_| self.is_uploading())?;
        let Some(base) = view.backups.last() else {
            return Some(0);
        };
        let sent = reach(&self.own, anchor(base.revision)).last_complete_revision();
        let has_gap = covered_until(&view.names(), sent).max(base.revision) < checkpoint.revision;
        let run = view.run_around(anchor(checkpoint.revision)).first();
        let after_gap = run.map_or(checkpoint.revision, |first| first.name.after.main() + 1);
        // The catalog passes over a history whose backups are all empty.
        let first_write = (base.revision == 1 && checkpoint.revision > 1).then_some(2);
        has_gap
            .then_some(after_gap)
            .max(first_write)
            .max(self.unrestorable.map(|(_, last)| last))
    }
}
