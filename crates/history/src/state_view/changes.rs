//! How single keys have changed, out of the change log.

use super::error::PastError;
use super::key_set::{KeySet, KeySetBuilder};
use crate::state_view::sources::When;
use change_log::{History, IncarnationId, Kind, Mark};
use disk::scratch_file::ScratchDir;
use jiff::{SignedDuration, Timestamp};
use kubernetes_objects::{is_terminating, written_at};
use repository::directory::Repository;
use repository::timeline;
use repository::timeline::Timeline;
use repository::timeline::at_time::AtTime;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::ControlFlow;

/// One change of a key.
#[derive(Debug, Clone, Copy)]
pub struct Change<'c> {
    pub key: &'c [u8],
    /// Counts the lives of the cluster in the log. Revisions of different lives have nothing to do with each other.
    pub life: usize,
    pub revision: i64,
    /// Whether it is from before the time that was asked for: the state at its beginning.
    pub is_before: bool,
    /// `None` for a deletion, and for a value that is too long for the log.
    pub value: Option<&'c [u8]>,
    pub is_deletion: bool,
    /// When it was made.
    pub at: Option<Timestamp>,
    /// Whether the object itself says so. Otherwise the change was made in the minutes before.
    pub is_exact: bool,
    /// Counts the changes since the key was created, from 1. 0 for a deletion.
    pub version: i64,
    /// The lease that the key is attached to, or 0.
    pub lease: i64,
}

/// What the log knows about one life of the cluster.
pub(super) struct Part {
    life: IncarnationId,
    /// Its number in the timeline, and what is known of it.
    of: (usize, Option<timeline::IncarnationSpan>),
    history: History<'static>,
}

impl Part {
    /// How many changes there were in a minute around a revision.
    pub(super) fn in_a_minute(&self, revision: i64) -> i64 {
        let Some(until) = self.history.time_of(revision).until else {
            return 0;
        };
        let minute = SignedDuration::from_mins(1);
        let earlier = until.at.saturating_sub(minute).unwrap_or(until.at);
        let around = self.history.revisions_at(earlier);
        let after = around.after.or(around.until).unwrap_or(until);
        let seconds = until.at.duration_since(after.at).max(minute).as_secs();
        (until.revision - after.revision).saturating_mul(60) / seconds
    }

    /// The last revision that is known to be from this time or before.
    fn revision_at(&self, time: Timestamp) -> i64 {
        let mark = self.history.revisions_at(time).after;
        mark.map_or(0, |mark: Mark| mark.revision)
    }

    fn reach(&self) -> Option<(Timestamp, Timestamp)> {
        let names = self.history.segments();
        Some((names.first()?.since, names.last()?.until))
    }
}

/// The changes of keys, as long as the log reaches: also those of earlier lives of the cluster.
pub struct Changes {
    /// In their order.
    parts: Vec<Part>,
    timeline: Timeline,
    scratch: ScratchDir,
}

/// Where changes are missing.
#[derive(Debug, Clone)]
pub struct Gap {
    pub from: Timestamp,
    pub to: Timestamp,
    /// The life that ended here, if another one began.
    pub ended: Option<timeline::IncarnationSpan>,
}

impl Changes {
    /// # Errors
    /// The change log cannot be read.
    pub fn of(repository: &Repository) -> Result<Self, PastError> {
        let timeline = Timeline::of(repository, &repository.entries()?)?;
        let lives: BTreeMap<_, _> = timeline.lives().into_iter().collect();
        let parts = timeline.parts().into_iter().filter_map(|(life, names)| {
            Some(Part {
                life: names.first()?.life,
                of: (life, lives.get(&life).cloned()),
                history: timeline.history_of(&names),
            })
        });
        Ok(Changes {
            parts: parts.filter(|part| part.reach().is_some()).collect(),
            timeline,
            scratch: ScratchDir::new(repository.root()),
        })
    }

    /// Where to put results that do not fit in memory.
    #[must_use]
    pub fn scratch(&self) -> &ScratchDir {
        &self.scratch
    }

    /// From when to when changes are known. `None` if there is no log.
    #[must_use]
    pub fn reach(&self) -> Option<(Timestamp, Timestamp)> {
        let (since, _) = self.parts.first()?.reach()?;
        let (_, until) = self.parts.last()?.reach()?;
        Some((since, until))
    }

    /// Only those of the life that the cluster had at a time. States of different lives cannot be compared by their changes.
    #[must_use]
    pub fn of_life_at(mut self, time: Timestamp) -> Self {
        let began = |part: &&Part| part.reach().is_some_and(|(since, _)| since <= time);
        let part = self.parts.iter().rfind(began).or(self.parts.first());
        if let Some(life) = part.map(|part| part.of.0) {
            self.parts.retain(|part| part.of.0 == life);
        }
        self
    }

    /// Where changes are missing, or another life began.
    #[must_use]
    pub fn gaps(&self) -> Vec<Gap> {
        let names = |part: &'_ Part| part.history.segments().to_vec();
        let within = self.parts.iter().flat_map(|part| {
            let names = names(part);
            let follow = names.iter().zip(names.iter().skip(1));
            let gaps = follow.filter(|(one, next)| !one.is_followed_by(next));
            let gaps = gaps.map(|(one, next)| Gap {
                from: one.until,
                to: next.since,
                ended: None,
            });
            gaps.collect::<Vec<_>>()
        });
        let follow = self.parts.iter().zip(self.parts.iter().skip(1));
        let between = follow.filter_map(|(part, next)| {
            Some(Gap {
                from: part.reach()?.1,
                to: next.reach()?.0,
                ended: part.of.1.clone().filter(|_| part.of.0 != next.of.0),
            })
        });
        within.chain(between).collect()
    }

    /// Passes the changes of all keys that begin with `prefix`, life by life, ordered by key and then by revision: of each key the newest one before
    /// `since`, and all later ones before `until`.
    ///
    /// # Errors
    /// The log is damaged.
    pub fn each(
        &self,
        prefix: &[u8],
        (since, until): (Timestamp, Timestamp),
        each: &mut dyn FnMut(Change<'_>) -> ControlFlow<()>,
    ) -> Result<(), PastError> {
        for (index, part) in self.parts.iter().enumerate() {
            let Some((began, ended)) = part.reach() else {
                continue;
            };
            if ended < since || began > until {
                continue;
            }
            let to = match until < ended {
                true => self.revision_at(part, until, prefix)?,
                false => i64::MAX,
            };
            let after = match since > began {
                true => self.revision_at(part, since, prefix)?,
                false => 0,
            };
            let mut begun_with = self.begun_with(index, prefix)?;
            let mut failure = Ok(());
            part.each(prefix, (after, to), &mut |change| {
                let is_repeated = match begun_with.contains(&identity(&change)) {
                    Ok(is_repeated) => is_repeated,
                    Err(error) => {
                        failure = Err(error);
                        return ControlFlow::Break(());
                    }
                };
                each(Change {
                    life: index,
                    is_before: change.is_before || is_repeated,
                    ..change
                })
            })?;
            failure?;
        }
        Ok(())
    }

    /// The last revision of a part from this time or before, as exactly as `get` knows it.
    fn revision_at(&self, part: &Part, time: Timestamp, prefix: &[u8]) -> Result<i64, PastError> {
        let read = part.revision_at(time);
        Ok(match self.timeline.at(time, &[prefix.to_vec()])? {
            AtTime::Is(moment) | AtTime::After(moment, _) if moment.life == part.of.0 => {
                moment.revision.max(read)
            }
            _ => read,
        })
    }

    /// The changes that a part of the log has from the time before it: etcd was restored with them, and earlier parts have them, too.
    fn begun_with(&self, index: usize, prefix: &[u8]) -> Result<KeySet, PastError> {
        let mut found = KeySetBuilder::new(&self.scratch);
        let (earlier, later) = self.parts.split_at(index);
        if let Some(range) = later.first().and_then(Part::begun_with) {
            for part in earlier {
                part.each(prefix, range, &mut |change| {
                    found.insert(&identity(&change));
                    ControlFlow::Continue(())
                })?;
            }
        }
        Ok(found.finish()?)
    }

    /// The parts of the log, the newest one first.
    pub(super) fn newest_first(&self) -> impl Iterator<Item = &Part> {
        self.parts.iter().rev()
    }
}

/// Tells changes apart, whatever life they are of. Identities sort by key and then by revision, as
/// a part passes its changes.
fn identity(change: &Change<'_>) -> Vec<u8> {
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
    // etcd refuses a transaction that changes a key twice, so the digest never decides the order
    // within a part.
    let mut hasher = DefaultHasher::new();
    change.value.hash(&mut hasher);
    identity.extend(hasher.finish().to_be_bytes());
    identity
}

impl Part {
    /// Between which revisions are the changes that etcd already had when this part was begun.
    fn begun_with(&self) -> Option<(i64, i64)> {
        let first = self.history.segments().first()?;
        let read = self.history.revisions_at(first.since).until?;
        Some((first.after.main(), read.revision))
    }

    pub(super) fn each(
        &self,
        prefix: &[u8],
        (after, to): (i64, i64),
        each: &mut dyn FnMut(Change<'_>) -> ControlFlow<()>,
    ) -> Result<(), PastError> {
        // Some changes leave the times in an object as they were, such as those of the replicas alone.
        let mut last: Option<(Vec<u8>, Option<Timestamp>)> = None;
        self.history.versions(prefix, after, to, &mut |version| {
            let record = version.record;
            let (value, content) = (record.value(), record.content());
            let around = self.history.time_of(record.revision.main);
            let in_value = value.and_then(written_at);
            let before = last.replace((record.key.to_vec(), in_value));
            let is_stale = before.is_some_and(|(key, at)| key == record.key && at >= in_value);
            // A deletion that waits for finalizers is written without a new time, too.
            let is_marked = value.is_some_and(is_terminating);
            let written = in_value.filter(|_| !is_stale && !is_marked);
            let written = written.or(around.second());
            each(Change {
                key: record.key,
                life: 0,
                revision: record.revision.main,
                is_before: record.revision.main <= after,
                value,
                is_exact: written.is_some(),
                is_deletion: record.kind == Kind::Deletion,
                at: written.or(around.until.map(|mark| mark.at)),
                version: content.version,
                lease: content.lease,
            })
        })?;
        Ok(())
    }

    /// A revision of this part of the log.
    pub(super) fn when(&self, revision: i64) -> When {
        let life = self.life;
        When::Logged { life, revision }
    }
}
