//! Filters off-site backups by node and cluster, without listing a whole destination, which may
//! hold the backups of a thousand nodes.

use crate::format::{ROOT, RetentionClass, UploadLineage, UploadLineageId};
use crate::store::{Store, StoreError};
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

    /// Returns directories that contain all matching manifests, and possibly others.
    pub fn manifest_dirs(&self, store: &dyn Store) -> Result<Vec<String>, StoreError> {
        let mut dirs = Vec::new();
        for class in RetentionClass::ALL {
            let root = format!("{ROOT}/{}/manifest", class.letter());
            let of_clusters = match (self.cluster, self.node) {
                (Some(cluster), _) => vec![format!("{root}/{cluster:016x}")],
                (None, Some(_)) => store.list_dirs(&root)?,
                (None, None) => vec![root],
            };
            let Some(node) = self.node else {
                dirs.extend(of_clusters);
                continue;
            };
            for cluster in of_clusters {
                let of_nodes = store.list_dirs(&cluster)?.into_iter();
                dirs.extend(of_nodes.filter(|dir| parse_node_name(dir) == Some(node)));
            }
        }
        Ok(dirs)
    }
}

fn parse_node_name(dir: &str) -> Option<&str> {
    let (_, name) = dir.rsplit_once('/')?;
    Some(name.rsplit_once('-')?.0)
}

/// Returns the IDs of the clusters that have objects in a store.
pub fn list_clusters(store: &dyn Store) -> Result<BTreeSet<u64>, StoreError> {
    let mut clusters = BTreeSet::new();
    for class in RetentionClass::ALL {
        for kind in ["manifest", "data"] {
            let dirs = store.list_dirs(&format!("{ROOT}/{}/{kind}", class.letter()))?;
            let ids = dirs.iter().filter_map(|dir| dir.rsplit_once('/'));
            clusters.extend(ids.filter_map(|(_, id)| u64::from_str_radix(id, 16).ok()));
        }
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
        let dirs = |node, cluster| {
            let whose = OffsiteFilter {
                node,
                cluster,
                lineage: None,
            };
            whose.manifest_dirs(&*store).unwrap()
        };
        assert_eq!(dirs(Some("a-1"), None).len(), 2);
        let expected = "lifeboat1/h/manifest/0000000000000002/a-0000000000000001";
        assert_eq!(dirs(Some("a"), None), [expected]);
        assert_eq!(dirs(Some("a"), Some(1)), [""; 0]);
        assert_eq!(dirs(None, None).len(), RetentionClass::ALL.len());
        assert_eq!(list_clusters(&*store).unwrap(), BTreeSet::from([1, 2, 3]));
        let of_nodes =
            |name: &str| list_clusters_with_nodes(&*store, &BTreeSet::from([name.into()]));
        assert_eq!(of_nodes("a-1").unwrap(), BTreeSet::from([1, 2]));
        assert_eq!(of_nodes("b").unwrap(), BTreeSet::new());
    }
}
