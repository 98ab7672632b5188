//! Reads the changes to individual keys from the change log.

use super::error::StateViewError;
use super::on_disk_key_set::{OnDiskKeySet, OnDiskKeySetBuilder};
use crate::view::MAX_OPEN_ATTEMPTS;
use change_log::{IncarnationId, LogHistory, LogRecordKind, SegmentName};
use disk::scratch_file::ScratchDir;
use jiff::{SignedDuration, Timestamp};
use kubernetes_objects::{is_terminating, written_at};
use repository::directory::Repository;
use repository::timeline::PointInTime;
use repository::timeline::time_lookup::TimeLookup;
use repository::timeline::{IncarnationSpan, Timeline};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::ControlFlow;

/// One change to a key.
#[derive(Debug, Clone, Copy)]
pub struct KeyChange<'c> {
    pub key: &'c [u8],
    /// The index of the log span. Revisions of different incarnations are unrelated.
    pub incarnation: usize,
    pub revision: i64,
    /// Whether the change predates the requested range and so gives its initial state.
    pub is_before: bool,
    /// `None` for a deletion, and for a value that is too long for the log.
    pub value: Option<&'c [u8]>,
    pub is_deletion: bool,
    pub at: Option<Timestamp>,
    /// Whether `at` is exact. Otherwise the change happened up to a few minutes earlier.
    pub is_exact: bool,
    /// The key's etcd version, starting at 1. It is 0 for a deletion.
    pub version: i64,
    /// The lease that the key is attached to, or 0.
    pub lease: i64,
}

/// A span of the change log within one incarnation of the cluster.
pub(super) struct LogSpan {
    pub(super) incarnation: IncarnationId,
    /// The index of the incarnation in the timeline.
    timeline_index: usize,
    details: Option<IncarnationSpan>,
    history: LogHistory<'static>,
}

impl LogSpan {
    /// Returns the number of revisions per minute around `revision`.
    pub(super) fn revisions_per_minute(&self, revision: i64) -> i64 {
        let Some(until) = self.history.marks_around_revision(revision).until else {
            return 0;
        };
        let minute = SignedDuration::from_mins(1);
        let earlier = until.at.saturating_sub(minute).unwrap_or(until.at);
        let around = self.history.marks_around_time(earlier);
        let after = around.after.or(around.until).unwrap_or(until);
        let seconds = until.at.duration_since(after.at).max(minute).as_secs();
        (until.revision - after.revision).saturating_mul(60) / seconds
    }

    /// Returns the last revision known to be at or before `time`.
    fn revision_at(&self, time: Timestamp) -> i64 {
        let mark = self.history.marks_around_time(time).after;
        mark.map_or(0, |mark| mark.revision)
    }

    fn time_range(&self) -> Option<(Timestamp, Timestamp)> {
        let names = self.history.segments();
        Some((names.first()?.since, names.last()?.until))
    }
}

/// All changes in the change log, including those of earlier incarnations.
pub struct ChangeHistory {
    /// Oldest first.
    spans: Vec<LogSpan>,
    /// The segments by incarnation, including the unreadable ones that `spans` lacks.
    listed: Vec<(usize, Vec<SegmentName>)>,
    timeline: Timeline,
    scratch: ScratchDir,
}

/// A period for which changes are missing.
#[derive(Debug, Clone)]
pub struct HistoryGap {
    pub from: Timestamp,
    pub to: Timestamp,
    /// The incarnation that ended here, if a new one began.
    pub ended: Option<IncarnationSpan>,
}

impl ChangeHistory {
    pub fn open(repository: &Repository) -> Result<Self, StateViewError> {
        let mut history = Self::open_once(repository)?;
        for _ in 1..MAX_OPEN_ATTEMPTS {
            if history.readable_segments().count() == history.listed_segments().count() {
                break;
            }
            // A merge may have replaced a segment since it was listed.
            let listed = std::mem::take(&mut history.listed);
            drop(history);
            history = Self::open_once(repository)?;
            if history.listed == listed {
                break;
            }
        }
        Ok(history)
    }

    fn open_once(repository: &Repository) -> Result<Self, StateViewError> {
        let timeline = Timeline::for_query(repository)?;
        let incarnations: BTreeMap<_, _> = timeline.incarnations().into_iter().collect();
        let listed = timeline.log_chunks();
        let spans = listed.iter().filter_map(|(incarnation, names)| {
            Some(LogSpan {
                incarnation: names.first()?.incarnation,
                timeline_index: *incarnation,
                details: incarnations.get(incarnation).cloned(),
                history: timeline.load_history(names),
            })
        });
        Ok(ChangeHistory {
            spans: spans.filter(|span| span.time_range().is_some()).collect(),
            listed,
            timeline,
            scratch: ScratchDir::new(&repository.scratch_dir()),
        })
    }

    fn listed_segments(&self) -> impl Iterator<Item = &SegmentName> {
        self.listed.iter().flat_map(|(_, names)| names)
    }

    fn readable_segments(&self) -> impl Iterator<Item = &SegmentName> {
        self.spans.iter().flat_map(|span| span.history.segments())
    }

    /// Returns the directory for results that do not fit in memory.
    pub fn scratch(&self) -> &ScratchDir {
        &self.scratch
    }

    /// Returns the time range that the log covers, or `None` if there is no log.
    pub fn time_range(&self) -> Option<(Timestamp, Timestamp)> {
        let (since, _) = self.spans.first()?.time_range()?;
        let (_, until) = self.spans.last()?.time_range()?;
        Some((since, until))
    }

    /// Like [`time_range`](Self::time_range), but includes unreadable segments at either end. The
    /// caller must also report the [`gaps`](Self::gaps).
    pub fn time_range_with_gaps(&self) -> Option<(Timestamp, Timestamp)> {
        let (first, last) = first_and_last(self.listed_segments())?;
        Some((first.since, last.until))
    }

    /// Keeps only the incarnation that was running at `time`. Changes cannot be used to compare
    /// states across incarnations.
    #[must_use]
    pub fn limit_to_incarnation_at(mut self, time: Timestamp) -> Self {
        let has_started =
            |names: &[SegmentName]| names.first().is_some_and(|name| name.since <= time);
        let running = self.listed.iter().rfind(|(_, names)| has_started(names));
        if let Some(&(incarnation, _)) = running.or(self.listed.first()) {
            self.spans.retain(|span| span.timeline_index == incarnation);
            self.listed.retain(|(index, _)| *index == incarnation);
        }
        self
    }

    /// Returns the periods in which changes are missing or a new incarnation began.
    pub fn gaps(&self) -> Vec<HistoryGap> {
        let within = self.spans.iter().flat_map(|span| {
            let names = span.history.segments();
            let pairs = names.iter().zip(names.iter().skip(1));
            let gaps = pairs.filter(|(name, next)| !name.is_followed_by(next));
            gaps.map(|(name, next)| HistoryGap {
                from: name.until,
                to: next.since,
                ended: None,
            })
        });
        let pairs = self.spans.iter().zip(self.spans.iter().skip(1));
        let between = pairs.filter_map(|(span, next)| {
            let is_last = span.timeline_index != next.timeline_index;
            Some(HistoryGap {
                from: span.time_range()?.1,
                to: next.time_range()?.0,
                ended: span.details.clone().filter(|_| is_last),
            })
        });
        within
            .chain(between)
            .chain(self.unreadable_ends())
            .collect()
    }

    /// Returns the gaps that unreadable segments leave at the start and at the end of the log.
    fn unreadable_ends(&self) -> Vec<HistoryGap> {
        let gap = |from, to| HistoryGap {
            from,
            to,
            ended: None,
        };
        let Some((first, last)) = first_and_last(self.listed_segments()) else {
            return Vec::new();
        };
        let Some((oldest, newest)) = first_and_last(self.readable_segments()) else {
            return vec![gap(first.since, last.until)];
        };
        let leading = (first != oldest).then(|| gap(first.since, oldest.since));
        let trailing = (last != newest).then(|| gap(newest.until, last.until));
        leading.into_iter().chain(trailing).collect()
    }

    /// Visits the changes to keys under `prefix`, ordered by incarnation, key and revision.
    ///
    /// For each key, these are the last change before `since` and all later ones up to `until`.
    pub fn for_each_change(
        &self,
        prefix: &[u8],
        (since, until): (Timestamp, Timestamp),
        visit: &mut dyn FnMut(KeyChange<'_>) -> ControlFlow<()>,
    ) -> Result<(), StateViewError> {
        for (index, span) in self.spans.iter().enumerate() {
            let Some((start, end)) = span.time_range() else {
                continue;
            };
            if end < since || start > until {
                continue;
            }
            let to = if until < end {
                self.revision_at(span, until, prefix)?
            } else {
                i64::MAX
            };
            let after = if since > start {
                self.revision_at(span, since, prefix)?
            } else {
                0
            };
            let mut inherited = self.inherited_changes(index, prefix)?;
            let mut failure = Ok(());
            span.for_each_change(prefix, (after, to), &mut |change| {
                let is_repeated = match inherited.contains(&identity(&change)) {
                    Ok(is_repeated) => is_repeated,
                    Err(error) => {
                        failure = Err(error);
                        return ControlFlow::Break(());
                    }
                };
                visit(KeyChange {
                    incarnation: index,
                    is_before: change.is_before || is_repeated,
                    ..change
                })
            })?;
            failure?;
        }
        Ok(())
    }

    /// Returns a span's last revision at or before `time`, as precisely as `get` resolves it.
    fn revision_at(
        &self,
        span: &LogSpan,
        time: Timestamp,
        prefix: &[u8],
    ) -> Result<i64, StateViewError> {
        let read = span.revision_at(time);
        Ok(match self.timeline.at_time(time, &[prefix.to_vec()])? {
            TimeLookup::Found(point)
            | TimeLookup::Unwatched(point, _)
            | TimeLookup::After(point, _)
                if point.incarnation == span.timeline_index =>
            {
                point.revision.max(read)
            }
            _ => read,
        })
    }

    /// Returns the changes that a span repeats from earlier spans because etcd was restored with
    /// them.
    fn inherited_changes(
        &self,
        index: usize,
        prefix: &[u8],
    ) -> Result<OnDiskKeySet, StateViewError> {
        let mut builder = OnDiskKeySetBuilder::new(&self.scratch);
        let (earlier, later) = self.spans.split_at(index);
        if let Some(range) = later.first().and_then(LogSpan::inherited_revisions) {
            for span in earlier {
                span.for_each_change(prefix, range, &mut |change| {
                    builder.insert(&identity(&change));
                    ControlFlow::Continue(())
                })?;
            }
        }
        Ok(builder.finish()?)
    }

    pub(super) fn newest_first(&self) -> impl Iterator<Item = &LogSpan> {
        self.spans.iter().rev()
    }
}

fn first_and_last<T: Copy>(mut items: impl Iterator<Item = T>) -> Option<(T, T)> {
    let first = items.next()?;
    Some((first, items.last().unwrap_or(first)))
}

/// Returns an identity for a change that is the same in every incarnation. Identities sort by key
/// and then by revision, the order in which a span visits its changes.
fn identity(change: &KeyChange<'_>) -> Vec<u8> {
    let mut identity = Vec::with_capacity(change.key.len() + 18);
    // Zero bytes are escaped, so that the terminator sorts before every longer key.
    for byte in change.key {
        identity.push(*byte);
        if *byte == 0 {
            identity.push(u8::MAX);
        }
    }
    identity.extend([0, 0]);
    identity.extend(change.revision.to_be_bytes());
    // etcd rejects a transaction that changes a key twice, so the digest never decides the order
    // within a span.
    let mut hasher = DefaultHasher::new();
    change.value.hash(&mut hasher);
    identity.extend(hasher.finish().to_be_bytes());
    identity
}

impl LogSpan {
    /// Returns the range of revisions that etcd already had when this span began.
    fn inherited_revisions(&self) -> Option<(i64, i64)> {
        let first = self.history.segments().first()?;
        let read = self.history.marks_around_time(first.since).until?;
        Some((first.after.main(), read.revision))
    }

    pub(super) fn for_each_change(
        &self,
        prefix: &[u8],
        (after, to): (i64, i64),
        visit: &mut dyn FnMut(KeyChange<'_>) -> ControlFlow<()>,
    ) -> Result<(), StateViewError> {
        // Some changes, such as scaling, do not update the timestamps in an object.
        let mut last: Option<(Vec<u8>, Option<Timestamp>)> = None;
        self.history
            .for_each_version(prefix, after, to, &mut |version| {
                let record = version.record;
                let (value, content) = (record.value(), record.key_value());
                let around = self.history.marks_around_revision(record.revision.main);
                let in_value = value.and_then(written_at);
                let before = last.replace((record.key.to_vec(), in_value));
                let is_stale = before.is_some_and(|(key, at)| key == record.key && at >= in_value);
                // Marking an object as terminating does not update its write time either.
                let is_marked = value.is_some_and(is_terminating);
                let written = in_value.filter(|_| !is_stale && !is_marked);
                let written = written.or(around.second());
                visit(KeyChange {
                    key: record.key,
                    incarnation: 0,
                    revision: record.revision.main,
                    is_before: record.revision.main <= after,
                    value,
                    is_exact: written.is_some(),
                    is_deletion: record.kind == LogRecordKind::Deletion,
                    at: written.or(around.until.map(|mark| mark.at)),
                    version: content.version,
                    lease: content.lease,
                })
            })?;
        Ok(())
    }

    pub(super) fn point_at(&self, revision: i64) -> PointInTime {
        let incarnation = self.incarnation;
        PointInTime::Logged {
            incarnation,
            revision,
        }
    }
}
