//! What the log knows about keys: every version, every deletion, and the state at a revision.

use crate::marks::Marks;
use crate::merged_segments::{InSegment, Merged};
use crate::record::{Kind, Record};
use crate::{Mark, Position, Segment, SegmentName};
use etcd_file::mvcc::Revision;
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// A version of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version<'r> {
    pub record: Record<'r>,
    /// The key did not change until here, or until its next version. After it, something is missing from the log.
    pub known_until: Position,
}

/// The state of a key at a revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// It had a value: the record as etcd stored it, and its revision. `None` if the value was too long for the log.
    Exists {
        revision: i64,
        stored: Option<Vec<u8>>,
    },
    /// It was deleted at this revision.
    Deleted { revision: i64 },
    /// It was created later.
    NotCreated,
    /// It did not change until the end of the log: its state is that of a backup between this revision and the end.
    NotChanged,
    /// Something is missing from the log, and the key may have changed there.
    Unknown,
}

/// The two readings around a moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Around {
    /// The last reading before it.
    pub after: Option<Mark>,
    /// The first reading that is not before it.
    pub until: Option<Mark>,
}

impl Around {
    /// The second in which the change between the two marks was made, if they are as close together as
    /// those of a watch.
    #[must_use]
    pub fn second(&self) -> Option<Timestamp> {
        let (after, until) = self.after.zip(self.until)?;
        let start = until.at.checked_sub(SignedDuration::from_secs(1)).ok()?;
        (start..=until.at).contains(&after.at).then_some(start)
    }
}

/// The log of one life of a cluster.
pub struct History<'f> {
    names: Vec<SegmentName>,
    /// With trimmed heads.
    segments: Vec<Segment<'f>>,
    /// For each segment, the index of the last one that follows it without a gap and leaves out the
    /// same keys.
    alike_until: Vec<usize>,
    marks: Marks,
}

impl<'f> History<'f> {
    /// Takes segments of one life of a cluster. Those that cannot be read are missing, and count as a gap.
    ///
    /// A head can be large, so open each segment only when the iterator is asked for it.
    #[must_use]
    pub fn of(segments: impl IntoIterator<Item = Segment<'f>>) -> Self {
        let mut marks = Vec::new();
        let named = segments.into_iter().filter_map(|mut segment| {
            let name = segment.head().name()?;
            marks.push(Marks::new(segment.trim_head()));
            Some((name, segment))
        });
        let mut named: Vec<_> = named.collect();
        named.sort_by_key(|(name, _)| name.order());
        let mut alike_until = Vec::new();
        for run in named.chunk_by(|(name, one), (next_name, next)| {
            name.is_followed_by(next_name) && one.head().left_out == next.head().left_out
        }) {
            let end = alike_until.len() + run.len();
            alike_until.resize(end, end - 1);
        }
        let (names, segments) = named.into_iter().unzip();
        History {
            names,
            segments,
            alike_until,
            marks: Marks::union(&marks),
        }
    }

    /// The names of the segments, in their order. Where one is not followed by the next, changes are missing.
    #[must_use]
    pub fn segments(&self) -> &[SegmentName] {
        &self.names
    }

    /// The segments that can be read, with their names, in their order.
    pub(crate) fn opened(&self) -> impl Iterator<Item = (&SegmentName, &Segment<'f>)> {
        self.names.iter().zip(&self.segments)
    }

    /// Passes the versions of all keys that begin with `prefix`, ordered by key and then by revision: of each key the newest one up to and with
    /// revision `after`, and all later ones up to and with revision `to`. Deletions are versions, too.
    ///
    /// # Errors
    /// A segment is damaged.
    pub fn versions(
        &self,
        prefix: &[u8],
        after: i64,
        to: i64,
        each: &mut dyn FnMut(Version<'_>) -> ControlFlow<()>,
    ) -> Result<(), InSegment> {
        let mut merged = Merged::of(self.segments.iter(), prefix)?;
        let mut before: Option<Owned> = None;
        while let Some((record, segment)) = merged.next()? {
            let is_other_key = |owned: &mut Owned| owned.key != record.key;
            let main = record.revision.main;
            let is_newer = main > after;
            if let Some(owned) = before.take_if(|owned| is_newer || is_other_key(owned))
                && each(owned.version(self)).is_break()
            {
                return Ok(());
            }
            if !is_newer {
                before = Some(Owned::of(&record, segment));
            } else if main <= to {
                let known_until = self.known_until(record.key, segment);
                let version = Version {
                    record,
                    known_until,
                };
                if each(version).is_break() {
                    return Ok(());
                }
            }
        }
        if let Some(owned) = before {
            let _ = each(owned.version(self));
        }
        Ok(())
    }

    /// The state of a key at a revision.
    ///
    /// # Errors
    /// A segment is damaged.
    pub fn state(&self, key: &[u8], revision: i64) -> Result<State, InSegment> {
        let mut found = None;
        self.states(key, revision, &mut |one, state| {
            // The first key with this prefix is the key itself, or it is not in the log.
            found = (one == key).then_some(state);
            ControlFlow::Break(())
        })?;
        let to = self.names.last().map_or(0, |name| name.to.main());
        Ok(found.unwrap_or(match self.is_complete(key, revision, to) {
            true => State::NotChanged,
            false => State::Unknown,
        }))
    }

    /// Passes the states at a revision of all keys in the log that begin with `prefix`, ordered by key.
    ///
    /// # Errors
    /// A segment is damaged.
    pub fn states(
        &self,
        prefix: &[u8],
        revision: i64,
        each: &mut dyn FnMut(&[u8], State) -> ControlFlow<()>,
    ) -> Result<(), InSegment> {
        let mut last: Option<Vec<u8>> = None;
        self.versions(prefix, revision, i64::MAX, &mut |version| {
            let key = version.record.key;
            // The first version decides: the newest one up to the revision, or the first one after it.
            if last.as_deref() == Some(key) {
                return ControlFlow::Continue(());
            }
            last = Some(key.to_vec());
            each(key, self.state_of(&version, revision))
        })
    }

    /// The state of a key, of which this is the first version that matters.
    fn state_of(&self, version: &Version<'_>, revision: i64) -> State {
        let record = version.record;
        let main = record.revision.main;
        if main > revision {
            // One that creates the key shows that it did not exist before.
            let creates = record.kind != Kind::Deletion && record.content().version == 1;
            let is_known = creates && self.is_complete(record.key, revision, main);
            return if is_known {
                State::NotCreated
            } else {
                State::Unknown
            };
        }
        if version.known_until.main() < revision {
            State::Unknown
        } else if record.kind == Kind::Deletion {
            State::Deleted { revision: main }
        } else {
            State::Exists {
                revision: main,
                stored: record.value().map(|_| record.stored.to_vec()),
            }
        }
    }

    fn leaves_out(&self, segment: usize, key: &[u8]) -> bool {
        let left_out = self.segments.get(segment).map(|one| &one.head().left_out);
        left_out.is_some_and(|all| all.iter().any(|prefix| key.starts_with(prefix.as_bytes())))
    }

    /// Up to where each change of a key is known, if the segment has it.
    fn known_until(&self, key: &[u8], segment: usize) -> Position {
        let mut last = segment;
        while let Some([one, next]) = self.names.get(last..last + 2)
            && one.is_followed_by(next)
            && !self.leaves_out(last + 1, key)
            && let Some(end) = self.alike_until.get(last + 1)
        {
            last = *end;
        }
        let last = self.names.get(last);
        last.map_or(Position::end_of(0), |name| name.to)
    }

    /// Whether the log has every change of a key between two revisions.
    fn is_complete(&self, key: &[u8], after: i64, to: i64) -> bool {
        let after = Position::end_of(after);
        let first = self.names.iter().position(|name| name.to >= after);
        first.is_some_and(|first| {
            let begins = self.names.get(first);
            begins.is_some_and(|name| name.after <= after)
                && !self.leaves_out(first, key)
                && self.known_until(key, first).main() >= to
        })
    }

    /// The keys whose changes between two revisions are left out of the log. Each begins with one of these.
    #[must_use]
    pub fn left_out(&self, after: i64, to: i64) -> BTreeSet<&str> {
        let (after, to) = (Position::end_of(after), Position::end_of(to));
        let between = self
            .opened()
            .filter(|(name, _)| name.to > after && name.after < to);
        let prefixes = between.flat_map(|(_, segment)| &segment.head().left_out);
        prefixes.map(String::as_str).collect()
    }

    /// The CRC-32C of the first record of a revision. Two lives of a cluster that have the same one had the same state then. `None` if the log does not
    /// have it.
    ///
    /// # Errors
    /// A segment is damaged.
    pub fn record_of(&self, revision: i64) -> Result<Option<u32>, InSegment> {
        let wanted = Revision {
            main: revision,
            sub: 0,
        };
        let in_segment = |index| move |error| InSegment { index, error };
        for (index, (name, segment)) in self.opened().enumerate() {
            if name.after.includes(wanted) || !name.to.includes(wanted) {
                continue;
            }
            let mut records = segment.records(b"").map_err(in_segment(index))?;
            while let Some(record) = records.current() {
                if record.revision == wanted {
                    return Ok(Some(crc32c::crc32c(record.stored)));
                }
                records.advance().map_err(in_segment(index))?;
            }
        }
        Ok(None)
    }

    /// When a revision was made: between two readings of the database.
    #[must_use]
    pub fn time_of(&self, revision: i64) -> Around {
        let (after, until) = self.marks.around_revision(revision);
        Around { after, until }
    }

    /// The revisions around a time. If the clock was set back and showed the time twice, the later moment counts.
    #[must_use]
    pub fn revisions_at(&self, time: Timestamp) -> Around {
        let (after, until) = self.marks.around_time(time);
        Around { after, until }
    }
}

/// A record that waits until it is known whether it is the newest one.
struct Owned {
    revision: etcd_file::mvcc::Revision,
    kind: Kind,
    key: Vec<u8>,
    stored: Vec<u8>,
    segment: usize,
}

impl Owned {
    fn of(record: &Record<'_>, segment: usize) -> Self {
        Owned {
            revision: record.revision,
            kind: record.kind,
            key: record.key.to_vec(),
            stored: record.stored.to_vec(),
            segment,
        }
    }

    fn version<'o>(&'o self, history: &History<'_>) -> Version<'o> {
        Version {
            record: Record {
                revision: self.revision,
                kind: self.kind,
                key: &self.key,
                stored: &self.stored,
            },
            known_until: history.known_until(&self.key, self.segment),
        }
    }
}
