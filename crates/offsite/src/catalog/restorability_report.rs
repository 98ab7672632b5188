//! Describes the catalog for `offsite list`: its histories, and its backups with their condition.

use crate::catalog::backups::OffsiteBackup;
use crate::catalog::cluster_history::{Catalog, ClusterHistory, group_into_rows};
use crate::catalog::filter::OffsiteFilter;
use crate::catalog::restorability::{MAX_LINEAGES, Restorability, check_restorability};
use crate::format::OffsiteObjectKey;
use crate::store::{Store, StoreError};
use jiff::Timestamp;
use policy::metadata::BackupMetadata;
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

pub struct RestorabilityReport<'c> {
    /// Newest first.
    pub backups: Vec<ClusterBackup>,
    /// By cluster, and oldest first within each.
    pub histories: Vec<ListedHistory<'c>>,
    pub unchecked: Option<UnknownRestorabilityReason>,
}

pub struct ListedHistory<'c> {
    pub history: &'c ClusterHistory,
    /// The last backup of each matching node history.
    pub nodes: Vec<&'c OffsiteBackup>,
    /// The times of the first and last backups that are not known to be lost.
    pub recovery_window: Option<(Timestamp, Timestamp)>,
}

/// The reason why the restorability of some backups is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownRestorabilityReason {
    /// There are too many lineages to check.
    TooMany,
    /// The credentials lack read access, or an older version uploaded the backups.
    Unknown,
}

impl<'c> RestorabilityReport<'c> {
    /// Checks the matching backups. `load_metadata` provides the creation times of previous clusters.
    pub fn new(
        store: &dyn Store,
        catalog: &'c Catalog,
        filter: &OffsiteFilter<'_>,
        load_metadata: impl Fn(&OffsiteObjectKey) -> Option<BackupMetadata>,
    ) -> Result<Self, StoreError> {
        let entries = catalog.entries(filter);
        let copies: Vec<_> = entries.iter().map(|entry| entry.backup.clone()).collect();
        let found = check_restorability(store, &copies)?;
        let lineages: BTreeSet<_> = copies.iter().map(|copy| &copy.key.lineage).collect();
        let unchecked = if lineages.len() > MAX_LINEAGES {
            Some(UnknownRestorabilityReason::TooMany)
        } else {
            found
                .contains(&Restorability::Unknown)
                .then_some(UnknownRestorabilityReason::Unknown)
        };
        let conditions: BTreeMap<_, _> = copies.iter().map(|copy| &copy.key).zip(found).collect();
        let is_lost = |copy: &&OffsiteBackup| {
            matches!(conditions.get(&copy.key), Some(Restorability::Lost(_)))
        };
        let (mut backups, mut histories) = (Vec::new(), Vec::new());
        for entries in entries.chunk_by(|a, b| a.history.id == b.history.id) {
            let Some(history) = entries.first().map(|entry| entry.history) else {
                continue;
            };
            let all = entries.iter().map(|entry| entry.backup);
            let (mut lost, intact): (Vec<_>, Vec<_>) = all.partition(is_lost);
            lost.retain(|lost| !intact.iter().any(|copy| copy.is_same_backup(lost)));
            let times = intact.iter().map(|copy| copy.created);
            let nodes = entries.chunk_by(|a, b| a.node.id == b.node.id);
            let mut nodes: Vec<_> = nodes.filter_map(|own| Some(own.first()?.backup)).collect();
            nodes.sort_by_key(|last| (last.node(), last.created));
            let last = nodes.iter().max_by_key(|last| last.created);
            let previous = last
                .filter(|_| history.is_previous())
                .map(|last| PreviousCluster {
                    created_at: load_metadata(&last.key)
                        .and_then(|record| record.cluster?.created_at),
                    ended_at: last.created,
                });
            histories.push(ListedHistory {
                history,
                nodes,
                recovery_window: times.clone().min().zip(times.max()),
            });
            for row in group_into_rows([intact, lost].concat()) {
                backups.extend(ClusterBackup::new(
                    &row,
                    history,
                    previous.as_ref(),
                    &conditions,
                ));
            }
        }
        backups.sort_by_key(|row| Reverse((row.created, row.life)));
        histories.sort_by_key(|own| catalog.current(own.history).number);
        Ok(RestorabilityReport {
            backups,
            histories,
            unchecked,
        })
    }
}

/// A backup of a cluster. Scripts depend on its JSON.
#[derive(Serialize)]
pub struct ClusterBackup {
    /// The name of the node backup with the highest revision. This is the newest one, unless a
    /// member was lagging.
    pub name: String,
    pub cluster: String,
    /// The number of the cluster history within this listing.
    pub life: usize,
    #[serde(skip)]
    created: Timestamp,
    pub revision: i64,
    /// One backup per node, newest first.
    pub copies: Vec<ListedNodeBackup>,
}

#[derive(Serialize)]
pub struct ListedNodeBackup {
    pub name: String,
    pub node: String,
    pub lineage: String,
    /// The upload time, if a wrong clock gave the backup a name in the future.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub arrived_at: Option<Timestamp>,
    pub revision: i64,
    pub expires: Timestamp,
    pub encrypted: bool,
    /// Whether all required objects are present. Omitted if unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub whole: Option<bool>,
    /// The reason why the backup is not restorable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// When its least recently checked pack was scrubbed or uploaded. Omitted if the node has never
    /// scrubbed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_at: Option<Timestamp>,
    /// The previous cluster that the backup belongs to, if the node has since joined another.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub former_cluster: Option<PreviousCluster>,
}

#[derive(Serialize, Clone, PartialEq)]
pub struct PreviousCluster {
    /// The creation time, if the cluster's last off-site backup is readable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_at: Option<Timestamp>,
    /// The time of the cluster's last backup.
    pub ended_at: Timestamp,
}

impl ClusterBackup {
    fn new(
        backup: &[&OffsiteBackup],
        history: &ClusterHistory,
        previous: Option<&PreviousCluster>,
        conditions: &BTreeMap<&OffsiteObjectKey, Restorability>,
    ) -> Option<Self> {
        let newest = backup.iter().rev().max_by_key(|copy| copy.revision)?;
        let copies = backup.iter().map(|copy| {
            let (whole, loss, read_at) = match conditions.get(&copy.key) {
                Some(Restorability::Whole { read_at }) => (Some(true), None, *read_at),
                Some(Restorability::Lost(loss)) => (Some(false), Some(loss), None),
                Some(Restorability::Unknown) | None => (None, None, None),
            };
            ListedNodeBackup {
                former_cluster: previous.cloned(),
                arrived_at: copy.arrived_at,
                name: copy.backup.clone(),
                node: copy.node().into(),
                lineage: copy.key.lineage.id.to_string(),
                revision: copy.revision,
                expires: copy.key.expires,
                encrypted: copy.key.encrypted,
                whole,
                problem: loss.map(|loss| format!("part of the backup {loss}")),
                read_at,
            }
        });
        Some(ClusterBackup {
            name: newest.backup.clone(),
            cluster: format!("{:x}", newest.key.lineage.cluster),
            revision: newest.revision,
            life: history.number,
            created: backup.first()?.created,
            copies: copies.collect(),
        })
    }
}
