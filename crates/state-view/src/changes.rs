//! Reads the changes to individual keys from the change log.

use super::error::StateViewError;
use super::key_set::{KeySet, KeySetBuilder};
use crate::sources::RequestedPoint;
use change_log::{IncarnationId, LogHistory, LogRecordKind, RevisionMark};
use disk::scratch_file::ScratchDir;
use jiff::{SignedDuration, Timestamp};
use kubernetes_objects::{is_terminating, written_at};
use repository::directory::Repository;
use repository::timeline;
use repository::timeline::Timeline;
use repository::timeline::time_lookup::TimeLookup;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::ControlFlow;

/// One change to a key.
#[derive(Debug, Clone, Copy)]
pub struct KeyChange<'c> {
    pub key: &'c [u8],
    /// The index of the log span. Revisions of different incarnations are unrelated.
    pub life: usize,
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
    life: IncarnationId,
    /// The index of the incarnation in the timeline, and its details.
    of: (usize, Option<timeline::IncarnationSpan>),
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
        mark.map_or(0, |mark: RevisionMark| mark.revision)
    }

    fn time_range(&self) -> Option<(Timestamp, Timestamp)> {
        let names = self.history.segments();
        Some((names.first()?.since, names.last()?.until))
    }
}

/// All changes in the change log, including those of earlier incarnations.
pub struct ChangeHistory {
    /// Oldest first.
    parts: Vec<LogSpan>,
    timeline: Timeline,
    scratch: ScratchDir,
}

/// A period for which changes are missing.
#[derive(Debug, Clone)]
pub struct HistoryGap {
    pub from: Timestamp,
    pub to: Timestamp,
    /// The incarnation that ended here, if a new one began.
    pub ended: Option<timeline::IncarnationSpan>,
}

impl ChangeHistory {
    pub fn open(repository: &Repository) -> Result<Self, StateViewError> {
        let timeline = Timeline::load(repository, &repository.entries()?)?;
        let lives: BTreeMap<_, _> = timeline.incarnations().into_iter().collect();
        let parts = timeline
            .log_chunks()
            .into_iter()
            .filter_map(|(life, names)| {
                Some(LogSpan {
                    life: names.first()?.life,
                    of: (life, lives.get(&life).cloned()),
                    history: timeline.load_history(&names),
                })
            });
        Ok(ChangeHistory {
            parts: parts.filter(|part| part.time_range().is_some()).collect(),
            timeline,
            scratch: ScratchDir::new(repository.root()),
        })
    }

    /// Returns the directory for results that do not fit in memory.
    #[must_use]
    pub fn scratch(&self) -> &ScratchDir {
        &self.scratch
    }

    /// Returns the time range that the log covers, or `None` if there is no log.
    #[must_use]
    pub fn time_range(&self) -> Option<(Timestamp, Timestamp)> {
        let (since, _) = self.parts.first()?.time_range()?;
        let (_, until) = self.parts.last()?.time_range()?;
        Some((since, until))
    }

    /// Keeps only the incarnation that was running at `time`. Changes cannot be used to compare
    /// states across incarnations.
    #[must_use]
    pub fn limit_to_incarnation_at(mut self, time: Timestamp) -> Self {
        let began = |part: &&LogSpan| part.time_range().is_some_and(|(since, _)| since <= time);
        let part = self.parts.iter().rfind(began).or(self.parts.first());
        if let Some(life) = part.map(|part| part.of.0) {
            self.parts.retain(|part| part.of.0 == life);
        }
        self
    }

    /// Returns the periods in which changes are missing or a new incarnation began.
    #[must_use]
    pub fn gaps(&self) -> Vec<HistoryGap> {
        let within = self.parts.iter().flat_map(|part| {
            let names = part.history.segments();
            let follow = names.iter().zip(names.iter().skip(1));
            let gaps = follow.filter(|(one, next)| !one.is_followed_by(next));
            gaps.map(|(one, next)| HistoryGap {
                from: one.until,
                to: next.since,
                ended: None,
            })
        });
        let follow = self.parts.iter().zip(self.parts.iter().skip(1));
        let between = follow.filter_map(|(part, next)| {
            Some(HistoryGap {
                from: part.time_range()?.1,
                to: next.time_range()?.0,
                ended: part.of.1.clone().filter(|_| part.of.0 != next.of.0),
            })
        });
        within.chain(between).collect()
    }

    /// Visits the changes to keys under `prefix`, ordered by incarnation, key and revision.
    ///
    /// For each key, these are the last change before `since` and all later ones up to `until`.
    pub fn for_each_change(
        &self,
        prefix: &[u8],
        (since, until): (Timestamp, Timestamp),
        each: &mut dyn FnMut(KeyChange<'_>) -> ControlFlow<()>,
    ) -> Result<(), StateViewError> {
        for (index, part) in self.parts.iter().enumerate() {
            let Some((began, ended)) = part.time_range() else {
                continue;
            };
            if ended < since || began > until {
                continue;
            }
            let to = if until < ended {
                self.revision_at(part, until, prefix)?
            } else {
                i64::MAX
            };
            let after = if since > began {
                self.revision_at(part, since, prefix)?
            } else {
                0
            };
            let mut begun_with = self.inherited_changes(index, prefix)?;
            let mut failure = Ok(());
            part.for_each_change(prefix, (after, to), &mut |change| {
                let is_repeated = match begun_with.contains(&identity(&change)) {
                    Ok(is_repeated) => is_repeated,
                    Err(error) => {
                        failure = Err(error);
                        return ControlFlow::Break(());
                    }
                };
                each(KeyChange {
                    life: index,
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
        part: &LogSpan,
        time: Timestamp,
        prefix: &[u8],
    ) -> Result<i64, StateViewError> {
        let read = part.revision_at(time);
        Ok(match self.timeline.at_time(time, &[prefix.to_vec()])? {
            TimeLookup::Is(moment) | TimeLookup::After(moment, _) if moment.life == part.of.0 => {
                moment.revision.max(read)
            }
            _ => read,
        })
    }

    /// Returns the changes that a span repeats from earlier spans because etcd was restored with
    /// them.
    fn inherited_changes(&self, index: usize, prefix: &[u8]) -> Result<KeySet, StateViewError> {
        let mut found = KeySetBuilder::new(&self.scratch);
        let (earlier, later) = self.parts.split_at(index);
        if let Some(range) = later.first().and_then(LogSpan::inherited_revisions) {
            for part in earlier {
                part.for_each_change(prefix, range, &mut |change| {
                    found.insert(&identity(&change));
                    ControlFlow::Continue(())
                })?;
            }
        }
        Ok(found.finish()?)
    }

    pub(super) fn newest_first(&self) -> impl Iterator<Item = &LogSpan> {
        self.parts.iter().rev()
    }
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
        each: &mut dyn FnMut(KeyChange<'_>) -> ControlFlow<()>,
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
                each(KeyChange {
                    key: record.key,
                    life: 0,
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

    pub(super) fn point_at(&self, revision: i64) -> RequestedPoint {
        let life = self.life;
        RequestedPoint::Logged { life, revision }
    }
}
