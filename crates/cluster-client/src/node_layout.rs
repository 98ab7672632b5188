//! Which files of a node its pods see, and whether they can read those of other users.
//!
//! The API server shows which layout it is. A pod that looks for it would need the same rights, and could not start on the nodes that
//! matter.

use crate::names::REPOSITORY;
use kube::ResourceExt;
use kube::core::PartialObjectMeta;
pub use platform::NodeLayout;
use platform::{Mount, Owner};

/// Label of a node whose layout differs from the layout of the cluster.
pub const LABEL: &str = "lifeboat.etcd.io/node-layout";

/// The layout from a node's label, if it has a valid one.
pub fn from_label<K>(node: &PartialObjectMeta<K>) -> Option<NodeLayout>
where
    PartialObjectMeta<K>: ResourceExt,
{
    let name = node.labels().get(LABEL)?;
    NodeLayout::parse(name).ok()
}

/// What pods can read of their nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Access {
    pub layout: NodeLayout,
    /// Whether the nodes have a label with this layout.
    pub is_labelled: bool,
    /// Whether files of etcd belong to another user, so that root needs a capability to read them.
    pub reads_all: bool,
}

impl Access {
    /// `etcd_has_a_user` says whether etcd's files are not root's, where the layout leaves that open.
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

    /// The directories and files of the node that a pod mounts read-only.
    pub fn mounts(self) -> impl Iterator<Item = &'static Mount> {
        self.layout.mounts().iter()
    }
}

/// Why a directory of the node cannot be mounted into pods.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidDirectory(String);

/// Checks a directory of the node that pods mount in addition, as people write it in flags.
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
        return refused("the path is reserved");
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
