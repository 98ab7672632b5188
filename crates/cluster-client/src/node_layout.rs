//! Determines which host paths a pod mounts, and whether it needs to read other users' files.
//!
//! The layout is derived from the API server. A probe pod would need the same privileges, and could
//! not start on the nodes that matter.

use crate::names::HOST_BACKUP_DIR;
use kube::ResourceExt;
use kube::core::PartialObjectMeta;
pub use platform::NodeLayout;
use platform::{EtcdFileOwner, HostMount};

/// Node label that overrides the cluster's layout.
pub const NODE_LAYOUT_LABEL: &str = "lifeboat.etcd.io/node-layout";

/// Returns the layout in a node's label, if it is valid.
pub fn layout_from_label<K>(node: &PartialObjectMeta<K>) -> Option<NodeLayout>
where
    PartialObjectMeta<K>: ResourceExt,
{
    let name = node.labels().get(NODE_LAYOUT_LABEL)?;
    NodeLayout::parse(name).ok()
}

/// The host files that a pod can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostAccess {
    pub layout: NodeLayout,
    /// Whether the layout comes from a node label.
    pub is_labelled: bool,
    /// Whether etcd's files belong to a non-root user, so that root needs a capability to read
    /// them.
    pub reads_all: bool,
}

impl HostAccess {
    /// Creates the access for a layout. `etcd_has_a_user` says whether etcd's files belong to a
    /// non-root user, and only applies if the layout does not determine that.
    pub fn new(layout: NodeLayout, is_labelled: bool, etcd_has_a_user: bool) -> Self {
        HostAccess {
            layout,
            is_labelled,
            reads_all: match layout.owner() {
                EtcdFileOwner::Root => false,
                EtcdFileOwner::Other => true,
                EtcdFileOwner::ByConfiguration => etcd_has_a_user,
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
pub struct InvalidDirectory(String);

/// Validates an additional host directory given on the command line.
pub fn parse_node_directory(path: &str) -> Result<String, InvalidDirectory> {
    const MAX_BYTES: usize = 200;
    const PSEUDO_FILESYSTEMS: [&str; 3] = ["/proc", "/sys", "/dev"];
    let refused = |why: &str| Err(InvalidDirectory(format!("cannot mount {path:?}: {why}")));
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    let Some(parts) = path.strip_prefix('/').filter(|_| path.len() <= MAX_BYTES) else {
        return refused("the path must be absolute and at most 200 characters long");
    };
    if !path.chars().all(is_plain) {
        return refused(
            "the path may contain only letters, digits, slashes, dots, dashes and underscores",
        );
    }
    if parts.split('/').any(|part| matches!(part, "" | "." | "..")) {
        return refused("the path must not be \"/\" or contain empty, \".\" or \"..\" components");
    }
    let is_in = |dir: &&str| path == *dir || path.starts_with(&format!("{dir}/"));
    if PSEUDO_FILESYSTEMS
        .iter()
        .chain(&[HOST_BACKUP_DIR])
        .any(is_in)
    {
        return refused("the path must be outside /proc, /sys, /dev and the backup directory");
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
