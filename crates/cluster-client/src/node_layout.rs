//! Determines which host paths a pod mounts, and whether it needs to read other users' files.
//!
//! The layout is derived from the API server. A probe pod would need the same privileges, and could
//! not start on the nodes that matter.

use crate::names::REPOSITORY;
use kube::ResourceExt;
use kube::core::PartialObjectMeta;
pub use platform::NodeLayout;
use platform::{Mount, Owner};

/// Node label that overrides the cluster's layout.
pub const LABEL: &str = "lifeboat.etcd.io/node-layout";

/// Returns the layout in a node's label, if it is valid.
pub fn from_label<K>(node: &PartialObjectMeta<K>) -> Option<NodeLayout>
where
    PartialObjectMeta<K>: ResourceExt,
{
    let name = node.labels().get(LABEL)?;
    NodeLayout::parse(name).ok()
}

/// The host files that a pod can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Access {
    pub layout: NodeLayout,
    /// Whether the layout comes from a node label.
    pub is_labelled: bool,
    /// Whether etcd's files belong to a non-root user, so that root needs a capability to read
    /// them.
    pub reads_all: bool,
}

impl Access {
    /// Creates the access for a layout. `etcd_has_a_user` says whether etcd's files belong to a
    /// non-root user, and only applies if the layout does not determine that.
    pub fn new(layout: NodeLayout, is_labelled: bool, etcd_has_a_user: bool) -> Self {
        Access {
            layout,
            is_labelled,
            reads_all: match layout.owner() {
                Owner::Root => false,
                Owner::Other => true,
                Owner::ByConfiguration => etcd_has_a_user,
            },
        }
    }

    /// Returns the host paths to mount read-only.
    pub fn mounts(self) -> impl Iterator<Item = &'static Mount> {
        self.layout.mounts().iter()
    }
}

/// Why a directory of the node cannot be mounted into pods.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidDirectory(String);

/// Validates an additional host directory given on the command line.
pub fn node_directory(path: &str) -> Result<String, InvalidDirectory> {
    const MAX_BYTES: usize = 200;
    const NOT_FILES: [&str; 3] = ["/proc", "/sys", "/dev"];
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
    if NOT_FILES.iter().chain(&[REPOSITORY]).any(is_in) {
        return refused("the path is reserved for the system or for backups");
    }
    Ok(path.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_below_the_root_can_be_mounted() {
        assert_eq!(node_directory("/etc/audit"), Ok("/etc/audit".into()));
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
            assert!(node_directory(path).is_err(), "{path}");
        }
    }
}
