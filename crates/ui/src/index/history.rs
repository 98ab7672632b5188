//! Builds the index from a node's replies. Pages scan it linearly, which takes milliseconds.

use super::coverage::{self, Gap, IndexedRanges};
use super::deletions::{self, Deletion};
use super::entries::{IndexedChange, IndexedObject};
use jiff::Timestamp;
use queries::browse::{BrowseReply, ChangeId, LogSpan, NodeSummary, NoiseClass, SyncResult};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

/// Older spans are not indexed beyond this, which bounds the memory usage.
const MAX_CHANGES: usize = 2_000_000;

#[derive(Default)]
pub(crate) struct HistoryIndex {
    /// By etcd key.
    pub(crate) objects: BTreeMap<String, Arc<IndexedObject>>,
    /// Oldest first.
    pub(crate) changes: Vec<IndexedChange>,
    pub(crate) deletions: Vec<Deletion>,
    /// Counts by minute since the epoch.
    pub(crate) noise: BTreeMap<(i64, NoiseClass), u64>,
    pub(crate) warnings: BTreeSet<String>,
    pub(crate) summary: NodeSummary,
    pub(crate) sync: Option<SyncResult>,
    /// When the last refresh ended, according to this machine's clock.
    pub(crate) refreshed_at: Timestamp,
    unreadable: Vec<Gap>,
    existing: HashSet<usize>,
    /// The revision at which the existing objects were listed.
    listed_at: i64,
    indexed: IndexedRanges,
}

impl HistoryIndex {
    pub(crate) fn new(summary: NodeSummary, names: Vec<BrowseReply>) -> Self {
        let mut index = HistoryIndex {
            summary,
            ..HistoryIndex::default()
        };
        index.add_replies(names);
        index.existing = (0..index.objects.len()).collect();
        index
    }

    fn add_replies(&mut self, replies: Vec<BrowseReply>) {
        for reply in replies {
            match reply {
                BrowseReply::Revision(revision) => self.listed_at = revision,
                BrowseReply::Object(object, records) => {
                    let number = self.objects.len();
                    let object = self
                        .objects
                        .entry(object.key.clone())
                        .or_insert_with(|| IndexedObject::new(number, object));
                    self.changes
                        .extend(records.into_iter().map(|record| IndexedChange {
                            object: object.clone(),
                            record,
                        }));
                }
                BrowseReply::Noise(minute, class, count) => {
                    *self.noise.entry((minute, class)).or_default() += count
                }
                BrowseReply::Warning(warning) => self.warnings.extend([warning]),
                _ => {}
            }
        }
    }

    /// Adds all changes of a span. Spans can be added in any order.
    pub(crate) fn add_span(&mut self, span: LogSpan, replies: Vec<BrowseReply>) {
        let count = self.changes.len();
        self.add_replies(replies);
        self.indexed.insert(span);
        if self.changes.len() == count {
            return;
        }
        self.changes.sort_by_key(|change| change.id);
        self.drop_expired_and_inherited();
        // A change was made before all that follow it, so an exact time bounds earlier estimates.
        let mut next = Timestamp::MAX;
        for IndexedChange { record, .. } in self.changes.iter_mut().rev() {
            if record.is_exact {
                next = record.at;
            } else {
                record.at = record.at.min(next);
            }
        }
        for change in &self.changes {
            if change.id.revision <= self.listed_at || !self.is_current(change.id) {
                continue;
            }
            if change.kind.is_removal() {
                self.existing.remove(&change.object.number);
            } else {
                self.existing.insert(change.object.number);
            }
        }
        self.deletions = deletions::find(&self.changes);
    }

    fn drop_expired_and_inherited(&mut self) {
        let Some((first, last)) = self.summary.spans.first().zip(self.summary.spans.last()) else {
            return;
        };
        self.changes.retain(|change| {
            (change.id.incarnation, change.id.revision) > (first.incarnation, first.after)
        });
        if first.incarnation != last.incarnation {
            let mut seen = HashSet::new();
            self.changes.retain(|change| {
                seen.insert((change.object.number, change.id.revision, change.digest))
            });
        }
    }

    /// Records a span that cannot be read as a gap.
    pub(crate) fn skip_span(&mut self, span: LogSpan, problem: String) {
        self.indexed.insert(span);
        self.unreadable.push(Gap {
            from: span.since,
            to: span.until,
            is_restore: false,
        });
        self.warnings.insert(problem);
    }

    /// Returns whether a newer listing of the log extends this one without a gap or a restore.
    /// Otherwise the objects have to be listed again.
    pub(crate) fn is_continued_by(&self, spans: &[LogSpan]) -> bool {
        let Some(last) = self.summary.spans.last() else {
            return spans.is_empty();
        };
        let holds_end = |span: &LogSpan| {
            (span.incarnation, span.is_current) == (last.incarnation, last.is_current)
                && (span.after..=span.to).contains(&last.to)
        };
        let rest = spans
            .iter()
            .position(holds_end)
            .and_then(|position| spans.get(position..));
        rest.is_some_and(|rest| coverage::gaps(rest).next().is_none())
    }

    /// Returns the newest of these spans, or part of one, that is not in the index.
    pub(crate) fn missing(&self, spans: &[LogSpan]) -> Option<LogSpan> {
        self.indexed.newest_missing(spans)
    }

    /// Returns whether several refreshes were missed, for example while the UI was idle.
    pub(crate) fn is_outdated(&self, now: Timestamp) -> bool {
        now.duration_since(self.refreshed_at).as_secs() > 45
    }

    pub(crate) fn is_full(&self) -> bool {
        self.changes.len() >= MAX_CHANGES
    }

    pub(crate) fn is_loading(&self) -> bool {
        !self.is_full() && self.missing(&self.summary.spans).is_some()
    }

    pub(crate) fn exists(&self, object: &IndexedObject) -> bool {
        self.existing.contains(&object.number)
    }

    /// Returns whether a change was made since etcd was last reset or restored.
    pub(crate) fn is_current(&self, id: ChangeId) -> bool {
        self.summary
            .spans
            .iter()
            .rfind(|span| span.incarnation == id.incarnation)
            .is_some_and(|span| span.is_current)
    }

    pub(crate) fn gaps(&self) -> impl Iterator<Item = Gap> {
        coverage::gaps(&self.summary.spans).chain(self.unreadable.iter().copied())
    }

    /// Returns the period that the change log covers, apart from its gaps.
    pub(crate) fn period(&self) -> Option<(Timestamp, Timestamp)> {
        let (since, until) = (
            self.summary.spans.first()?.since,
            self.summary.spans.last()?.until,
        );
        Some(match self.sync {
            Some(SyncResult::Current(at)) => (since, until.max(at)),
            _ => (since, until),
        })
    }
}
