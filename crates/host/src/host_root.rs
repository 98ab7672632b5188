//! Accesses the files of a node whose root directory may be mounted elsewhere.

use disk::regular_file::{decode_text, read_small};
use platform::NodeFiles;
use std::io;
use std::path::{Path, PathBuf};

/// Manifests and configurations are a few KiB.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The node's root directory, mounted at this path.
pub struct HostRoot<'r>(pub &'r Path);

impl HostRoot<'_> {
    /// Maps a host path to this process's view, without resolving symlinks.
    #[must_use]
    pub fn path(&self, path: &str) -> PathBuf {
        self.0.join(path.trim_start_matches('/'))
    }

    /// Maps a host path and resolves its symlinks within the node's root directory. A path that
    /// does not exist is only mapped.
    #[must_use]
    pub fn resolve(&self, path: &str) -> PathBuf {
        let mapped = self.path(path);
        if self.0 == Path::new("/") {
            return mapped;
        }
        os::node::resolve_in_root(self.0, path).unwrap_or(mapped)
    }

    /// Returns whether an individually mounted file was replaced on the host. The pod then still
    /// sees the old, unlinked file.
    pub fn is_replaced(&self, path: &str) -> bool {
        os::fs::link_count(&self.resolve(path)).is_ok_and(|links| links == 0)
    }

    /// Resolves symbolic links in a path that is already below the root directory.
    #[must_use]
    pub fn resolve_mapped(&self, path: &Path) -> PathBuf {
        if self.0 == Path::new("/") {
            return std::fs::canonicalize(path).unwrap_or_else(|_| path.into());
        }
        let relative = path.strip_prefix(self.0).unwrap_or(path);
        self.resolve(&relative.to_string_lossy())
    }
}

impl NodeFiles for HostRoot<'_> {
    fn read(&self, path: &str) -> io::Result<Option<String>> {
        match read_small(&self.resolve(path), MAX_FILE_BYTES) {
            // Tolerate invalid UTF-8, such as a Latin-1 comment, as systemd does.
            Ok(bytes) => Ok(Some(decode_text(bytes))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn exists(&self, path: &str) -> bool {
        self.resolve(path).exists()
    }

    fn resolve_file(&self, path: &str) -> Option<String> {
        let target = self.resolve(path).canonicalize().ok()?;
        let root = self.0.canonicalize().ok()?;
        let relative = target.strip_prefix(&root).ok()?.to_str()?;
        target.is_file().then(|| format!("/{relative}"))
    }

    fn list_dir(&self, path: &str) -> Vec<String> {
        let entries = std::fs::read_dir(self.resolve(path)).into_iter().flatten();
        let mut names: Vec<_> = entries
            .flatten()
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect();
        names.sort();
        names
    }
}
