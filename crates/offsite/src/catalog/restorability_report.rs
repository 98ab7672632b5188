//! Groups off-site backups by cluster backup, with their restorability and previous cluster.

use crate::catalog::backups::OffsiteBackup;
use crate::catalog::cluster_backups::{final_backup_of_incarnation, group_by_cluster_backup};
use crate::catalog::restorability::{MAX_LINEAGES, Restorability, check_restorability};
use crate::format::{OffsiteObjectKey, last_backups_of_lost_clusters};
use crate::store::{Store, StoreError};
use jiff::Timestamp;
use policy::metadata::BackupMetadata;
use repository::directory::parse_backup_time;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// Off-site backups whose restorability has been checked.
pub struct RestorabilityReport {
    copies: Vec<OffsiteBackup>,
    conditions: BTreeMap<OffsiteObjectKey, Restorability>,
    pub unchecked: Option<UnknownRestorabilityReason>,
}

/// The reason why the restorability of some backups is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownRestorabilityReason {
    /// There are too many lineages to check.
    TooMany,
    /// The credentials lack read access, or an older version uploaded the backups.
    Unknown,
}

impl RestorabilityReport {
    /// Checks whether each of `copies` is restorable.
    pub fn new(store: &dyn Store, mut copies: Vec<OffsiteBackup>) -> Result<Self, StoreError> {
        let found = check_restorability(store, &mut copies)?;
        let lineages: BTreeSet<_> = copies.iter().map(|copy| &copy.key.lineage).collect();
        let unchecked = if lineages.len() > MAX_LINEAGES {
            Some(UnknownRestorabilityReason::TooMany)
        } else {
            found
                .contains(&Restorability::Unknown)
                .then_some(UnknownRestorabilityReason::Unknown)
        };
        let keys = copies.iter().map(|copy| copy.key.clone());
        let conditions: BTreeMap<_, _> = keys.zip(found).collect();
        drop_reuploaded(&mut copies, &conditions);
        Ok(RestorabilityReport {
            copies,
            conditions,
            unchecked,
        })
    }

    /// Groups the backups, newest first. `load_metadata` provides the creation times of
    /// previous clusters.
    pub fn into_backups(
        self,
        load_metadata: impl Fn(&OffsiteObjectKey) -> Option<BackupMetadata>,
    ) -> Vec<ClusterBackup> {
        let RestorabilityReport {
            copies, conditions, ..
        } = self;
        let lost = last_backups_of_lost_clusters(copies.iter().map(|copy| &copy.key));
        let is_last = |copy: &&OffsiteBackup| {
            copy.key.is_final_backup() || lost.get(&copy.key.lineage) == Some(&&copy.key)
        };
        let last: Vec<_> = copies.iter().filter(is_last).cloned().collect();
        let former = previous_clusters(&last, load_metadata);
        group_by_cluster_backup(copies)
            .into_iter()
            .filter_map(|backup| ClusterBackup::new(backup, &former, &conditions))
            .collect()
    }
}

/// A backup of a cluster. Scripts depend on its JSON.
#[derive(Serialize)]
pub struct ClusterBackup {
    /// The name of the node backup with the highest revision. This is the newest one, unless a
    /// member was lagging.
    pub name: String,
    pub cluster: String,
    pub revision: i64,
    /// One backup per node, newest first.
    pub copies: Vec<ListedNodeBackup>,
}

#[derive(Serialize)]
pub struct ListedNodeBackup {
    pub name: String,
    pub node: String,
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

/// Describes the previous clusters, each paired with its last off-site backup.
fn previous_clusters(
    last: &[OffsiteBackup],
    load_metadata: impl Fn(&OffsiteObjectKey) -> Option<BackupMetadata>,
) -> Vec<(&OffsiteBackup, PreviousCluster)> {
    let described = last.iter().filter_map(|copy| {
        let record = load_metadata(&copy.key);
        let former = PreviousCluster {
            created_at: record.and_then(|record| record.cluster?.created_at),
            ended_at: parse_backup_time(&copy.backup)?,
        };
        Some((copy, former))
    });
    described.collect()
}

impl ClusterBackup {
    fn new(
        backup: Vec<OffsiteBackup>,
        former: &[(&OffsiteBackup, PreviousCluster)],
        conditions: &BTreeMap<OffsiteObjectKey, Restorability>,
    ) -> Option<Self> {
        let last: Vec<_> = former.iter().map(|(copy, _)| *copy).collect();
        let former_of = |copy: &OffsiteBackup| {
            let end = final_backup_of_incarnation(copy, &last)?;
            let (_, former) = former.iter().find(|(copy, _)| *copy == end)?;
            Some(former.clone())
        };
        let newest = backup.iter().rev().max_by_key(|copy| copy.revision)?;
        Some(ClusterBackup {
            name: newest.backup.clone(),
            cluster: format!("{:x}", newest.key.lineage.cluster),
            revision: newest.revision,
            copies: backup
                .into_iter()
                .map(|copy| {
                    let condition = conditions.get(&copy.key).copied();
                    let (whole, problem, read_at) = match condition {
                        Some(Restorability::Whole { read_at }) => (Some(true), None, read_at),
                        Some(Restorability::Lost(loss)) => (
                            Some(false),
                            Some(format!("part of the backup {loss}")),
                            None,
                        ),
                        Some(Restorability::Unknown) | None => (None, None, None),
                    };
                    ListedNodeBackup {
                        former_cluster: former_of(&copy),
                        arrived_at: copy.arrived_at,
                        name: copy.backup,
                        node: copy.key.lineage.node,
                        revision: copy.revision,
                        expires: copy.key.expires,
                        encrypted: copy.key.encrypted,
                        whole,
                        problem,
                        read_at,
                    }
                })
                .collect(),
        })
    }
}

/// Drops lost backups that were uploaded again, so that each is listed once.
fn drop_reuploaded(
    copies: &mut Vec<OffsiteBackup>,
    conditions: &BTreeMap<OffsiteObjectKey, Restorability>,
) {
    let id = |copy: &OffsiteBackup| {
        let lineage = &copy.key.lineage;
        let name = (copy.backup.clone(), copy.revision);
        (lineage.cluster, lineage.node.clone(), name)
    };
    let condition = |copy: &OffsiteBackup| conditions.get(&copy.key);
    let is_whole =
        |copy: &&OffsiteBackup| matches!(condition(copy), Some(Restorability::Whole { .. }));
    let whole: BTreeSet<_> = copies.iter().filter(is_whole).map(id).collect();
    copies.retain(|copy| {
        !matches!(condition(copy), Some(Restorability::Lost(_))) || !whole.contains(&id(copy))
    });
}
