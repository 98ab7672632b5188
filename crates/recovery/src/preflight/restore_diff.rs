//! Compares a node's old data with a backup to find out what a restore changes.

use crate::error::Result;
use disk::durable_file;
use disk::progress::Monitor;
use etcd_file::keyspace::ChangeType;
use kubernetes_objects::{Attention, Concern, is_changed_by_people, loss_rank};
use restore::{ChangedKey, Difference, kind_of, values_in, write_json};
use std::collections::BTreeMap;
use std::path::Path;
use text::escape::one_line;

/// How many objects are considered when ranking losses. Users read only the first few.
const MAX_RANKED: usize = 500;
const MAX_WORST: usize = 5;
/// API servers coordinate compaction with this key (kubernetes/apiserver:
/// `pkg/storage/etcd3/compact.go`).
const COMPACTED: &str = "compact_rev_key";

#[derive(Debug, Clone)]
pub(crate) struct Changes {
    /// The old data's revision minus the backup's.
    pub(super) revisions: i64,
    /// The most significant lost objects, worst first.
    pub(super) worst: Vec<(ChangeType, String)>,
    /// What the user should inspect before the controllers start.
    pub(crate) concerns: Vec<Concern>,
}

impl Changes {
    /// Compares the old data with a backup, and writes all changes to `file` if given.
    pub(crate) fn read(
        old: &Path,
        wal: Option<&Path>,
        backup: &Path,
        file: Option<&Path>,
        monitor: &dyn Monitor,
    ) -> Result<Self> {
        let difference = Difference::read(old, backup, wal, monitor)?;
        if let Some(path) = file {
            if path.symlink_metadata().is_ok() {
                durable_file::remove_file(path)?;
            }
            let mut file = durable_file::create(path)?;
            write_json(&difference, &mut file, monitor)?;
            durable_file::sync(&file)?;
        }
        let mut attention = Attention::default();
        let mut ranked = BTreeMap::new();
        let mut see = |key: ChangedKey| {
            let record = key.from.as_ref().or(key.to.as_ref());
            if let (Some(object), Some(record)) = (&key.object, record) {
                attention.see(key.change, &key.key, object, record.mod_revision);
            }
            // Treat keys that are not Kubernetes objects as user data.
            let rank = match &key.object {
                Some(object) => loss_rank(object),
                None => (key.key != COMPACTED).then_some(usize::MAX),
            };
            if let Some(rank) = rank {
                ranked.insert((rank, key.key.clone()), key);
                if ranked.len() > MAX_RANKED {
                    drop(ranked.pop_last());
                }
            }
        };
        difference.each(&mut see, monitor)?;
        monitor.finish();
        Ok(Changes {
            revisions: difference.from.revision - difference.to.revision,
            worst: worst(ranked.into_values().collect(), old, backup),
            concerns: concerns(&attention, old, backup),
        })
    }
}

fn concerns(attention: &Attention, old: &Path, backup: &Path) -> Vec<Concern> {
    let mut values = BTreeMap::new();
    for (path, is_restored) in [(old, false), (backup, true)] {
        let details = attention.details();
        let details: Vec<_> = details
            .filter(|detail| detail.is_restored == is_restored)
            .collect();
        if details.is_empty() {
            continue;
        }
        let keys = details
            .iter()
            .map(|one| (one.key.clone().into_bytes(), one.revision));
        let mut found = values_in(path, &keys.collect());
        values.extend(details.into_iter().filter_map(|detail| {
            let value = found.remove(detail.key.as_bytes())?;
            Some((detail.clone(), value))
        }));
    }
    attention.concerns(&values)
}

/// Returns the worst losses among user-made changes. Many objects differ only in their status.
fn worst(ranked: Vec<ChangedKey>, old: &Path, backup: &Path) -> Vec<(ChangeType, String)> {
    let differing = ranked
        .iter()
        .filter(|key| key.change == ChangeType::Differs);
    let [mut from, mut to] = [BTreeMap::new(), BTreeMap::new()];
    for key in differing {
        for (record, keys) in [(&key.from, &mut from), (&key.to, &mut to)] {
            let revision = record.as_ref().map_or(0, |record| record.mod_revision);
            keys.insert(key.key.clone().into_bytes(), revision);
        }
    }
    let values = [(old, from), (backup, to)].map(|(path, keys)| match keys.is_empty() {
        true => BTreeMap::new(),
        false => values_in(path, &keys),
    });
    let is_meant = |key: &ChangedKey| {
        let [from, to] = values
            .each_ref()
            .map(|values| values.get(key.key.as_bytes()).map(Vec::as_slice));
        key.change != ChangeType::Differs || is_changed_by_people(from, to)
    };
    let worst = ranked.into_iter().filter(is_meant).take(MAX_WORST);
    worst.map(|key| (key.change, name_of(&key))).collect()
}

fn name_of(key: &ChangedKey) -> String {
    let kind = kind_of(key);
    let name = match &key.object {
        Some(object) => match &object.namespace {
            Some(namespace) => format!("{kind} {namespace}/{}", object.name),
            None => format!("{kind} {}", object.name),
        },
        None => key.key.clone(),
    };
    one_line(&name)
}
