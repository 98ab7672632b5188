//! Deletes expired objects. Nodes never prune, so that a compromised node cannot erase backups.

use crate::catalog::Catalog;
use crate::catalog::backups::{OffsiteListing, latest_trusted_time};
use crate::catalog::filter::{OffsiteFilter, list_clusters, list_manifests};
use crate::catalog::prune_rules::{RequiredPacks, is_past_grace};
use crate::catalog::restorability::load_pack_references;
use crate::changes::{list_parts, retention::prunable_bundles};
use crate::format::{
    BundleKind, OffsiteObjectKey, ROOT, RetentionClass, SidecarObjectKind, UploadLineage,
    UploadLineageId,
};
use crate::select::load_catalog::build_catalog;
use crate::store::{Store, StoreError, StoredObject};
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::mpsc;

/// A policy can protect thousands of objects, so only the first errors are shown.
const MAX_REPORTED_ERRORS: usize = 5;

/// After this many refusals without a success, the whole cluster is protected or the credentials
/// cannot delete.
const MAX_REFUSALS: u64 = 100;
/// This many consecutive errors mean that the store is down. A single one may be a bad sector.
const MAX_CONSECUTIVE_FAILURES: u32 = 5;
/// An active node uploads within this period.
const ACTIVE_WINDOW: SignedDuration = SignedDuration::from_hours(48);

/// A node uploads a manifest right after its pack references.
const MAX_REFERENCES_DELAY: SignedDuration = SignedDuration::from_mins(15);

#[derive(Debug, Default)]
pub struct OffsitePruneReport {
    pub removed: u64,
    pub removed_bytes: u64,
    pub kept: u64,
    /// Whether the store keeps deleted objects as older versions.
    pub keeps_versions: bool,
    /// The number of objects that could not be deleted.
    pub refused: u64,
    /// The first few errors.
    pub refusals: Vec<StoreError>,
}

impl OffsitePruneReport {
    fn add_refusal(&mut self, objects: u64, why: StoreError) {
        self.refused += objects;
        if self.refusals.len() < MAX_REPORTED_ERRORS {
            self.refusals.push(why);
        }
    }
}

/// Deletes the expired objects that match the filter. With `forget`, also deletes the last backups
/// of inactive nodes. Skips objects that cannot be deleted, and fails if the store is unreachable.
pub fn prune(
    store: &dyn Store,
    whose: &OffsiteFilter<'_>,
    forget: bool,
    dry_run: bool,
) -> Result<OffsitePruneReport, StoreError> {
    let clusters = match whose.cluster {
        Some(cluster) => BTreeSet::from([cluster]),
        None => list_clusters(store)?,
    };
    let mut pruned = OffsitePruneReport::default();
    // One cluster at a time, because the listings of all may not fit in memory. A successor with
    // another cluster ID is therefore not seen, and the history that it replaced is retained.
    for cluster in clusters {
        prune_cluster(store, cluster, whose, forget, dry_run, &mut pruned)?;
    }
    if !dry_run {
        store.remove_unfinished(ROOT)?;
    }
    Ok(pruned)
}

/// Returns the store's time, because the local clock may be wrong. A directory has no clock, so its
/// newest backup bounds the time. Inactive nodes keep their backups anyway.
fn trusted_now(store: &dyn Store, manifests: &[StoredObject], forget: bool) -> Timestamp {
    if let Some((theirs, _)) = store.clock() {
        return theirs;
    }
    let manifests = manifests
        .iter()
        .filter(|own| own.name.parse::<OffsiteObjectKey>().is_ok());
    let written = manifests.filter_map(|own| own.written_at).collect();
    let latest = latest_trusted_time(written).and_then(|at| at.checked_add(ACTIVE_WINDOW).ok());
    let latest = latest.filter(|_| !forget);
    Timestamp::now().min(latest.unwrap_or(Timestamp::MAX))
}

fn prune_cluster(
    store: &dyn Store,
    cluster: u64,
    whose: &OffsiteFilter<'_>,
    forget: bool,
    dry_run: bool,
    pruned: &mut OffsitePruneReport,
) -> Result<(), StoreError> {
    let manifests = list_manifests(store, Some(cluster), None)?;
    let mut packs = Vec::new();
    for class in RetentionClass::ALL {
        packs.extend(store.list(&format!("{ROOT}/{}/data/{cluster:016x}", class.letter()))?);
    }
    let now = trusted_now(store, &manifests, forget);
    let (failures, unread) = mpsc::channel();
    let on_failure =
        |key: &OffsiteObjectKey, error| drop(failures.send((key.lineage.clone(), error)));
    let catalog = build_catalog(
        store,
        OffsiteListing::new(&manifests, now).copies,
        None,
        &on_failure,
    )?;
    // A clone can share a lineage with the selected node history, and must keep its backups.
    let lineages = |is_wanted: bool| -> BTreeSet<_> {
        let nodes = catalog.nodes().map(|(_, node)| node);
        let nodes =
            nodes.filter(|node| whose.lineage.is_none_or(|id| node.has_lineage(id)) == is_wanted);
        nodes
            .flat_map(|node| node.backups().map(|backup| &backup.key.lineage))
            .collect()
    };
    let wanted = &lineages(true) - &lineages(false);
    let is_selected = |key: &OffsiteObjectKey| {
        whose.matches(&key.lineage)
            && whose
                .lineage
                .is_none_or(|id| id == key.lineage.id || wanted.contains(&key.lineage))
    };
    let written = manifests
        .iter()
        .filter_map(|own| Some((own.name.clone(), own.written_at?)));
    let written: HashMap<_, _> = written.collect();
    let mut sizes = HashMap::new();
    let mut keys = Vec::new();
    let mut beside: BTreeMap<OffsiteObjectKey, Vec<String>> = BTreeMap::new();
    for found in manifests.into_iter().chain(packs) {
        if let Some(key) = SidecarObjectKind::parse_any_subject(&found.name).filter(is_selected) {
            beside.entry(key).or_default().push(found.name);
        } else if let Some(key) = found.name.parse().ok().filter(is_selected) {
            sizes.insert(found.name, found.bytes);
            keys.push(key);
        }
    }
    let marked = beside.values().flatten();
    let marked = marked.filter_map(|name| SidecarObjectKind::Corrupt.parse_subject(name));
    let marked: BTreeSet<_> = marked.map(|key| key.relative_name()).collect();
    let needed = |manifest: &OffsiteObjectKey| {
        // Genuine references precede their manifest. Later ones may be forged to get data pruned.
        let at = |name: &str| written.get(name).copied();
        let name = manifest.to_string();
        let (own, beside) = (at(&name)?, at(&SidecarObjectKind::References.name(&name))?);
        if beside.duration_since(own) > MAX_REFERENCES_DELAY {
            return None;
        }
        let needs = match load_pack_references(store, manifest) {
            Err(error @ StoreError::Failed { .. }) => {
                on_failure(manifest, error);
                None
            }
            read => read.ok()?,
        }?;
        let packs = needs.packs_for(&manifest.relative_name())?;
        let has_lost = packs.iter().any(|pack| {
            let found = sizes.get(&format!("{ROOT}/{}", pack.key));
            found != Some(&pack.bytes) || marked.contains(&pack.key)
        });
        let is_damaged = marked.contains(&manifest.relative_name())
            || needs.is_manifest_corrupt(&manifest.relative_name(), *sizes.get(&name)?);
        Some(RequiredPacks {
            packs: packs.into_iter().map(|pack| pack.key.clone()).collect(),
            is_broken: has_lost || is_damaged,
        })
    };
    let mut expired = if forget {
        keys.iter().filter(|key| is_past_grace(key, now)).collect()
    } else {
        catalog.prunable_objects(&keys, &needed, now)
    };
    // The last backup of these lineages may be broken, so that an expired one must be retained.
    for (lineage, error) in unread.try_iter().collect::<HashMap<_, _>>() {
        expired.retain(|key| key.lineage != lineage);
        let skipped = keys
            .iter()
            .filter(|key| key.lineage == lineage && is_past_grace(key, now));
        if let skipped @ 1.. = skipped.count() {
            pruned.add_refusal(skipped as u64, error);
        }
    }
    // Delete manifests first, so that none is left without its packs. Objects that a policy still
    // protects come last.
    expired.sort_by_key(|key| (!key.is_manifest(), key.expires));
    let mut protected: HashMap<&UploadLineage, Timestamp> = HashMap::new();
    let (removed_before, refused_before) = (pruned.removed, pruned.refused);
    let mut failures = 0;
    pruned.kept += keys.len() as u64;
    for key in expired {
        let holds = protected.get(&key.lineage);
        if !key.is_manifest() && holds.is_some_and(|manifest| key.expires >= *manifest) {
            continue;
        }
        let name = key.to_string();
        let removed = if dry_run { Ok(()) } else { store.remove(&name) };
        match removed {
            Err(error) => {
                if !matches!(error, StoreError::Refused { .. }) {
                    failures += 1;
                    if failures >= MAX_CONSECUTIVE_FAILURES {
                        return Err(error);
                    }
                }
                pruned.add_refusal(1, error);
                let refused = pruned.refused - refused_before;
                if pruned.removed == removed_before && refused >= MAX_REFUSALS {
                    return Ok(());
                }
                if key.is_manifest() {
                    // The keys are sorted, so this manifest needs the oldest packs.
                    protected.entry(&key.lineage).or_insert(key.expires);
                }
                continue;
            }
            Ok(()) => failures = 0,
        }
        pruned.keeps_versions |= !dry_run && store.last_version().is_some();
        pruned.kept -= 1;
        pruned.removed += 1;
        pruned.removed_bytes += sizes.remove(&name).unwrap_or_default();
    }
    let orphans = beside
        .into_iter()
        .filter(|(key, _)| is_past_grace(key, now) && !sizes.contains_key(&key.to_string()));
    for name in orphans.flat_map(|(_, names)| names) {
        if !dry_run {
            match store.remove(&name) {
                // The next run tries again.
                Ok(()) | Err(StoreError::Refused { .. }) => failures = 0,
                Err(error) => {
                    failures += 1;
                    if failures >= MAX_CONSECUTIVE_FAILURES {
                        return Err(error);
                    }
                }
            }
        }
    }
    let selected: BTreeSet<_> = keys.iter().map(|key| key.lineage.id).collect();
    let is_filtered = whose.node.is_some() || whose.lineage.is_some();
    prune_changes(
        store,
        (cluster, &catalog),
        is_filtered.then_some(&selected),
        (forget, dry_run),
        now,
        pruned,
    )
}

/// Deletes expired changes: all, or those of some lineages.
fn prune_changes(
    store: &dyn Store,
    (cluster, catalog): (u64, &Catalog),
    lineages: Option<&BTreeSet<UploadLineageId>>,
    (forget, dry_run): (bool, bool),
    now: Timestamp,
    pruned: &mut OffsitePruneReport,
) -> Result<(), StoreError> {
    let mut parts = list_parts(store, cluster, &BundleKind::ALL, Timestamp::MIN)?;
    let bundles: Vec<_> = parts.iter().map(|((bundle, _), _)| *bundle).collect();
    let prunable = prunable_bundles(catalog, &bundles, forget, now);
    parts.retain(|((bundle, _), _)| lineages.is_none_or(|ids| ids.contains(&bundle.chain.lineage)));
    pruned.kept += parts.len() as u64;
    parts.retain(|((bundle, _), _)| prunable.contains(bundle));
    // Objects that a policy still protects come last.
    parts.sort_by_key(|(_, object)| object.written_at);
    let mut failures = 0;
    for (_, object) in parts {
        if let Some(Err(error)) = (!dry_run).then(|| store.remove(&object.name)) {
            pruned.add_refusal(1, error);
            failures += 1;
            if failures >= MAX_CONSECUTIVE_FAILURES {
                break;
            }
            continue;
        }
        failures = 0;
        pruned.keeps_versions |= !dry_run && store.last_version().is_some();
        pruned.kept -= 1;
        pruned.removed += 1;
        pruned.removed_bytes += object.bytes;
    }
    Ok(())
}
