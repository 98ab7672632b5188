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
    pub not_after: Option<Timestamp>,
    /// The highest acceptable revision. It has no influence on which history is selected.
    pub not_above: Option<i64>,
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
        let mut entries = self.ranked(request);
        if request.name.is_none() && entries.iter().any(|entry| !entry.history.is_empty()) {
            entries.retain(|entry| !entry.history.is_empty());
        }
        let mut best = BTreeMap::new();
        for entry in &entries {
            best.entry(entry.history.id).or_insert(*entry);
        }
        let is_head = |entry: &&CatalogEntry<'_>| {
            let mut successors = self.successors(entry.history);
            request.name.is_some() || !successors.any(|new| best.contains_key(&new.id))
        };
        let heads: Vec<_> = best.values().filter(is_head).copied().collect();
        let Some(head) = heads.first().copied() else {
            return Resolution::NotFound;
        };
        let is_current =
            |entry: &CatalogEntry<'_>| heads.iter().any(|head| head.history.id == entry.history.id);
        // Ages count up to the cluster's newest backup, so an outage does not change the answer.
        let mut newest = BTreeMap::new();
        for entry in entries.iter().filter(|entry| is_current(entry)) {
            let time = newest
                .entry(self.current(entry.history).id)
                .or_insert(Timestamp::MIN);
            *time = entry.backup.created.min(entry.node.end()).max(*time);
        }
        let is_within = |entry: &CatalogEntry<'_>, period| {
            let now = newest.get(&self.current(entry.history).id);
            let times = now.zip(self.replaced_at(entry.history));
            times.is_none_or(|(now, replaced)| now.duration_since(replaced) < period)
        };
        let is_open =
            |entry: &CatalogEntry<'_>| is_current(entry) || is_within(entry, SETTLED_AFTER);
        let open = || best.values().filter(|entry| is_open(entry));
        let nodes = || open().flat_map(|entry| &entry.history.nodes);
        let has_twin = |node: &NodeHistory| {
            best.values()
                .flat_map(|entry| &entry.history.nodes)
                .any(|other| node.is_twin_of(other))
        };
        let default = match open().count() {
            _ if nodes().any(has_twin) => None,
            1 => Some(head),
            _ if heads.len() > 1 || nodes().any(|node| node.label().is_none()) => None,
            _ => self.with_most_data(&best),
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

    /// Returns the uploads to try once `chosen` is selected, best first. All are of its history.
    pub fn download_order(
        &self,
        request: &BackupRequest<'_>,
        chosen: CatalogEntry<'_>,
    ) -> Vec<CatalogEntry<'_>> {
        let limit = request.not_above.unwrap_or(i64::MAX);
        // Among identical clusters, a node may have been grouped with the wrong one.
        let current = self.current(chosen.history).id;
        let has_twin = self.nodes().any(|(history, node)| {
            node.identity() == chosen.node.identity() && self.current(history).id != current
        });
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
        let offered = self
            .ranked(request)
            .into_iter()
            .filter(|own| !own.history.is_empty());
        let offered: BTreeSet<_> = offered.map(|entry| entry.history.id).collect();
        let later = self.nodes().filter(|(history, node)| {
            let is_later =
                history.id > chosen.history.id && node.cluster_id() == chosen.node.cluster_id();
            // A clone that uploads first takes over the original's lineage ID.
            let is_clone = node.is_fork && node.parent == Some(chosen.node.id);
            let is_just_replaced = self.first_open(history).id == history.id
                && self
                    .successors(history)
                    .any(|new| new.id == chosen.history.id);
            history.id != chosen.history.id && (is_later || is_clone || is_just_replaced)
        });
        let later = later
            .map(|(history, _)| history)
            .chain(self.successors(chosen.history));
        let backups = later
            .filter(|own| !offered.contains(&own.id))
            .flat_map(ClusterHistory::backups);
        let backups = backups.filter(|own| request.not_after.is_none_or(|at| own.created <= at));
        backups.max_by_key(|backup| backup.created)
    }

    /// Returns the backups that match the request, highest revision first.
    fn ranked(&self, request: &BackupRequest<'_>) -> Vec<CatalogEntry<'_>> {
        let mut entries = self.entries(&request.filter);
        entries.retain(|entry| {
            request
                .not_after
                .is_none_or(|time| entry.backup.created <= time)
        });
        if let Some(name) = request.name {
            let has_name = |entry: &CatalogEntry<'_>| entry.backup.has_name(name);
            let (named, mut others): (Vec<_>, Vec<_>) = entries.into_iter().partition(has_name);
            entries = named;
            // `list` shows one name for the backups of all nodes in a row.
            if request.filter.node.is_some() {
                others.retain(|other| entries.iter().all(|own| own.history.id != other.history.id));
                for history in &self.histories {
                    let mut rows = group_into_rows(history.backups().collect());
                    rows.retain(|row| row.iter().any(|backup| backup.has_name(name)));
                    entries.extend(others.iter().filter(|other| {
                        other.history.id == history.id
                            && rows
                                .iter()
                                .flatten()
                                .any(|own| own.is_same_backup(other.backup))
                    }));
                }
            }
        }
        // Among uploads of one backup, the lineage that `list` shows stays first.
        entries.sort_by_key(|CatalogEntry { backup, .. }| {
            Reverse((backup.reached, backup.created, backup.named_at))
        });
        entries
    }

    /// Makes the one guess that remains: on the first day after a reset or restore, scripts get the
    /// same history as they would from local backups. `best` is by history ID.
    fn with_most_data<'c>(
        &self,
        best: &BTreeMap<usize, CatalogEntry<'c>>,
    ) -> Option<CatalogEntry<'c>> {
        let candidates = best.values().filter_map(|entry| {
            let mut line = std::iter::once(entry.history).chain(self.successors(entry.history));
            let last = line.find(|own| own.successor.is_none_or(|next| !next.may_continue))?;
            // A history that resumes when a restore is undone is as old as it was before.
            let is_undone = |old: &CatalogEntry<'_>| {
                old.history
                    .successor
                    .is_some_and(|next| next.by == entry.history.id)
                    && old.node.cluster_id() != entry.node.cluster_id()
            };
            let resumed = entry
                .node
                .label()?
                .began
                .filter(|_| !entry.node.is_fork && best.values().any(is_undone));
            Some(BackupCandidate {
                sequence: entry.history.id as u64,
                started_at: entry.backup.created.min(entry.node.end()),
                revision: entry.backup.reached,
                cluster_uid: entry.node.uid().cloned(),
                keys: entry.node.label()?.keys,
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
        let same = candidates
            .iter()
            .filter(|own| own.incarnation == latest.best.incarnation);
        let same = same.max_by_key(|own| own.revision)?;
        best.get(&(same.sequence as usize)).copied()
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
