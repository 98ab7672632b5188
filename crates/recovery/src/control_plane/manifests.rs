//! Moves static pod manifests out of the kubelet's manifest directory and back.

use super::error::NodeError;
use disk::durable_file;
use std::path::{Path, PathBuf};

/// The kubelet's manifest directory, and the directory that holds stopped manifests.
pub(crate) struct StaticPodManifests {
    folder: PathBuf,
    stopped: PathBuf,
}

impl StaticPodManifests {
    /// Both directories must be on the same filesystem.
    pub(crate) fn new(folder: &Path, stopped: &Path) -> Self {
        StaticPodManifests {
            folder: folder.into(),
            stopped: stopped.into(),
        }
    }

    /// Moves a manifest out of the kubelet's directory, which stops its pod.
    pub(crate) fn stop(&self, file: &str) -> Result<(), NodeError> {
        durable_file::create_dir_all(&self.stopped)
            .map_err(NodeError::io("create", &self.stopped))?;
        move_file(&self.folder.join(file), &self.stopped.join(file))
    }

    /// Moves a manifest back, which starts its pod.
    pub(crate) fn start(&self, file: &str) -> Result<(), NodeError> {
        move_file(&self.stopped.join(file), &self.folder.join(file))
    }

    pub(crate) fn is_active(&self, file: &str) -> bool {
        self.folder.join(file).symlink_metadata().is_ok()
    }

    pub(crate) fn replace_stopped(&self, file: &str, text: &str) -> Result<(), NodeError> {
        let path = self.stopped.join(file);
        durable_file::replace(&path, text.as_bytes()).map_err(NodeError::io("write", &path))
    }
}

/// Moves a file unless it was already moved. Fails if both paths exist, or neither does.
fn move_file(from: &Path, to: &Path) -> Result<(), NodeError> {
    let exists = |path: &Path| path.symlink_metadata().is_ok();
    match (exists(from), exists(to)) {
        (true, true) => Err(NodeError::Both {
            one: from.into(),
            other: to.into(),
        }),
        (false, true) => Ok(()),
        (false, false) => Err(NodeError::Gone { path: from.into() }),
        (true, false) => durable_file::move_to(from, to).map_err(NodeError::io("move", from)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moves_are_idempotent_and_never_overwrite() {
        let dir = tempfile::TempDir::new().unwrap();
        let folder = dir.path().join("manifests");
        std::fs::create_dir(&folder).unwrap();
        std::fs::write(folder.join("etcd.yaml"), "one").unwrap();
        let manifests = StaticPodManifests::new(&folder, &dir.path().join("stopped"));
        for _ in 0..2 {
            manifests.stop("etcd.yaml").unwrap();
            assert!(!manifests.is_active("etcd.yaml"));
        }
        // Another manifest has appeared in the meantime.
        std::fs::write(folder.join("etcd.yaml"), "two").unwrap();
        let error = manifests.start("etcd.yaml").unwrap_err().to_string();
        assert!(error.contains("destination already exists"), "{error}");
        std::fs::remove_file(folder.join("etcd.yaml")).unwrap();
        for _ in 0..2 {
            manifests.start("etcd.yaml").unwrap();
        }
        assert_eq!(std::fs::read(folder.join("etcd.yaml")).unwrap(), b"one");
        let error = manifests.stop("other.yaml").unwrap_err().to_string();
        let expected = "not found at either the source or the destination";
        assert!(error.contains(expected), "{error}");
    }
}
