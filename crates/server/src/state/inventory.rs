//! Summarizes the contents of the repository as of the last scan.

use super::previous_clusters::PreviousCluster;
use crate::plan::ORIGIN;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use policy::metadata::Record;
use policy::retention::tiers::Cost;
use policy::schedule::cron::Schedule;
use policy::schedule::freshness;
use policy::schedule::freshness::Freshness;
use repository::change_log::Reach;
use repository::directory::{Entry, Kind, Repository, Space, describe_imported};
use repository::prune::history_cost;
use std::collections::BTreeMap;

/// How many of the newest backups are kept in memory, for a `NodeBackup`.
pub(crate) const MAX_LISTED_BACKUPS: usize = 20;

/// A proven backup.
// Only a `NodeBackup` shows all fields.
#[cfg_attr(not(feature = "kubernetes"), allow(dead_code))]
#[derive(Debug, Clone)]
pub(crate) struct RetainedBackup {
    pub(crate) name: String,
    pub(crate) held: bool,
    pub(crate) record: Record,
}

/// The content of the repository, made by any process.
#[derive(Debug, Clone, Default)]
pub(crate) struct Inventory {
    /// The newest proven backup.
    pub(crate) newest: Option<Record>,
    /// The newest proven backups, by name.
    pub(crate) entries: Vec<RetainedBackup>,
    /// The newest verified backups that this node did not make. They count for nothing else here.
    pub(crate) imported: Vec<RetainedBackup>,
    /// Names the imported backups, if there are any.
    pub(crate) imported_summary: Option<String>,
    /// When this server's newest backup was complete.
    pub(crate) last_success: Option<Timestamp>,
    /// Proven backups by origin and cluster id.
    pub(crate) lineages: BTreeMap<(String, String), u64>,
    /// Number of proven backups of the history.
    pub(crate) history: u64,
    /// When the oldest of them was started.
    pub(crate) oldest_history: Option<Timestamp>,
    /// What a backup of the history costs.
    pub(crate) history_cost: Option<Cost>,
    /// Damaged backups: name and reason.
    pub(crate) unreadable: Vec<(String, String)>,
    /// Intact backups that a restore would refuse, newer than all verified ones: name and reason.
    pub(crate) not_restorable: Vec<(String, String)>,
    pub(crate) held: u64,
    pub(crate) space: Option<Space>,
    /// Why the repository could not be read.
    pub(crate) problem: Option<String>,
    /// A warning if the backups are in memory.
    pub(crate) in_memory: Option<String>,
    // Only a `NodeBackup` shows it.
    #[cfg_attr(not(feature = "kubernetes"), allow(dead_code))]
    /// What waits for a person, if the node was restored and that has not ended.
    pub(crate) waits: Option<String>,
    /// From when to when the change log reaches.
    pub(crate) changes: Option<Reach>,
    pub(crate) former: Vec<PreviousCluster>,
    /// The content of the repositories of other etcds, by the name of the etcd.
    pub(crate) others: BTreeMap<String, Box<Inventory>>,
}

/// A time that is further in the future is wrong, or this clock is wrong.
const CLOCKS_DIFFER: SignedDuration = SignedDuration::from_hours(1);

/// Whether a time is not in the future. A backup with a time in the future would stay up to date for too long.
pub(crate) fn has_come(time: Timestamp, now: Timestamp) -> bool {
    time.duration_since(now) <= CLOCKS_DIFFER
}

/// The content of the repository of another etcd. If it cannot be read, that is its problem.
pub(crate) fn content_of_other(repository: &Repository, now: Timestamp) -> Inventory {
    match repository.entries() {
        Ok(entries) => kept(&entries, None, now),
        Err(error) => Inventory {
            problem: Some(error.to_string()),
            ..Inventory::default()
        },
    }
}

/// The content of a repository by its list of backups, the newest first.
pub(crate) fn kept(entries: &[Entry], space: Option<Space>, now: Timestamp) -> Inventory {
    let mut kept = Inventory {
        history_cost: space.map(|space| history_cost(entries, ORIGIN, space)),
        space,
        imported_summary: describe_imported(entries),
        ..Inventory::default()
    };
    for entry in entries {
        if let Kind::Unreadable(problem) = &entry.kind {
            kept.unreadable.push((entry.name.clone(), problem.clone()));
        }
        kept.held += u64::from(entry.held);
        let (Some(record), Some(candidate)) = (entry.record(), entry.candidate()) else {
            continue;
        };
        if let Some(problem) = record.damage.as_ref().or(record.incomplete.as_ref()) {
            kept.unreadable.push((entry.name.clone(), problem.clone()));
        }
        if let Some(reason) = &record.not_restorable
            && kept.entries.is_empty()
            && !entry.is_imported()
        {
            kept.not_restorable
                .push((entry.name.clone(), reason.clone()));
        }
        if !candidate.verified {
            continue;
        }
        let backup = || RetainedBackup {
            name: entry.name.clone(),
            held: entry.held,
            record: record.clone(),
        };
        if entry.is_imported() {
            if kept.imported.len() < MAX_LISTED_BACKUPS {
                kept.imported.push(backup());
            }
            continue;
        }
        if candidate.history_of.is_some() {
            kept.history += 1;
            let oldest = kept.oldest_history.get_or_insert(record.started_at);
            *oldest = record.started_at.min(*oldest);
        }
        *kept
            .lineages
            .entry((candidate.origin, candidate.cluster_id))
            .or_default() += 1;
        if has_come(record.finished_at, now) {
            if record.origin == ORIGIN {
                kept.last_success.get_or_insert(record.finished_at);
            }
            kept.newest.get_or_insert_with(|| record.clone());
        }
        if kept.entries.len() < MAX_LISTED_BACKUPS {
            kept.entries.push(backup());
        }
    }
    kept
}

impl Inventory {
    /// The backups that a `NodeBackup` lists. Readers take the first one as the node's newest, so
    /// imported backups only follow local ones. `export` finds them there by name.
    #[cfg(feature = "kubernetes")]
    pub(crate) fn listed(&self) -> impl Iterator<Item = &RetainedBackup> {
        let imported = self.imported.iter().filter(|_| !self.entries.is_empty());
        self.entries.iter().chain(imported).take(MAX_LISTED_BACKUPS)
    }

    pub(crate) fn freshness(
        &self,
        schedule: &Schedule,
        zone: &TimeZone,
        now: Timestamp,
    ) -> Freshness {
        let newest = self.newest.as_ref().map(|record| record.finished_at);
        freshness::judge(schedule, zone, newest, newest.unwrap_or(now), now)
    }

    /// The former cluster that ended not long ago.
    pub(crate) fn cluster_changed(&self, now: Timestamp) -> Option<&PreviousCluster> {
        self.former.iter().find(|former| former.is_news(now))
    }
}
