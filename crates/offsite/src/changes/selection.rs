//! Selects the bundles that roll a backup forward, and finds the gaps that limit them.

use super::chain::{ListedBundle, MAX_NODE_SKEW, anchor, group_by_chain, path, stretches};
use crate::catalog::Catalog;
use crate::catalog::backups::OffsiteBackup;
use crate::catalog::resolve::CatalogEntry;
use crate::format::{ChangeBundle, UploadLineageId, UploaderRole};
use change_log::TimestampedRevision;
use jiff::{SignedDuration, Timestamp};
use repository::timeline::PointInTime;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Two nodes upload concurrently. This is longer than an upload takes, and shorter than a restore.
const ROLLBACK_MARGIN: SignedDuration = SignedDuration::from_secs(30);

/// The bundles and backups of one cluster history.
pub struct HistoryChanges<'c> {
    pub(super) backups: Vec<&'c OffsiteBackup>,
    current: Vec<ListedBundle>,
    /// Bundles whose changes were later rolled back without starting a new history.
    rolled_back: Vec<ListedBundle>,
    /// The bundles of other histories with the same cluster ID.
    foreign: Vec<ChangeBundle>,
}

#[derive(Debug, Default)]
pub struct ChangeSelection {
    pub bundles: Vec<ChangeBundle>,
    /// Set if the target lies beyond a gap: the newest state of which the destination has a trace.
    pub beyond_gap: Option<TimestampedRevision>,
    /// The end of changes after the backup that were rolled back.
    pub rolled_back: Option<TimestampedRevision>,
}

/// A range of uploaded changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangeWindow {
    pub from: TimestampedRevision,
    pub to: TimestampedRevision,
    /// False if no backup leads into it.
    pub is_restorable: bool,
}

fn end_of(bundle: &ChangeBundle) -> TimestampedRevision {
    TimestampedRevision {
        revision: bundle.to.last_complete_revision(),
        at: bundle.until,
    }
}

fn mark_of(backup: &&OffsiteBackup) -> TimestampedRevision {
    TimestampedRevision {
        revision: backup.reached,
        at: backup.created,
    }
}

fn usable<'l>(listed: impl IntoIterator<Item = &'l ListedBundle>) -> Vec<ChangeBundle> {
    listed
        .into_iter()
        .filter(|own| own.is_usable)
        .map(|own| own.bundle)
        .collect()
}

/// Separates the bundles that were rolled back from the rest. If etcd returns to a state at or after
/// its newest backup, without a revision bump, the backups show no break. The only sign is that a
/// quorum later confirmed a lower revision.
fn split_rolled_back(mut listed: Vec<ListedBundle>) -> (Vec<ListedBundle>, Vec<ListedBundle>) {
    listed.sort_by_key(|own| (own.bundle.to, own.written_at));
    // For each lineage, the last confirmed upload among the lower revisions.
    let mut confirmed = BTreeMap::<UploadLineageId, ListedBundle>::new();
    let (mut rolled_back, mut current) = (Vec::new(), Vec::new());
    for same_end in listed.chunk_by(|a, b| a.bundle.to == b.bundle.to) {
        for own in same_end {
            if confirmed
                .values()
                .any(|lower| is_certainly_later(lower, own))
            {
                rolled_back.push(*own);
            } else {
                current.push(*own);
            }
        }
        for own in same_end
            .iter()
            .filter(|own| own.is_usable && own.bundle.role != UploaderRole::Backlog)
        {
            let last = confirmed.entry(own.bundle.chain.lineage).or_insert(*own);
            *last = std::cmp::max_by_key(*last, *own, |either| either.written_at);
        }
    }
    (rolled_back, current)
}

/// Requires the clocks of the nodes and of the destination to agree, because either can be wrong.
fn is_certainly_later(one: &ListedBundle, other: &ListedBundle) -> bool {
    let (a, b) = (&one.bundle, &other.bundle);
    if a.chain.lineage == b.chain.lineage {
        return a.chain != b.chain && a.until >= b.until && one.written_at > other.written_at;
    }
    a.until
        .min(one.written_at)
        .duration_since(b.until.max(other.written_at))
        > ROLLBACK_MARGIN
}

impl ChangeSelection {
    pub fn end(&self) -> Option<TimestampedRevision> {
        self.bundles.last().map(end_of)
    }
}

impl<'c> HistoryChanges<'c> {
    /// Keeps the bundles that belong to the history of `chosen`.
    pub fn new(
        catalog: &'c Catalog,
        chosen: CatalogEntry<'c>,
        mut listed: Vec<ListedBundle>,
    ) -> Self {
        let in_history: BTreeSet<_> = chosen
            .history
            .backups()
            .map(|own| own.key.lineage.id)
            .collect();
        let backups: Vec<_> = if catalog.has_twin(chosen) {
            chosen.node.backups().collect()
        } else {
            chosen.history.backups().collect()
        };
        let trusted: BTreeSet<_> = backups.iter().map(|own| own.key.lineage.id).collect();
        let all = catalog.nodes().flat_map(|(_, node)| node.backups());
        let known: BTreeSet<_> = all.map(|own| own.key.lineage.id).collect();
        // A bundle of uncertain origin is never applied, but it shows that newer data may exist.
        let foreign = listed.extract_if(.., |own| {
            let lineage = &own.bundle.chain.lineage;
            own.is_usable &= trusted.contains(lineage);
            !in_history.contains(lineage)
                && (known.contains(lineage) || own.bundle.until < chosen.backup.created)
        });
        let foreign = foreign.map(|own| own.bundle).collect();
        let (rolled_back, current) = split_rolled_back(listed);
        HistoryChanges {
            backups,
            current,
            rolled_back,
            foreign,
        }
    }

    /// Returns the end of changes in another history that may continue `reached`. In doubt, the
    /// catalog splits a cluster, such as one whose nodes have different clocks and one backup each.
    pub fn newer_elsewhere(
        &self,
        reached: TimestampedRevision,
    ) -> Option<(UploadLineageId, TimestampedRevision)> {
        let ends = self
            .foreign
            .iter()
            .map(|own| (own.chain.lineage, end_of(own)));
        ends.filter(|(_, end)| {
            end.revision > reached.revision && reached.at.duration_since(end.at) <= MAX_NODE_SKEW
        })
        .max_by_key(|(_, end)| end.at)
    }

    pub(super) fn reject(&mut self, is_rejected: impl Fn(&ChangeBundle) -> bool) {
        for listed in self.current.iter_mut().chain(&mut self.rolled_back) {
            listed.is_usable &= !is_rejected(&listed.bundle);
        }
    }

    /// Selects the chain that leads from a backup at revision `base` to `target`, or as far as
    /// possible.
    pub fn select(&self, base: i64, target: Option<PointInTime>) -> ChangeSelection {
        let paths = |bundles| {
            group_by_chain(bundles)
                .into_iter()
                .map(|chain| path(&chain, anchor(base)))
        };
        let newest_after = |listed: &[ListedBundle], revision| {
            listed
                .iter()
                .map(|own| end_of(&own.bundle))
                .max()
                .filter(|end| end.revision > revision)
        };
        let rolled_back = newest_after(&self.rolled_back, base);
        let reaching = |mut path: Vec<ChangeBundle>| {
            let last = match target? {
                // The changes of one second can be spread over several bundles.
                PointInTime::Time(time) => path
                    .iter()
                    .position(|bundle| bundle.until > time)
                    .or_else(|| path.iter().rposition(|bundle| bundle.until == time))?,
                point => {
                    let revision = point.revision()?;
                    path.iter()
                        .position(|bundle| end_of(bundle).revision >= revision)?
                }
            };
            path.truncate(last + 1);
            Some(path)
        };
        // A chain that was first read after a time does not show what the state was then.
        let time = match target {
            Some(PointInTime::Time(time)) => time,
            _ => Timestamp::MAX,
        };
        let starts_in_time =
            |path: &Vec<ChangeBundle>| path.first().is_some_and(|first| first.since <= time);
        let candidates = paths(usable(self.current.iter().chain(&self.rolled_back)))
            .filter(starts_in_time)
            .filter_map(reaching);
        let until = |path: &Vec<ChangeBundle>| path.last().map(|last| last.until);
        let found = match target {
            Some(PointInTime::Revision(revision)) if revision <= base => Some(Vec::new()),
            // Around a rollback, a time means what was running then, and a revision its last use.
            Some(PointInTime::Time(_)) => candidates.min_by_key(until),
            _ => candidates.max_by_key(until),
        };
        if let Some(bundles) = found {
            return ChangeSelection {
                bundles,
                beyond_gap: None,
                rolled_back,
            };
        }
        let furthest = paths(usable(&self.current))
            .filter(starts_in_time)
            .max_by_key(|path| path.last().map(end_of));
        let bundles = furthest
            .filter(|path| path.last().is_some_and(|last| end_of(last).revision > base))
            .unwrap_or_default();
        let reached = bundles.last().map_or(base, |last| end_of(last).revision);
        let later_backup = self.backups.iter().map(mark_of).max();
        let later_backup = later_backup.filter(|own| target.is_some() && own.revision > reached);
        let later_change = self
            .current
            .iter()
            .map(|own| end_of(&own.bundle))
            .filter(|end| end.at > time && (end.revision != reached || rolled_back.is_some()))
            .max();
        ChangeSelection {
            bundles,
            beyond_gap: newest_after(&self.current, reached)
                .max(later_backup)
                .max(later_change),
            rolled_back,
        }
    }

    /// Selects all changes since a time, across chains and gaps. They are for reading only.
    pub(super) fn select_since(&self, since: Timestamp) -> ChangeSelection {
        let mut bundles = stretches(&usable(&self.current)).concat();
        let older = bundles
            .iter()
            .take_while(|bundle| bundle.until < since)
            .count();
        bundles.drain(..older.saturating_sub(1));
        ChangeSelection {
            bundles,
            ..ChangeSelection::default()
        }
    }

    /// Returns the point-in-time recovery windows, oldest first.
    pub fn windows(&self) -> Vec<ChangeWindow> {
        let chains = group_by_chain(usable(&self.current));
        let all = chains
            .iter()
            .flat_map(|chain| stretches(chain))
            .filter_map(|stretch| {
                let (first, last) = stretch.first().zip(stretch.last())?;
                let backups = self.backups.iter().map(mark_of);
                let base = backups
                    .filter(|own| (first.after..last.to).contains(&anchor(own.revision)))
                    .min();
                let from = base.unwrap_or(TimestampedRevision {
                    revision: first.after.main(),
                    at: first.since,
                });
                Some(ChangeWindow {
                    from,
                    to: end_of(last).max(from),
                    is_restorable: base.is_some(),
                })
            });
        let mut windows: Vec<_> = all.collect();
        windows.sort_by_key(|window| {
            (
                window.is_restorable,
                window.from.revision,
                Reverse(window.to),
            )
        });
        windows.dedup_by(|next, before| {
            let joins = next.is_restorable == before.is_restorable
                && next.from.revision <= before.to.revision;
            before.to = if joins {
                before.to.max(next.to)
            } else {
                before.to
            };
            joins
        });
        let all = windows.clone();
        let is_covered = |revision| {
            all.iter().any(|own| {
                own.is_restorable && (own.from.revision..=own.to.revision).contains(&revision)
            })
        };
        windows.retain(|window| window.is_restorable || !is_covered(window.to.revision));
        windows.sort_by_key(|window| window.to);
        windows
    }
}
