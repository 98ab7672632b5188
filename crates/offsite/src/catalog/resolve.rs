//! Resolves a request for an off-site backup to one answer, or to a question for the user.

use crate::catalog::backups::OffsiteBackup;
use crate::catalog::cluster_history::{Catalog, ClusterHistory, group_into_rows};
use crate::catalog::filter::OffsiteFilter;
use crate::catalog::node_history::NodeHistory;
use jiff::Timestamp;
use policy::retention::rules::{BackupCandidate, RecordedIncarnation};
use policy::select_latest::{LOST_CLUSTER_WINDOW, SETTLED_AFTER, select_latest};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Describes the wanted backup. The default means `latest`.
#[derive(Debug, Clone, Copy, Default)]
pub struct BackupRequest<'r> {
    pub filter: OffsiteFilter<'r>,
    /// The backup's name, optionally with the `-rREVISION` suffix of its object key.
    pub name: Option<&'r str>,
    /// Selects the history that was current at this time, and ignores later backups.
    pub not_after: Option<Timestamp>,
    /// The highest acceptable revision. It refers to the current history, including the past that
    /// this shares with the histories that it was restored from.
    pub not_above: Option<i64>,
}

impl BackupRequest<'_> {
    pub(crate) fn is_in_time(&self, backup: &OffsiteBackup) -> bool {
        self.not_after.is_none_or(|time| backup.created <= time)
    }
}

/// A backup with its place in the catalog.
#[derive(Debug, Clone, Copy)]
pub struct CatalogEntry<'c> {
    pub history: &'c ClusterHistory,
    pub node: &'c NodeHistory,
    pub backup: &'c OffsiteBackup,
}

#[derive(Debug)]
pub enum Resolution<'c> {
    NotFound,
    Answer(CatalogEntry<'c>),
    /// One history has recently replaced others. A script gets the first choice, with a warning.
    RecentlyReplaced(Vec<CatalogEntry<'c>>),
    /// Only the user can decide.
    Ambiguous(Vec<CatalogEntry<'c>>),
}

impl Catalog {
    /// Returns the backups that match `filter`. A lineage stands for its whole node history.
    pub fn entries(&self, filter: &OffsiteFilter<'_>) -> Vec<CatalogEntry<'_>> {
        let nodes = self.nodes();
        let nodes = nodes.filter(|(_, node)| filter.lineage.is_none_or(|id| node.has_lineage(id)));
        let all = nodes.flat_map(|(history, node)| {
            node.backups().map(move |backup| CatalogEntry {
                history,
                node,
                backup,
            })
        });
        all.filter(|entry| filter.matches(&entry.backup.key.lineage))
            .collect()
    }

    pub fn resolve(&self, request: &BackupRequest<'_>) -> Resolution<'_> {
        let resolution = match request.not_after.filter(|_| request.name.is_none()) {
            Some(time) => self.resolve_at(request, time),
            None => self.resolve_latest(request),
        };
        match resolution {
            Resolution::Answer(entry) => {
                Resolution::Answer(self.search_shared_past(request, entry).unwrap_or(entry))
            }
            Resolution::RecentlyReplaced(mut choices) => {
                for entry in &mut choices {
                    *entry = self.search_shared_past(request, *entry).unwrap_or(*entry);
                }
                Resolution::RecentlyReplaced(choices)
            }
            other => other,
        }
    }

    /// Selects the history that was current at `time`. If that has no backup so early, the answer
    /// is its predecessor, and [`Self::excluded_alternative`] reports that.
    fn resolve_at(&self, request: &BackupRequest<'_>, time: Timestamp) -> Resolution<'_> {
        let mut entries = self.ranked(request);
        let mut offered = BTreeSet::new();
        entries.retain(|entry| offered.insert(entry.node.id));
        let all = entries.clone();
        let is_matching = |new: &ClusterHistory| all.iter().any(|own| own.history.id == new.id);
        entries.retain(|CatalogEntry { history, .. }| {
            let mut later = self.successors(history).chain(self.replacements(history));
            history.successor.is_none_or(|next| time < next.at) || !later.any(is_matching)
        });
        // An empty etcd counts only if nothing else was running.
        if entries.iter().any(|entry| !entry.history.is_empty()) {
            entries.retain(|entry| !entry.history.is_empty());
        }
        let mut twins = all.clone();
        twins.retain(|other| {
            members(&entries).any(|node| node.is_twin_of(other.node))
                && entries.iter().all(|own| own.node.id != other.node.id)
        });
        entries.extend(twins);
        entries.sort_by_key(|entry| Reverse(entry.history.id));
        match entries.first().zip(entries.last()) {
            None => Resolution::NotFound,
            Some((best, last)) if best.history.id == last.history.id => Resolution::Answer(*best),
            Some(_) => Resolution::Ambiguous(entries),
        }
    }

    /// Goes back from `entry` through the parents that share the requested revision, until one has a
    /// backup at or below it.
    fn search_shared_past<'c>(
        &'c self,
        request: &BackupRequest<'_>,
        mut entry: CatalogEntry<'c>,
    ) -> Option<CatalogEntry<'c>> {
        let revision = request.not_above.filter(|_| request.name.is_none())?;
        // A parent always started before its child, so this ends.
        while self.download_order(request, entry).is_empty() {
            let (parent, _) = entry
                .history
                .shared_past
                .filter(|(_, last)| revision <= *last)?;
            entry = self
                .ranked(request)
                .into_iter()
                .find(|own| own.history.id == parent)?;
        }
        Some(entry)
    }

    fn resolve_latest(&self, request: &BackupRequest<'_>) -> Resolution<'_> {
        let mut entries = self.ranked(request);
        if request.name.is_none() && entries.iter().any(|entry| !entry.history.is_empty()) {
            entries.retain(|entry| !entry.history.is_empty());
        }
        let mut best = entries.clone();
        best.sort_by_key(|entry| entry.history.id);
        best.dedup_by_key(|entry| entry.history.id);
        let matching: BTreeSet<_> = best.iter().map(|entry| entry.history.id).collect();
        let is_replaced = |old: &ClusterHistory| {
            request.name.is_none() && self.replacements(old).any(|new| matching.contains(&new.id))
        };
        entries.retain(|entry| !is_replaced(entry.history));
        // What preceded a replaced history can still be offered, but is never the default.
        best.retain(|entry| !is_replaced(entry.history));
        let precedes_restore =
            |entry: &CatalogEntry<'_>| self.successors(entry.history).any(is_replaced);
        let is_current = |entry: &&CatalogEntry<'_>| {
            let mut successors = self.successors(entry.history);
            request.name.is_some()
                || !successors.any(|new| matching.contains(&new.id) || is_replaced(new))
        };
        // Ages count up to the cluster's newest backup, so an outage does not change the answer.
        let mut newest = BTreeMap::new();
        for entry in entries.iter().filter(is_current) {
            let time = newest.entry(self.current(entry.history).id).or_default();
            *time = entry.backup.created.min(entry.node.end()).max(*time);
        }
        let is_within = |entry: &CatalogEntry<'_>, period| {
            let now = newest.get(&self.current(entry.history).id);
            let times = now.zip(self.replaced_at(entry.history));
            times.is_none_or(|(now, replaced)| now.duration_since(replaced) < period)
        };
        let is_open = |own: &CatalogEntry<'_>| {
            is_current(&own) || is_within(own, SETTLED_AFTER) && !precedes_restore(own)
        };
        let open: Vec<_> = best.iter().copied().filter(is_open).collect();
        let has_twin = |node: &NodeHistory| members(&best).any(|other| node.is_twin_of(other));
        let default = match open.as_slice() {
            [] => return Resolution::NotFound,
            _ if members(&open).any(has_twin) => None,
            [only] => Some(*only),
            _ if open.iter().filter(is_current).count() > 1 => None,
            _ if members(&open).any(|node| node.label().is_none()) => None,
            _ => {
                let mut plausible = best.clone();
                plausible.retain(|entry| !precedes_restore(entry));
                self.with_most_data(&plausible)
            }
        };
        let is_default = |entry: &CatalogEntry<'_>| {
            default.is_some_and(|default| default.history.id == entry.history.id)
        };
        let mut offered = BTreeSet::new();
        entries.retain(|entry| {
            offered.insert(entry.node.id)
                && (is_open(entry)
                    || is_default(entry)
                    || has_twin(entry.node)
                    || entry.history.is_previous() && is_within(entry, LOST_CLUSTER_WINDOW))
        });
        entries.sort_by_key(|entry| (!is_default(entry), Reverse(entry.history.id)));
        match default {
            Some(default) if entries.iter().all(is_default) => Resolution::Answer(default),
            Some(_) => Resolution::RecentlyReplaced(entries),
            None => Resolution::Ambiguous(entries),
        }
    }

    /// Returns whether an identical cluster exists. A node may then be grouped with the wrong one.
    pub(crate) fn has_twin(&self, chosen: CatalogEntry<'_>) -> bool {
        let current = self.current(chosen.history).id;
        self.nodes().any(|(history, node)| {
            node.identity() == chosen.node.identity() && self.current(history).id != current
        })
    }

    /// Returns the uploads to try once `chosen` is selected, best first. All are of its history.
    pub fn download_order(
        &self,
        request: &BackupRequest<'_>,
        chosen: CatalogEntry<'_>,
    ) -> Vec<CatalogEntry<'_>> {
        let limit = request.not_above.unwrap_or(i64::MAX);
        let has_twin = self.has_twin(chosen);
        let is_chosen = |entry: &CatalogEntry<'_>| {
            entry.node.id == chosen.node.id && entry.backup.is_same_backup(chosen.backup)
        };
        let mut entries = self.ranked(request);
        entries.retain(|entry| {
            entry.history.id == chosen.history.id
                && (!has_twin || entry.node.id == chosen.node.id)
                && entry.backup.reached <= limit.min(chosen.backup.reached)
                && (request.name.is_none() || entry.backup.is_same_backup(chosen.backup))
        });
        entries.sort_by_key(|entry| !is_chosen(entry));
        entries
    }

    /// Returns the newest backup of a history that the user may want instead of `chosen`, but
    /// that was not offered because it is empty or does not match the request.
    pub fn excluded_alternative(
        &self,
        request: &BackupRequest<'_>,
        chosen: CatalogEntry<'_>,
    ) -> Option<&OffsiteBackup> {
        let (own, mut offered) = (chosen.history, self.ranked(request));
        // A time can select an etcd that had just been reset, without offering anything else.
        offered.retain(|entry| !entry.history.is_empty() && !own.is_empty());
        let offered: BTreeSet<_> = offered.iter().map(|entry| entry.history.id).collect();
        if let Some(time) = request.not_after
            && own.is_previous()
            && own.successor.is_some_and(|next| next.at <= time)
            && let Some(current) = self
                .successors(own)
                .filter(|new| new.start() <= time)
                .last()
            && !current.backups().any(|backup| request.is_in_time(backup))
        {
            return current.backups().min_by_key(|backup| backup.created);
        }
        let others = self.nodes().filter(|(other, node)| {
            let is_later = other.id > own.id
                && (node.cluster_id() == chosen.node.cluster_id() || self.leads_to(own, other));
            // A clone that uploads first takes over the original's lineage ID.
            let is_clone = node.is_fork && node.parent == Some(chosen.node.id);
            let is_open = self.first_open(other).id == other.id
                && self.leads_to(other, own)
                && other.replaced_by.is_none();
            !offered.contains(&other.id) && (is_later || is_clone || is_open)
        });
        let backups = others.flat_map(|(other, _)| other.backups());
        let backups = backups.filter(|backup| request.is_in_time(backup));
        backups.max_by_key(|backup| backup.created)
    }

    /// Returns the backups that match the request, highest revision first.
    fn ranked(&self, request: &BackupRequest<'_>) -> Vec<CatalogEntry<'_>> {
        let mut entries = self.entries(&request.filter);
        entries.retain(|entry| request.is_in_time(entry.backup));
        if let Some(name) = request.name {
            let histories = entries.chunk_by(|a, b| a.history.id == b.history.id);
            let by_row = request.filter.node.is_some();
            entries = histories.flat_map(|all| named(all, name, by_row)).collect();
        }
        // Among uploads of one backup, the lineage that `list` shows stays first.
        entries.sort_by_key(|CatalogEntry { backup, .. }| {
            Reverse((backup.reached, backup.created, backup.named_at))
        });
        entries
    }

    /// Makes the one guess that remains: on the first day after an unrecorded reset or restore,
    /// scripts get the same history as they would from local backups.
    fn with_most_data<'c>(&self, best: &[CatalogEntry<'c>]) -> Option<CatalogEntry<'c>> {
        let candidates = (0..).zip(best).filter_map(|(sequence, entry)| {
            let mut line = std::iter::once(entry.history).chain(self.successors(entry.history));
            let last = line.find(|own| own.successor.is_none_or(|next| !next.may_continue))?;
            // A history that resumes when a restore is undone is as old as it was before.
            let (node, label) = (entry.node, entry.node.label()?);
            let is_undone = |old: &CatalogEntry<'_>| {
                old.history.successor.map(|next| next.by) == Some(entry.history.id)
                    && old.node.cluster_id() != node.cluster_id()
            };
            let is_resumed = !node.is_fork && best.iter().any(is_undone);
            let resumed = label.began.filter(|_| is_resumed);
            Some(BackupCandidate {
                sequence,
                started_at: entry.backup.created.min(entry.node.end()),
                revision: entry.backup.reached,
                cluster_uid: entry.node.uid().cloned(),
                keys: label.keys,
                incarnation: Some(last.id),
                recorded_incarnation: Some(RecordedIncarnation {
                    since: resumed.unwrap_or(Timestamp::MAX).min(entry.history.start()),
                    ..RecordedIncarnation::default()
                }),
                verified: true,
                ..BackupCandidate::default()
            })
        });
        let candidates: Vec<_> = candidates.collect();
        let latest = select_latest(&candidates, |backup| backup.cluster_uid.clone())?;
        let is_same = |own: &&BackupCandidate| own.incarnation == latest.best.incarnation;
        let same = candidates.iter().filter(is_same);
        best.get(same.max_by_key(|own| own.revision)?.sequence as usize)
            .copied()
    }

    /// Returns each node's newest backup or, with `all`, also the other unexpired ones. The count
    /// is that of the backups skipped because they have expired.
    pub fn backups_to_verify(
        &self,
        filter: &OffsiteFilter<'_>,
        all: bool,
        now: Timestamp,
    ) -> (Vec<&OffsiteBackup>, u32) {
        let mut entries = self.entries(filter);
        entries.sort_by_key(|entry| Reverse((entry.backup.created, entry.backup.named_at)));
        let (mut seen, mut expired) = (BTreeSet::new(), 0);
        entries.retain(|entry| {
            let (history, node, backup) = (entry.history, entry.node, entry.backup);
            let current = self.first_open(history);
            let is_newest = seen.insert((current.id, node.cluster_id(), backup.node()));
            let is_retained = history.is_previous() && node.last() == backup;
            let is_expired = backup.key.expires < now && !is_retained;
            expired += u32::from(all && is_expired && !is_newest);
            is_newest || all && !is_expired
        });
        (entries.iter().map(|entry| entry.backup).collect(), expired)
    }
}

fn members<'c>(entries: &[CatalogEntry<'c>]) -> impl Iterator<Item = &'c NodeHistory> {
    entries.iter().flat_map(|entry| &entry.history.nodes)
}

/// Returns the entries of one history that have a name. `list` shows one name for the backups of
/// all nodes in a row, so with `by_row`, that name counts too.
fn named<'c>(entries: &[CatalogEntry<'c>], name: &str, by_row: bool) -> Vec<CatalogEntry<'c>> {
    let has_name = |entry: &&CatalogEntry<'_>| entry.backup.has_name(name);
    let (named, mut others): (Vec<_>, Vec<_>) = entries.iter().partition(has_name);
    let Some(first) = entries.first().filter(|_| by_row && named.is_empty()) else {
        return named;
    };
    let mut rows = group_into_rows(first.history.backups().collect());
    rows.retain(|row| row.iter().any(|backup| backup.has_name(name)));
    let row = rows.concat();
    others.retain(|other| row.iter().any(|own| own.is_same_backup(other.backup)));
    others
}
