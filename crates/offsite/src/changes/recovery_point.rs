//! Determines the latest time whose changes are all off-site.

use change_log::{Checkpoint, LogPosition};
use jiff::{SignedDuration, Timestamp};
use std::collections::VecDeque;

/// Forgetting a checkpoint only makes the result more pessimistic.
const MAX_CHECKPOINTS: usize = 1000;
/// Recent checkpoints are also needed to judge whether another member's uploads are current.
const MIN_RETENTION: SignedDuration = SignedDuration::from_mins(10);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OffsiteRecoveryPoint {
    /// Covers everything but Events, Leases, status updates and excluded resources.
    pub urgent: Option<Timestamp>,
    pub complete: Option<Timestamp>,
}

/// Recent checkpoints, and how far urgent changes extend.
#[derive(Default)]
pub(super) struct CheckpointHistory {
    /// Each has the revision of its last urgent change, or an upper bound.
    checkpoints: VecDeque<(Checkpoint, i64)>,
    /// The end of what has been inspected, and a position after which nothing in it is urgent.
    inspected: Option<(LogPosition, LogPosition)>,
}

impl CheckpointHistory {
    /// Adds a checkpoint. `uploaded` is the revision that the destination can restore.
    pub(super) fn add(&mut self, new: Checkpoint, uploaded: i64) {
        let all = &mut self.checkpoints;
        // Times from before the clock was set back would make the recovery point look too recent.
        all.retain(|(old, _)| old.at < new.at);
        all.push_back((new, new.revision));
        while all.get(1).is_some_and(|(old, _)| {
            old.revision <= uploaded && new.at.duration_since(old.at) > MIN_RETENTION
        }) {
            all.pop_front();
        }
        if all.len() > MAX_CHECKPOINTS {
            all.remove(MAX_CHECKPOINTS / 2);
        }
        self.apply_inspection();
    }

    pub(super) fn inspected_to(&self) -> Option<LogPosition> {
        self.inspected.map(|(to, _)| to)
    }

    pub(super) fn has_urgent_after(&self, position: LogPosition) -> bool {
        self.inspected.is_none_or(|(_, urgent)| urgent > position)
    }

    pub(super) fn record_inspection(
        &mut self,
        after: LogPosition,
        to: LogPosition,
        is_urgent: bool,
    ) {
        let urgent = match self.inspected {
            _ if is_urgent => to,
            Some((inspected, urgent)) if inspected == after => urgent,
            _ => after,
        };
        self.inspected = Some((to, urgent));
        self.apply_inspection();
    }

    fn apply_inspection(&mut self) {
        let Some((to, urgent)) = self.inspected else {
            return;
        };
        for (checkpoint, needed) in &mut self.checkpoints {
            if checkpoint.revision <= to.last_complete_revision() {
                *needed = urgent.main().min(*needed);
            }
        }
    }

    /// Returns the cluster's revision at least `age` ago.
    pub(super) fn revision_before(&self, now: Timestamp, age: SignedDuration) -> Option<i64> {
        let (checkpoint, _) = self
            .checkpoints
            .iter()
            .rfind(|(old, _)| now.duration_since(old.at) >= age)?;
        Some(checkpoint.revision)
    }

    /// Returns what a restore to `revision` delivers.
    pub(super) fn recovery_point(&self, revision: i64) -> OffsiteRecoveryPoint {
        let all = || self.checkpoints.iter();
        OffsiteRecoveryPoint {
            urgent: all()
                .rfind(|(_, needed)| *needed <= revision)
                .map(|(found, _)| found.at),
            complete: all()
                .rfind(|(own, _)| own.revision <= revision)
                .map(|(found, _)| found.at),
        }
    }
}
