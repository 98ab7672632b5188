//! Summarizes the contents of the repository as of the last scan, including previous clusters.

use crate::backup_plan::{DEFAULT_ORIGIN, ScheduleAndRetention};
use crate::supervisor::locked;
use jiff::{SignedDuration, Timestamp};
use policy::metadata::BackupMetadata;
use policy::replacement::Replacements;
use policy::retention::disk_budget::DiskPressure;
use policy::schedule::freshness::{Freshness, evaluate_freshness};
use repository::change_log::{ChangeLogCoverage, MismatchedSegment};
use repository::directory::{
    FilesystemSpace, Repository, RepositoryEntry, RepositoryEntryKind, describe_imported,
};
use repository::timeline::Timeline;
use std::collections::BTreeMap;
use std::sync::Mutex;

/// How many of the newest backups are kept in memory for the `NodeBackup`.
pub(crate) const MAX_LISTED_BACKUPS: usize = 20;

/// A verified backup.
// Only a `NodeBackup` shows all fields.
#[cfg_attr(not(feature = "kubernetes"), allow(dead_code))]
#[derive(Debug, Clone)]
pub(crate) struct RetainedBackup {
    pub(crate) name: String,
    pub(crate) held: bool,
    pub(crate) record: BackupMetadata,
}

/// The contents of the repository, including backups taken by other processes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Inventory {
    /// The newest verified backup.
    pub(crate) newest: Option<BackupMetadata>,
    /// The newest verified backups, newest first.
    pub(crate) entries: Vec<RetainedBackup>,
    /// The newest verified backups that this node did not take. They are listed but not counted.
    pub(crate) imported: Vec<RetainedBackup>,
    /// A description of the imported backups, if there are any.
    pub(crate) imported_summary: Option<String>,
    /// When this server's newest backup completed.
    pub(crate) last_success: Option<Timestamp>,
    /// The number of verified backups by origin and cluster ID.
    pub(crate) lineages: BTreeMap<(String, String), u64>,
    /// The number of verified backups kept by tiered retention.
    pub(crate) history: u64,
    /// The start time of the oldest backup kept by tiered retention.
    pub(crate) oldest_tiered: Option<Timestamp>,
    pub(crate) pressure: Option<DiskPressure>,
    /// The time of the oldest backup from which the change log has no gap.
    pub(crate) window_start: Option<Timestamp>,
    /// A warning if etcd's database file must not be copied.
    pub(crate) file_copy_mismatch: Option<String>,
    /// The name and problem of each corrupt backup.
    pub(crate) unreadable: Vec<(String, String)>,
    /// The name and problem of each intact but unrestorable backup since the last verified one.
    pub(crate) not_restorable: Vec<(String, String)>,
    pub(crate) held: u64,
    pub(crate) space: Option<FilesystemSpace>,
    /// Why the repository could not be read.
    pub(crate) problem: Option<String>,
    /// A warning if the repository is on an in-memory filesystem.
    pub(crate) in_memory: Option<String>,
    // Only a `NodeBackup` shows it.
    #[cfg_attr(not(feature = "kubernetes"), allow(dead_code))]
    /// Instructions for the administrator if a restore on this node is unfinished.
    pub(crate) unfinished_restore: Option<String>,
    /// The period that the change log covers.
    pub(crate) changes: Option<ChangeLogCoverage>,
    pub(crate) mismatched: Vec<MismatchedSegment>,
    pub(crate) previous_clusters: Vec<PreviousCluster>,
    /// The inventories of additional etcd instances, by instance name.
    pub(crate) others: BTreeMap<String, Inventory>,
}

/// A timestamp further in the future than this means that a clock is or was wrong.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_hours(1);

/// Returns whether `time` has passed, allowing for clock skew. A backup dated in the future would
/// otherwise count as fresh for too long.
pub(crate) fn has_passed(time: Timestamp, now: Timestamp) -> bool {
    time.duration_since(now) <= MAX_CLOCK_SKEW
}

/// Scans the repository of an additional etcd instance. A read error is stored in `problem`.
pub(crate) fn scan_additional_instance(repository: &Repository, now: Timestamp) -> Inventory {
    match repository.entries() {
        Ok(entries) => build_inventory(&entries, None, now),
        Err(error) => Inventory {
            problem: Some(error.to_string()),
            ..Inventory::default()
        },
    }
}

/// Builds an inventory from `entries`, which must be sorted newest first.
pub(crate) fn build_inventory(
    entries: &[RepositoryEntry],
    space: Option<FilesystemSpace>,
    now: Timestamp,
) -> Inventory {
    let mut inventory = Inventory {
        space,
        imported_summary: describe_imported(entries),
        ..Inventory::default()
    };
    for entry in entries {
        let named = |problem: &String| (entry.name.clone(), problem.clone());
        if let RepositoryEntryKind::Unreadable(problem) = &entry.kind {
            inventory.unreadable.push(named(problem));
        }
        inventory.held += u64::from(entry.held);
        let (Some(record), Some(candidate)) = (entry.metadata(), entry.candidate()) else {
            continue;
        };
        if let Some(problem) = record.damage.as_ref().or(record.incomplete.as_ref()) {
            inventory.unreadable.push(named(problem));
        }
        if let Some(reason) = &record.not_restorable
            && inventory.entries.is_empty()
            && !entry.is_imported()
        {
            inventory.not_restorable.push(named(reason));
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
            if inventory.imported.len() < MAX_LISTED_BACKUPS {
                inventory.imported.push(backup());
            }
            continue;
        }
        if candidate.history_of.is_some() {
            inventory.history += 1;
            let oldest = inventory.oldest_tiered.get_or_insert(record.started_at);
            *oldest = record.started_at.min(*oldest);
        }
        *inventory
            .lineages
            .entry((candidate.origin, candidate.cluster_id))
            .or_default() += 1;
        if has_passed(record.finished_at, now) {
            if record.origin == DEFAULT_ORIGIN {
                inventory.last_success.get_or_insert(record.finished_at);
            }
            inventory.newest.get_or_insert_with(|| record.clone());
        }
        if inventory.entries.len() < MAX_LISTED_BACKUPS {
            inventory.entries.push(backup());
        }
    }
    inventory
}

impl Inventory {
    /// Returns when the change log was last found to disagree with a backup.
    pub(crate) fn last_mismatch_at(&self) -> Option<Timestamp> {
        self.mismatched.iter().map(|own| own.found_at).max()
    }

    /// Returns the backups that a `NodeBackup` lists. Readers take the first as the node's newest,
    /// so imported backups only follow local ones. `export` finds them there by name.
    #[cfg(feature = "kubernetes")]
    pub(crate) fn listed(&self) -> impl Iterator<Item = &RetainedBackup> {
        let imported = self.imported.iter().filter(|_| !self.entries.is_empty());
        self.entries.iter().chain(imported).take(MAX_LISTED_BACKUPS)
    }

    pub(crate) fn freshness(&self, settings: &ScheduleAndRetention, now: Timestamp) -> Freshness {
        let newest = self.newest.as_ref().map(|record| record.finished_at);
        let (schedule, zone) = (&settings.schedule, &settings.zone);
        evaluate_freshness(schedule, zone, newest, newest.unwrap_or(now), now)
    }

    /// Returns the previous clusters that ended recently.
    pub(crate) fn recent_previous_clusters(
        &self,
        now: Timestamp,
    ) -> impl Iterator<Item = &PreviousCluster> {
        self.previous_clusters
            .iter()
            .filter(move |previous| now.duration_since(previous.ended) < REPORT_PERIOD)
    }
}

/// How long a reset or restore is reported, so that the user can check that it was intended.
const REPORT_PERIOD: SignedDuration = SignedDuration::from_hours(7 * 24);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PreviousCluster {
    /// The name of the cluster's newest backup.
    pub(crate) backup: String,
    /// A description of the incarnation for the user.
    pub(crate) description: String,
    pub(crate) ended: Timestamp,
    /// Whether a recorded restore replaced it, which shows that its end was intended.
    pub(crate) is_replaced: bool,
}

/// Caches the previous clusters by the list of backup names, which determines them.
#[derive(Default)]
pub(crate) struct PreviousClusterCache(Mutex<(Vec<String>, Vec<PreviousCluster>)>);

impl PreviousClusterCache {
    /// Returns the previous clusters in `repository`, or the cached ones if it cannot be read.
    pub(crate) fn load(
        &self,
        repository: &Repository,
        entries: &[RepositoryEntry],
    ) -> Vec<PreviousCluster> {
        // An imported backup does not mean that etcd was restored or reset on this node.
        let local = entries.iter().filter(|entry| !entry.is_imported());
        let entries = &local.cloned().collect::<Vec<_>>();
        let backups = entries.iter().filter(|entry| entry.metadata().is_some());
        let names: Vec<_> = backups.map(|entry| entry.name.clone()).collect();
        let mut cache = locked(&self.0);
        if cache.0 != names
            && let Ok(timeline) = Timeline::load(repository, entries)
        {
            let mut replaced = repository.candidates(entries, &|| ());
            let replacements = Replacements::find(&replaced);
            replaced.retain(|backup| replacements.is_replaced(backup));
            let incarnations = timeline.incarnations().into_iter();
            let ended = incarnations.filter(|(_, incarnation)| !incarnation.is_running);
            let previous = ended.filter_map(|(_, incarnation)| {
                let backup = incarnation.newest.clone()?;
                Some(PreviousCluster {
                    is_replaced: replaced.iter().any(|own| own.name == backup),
                    backup,
                    description: incarnation.to_string(),
                    ended: incarnation.until,
                })
            });
            *cache = (names, previous.collect());
        }
        cache.1.clone()
    }
}
