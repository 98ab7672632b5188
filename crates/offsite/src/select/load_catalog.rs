//! Reads the listing and the labels that a [`Catalog`] is built from.

use crate::catalog::Catalog;
use crate::catalog::backups::{OffsiteBackup, OffsiteListing};
use crate::catalog::filter::{OffsiteFilter, list_clusters_with_nodes, list_manifests};
use crate::catalog::restorability::load_pack_references;
use crate::catalog::segment::{Provenance, group_by_lineage, split_lineage};
use crate::download::backup::load_manifest;
use crate::encryption::AgeIdentities;
use crate::format::{LineageLabel, OffsiteObjectKey, ROOT};
use crate::select::notice::SelectionNotice;
use crate::store::{Store, StoreError};
use jiff::Timestamp;
use policy::metadata::BackupMetadata;
use std::collections::BTreeSet;
use std::panic::resume_unwind;

/// Each lineage takes one small request, and a destination can have thousands.
const MAX_CONCURRENT_READS: usize = 8;

/// Receives each manifest whose label could not be read, although a retry may succeed.
type FailureSink<'s> = dyn Fn(&OffsiteObjectKey, StoreError) + Sync + 's;

pub struct LoadedCatalog {
    pub catalog: Catalog,
    /// Manifests that are absent although their pack references exist.
    pub missing: Vec<OffsiteBackup>,
    /// Why clusters other than the requested one could not be listed.
    pub incomplete: Option<StoreError>,
}

impl LoadedCatalog {
    /// Warns if a backup after `last` lacks its manifest. A node announces each manifest just before
    /// uploading it; otherwise, deleting the newest one would leave no trace.
    pub fn missing_after(&self, last: &OffsiteBackup) -> Option<SelectionNotice<'_>> {
        let own = &last.key.lineage;
        let related = self
            .missing
            .iter()
            .filter(|other| other.key.lineage.cluster == own.cluster || other.node() == own.node);
        let newest = related.max_by_key(|other| &other.key.kind)?;
        let is_newer = newest.backup > last.backup && newest.revision != last.revision;
        is_newer.then_some(SelectionNotice::MissingManifest(newest))
    }
}

/// Loads the clusters that `filter` matches, and those that have nodes with the same names, because
/// a restore can change the cluster ID.
pub fn load_catalog(
    store: &dyn Store,
    filter: &OffsiteFilter<'_>,
    identities: Option<&AgeIdentities>,
) -> Result<LoadedCatalog, StoreError> {
    let clusters = match (filter.cluster, filter.node) {
        (None, Some(node)) => list_clusters_with_nodes(store, &[node.into()].into())?,
        (cluster, _) => cluster.into_iter().collect(),
    };
    let list = |ids: &BTreeSet<u64>| -> Result<_, StoreError> {
        let each = ids.iter().map(|id| list_manifests(store, Some(*id), None));
        Ok(each.collect::<Result<Vec<_>, _>>()?.concat())
    };
    let (mut objects, mut incomplete) = (list(&clusters)?, None);
    if filter.cluster.is_none() && filter.node.is_none() {
        objects = list_manifests(store, None, None)?;
    } else {
        let keys = objects.iter().filter_map(|object| object.name.parse().ok());
        let nodes = keys.map(|key: OffsiteObjectKey| key.lineage.node).collect();
        match list_clusters_with_nodes(store, &nodes).and_then(|all| list(&(&all - &clusters))) {
            Ok(related) => objects.extend(related),
            Err(error) => incomplete = Some(error),
        }
    }
    let listing = OffsiteListing::new(&objects, Timestamp::now());
    Ok(LoadedCatalog {
        catalog: build_catalog(store, listing.copies, identities, &|_, _| ())?,
        missing: listing.missing,
        incomplete,
    })
}

/// Reads the labels of listed backups.
pub(crate) fn build_catalog(
    store: &dyn Store,
    backups: Vec<OffsiteBackup>,
    identities: Option<&AgeIdentities>,
    on_failure: &FailureSink<'_>,
) -> Result<Catalog, StoreError> {
    let lineages = group_by_lineage(backups);
    let read = |backup: &OffsiteBackup| read_provenance(store, &backup.key, identities, on_failure);
    let split = |lineage: &Vec<OffsiteBackup>| split_lineage(lineage.clone(), read);
    std::thread::scope(|scope| {
        let chunks = lineages.chunks(lineages.len() / MAX_CONCURRENT_READS + 1);
        let readers = chunks.map(|chunk| scope.spawn(|| chunk.iter().map(&split).collect()));
        let mut segments = Vec::new();
        for reader in readers.collect::<Vec<_>>() {
            let read: Result<Vec<_>, _> = reader.join().unwrap_or_else(|why| resume_unwind(why));
            segments.extend(read?.into_iter().flatten());
        }
        Ok(Catalog::new(segments))
    })
}

/// Fails only if the whole store is unreachable. What cannot be read remains unknown.
fn read_provenance(
    store: &dyn Store,
    key: &OffsiteObjectKey,
    identities: Option<&AgeIdentities>,
    on_failure: &FailureSink<'_>,
) -> Result<Provenance, StoreError> {
    let references = match load_pack_references(store, key) {
        Err(error @ StoreError::Failed { .. }) => {
            store.list_dirs(ROOT)?;
            on_failure(key, error);
            None
        }
        read => read.ok().flatten(),
    };
    let fields = references.map(|own| (own.label, own.member, own.cluster));
    let (label, member, cluster) = fields.unwrap_or_default();
    let label = label.or_else(|| {
        if key.encrypted && identities.is_none() {
            return None;
        }
        let head = load_manifest(store, key, identities, None).ok()?.head;
        let record = BackupMetadata::from_json(head.record.as_bytes()).ok()?;
        head.label.or(Some(LineageLabel::from_metadata(&record)))
    });
    let unlabeled = Provenance {
        member,
        cluster,
        label: None,
    };
    Ok(label.map_or(unlabeled, Provenance::from))
}
