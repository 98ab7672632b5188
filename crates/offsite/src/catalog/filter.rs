//! Filters off-site backups by node and cluster, without listing a whole destination, which may
//! hold the backups of a thousand nodes.

use crate::format::{BundleKind, ROOT, RetentionClass, UploadLineage, UploadLineageId};
use crate::store::{Store, StoreError, StoredObject};
use std::collections::BTreeSet;

/// Selects backups by node and cluster. The default matches all.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OffsiteFilter<'w> {
    pub node: Option<&'w str>,
    pub cluster: Option<u64>,
    /// Selects a whole node history, so only the catalog can apply it.
    pub lineage: Option<UploadLineageId>,
}

impl OffsiteFilter<'_> {
    #[must_use]
    pub fn matches(&self, lineage: &UploadLineage) -> bool {
        self.node.is_none_or(|node| node == lineage.node)
            && self
                .cluster
                .is_none_or(|cluster| cluster == lineage.cluster)
    }
}

/// Lists the manifests and their companions: all, those of a cluster, or those of one of its nodes.
pub(crate) fn list_manifests(
    store: &dyn Store,
    cluster: Option<u64>,
    node: Option<&str>,
) -> Result<Vec<StoredObject>, StoreError> {
    let mut objects = Vec::new();
    let below = cluster.map(|id| format!("/{id:016x}")).unwrap_or_default();
    for class in RetentionClass::ALL {
        let dir = format!("{ROOT}/{}/manifest{below}", class.letter());
        if cluster.and(node).is_none() {
            objects.extend(store.list(&dir)?);
            continue;
        }
        for dir in store.list_dirs(&dir)? {
            if parse_node_name(&dir) == node {
                objects.extend(store.list(&dir)?);
            }
        }
    }
    Ok(objects)
}

fn parse_node_name(dir: &str) -> Option<&str> {
    let (_, name) = dir.rsplit_once('/')?;
    Some(name.rsplit_once('-')?.0)
}

/// Returns the IDs of the clusters that have objects in a store.
pub fn list_clusters(store: &dyn Store) -> Result<BTreeSet<u64>, StoreError> {
    let mut clusters = BTreeSet::new();
    let of_backups = RetentionClass::ALL.into_iter().flat_map(|class| {
        ["manifest", "data"].map(|kind| format!("{ROOT}/{}/{kind}", class.letter()))
    });
    for parent in of_backups.chain(BundleKind::ALL.map(BundleKind::dir)) {
        let dirs = store.list_dirs(&parent)?;
        let ids = dirs.iter().filter_map(|dir| dir.rsplit_once('/'));
        clusters.extend(ids.filter_map(|(_, id)| u64::from_str_radix(id, 16).ok()));
    }
    Ok(clusters)
}

/// Returns the IDs of the clusters that have a backup from one of `nodes`.
pub fn list_clusters_with_nodes(
    store: &dyn Store,
    nodes: &BTreeSet<String>,
) -> Result<BTreeSet<u64>, StoreError> {
    let mut clusters = BTreeSet::new();
    for class in RetentionClass::ALL {
        for cluster in store.list_dirs(&format!("{ROOT}/{}/manifest", class.letter()))? {
            let of_nodes = store.list_dirs(&cluster)?;
            let mut of_nodes = of_nodes.iter().filter_map(|dir| parse_node_name(dir));
            let id = cluster.rsplit_once('/').map(|(_, id)| id);
            let id = id.and_then(|id| u64::from_str_radix(id, 16).ok());
            clusters.extend(id.filter(|_| of_nodes.any(|node| nodes.contains(node))));
        }
    }
    Ok(clusters)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{StoreSettings, StoreUrl};

    #[test]
    fn node_filter_lists_only_its_directories() {
        let dir = tempfile::tempdir().unwrap();
        let url = format!("file://{}", dir.path().display());
        let store = url.parse::<StoreUrl>().unwrap();
        let store = store.open(&StoreSettings::default()).unwrap();
        for prefix in [
            "h/manifest/0000000000000001/a-1-0000000000000001",
            "h/manifest/0000000000000002/a-1-0000000000000001",
            "h/manifest/0000000000000002/a-0000000000000001",
            "m/data/0000000000000003/b-0000000000000001",
        ] {
            let name = format!("{ROOT}/{prefix}/20270102T150405Z/x.age");
            store.put(&name, "x".into()).unwrap();
        }
        let count = |cluster, node| list_manifests(&*store, cluster, node).unwrap().len();
        assert_eq!(count(Some(2), Some("a")), 1);
        assert_eq!(count(Some(1), Some("a")), 0);
        assert_eq!((count(Some(2), None), count(None, None)), (2, 3));
        assert_eq!(list_clusters(&*store).unwrap(), BTreeSet::from([1, 2, 3]));
        let of_nodes =
            |name: &str| list_clusters_with_nodes(&*store, &BTreeSet::from([name.into()]));
        assert_eq!(of_nodes("a-1").unwrap(), BTreeSet::from([1, 2]));
        assert_eq!(of_nodes("b").unwrap(), BTreeSet::new());
    }
}
