//! Determines which host paths a pod mounts, and whether it needs to read other users' files.
//!
//! The layout is derived from the API server. A probe pod would need the same privileges, and could
//! not start on the nodes that matter.

use crate::object_names::HOST_BACKUP_DIR;
use kube::ResourceExt;
use kube::core::PartialObjectMeta;
pub use platform::NodeFileLayout;
use platform::{EtcdFileOwner, HostMount};

/// Node label that overrides the cluster's layout.
pub const NODE_LAYOUT_LABEL: &str = "lifeboat.etcd.io/node-layout";

/// Returns the layout in a node's label, if it is valid.
pub fn layout_from_label<K>(node: &PartialObjectMeta<K>) -> Option<NodeFileLayout>
where
    PartialObjectMeta<K>: ResourceExt,
{
    let name = node.labels().get(NODE_LAYOUT_LABEL)?;
    NodeFileLayout::parse(name).ok()
}

/// The host files that a pod can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PodHostAccess {
    pub layout: NodeFileLayout,
    /// Whether the layout comes from a node label.
    pub is_labelled: bool,
    /// Whether etcd's files belong to a non-root user, so that root needs a capability to read
    /// them.
    pub needs_read_capability: bool,
}

impl PodHostAccess {
    /// Creates the access for a layout. `has_etcd_user` says whether etcd's files belong to a
    /// non-root user, and only applies if the layout does not determine that.
    pub fn new(layout: NodeFileLayout, is_labelled: bool, has_etcd_user: bool) -> Self {
        PodHostAccess {
            layout,
            is_labelled,
            needs_read_capability: match layout.owner() {
                EtcdFileOwner::Root => false,
                EtcdFileOwner::EtcdUser => true,
                EtcdFileOwner::Configurable => has_etcd_user,
            },
        }
    }

    /// Returns the host paths to mount read-only.
    pub fn mounts(self) -> impl Iterator<Item = &'static HostMount> {
        self.layout.mounts().iter()
    }
}

/// Why a directory of the node cannot be mounted into pods.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidHostPath(String);

/// Validates an additional host directory given on the command line.
pub fn parse_node_directory(path: &str) -> Result<String, InvalidHostPath> {
    const MAX_BYTES: usize = 200;
    const PSEUDO_FILESYSTEMS: [&str; 3] = ["/proc", "/sys", "/dev"];
    let invalid = |reason: &str| Err(InvalidHostPath(format!("cannot mount {path:?}: {reason}")));
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    let Some(parts) = path.strip_prefix('/').filter(|_| path.len() <= MAX_BYTES) else {
        return invalid("the path must be absolute and at most 200 characters long");
    };
    if !path.chars().all(is_plain) {
        return invalid(
            "the path may contain only letters, digits, slashes, dots, dashes and underscores",
        );
    }
    if parts.split('/').any(|part| matches!(part, "" | "." | "..")) {
        return invalid("the path must not be \"/\" or contain empty, \".\" or \"..\" components");
    }
    let is_in = |dir: &&str| path == *dir || path.starts_with(&format!("{dir}/"));
    if PSEUDO_FILESYSTEMS
        .iter()
        .chain(&[HOST_BACKUP_DIR])
        .any(is_in)
    {
        return invalid("the path must be outside /proc, /sys, /dev and the backup directory");
    }
    Ok(path.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_node_directories() {
        assert_eq!(parse_node_directory("/etc/audit"), Ok("/etc/audit".into()));
        for path in [
            "/",
            "",
            "etc",
            "/etc/",
            "/etc//a",
            "/etc/../",
            "/a/./b",
            "/proc",
            "/sys/fs",
            "/dev",
            "/var/lib/etcd-auto-backup",
            "/var/lib/etcd-auto-backup/x",
            "/a b",
            "/a\"]",
            &"/a".repeat(101),
        ] {
            assert!(parse_node_directory(path).is_err(), "{path}");
        }
    }
}
