//! Finds the point in time just before keys were deleted.

use super::change_history::{ChangeHistory, KeyChange, LogSpan};
use super::error::StateViewError;
use super::on_disk_key_set::OnDiskKeySetBuilder;
use crate::view::PastKeyValue;
use etcd_file::external_sort::{descending, from_descending};
use jiff::{SignedDuration, Timestamp};
use repository::timeline::PointInTime;
use std::collections::VecDeque;
use std::ops::ControlFlow;

/// Deletions belong to one incident if they are at most this far apart, with few other changes
/// between them.
const INCIDENT_WINDOW: SignedDuration = SignedDuration::from_secs(60);
const MAX_CHANGES_BETWEEN: i64 = 100;
/// How many deletions of one key can belong to an incident. A key may be recreated and deleted
/// again.
const MAX_DELETIONS_PER_KEY: usize = 16;

/// A deletion of a key within a span of the log.
#[derive(Debug, Clone, Copy)]
struct Deletion {
    /// The revision before the deletion began.
    before: i64,
    at: Option<Timestamp>,
    /// The revision at which the key was gone, which finalizers can delay.
    ended: i64,
    /// Whether the key has not been recreated since.
    is_gone: bool,
}

#[derive(Debug, Clone, Copy)]
pub struct LastDeletion {
    /// The point just before the deletion began.
    pub before: PointInTime,
    /// The point at which the deletion was complete.
    pub ended: PointInTime,
    /// Whether the key has not been recreated since.
    pub is_gone: bool,
}

/// Whether the deletion of a key may have been accidental.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccidentalDeletionVerdict {
    No,
    /// Only together with other deletions, because tools also delete such objects routinely.
    OnlyWithOthers,
    Yes,
}

/// Classifies a deletion, given the key and its last value.
pub type AccidentalDeletionClassifier<'s> = &'s dyn Fn(&[u8], &[u8]) -> AccidentalDeletionVerdict;

/// Tracks the changes to one key. With finalizers, a deletion begins when the object is marked as
/// terminating.
#[derive(Default)]
struct DeletionTracker {
    key: Vec<u8>,
    /// The last value that was not terminating. `None` if it is not in the log.
    value: Option<Vec<u8>>,
    revision: i64,
    version: i64,
    lease: i64,
    deletion: Option<Deletion>,
    /// The deletions before the last one.
    earlier: VecDeque<Deletion>,
    was_terminating: bool,
}

impl DeletionTracker {
    fn add(&mut self, change: &KeyChange<'_>) {
        let is_marked = change.value.is_some_and(kubernetes_objects::is_terminating);
        let is_end = change.is_deletion || is_marked;
        if is_end && !self.was_terminating {
            self.earlier.extend(self.deletion);
            if self.earlier.len() > MAX_DELETIONS_PER_KEY {
                self.earlier.pop_front();
            }
            self.deletion = Some(Deletion {
                before: change.revision - 1,
                at: change.at,
                ended: change.revision,
                is_gone: true,
            });
        }
        if let Some(deletion) = &mut self.deletion {
            deletion.is_gone = is_end;
            if is_end {
                deletion.ended = change.revision;
            }
        }
        self.was_terminating = is_marked;
        if !is_end {
            self.value = change.value.map(<[u8]>::to_vec);
            (self.revision, self.version) = (change.revision, change.version);
            self.lease = change.lease;
        }
    }
}

fn within_incident_window(first: Option<Timestamp>, other: Option<Timestamp>) -> bool {
    let apart = first
        .zip(other)
        .map(|(first, other)| other.duration_since(first).abs());
    apart.is_some_and(|apart| apart <= INCIDENT_WINDOW)
}

/// Encodes a deletion, and whether it counts on its own, as a key that sorts newest first.
fn to_sort_key(deletion: &Deletion, is_certain: bool) -> Vec<u8> {
    let at = deletion.at.map_or(i64::MIN, Timestamp::as_microsecond);
    [deletion.before, at, is_certain.into()]
        .map(descending)
        .concat()
}

fn from_sort_key(key: Vec<u8>) -> Option<(i64, Option<Timestamp>, bool)> {
    let ([before, at, is_certain], _) = key.as_chunks() else {
        return None;
    };
    let at = Timestamp::from_microsecond(from_descending(*at)).ok();
    Some((
        from_descending(*before),
        at,
        from_descending(*is_certain) != 0,
    ))
}

fn for_each_deletion(
    span: &LogSpan,
    prefix: &[u8],
    visit: &mut dyn FnMut(&DeletionTracker, Deletion) -> ControlFlow<()>,
) -> Result<(), StateViewError> {
    let mut tracker = DeletionTracker::default();
    let mut flow = ControlFlow::Continue(());
    span.for_each_change(prefix, (0, i64::MAX), &mut |change| {
        if tracker.key != change.key {
            let before = std::mem::take(&mut tracker);
            if let Some(deletion) = before.deletion {
                flow = visit(&before, deletion);
            }
            tracker.key = change.key.to_vec();
        }
        tracker.add(&change);
        flow
    })?;
    if flow.is_continue()
        && let Some(deletion) = tracker.deletion
    {
        let _ = visit(&tracker, deletion);
    }
    Ok(())
}

impl ChangeHistory {
    pub fn last_deletion(&self, key: &[u8]) -> Result<Option<LastDeletion>, StateViewError> {
        for (index, span) in self.newest_first().enumerate() {
            let mut found = None;
            for_each_deletion(span, key, &mut |tracker, deletion| {
                // The first key with this prefix is the key itself, unless it never changed.
                found = (tracker.key == key).then_some(deletion);
                ControlFlow::Break(())
            })?;
            if let Some(deletion) = found {
                // For an older span, a later etcd restore may have undone the deletion.
                let is_gone = deletion.is_gone && index == 0;
                return Ok(Some(LastDeletion {
                    before: span.point_at(deletion.before),
                    ended: span.point_at(deletion.ended),
                    is_gone,
                }));
            }
        }
        Ok(None)
    }

    /// Visits the keys that changed after `point` and were then deleted for good, each as it was
    /// just before its own deletion.
    pub fn for_each_deleted_since(
        &self,
        point: PointInTime,
        prefixes: &[Vec<u8>],
        visit: &mut dyn FnMut(PastKeyValue<'_>) -> ControlFlow<()>,
    ) -> Result<(), StateViewError> {
        let PointInTime::Logged {
            incarnation,
            revision,
        } = point
        else {
            return Ok(());
        };
        let mut spans = self.newest_first();
        let Some(span) = spans.find(|span| span.incarnation == incarnation) else {
            return Ok(());
        };
        for prefix in prefixes {
            for_each_deletion(
                span,
                prefix,
                &mut |tracker, deletion| match &tracker.value {
                    Some(value) if deletion.is_gone && tracker.revision > revision => {
                        visit(PastKeyValue {
                            key: &tracker.key,
                            value,
                            revision: tracker.revision,
                            version: tracker.version,
                            lease: tracker.lease,
                        })
                    }
                    _ => ControlFlow::Continue(()),
                },
            )?;
        }
        Ok(())
    }

    /// Returns the point just before the latest burst of deletions under `prefixes`. Keys that have
    /// been recreated count only with `include_recreated`.
    pub fn before_last_deletions(
        &self,
        prefixes: &[Vec<u8>],
        classify: AccidentalDeletionClassifier<'_>,
        include_recreated: bool,
    ) -> Result<Option<PointInTime>, StateViewError> {
        for span in self.newest_first() {
            let mut deletions = OnDiskKeySetBuilder::new(self.scratch());
            for prefix in prefixes {
                for_each_deletion(span, prefix, &mut |tracker, deletion| {
                    if !deletion.is_gone && !include_recreated {
                        return ControlFlow::Continue(());
                    }
                    let value = tracker.value.as_deref().unwrap_or_default();
                    let verdict = classify(&tracker.key, value);
                    if verdict != AccidentalDeletionVerdict::No {
                        let is_together =
                            |earlier: &&Deletion| within_incident_window(earlier.at, deletion.at);
                        let earlier = tracker.earlier.iter().filter(is_together);
                        for related in earlier.chain([&deletion]) {
                            let is_certain = verdict == AccidentalDeletionVerdict::Yes;
                            deletions.insert(&to_sort_key(related, is_certain));
                        }
                    }
                    ControlFlow::Continue(())
                })?;
            }
            let mut deletions = deletions.finish()?;
            let mut found = None;
            while let Some((before, at, is_certain)) =
                deletions.pop_first()?.and_then(from_sort_key)
            {
                let Some((first, since)) = found else {
                    found = is_certain.then_some((before, at));
                    continue;
                };
                // A busy cluster has more unrelated writes between the deletions.
                let between = first - before;
                let is_far =
                    between > MAX_CHANGES_BETWEEN && between > span.revisions_per_minute(first);
                if !within_incident_window(at, since) || is_far {
                    break;
                }
                found = Some((before, at));
            }
            if let Some((first, _)) = found {
                return Ok(Some(span.point_at(first)));
            }
        }
        Ok(None)
    }
}
