//! Reads the listing and the labels that a [`Catalog`] is built from.

use crate::catalog::Catalog;
use crate::catalog::backups::{OffsiteBackup, OffsiteListing, list_backups_and_missing};
use crate::catalog::filter::{OffsiteFilter, list_clusters_with_nodes};
use crate::catalog::restorability::load_pack_references;
use crate::catalog::segment::{Provenance, group_by_lineage, split_lineage};
use crate::download::backup::load_manifest;
use crate::encryption::AgeIdentities;
use crate::format::{LineageLabel, OffsiteObjectKey, OffsiteObjectKind, ROOT};
use crate::select::notice::SelectionNotice;
use crate::store::{Store, StoreError};
use policy::metadata::BackupMetadata;
use std::collections::BTreeSet;

/// Each lineage takes one small request, and a destination can have thousands.
const MAX_CONCURRENT_READS: usize = 8;

/// Receives each manifest whose label could not be read, although a retry may succeed.
type FailureSink<'s> = dyn Fn(&OffsiteObjectKey, StoreError) + Sync + 's;

pub struct LoadedCatalog {
    pub catalog: Catalog,
    /// Manifests that are absent although their pack references exist.
    pub missing: BTreeSet<OffsiteObjectKey>,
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
            .filter(|key| key.lineage.cluster == own.cluster || key.lineage.node == own.node);
        let key = related.max_by_key(|key| &key.kind)?;
        let OffsiteObjectKind::Manifest { backup, revision } = &key.kind else {
            return None;
        };
        let (node, revision) = (&key.lineage.node, *revision);
        (*backup > last.backup && revision != last.revision).then_some(
            SelectionNotice::MissingManifest {
                node,
                backup,
                revision,
            },
        )
    }
}

/// Loads the clusters that `filter` matches, and those that have nodes with the same names, because
/// a restore can change the cluster ID.
pub fn load_catalog(
    store: &dyn Store,
    filter: &OffsiteFilter<'_>,
    identities: Option<&AgeIdentities>,
) -> Result<LoadedCatalog, StoreError> {
    let mut listing = OffsiteListing::default();
    let add = |listing: &mut OffsiteListing, cluster| {
        let filter = OffsiteFilter {
            cluster,
            ..OffsiteFilter::default()
        };
        let more = list_backups_and_missing(store, &filter)?;
        listing.copies.extend(more.copies);
        listing.missing.extend(more.missing);
        Ok(())
    };
    let clusters = match (filter.cluster, filter.node) {
        (Some(cluster), _) => Some(BTreeSet::from([cluster])),
        (None, Some(node)) => Some(list_clusters_with_nodes(store, &[node.into()].into())?),
        (None, None) => None,
    };
    let mut incomplete = None;
    if let Some(clusters) = clusters {
        clusters
            .iter()
            .try_for_each(|id| add(&mut listing, Some(*id)))?;
        let nodes = listing.copies.iter().map(|copy| copy.node().into());
        let related = list_clusters_with_nodes(store, &nodes.collect()).and_then(|related| {
            related
                .difference(&clusters)
                .try_for_each(|id| add(&mut listing, Some(*id)))
        });
        incomplete = related.err();
    } else {
        add(&mut listing, None)?;
    }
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
    let split = |chunk: &[Vec<OffsiteBackup>]| -> Result<Vec<_>, StoreError> {
        chunk
            .iter()
            .map(|lineage| split_lineage(lineage.clone(), read))
            .collect()
    };
    std::thread::scope(|scope| {
        let chunks = lineages.chunks(lineages.len() / MAX_CONCURRENT_READS + 1);
        let readers: Vec<_> = chunks.map(|chunk| scope.spawn(|| split(chunk))).collect();
        let mut segments = Vec::new();
        for reader in readers {
            let read = reader
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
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
    let from_manifest = || {
        if key.encrypted && identities.is_none() {
            return None;
        }
        let head = load_manifest(store, key, identities, None).ok()?.head;
        let record = BackupMetadata::from_json(head.record.as_bytes()).ok();
        head.label
            .or(record.as_ref().map(LineageLabel::from_metadata))
    };
    let unlabeled = Provenance {
        member,
        cluster,
        label: None,
    };
    Ok(label
        .or_else(from_manifest)
        .map_or(unlabeled, Provenance::from))
}
