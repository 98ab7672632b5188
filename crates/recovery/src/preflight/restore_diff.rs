//! Compares a node's old data with a backup to find out what a restore changes.

use crate::error::Result;
use disk::durable_file;
use disk::progress::ProgressMonitor;
use etcd_file::keyspace::KeyDifferenceKind;
use kubernetes_objects::{
    PostRestoreConcern, PostRestoreReview, is_user_change, loss_rank, object_uid,
};
use restore::{
    ChangedKey, KeyspaceDiff, display_kind, read_stored_value, read_stored_values, write_diff_json,
};
use std::collections::BTreeMap;
use std::path::Path;
use text::escape::one_line;

/// How many objects are considered when ranking losses. Users read only the first few.
const MAX_RANKED: usize = 500;
const MAX_WORST: usize = 5;
/// API servers coordinate compaction with this key (kubernetes/apiserver:
/// `pkg/storage/etcd3/compact.go`).
const COMPACT_REV_KEY: &str = "compact_rev_key";

#[derive(Debug, Clone)]
pub(crate) struct RestoreImpact {
    /// The old data's revision minus the backup's.
    pub(super) revisions: i64,
    /// Whether the old data continues the backup. If it was reset or lags behind, its differences
    /// are not lost changes, so `worst` and `concerns` are empty.
    pub(crate) is_later_state: bool,
    /// The most significant lost objects, worst first.
    pub(super) worst: Vec<(KeyDifferenceKind, String)>,
    /// What the user should inspect before the controllers start.
    pub(crate) concerns: Vec<PostRestoreConcern>,
}

impl RestoreImpact {
    /// Compares the old data with a backup, and writes all changes to `file` if given. If the
    /// backup's revision has been bumped, `before_bump` is its original one.
    pub(crate) fn compute(
        own_node: &str,
        old: &Path,
        wal: Option<&Path>,
        (backup, before_bump): (&Path, Option<i64>),
        file: Option<&Path>,
        monitor: &dyn ProgressMonitor,
    ) -> Result<Self> {
        let difference = KeyspaceDiff::read(old, backup, wal, monitor)?;
        if let Some(path) = file {
            if path.symlink_metadata().is_ok() {
                durable_file::remove_file(path)?;
            }
            let mut file = durable_file::create(path)?;
            write_diff_json(&difference, &mut file, monitor)?;
            durable_file::sync(&file)?;
        }
        let mut review = PostRestoreReview::default();
        let mut ranked = BTreeMap::new();
        // Set only if the namespace that identifies the cluster differs.
        let mut namespace_key = None;
        let mut observe = |key: ChangedKey| {
            if (key.object.as_ref())
                .is_some_and(|one| one.resource == "namespaces" && one.name == "kube-system")
            {
                namespace_key = Some(key.key.clone());
            }
            let record = key.from.as_ref().or(key.to.as_ref());
            // A replacement machine is missing from the backup, but must not be powered off.
            if let (Some(object), Some(record)) = (&key.object, record)
                && !(matches!(object.resource.as_str(), "nodes" | "minions")
                    && object.name == own_node)
            {
                review.observe(key.change, &key.key, object, record.mod_revision);
            }
            // Treat keys that are not Kubernetes objects as user data.
            let rank = match &key.object {
                Some(object) => loss_rank(object),
                None => (key.key != COMPACT_REV_KEY).then_some(usize::MAX),
            };
            if let Some(rank) = rank {
                ranked.insert((rank, key.key.clone()), key);
                if ranked.len() > MAX_RANKED {
                    drop(ranked.pop_last());
                }
            }
        };
        difference.for_each_change(&mut observe, monitor)?;
        monitor.finish();
        let revisions = difference.from.revision - before_bump.unwrap_or(difference.to.revision);
        let uid = |path| object_uid(&read_stored_value(path, namespace_key.as_ref()?)?);
        let is_later_state = revisions >= 0 && uid(old) == uid(backup);
        let mut impact = RestoreImpact {
            revisions,
            is_later_state,
            worst: Vec::new(),
            concerns: Vec::new(),
        };
        if is_later_state {
            impact.worst = worst_losses(ranked.into_values().collect(), old, backup);
            impact.concerns = concerns(&review, old, backup);
        }
        Ok(impact)
    }
}

fn concerns(review: &PostRestoreReview, old: &Path, backup: &Path) -> Vec<PostRestoreConcern> {
    let mut values = BTreeMap::new();
    for (path, is_restored) in [(old, false), (backup, true)] {
        let details = review.needed_records();
        let details: Vec<_> = details
            .filter(|detail| detail.is_restored == is_restored)
            .collect();
        if details.is_empty() {
            continue;
        }
        let keys = details
            .iter()
            .map(|needed| (needed.key.clone().into_bytes(), needed.revision));
        let mut stored = read_stored_values(path, &keys.collect());
        values.extend(details.into_iter().filter_map(|detail| {
            let value = stored.remove(detail.key.as_bytes())?;
            Some((detail.clone(), value))
        }));
    }
    review.concerns(&values)
}

/// Returns the worst losses among user-made changes. Many objects differ only in their status.
fn worst_losses(
    ranked: Vec<ChangedKey>,
    old: &Path,
    backup: &Path,
) -> Vec<(KeyDifferenceKind, String)> {
    let differing = ranked
        .iter()
        .filter(|key| key.change == KeyDifferenceKind::Differs);
    let [mut from, mut to] = [BTreeMap::new(), BTreeMap::new()];
    for key in differing {
        for (record, keys) in [(&key.from, &mut from), (&key.to, &mut to)] {
            let revision = record.as_ref().map_or(0, |record| record.mod_revision);
            keys.insert(key.key.clone().into_bytes(), revision);
        }
    }
    let values = [(old, from), (backup, to)].map(|(path, keys)| {
        if keys.is_empty() {
            BTreeMap::new()
        } else {
            read_stored_values(path, &keys)
        }
    });
    let is_relevant = |key: &ChangedKey| {
        let [from, to] = values
            .each_ref()
            .map(|values| values.get(key.key.as_bytes()).map(Vec::as_slice));
        key.change != KeyDifferenceKind::Differs || is_user_change(from, to)
    };
    let worst = ranked.into_iter().filter(is_relevant).take(MAX_WORST);
    worst.map(|key| (key.change, display_name(&key))).collect()
}

fn display_name(key: &ChangedKey) -> String {
    let kind = display_kind(key);
    let name = match &key.object {
        Some(object) => match &object.namespace {
            Some(namespace) => format!("{kind} {namespace}/{}", object.name),
            None => format!("{kind} {}", object.name),
        },
        None => key.key.clone(),
    };
    one_line(&name)
}
