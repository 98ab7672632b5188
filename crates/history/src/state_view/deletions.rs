//! The moment before something was deleted.

use super::changes::{Change, Changes, Part};
use super::error::PastError;
use super::key_set::KeySetBuilder;
use crate::state_view::sources::When;
use crate::state_view::view::Found;
use etcd_file::sorter::{descending, from_descending};
use jiff::{SignedDuration, Timestamp};
use std::collections::VecDeque;
use std::ops::ControlFlow;

/// Deletions that follow each other in so short a time, and after so few other changes, are one mistake.
const TOGETHER: SignedDuration = SignedDuration::from_secs(60);
const CHANGES_BETWEEN: i64 = 100;
/// How many deletions of one key can belong to a mistake: somebody may have made it again, and deleted it again.
const MAX_OF_A_KEY: usize = 16;

/// The last deletion of a key in a part of the log.
#[derive(Debug, Clone, Copy)]
struct Deletion {
    /// The revision before it.
    before: i64,
    at: Option<Timestamp>,
    /// The revision at which it was gone: with finalizers, later.
    ended: i64,
    /// Whether the key does not exist since.
    is_gone: bool,
}

/// The last deletion of a key.
#[derive(Debug, Clone, Copy)]
pub struct LastDeletion {
    /// The moment before it.
    pub before: When,
    /// The moment at which it was complete.
    pub ended: When,
    /// Whether the key does not exist since.
    pub is_gone: bool,
}

/// Whether the deletion of a key can be a mistake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Counts {
    No,
    /// Only together with others: programs delete such objects, too.
    Beside,
    Yes,
}

/// Which keys count: the key, and the last value before its deletion.
pub type Selects<'s> = &'s dyn Fn(&[u8], &[u8]) -> Counts;

/// What is known of a key. An object with finalizers is first marked as deleted, and then emptied: that counts.
#[derive(Default)]
struct Seen {
    key: Vec<u8>,
    /// The last one that was not marked as deleted. `None` if it is not in the log.
    value: Option<Vec<u8>>,
    revision: i64,
    version: i64,
    lease: i64,
    deletion: Option<Deletion>,
    /// Before the last one.
    earlier: VecDeque<Deletion>,
    was_terminating: bool,
}

impl Seen {
    fn value(&self) -> &[u8] {
        self.value.as_deref().unwrap_or_default()
    }

    fn add(&mut self, change: &Change<'_>) {
        let is_marked = change.value.is_some_and(kubernetes_objects::is_terminating);
        let is_end = change.is_deletion || is_marked;
        if is_end && !self.was_terminating {
            self.earlier.extend(self.deletion);
            if self.earlier.len() > MAX_OF_A_KEY {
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

fn is_together(one: Option<Timestamp>, other: Option<Timestamp>) -> bool {
    let apart = one
        .zip(other)
        .map(|(one, other)| other.duration_since(one).abs());
    apart.is_some_and(|apart| apart <= TOGETHER)
}

/// A sort key of the revision before a deletion, its time, and whether it counts on its own.
fn newest_first(deletion: &Deletion, is_sure: bool) -> Vec<u8> {
    let at = deletion.at.map_or(i64::MIN, Timestamp::as_microsecond);
    [deletion.before, at, is_sure.into()]
        .map(descending)
        .concat()
}

fn from_sort_key(key: Vec<u8>) -> Option<(i64, Option<Timestamp>, bool)> {
    let ([before, at, is_sure], _) = key.as_chunks() else {
        return None;
    };
    let at = Timestamp::from_microsecond(from_descending(*at)).ok();
    Some((from_descending(*before), at, from_descending(*is_sure) != 0))
}

fn each_deletion(
    part: &Part,
    prefix: &[u8],
    each: &mut dyn FnMut(&Seen, Deletion) -> ControlFlow<()>,
) -> Result<(), PastError> {
    let mut seen = Seen::default();
    let mut flow = ControlFlow::Continue(());
    part.each(prefix, (0, i64::MAX), &mut |change| {
        if seen.key != change.key {
            let before = std::mem::take(&mut seen);
            if let Some(deletion) = before.deletion {
                flow = each(&before, deletion);
            }
            seen.key = change.key.to_vec();
        }
        seen.add(&change);
        flow
    })?;
    if flow.is_continue()
        && let Some(deletion) = seen.deletion
    {
        let _ = each(&seen, deletion);
    }
    Ok(())
}

impl Changes {
    /// The last deletion of a key.
    ///
    /// # Errors
    /// The log is damaged.
    pub fn last_deletion(&self, key: &[u8]) -> Result<Option<LastDeletion>, PastError> {
        for (place, part) in self.newest_first().enumerate() {
            let mut found = None;
            each_deletion(part, key, &mut |one, deletion| {
                // The first key with this prefix is the key itself, or it was not changed.
                found = (one.key == key).then_some(deletion);
                ControlFlow::Break(())
            })?;
            if let Some(deletion) = found {
                // A restore since then has undone it, or it is unknown.
                let is_gone = deletion.is_gone && place == 0;
                return Ok(Some(LastDeletion {
                    before: part.when(deletion.before),
                    ended: part.when(deletion.ended),
                    is_gone,
                }));
            }
        }
        Ok(None)
    }

    /// Passes keys that were deleted after this moment and do not exist since, each as it was just before its own deletion. Those that did not change between
    /// are left out.
    ///
    /// # Errors
    /// The log is damaged.
    pub fn deleted_since(
        &self,
        when: When,
        prefixes: &[Vec<u8>],
        each: &mut dyn FnMut(Found<'_>) -> ControlFlow<()>,
    ) -> Result<(), PastError> {
        let When::Logged { life, revision } = when else {
            return Ok(());
        };
        let Some(part) = self
            .newest_first()
            .find(|part| part.when(0) == When::Logged { life, revision: 0 })
        else {
            return Ok(());
        };
        for prefix in prefixes {
            each_deletion(part, prefix, &mut |seen, deletion| match &seen.value {
                Some(value) if deletion.is_gone && seen.revision > revision => each(Found {
                    key: &seen.key,
                    value,
                    revision: seen.revision,
                    version: seen.version,
                    lease: seen.lease,
                }),
                _ => ControlFlow::Continue(()),
            })?;
        }
        Ok(())
    }

    /// The moment before the last deletions among some keys: of those that do not exist since, or also of the others.
    ///
    /// # Errors
    /// The log is damaged.
    pub fn before_last_deletions(
        &self,
        prefixes: &[Vec<u8>],
        selects: Selects<'_>,
        also_back: bool,
    ) -> Result<Option<When>, PastError> {
        for part in self.newest_first() {
            let mut gone = KeySetBuilder::new(self.scratch());
            for prefix in prefixes {
                each_deletion(part, prefix, &mut |seen, deletion| {
                    if !deletion.is_gone && !also_back {
                        return ControlFlow::Continue(());
                    }
                    let counts = selects(&seen.key, seen.value());
                    if counts != Counts::No {
                        let is_together =
                            |earlier: &&Deletion| is_together(earlier.at, deletion.at);
                        let earlier = seen.earlier.iter().filter(is_together);
                        for one in earlier.chain([&deletion]) {
                            gone.insert(&newest_first(one, counts == Counts::Yes));
                        }
                    }
                    ControlFlow::Continue(())
                })?;
            }
            let mut gone = gone.finish()?;
            let mut found = None;
            while let Some((before, at, is_sure)) = gone.pop_first()?.and_then(from_sort_key) {
                let Some((first, since)) = found else {
                    found = is_sure.then_some((before, at));
                    continue;
                };
                // A large cluster writes more in this time.
                let between = first - before;
                let is_far = between > CHANGES_BETWEEN && between > part.in_a_minute(first);
                if !is_together(at, since) || is_far {
                    break;
                }
                found = Some((before, at));
            }
            if let Some((first, _)) = found {
                return Ok(Some(part.when(first)));
            }
        }
        Ok(None)
    }
}
