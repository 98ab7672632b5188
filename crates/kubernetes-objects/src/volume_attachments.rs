//! Finds out which volumes are attached to which nodes.

use crate::read_object_fields::attachment_target;
use etcd_file::ReadAt;
use etcd_file::keyspace::{KeyFilter, KeyspaceError, map_newest_values};
use std::collections::BTreeSet;

/// Returns the `VolumeAttachment`s in a database. Reads at most 100,000 objects.
pub fn volume_attachments(database: &dyn ReadAt) -> Result<Vec<VolumeAttachment>, KeyspaceError> {
    let is_wanted = |key: &[u8]| {
        let resource = resource_and_name(key).map(|(resource, _)| resource);
        matches!(resource, Some("volumeattachments" | "minions"))
    };
    let filter = KeyFilter {
        is_wanted: &is_wanted,
        max_key_bytes: 600,
        max_value_bytes: 1 << 20,
    };
    let targets = map_newest_values(database, &filter, attachment_target)?;
    let nodes: BTreeSet<&str> = targets
        .keys()
        .filter_map(|key| resource_and_name(key))
        .filter(|(resource, _)| *resource == "minions")
        .map(|(_, name)| name)
        .collect();
    let attachments = targets.iter().filter_map(|(key, attached)| {
        let (resource, name) = resource_and_name(key)?;
        let (node, volume) = attached.as_ref()?;
        (resource == "volumeattachments").then(|| VolumeAttachment {
            name: name.into(),
            node: node.clone(),
            volume: volume.clone(),
            node_is_known: nodes.contains(node.as_str()),
        })
    });
    Ok(attachments.collect())
}

/// A Kubernetes `VolumeAttachment`, which binds a volume to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeAttachment {
    pub name: String,
    pub node: String,
    /// The `PersistentVolume`, or `None` for an inline volume.
    pub volume: Option<String>,
    /// Whether a `Node` with this name exists.
    pub node_is_known: bool,
}

/// Parses the key of a cluster-scoped object, such as `/registry/minions/node1`.
fn resource_and_name(key: &[u8]) -> Option<(&str, &str)> {
    let key = std::str::from_utf8(key).ok()?.strip_prefix('/')?;
    let mut parts = key.split('/').skip(1);
    let (resource, name) = (parts.next()?, parts.next()?);
    parts.next().is_none().then_some((resource, name))
}
