//! Identifies the disk behind a PersistentVolume.
//!
//! Two volumes on the same disk would let two pods write to one filesystem and corrupt it.

use super::json_fields::{array_items, str_at};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The fields that identify a disk, by volume type.
const DISK_ID_FIELDS: [(&str, &[&str]); 17] = [
    ("csi", &["driver", "volumeHandle"]),
    ("nfs", &["server", "path"]),
    ("hostPath", &["path"]),
    ("local", &["path"]),
    ("awsElasticBlockStore", &["volumeID"]),
    ("gcePersistentDisk", &["pdName"]),
    ("azureDisk", &["diskURI"]),
    ("azureFile", &["secretNamespace", "secretName", "shareName"]),
    ("cinder", &["volumeID"]),
    ("vsphereVolume", &["volumePath"]),
    ("portworxVolume", &["volumeID"]),
    ("iscsi", &["targetPortal", "iqn", "lun"]),
    ("fc", &["targetWWNs", "lun", "wwids"]),
    ("rbd", &["monitors", "pool", "image"]),
    ("cephfs", &["monitors", "path"]),
    ("glusterfs", &["endpoints", "path"]),
    ("flexVolume", &["driver", "options"]),
];
/// CSI drivers and the in-tree volume types they replace. Both use the same disk names, apart from
/// a path prefix.
const MIGRATED_CSI_DRIVERS: [(&str, &str); 4] = [
    ("ebs.csi.aws.com", "awsElasticBlockStore"),
    ("pd.csi.storage.gke.io", "gcePersistentDisk"),
    ("disk.csi.azure.com", "azureDisk"),
    ("cinder.csi.openstack.org", "cinder"),
];

/// Returns the volume type and the values that identify the disk, if known.
fn disk_identity(volume: &Value) -> Option<(&str, Vec<String>)> {
    let spec = volume.get("spec")?;
    let (kind, fields) = DISK_ID_FIELDS
        .iter()
        .find(|(kind, _)| spec.get(kind).is_some())?;
    let source = spec.get(kind)?;
    let values = fields.iter().map(|field| match source.get(field) {
        Some(Value::String(value)) => value.trim_end_matches('/').to_string(),
        Some(other) => other.to_string(),
        None => String::new(),
    });
    let mut values: Vec<_> = values.collect();
    let mut kind = match *kind {
        // Both types are directories on a node.
        "local" => "hostPath",
        kind => kind,
    };
    if let Some((_, old)) = MIGRATED_CSI_DRIVERS
        .iter()
        .find(|(driver, _)| kind == "csi" && values.first().is_some_and(|value| value == driver))
    {
        kind = old;
        values.remove(0);
    }
    if MIGRATED_CSI_DRIVERS.iter().any(|(_, old)| kind == *old) {
        for value in &mut values {
            *value = value.rsplit('/').next().unwrap_or_default().to_lowercase();
        }
    }
    values
        .iter()
        .any(|value| !value.is_empty())
        .then_some((kind, values))
}

/// Returns the nodes, zones and other values in a volume's node affinity.
fn affinity_values(volume: &Value) -> BTreeSet<&str> {
    array_items(volume, "/spec/nodeAffinity/required/nodeSelectorTerms")
        .flat_map(|term| array_items(term, "/matchExpressions"))
        .flat_map(|expression| array_items(expression, "/values"))
        .filter_map(Value::as_str)
        .collect()
}

/// Returns whether two volumes share a disk. The same path on different nodes does not count.
pub(super) fn is_same_disk(volume: &Value, other: &Value) -> bool {
    let Some(disk) = disk_identity(volume) else {
        return false;
    };
    let (nodes, other_nodes) = (affinity_values(volume), affinity_values(other));
    let is_node_local = disk.0 == "hostPath";
    let may_share_node =
        nodes.is_empty() || other_nodes.is_empty() || !nodes.is_disjoint(&other_nodes);
    disk_identity(other) == Some(disk) && (!is_node_local || may_share_node)
}

/// Returns the name of another live volume that uses this volume's disk.
///
/// Volumes that already shared it at the restore point are ignored: they do so on purpose, as with
/// an NFS export.
pub(super) fn find_conflicting_volume<'v>(
    volume: &Value,
    mut live: impl Iterator<Item = &'v Value>,
    past: &BTreeMap<&str, &Value>,
) -> Option<&'v str> {
    let own = str_at(volume, "/metadata/name");
    let conflict = live.find(|other| {
        let name = str_at(other, "/metadata/name");
        name != own
            && is_same_disk(volume, other)
            && !past
                .get(name)
                .is_some_and(|other| is_same_disk(volume, other))
    });
    conflict.map(|other| str_at(other, "/metadata/name"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn on(node: &str, source: Value) -> Value {
        let mut volume = json!({"spec": source});
        if !node.is_empty() {
            let expression =
                json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
            volume["spec"]["nodeAffinity"] =
                json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [expression]}]}});
        }
        volume
    }

    #[test]
    fn recognizes_same_disk_across_volume_types() {
        let csi = |driver: &str, handle: &str| {
            on(
                "",
                json!({"csi": {"driver": driver, "volumeHandle": handle, "fsType": "ext4"}}),
            )
        };
        let old = |kind: &str, field: &str, name: &str| on("", json!({kind: {field: name}}));
        let nfs = |path: &str| on("", json!({"nfs": {"server": "files", "path": path}}));
        let path = |node: &str, kind: &str| on(node, json!({kind: {"path": "/disks/a"}}));
        for (expression, other) in [
            (csi("a", "1"), csi("a", "1")),
            (nfs("/a"), nfs("/a/")),
            (path("n1", "local"), path("n1", "hostPath")),
            (path("n1", "local"), path("", "hostPath")),
            (
                old("awsElasticBlockStore", "volumeID", "aws://z/vol-1"),
                csi("ebs.csi.aws.com", "vol-1"),
            ),
            (
                old("gcePersistentDisk", "pdName", "d"),
                csi("pd.csi.storage.gke.io", "projects/p/zones/z/disks/d"),
            ),
        ] {
            assert!(is_same_disk(&expression, &other), "{expression} {other}");
        }
        for (expression, other) in [
            (csi("a", "1"), csi("a", "2")),
            (csi("a", "1"), csi("b", "1")),
            (nfs("/a"), nfs("/b")),
            (path("n1", "local"), path("n2", "local")),
            (json!({"spec": {}}), json!({"spec": {}})),
        ] {
            assert!(!is_same_disk(&expression, &other), "{expression} {other}");
        }
    }
}
