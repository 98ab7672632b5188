//! Models a destination in memory. It knows the true content of every upload.

use jiff::Timestamp;
use offsite::catalog::Catalog;
use offsite::catalog::backups::{OffsiteBackup, correct_creation_times};
use offsite::catalog::prune_rules::RequiredPacks;
use offsite::catalog::segment::{Provenance, group_by_lineage, split_lineage};
use offsite::format::{LineageLabel, OffsiteObjectKey};
use policy::replacement::RestoreOrigin;
use std::collections::BTreeSet;

/// The true state of an etcd.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct EtcdState {
    /// Each branch of the ancestry that has writes, with its last revision.
    pub(super) ancestry: Vec<(u64, i64)>,
    pub(super) branch: u64,
    pub(super) cluster_id: u64,
    pub(super) uid: Option<u64>,
    pub(super) revision: i64,
    pub(super) is_compacted: bool,
    pub(super) index: u64,
    pub(super) keys: u64,
    /// When this branch began.
    pub(super) since: Timestamp,
    /// When this was last the state of a running cluster.
    pub(super) live_at: Timestamp,
    pub(super) origin: Option<RestoreOrigin>,
    /// When `origin` was written.
    pub(super) restored_at: Option<Timestamp>,
}

impl EtcdState {
    pub(super) fn contains(&self, other: &EtcdState) -> bool {
        other.ancestry.last().is_none_or(|(branch, revision)| {
            self.ancestry
                .iter()
                .any(|own| own.0 == *branch && own.1 >= *revision)
        })
    }
}

#[derive(Clone)]
pub(super) struct Upload {
    pub(super) backup: OffsiteBackup,
    pub(super) label: LineageLabel,
    /// If not, `label` comes from the metadata and needs the private key.
    pub(super) is_labeled: bool,
    pub(super) is_intact: bool,
    /// Whether the label or the manifest can be read.
    pub(super) is_readable: bool,
    pub(super) state: EtcdState,
    /// The index of the cluster that uploaded it.
    pub(super) site: usize,
    pub(super) at: Timestamp,
}

impl Upload {
    pub(super) fn new(
        key: OffsiteObjectKey,
        at: Timestamp,
        label: LineageLabel,
        state: EtcdState,
        site: usize,
    ) -> Self {
        Upload {
            backup: OffsiteBackup::new(key, 1, Some(at)).unwrap(),
            label,
            is_labeled: true,
            is_intact: true,
            is_readable: true,
            state,
            site,
            at,
        }
    }

    fn provenance(&self, has_key: bool) -> Provenance {
        if !self.is_readable {
            return Provenance::default();
        }
        let mut source = Provenance::from(self.label.clone());
        source.label.take_if(|_| !self.is_labeled && !has_key);
        source
    }
}

#[derive(Clone, Default)]
pub(super) struct Destination {
    /// Oldest first.
    pub(super) uploads: Vec<Upload>,
}

impl Destination {
    pub(super) fn put(&mut self, upload: Upload) {
        let new = &upload.backup.key;
        let mut keys = self.uploads.iter().map(|own| &own.backup.key);
        if !new.is_final_backup()
            || !keys.any(|key| key.lineage == new.lineage && key.kind == new.kind)
        {
            self.uploads.push(upload);
        }
    }

    pub(super) fn get(&self, key: &OffsiteObjectKey) -> &Upload {
        self.uploads
            .iter()
            .find(|own| own.backup.key.expires == key.expires && own.backup.key == *key)
            .unwrap()
    }

    pub(super) fn lose_pack(&mut self, index: usize) {
        if let Some(upload) = self.uploads.iter_mut().rev().nth(index) {
            upload.is_intact = false;
        }
    }

    pub(super) fn lose_manifest(&mut self, index: usize) {
        if let Some(index) = self.uploads.len().checked_sub(index + 1) {
            self.uploads.remove(index);
        }
    }

    pub(super) fn catalog(&self, now: Timestamp, has_key: bool) -> Catalog {
        let mut backups: Vec<_> = self.uploads.iter().map(|own| own.backup.clone()).collect();
        correct_creation_times(&mut backups, now);
        let read = |backup: &OffsiteBackup| Ok::<_, ()>(self.get(&backup.key).provenance(has_key));
        let lineages = group_by_lineage(backups).into_iter();
        Catalog::new(
            lineages
                .flat_map(|lineage| split_lineage(lineage, read).unwrap())
                .collect(),
        )
    }

    /// Like `offsite prune`, works on one cluster ID at a time and has no private key.
    pub(super) fn prune(&mut self, now: Timestamp) {
        let ids: BTreeSet<_> = self
            .uploads
            .iter()
            .map(|own| own.state.cluster_id)
            .collect();
        for id in ids {
            let mut cluster = self.clone();
            cluster.uploads.retain(|own| own.state.cluster_id == id);
            let keys: Vec<_> = cluster
                .uploads
                .iter()
                .map(|own| own.backup.key.clone())
                .collect();
            let needed = |key: &OffsiteObjectKey| {
                Some(RequiredPacks {
                    packs: BTreeSet::new(),
                    is_broken: !cluster.get(key).is_intact,
                })
            };
            let removed = cluster
                .catalog(now, false)
                .prunable_objects(&keys, &needed, now);
            self.uploads
                .retain(|own| !removed.contains(&&own.backup.key));
        }
    }
}
