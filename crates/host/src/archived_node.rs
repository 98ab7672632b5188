//! Presents a control-plane archive as the files of a node, so that platform detection works on it.

use crate::control_plane_archive::{MAX_FILE_BYTES, open_archive, resolve_link_target};
use disk::regular_file::decode_text;
use os::path::to_slashes;
use platform::NodeFiles;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

/// The limit that Linux applies.
const MAX_SYMLINKS: usize = 40;

#[derive(Clone, PartialEq, Eq)]
pub enum ArchivedContent {
    File(Vec<u8>),
    Directory,
    Symlink(PathBuf),
}

#[derive(Clone, PartialEq, Eq)]
pub struct ArchivedEntry {
    pub content: ArchivedContent,
    pub mode: u32,
    /// The user and group IDs.
    pub owner: (u32, u32),
}

/// Entries by absolute path. Does not implement `Debug`, because it holds private keys.
#[derive(Clone, Default)]
pub struct ArchivedNode(pub BTreeMap<String, ArchivedEntry>);

impl ArchivedNode {
    /// Loads an archive, except for files larger than `max_file_bytes`.
    pub fn load(archive: &Path, max_file_bytes: u64) -> io::Result<Self> {
        let mut node = ArchivedNode::default();
        for entry in open_archive(archive)?.entries()? {
            let mut entry = entry?;
            let path = Path::new("/").join(entry.path()?);
            if path.components().any(|part| part == Component::ParentDir) {
                return Err(io::Error::other(format!("invalid path {path:?}")));
            }
            let header = entry.header().clone();
            let content = match header.entry_type() {
                tar::EntryType::Directory => ArchivedContent::Directory,
                tar::EntryType::Symlink => {
                    ArchivedContent::Symlink(entry.link_name()?.unwrap_or_default().into())
                }
                tar::EntryType::Regular if entry.size() <= max_file_bytes.min(MAX_FILE_BYTES) => {
                    let mut bytes = Vec::new();
                    entry.read_to_end(&mut bytes)?;
                    ArchivedContent::File(bytes)
                }
                _ => continue,
            };
            let id = |id: u64| u32::try_from(id).map_err(io::Error::other);
            let entry = ArchivedEntry {
                content,
                mode: header.mode()? & 0o777,
                owner: (id(header.uid()?)?, id(header.gid()?)?),
            };
            let path: PathBuf = path.components().collect();
            node.0.insert(to_slashes(&path), entry);
        }
        Ok(node)
    }

    /// Follows the symlinks in `path`.
    pub fn resolve(&self, path: &str) -> String {
        let mut path = PathBuf::from(path);
        for _ in 0..MAX_SYMLINKS {
            let followed = path.ancestors().find_map(|link| {
                let ArchivedContent::Symlink(target) = &self.0.get(&to_slashes(link))?.content
                else {
                    return None;
                };
                let target = resolve_link_target(Path::new("/"), link, target);
                Some(target.join(path.strip_prefix(link).ok()?))
            });
            let Some(followed) = followed else { break };
            path = followed.components().collect();
        }
        to_slashes(&path)
    }

    pub fn text(&self, path: &str) -> Option<String> {
        match &self.0.get(&self.resolve(path))?.content {
            ArchivedContent::File(bytes) => Some(decode_text(bytes.clone())),
            _ => None,
        }
    }

    /// Returns the path and content of every file that is valid UTF-8.
    pub fn texts(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0
            .iter()
            .filter_map(|(path, entry)| match &entry.content {
                ArchivedContent::File(bytes) => Some((path.as_str(), str::from_utf8(bytes).ok()?)),
                _ => None,
            })
    }

    pub fn set_symlink(&mut self, path: &str, target: &str) {
        let content = ArchivedContent::Symlink(target.into());
        self.0.insert(
            path.into(),
            ArchivedEntry {
                content,
                mode: 0o777,
                owner: (0, 0),
            },
        );
    }

    /// Replaces the content of a file, or adds a file that only root can read.
    pub fn set_text(&mut self, path: &str, text: String) {
        let path = self.resolve(path);
        let (mode, owner) = self
            .0
            .get(&path)
            .map_or((0o600, (0, 0)), |old| (old.mode, old.owner));
        let content = ArchivedContent::File(text.into_bytes());
        self.0.insert(
            path,
            ArchivedEntry {
                content,
                mode,
                owner,
            },
        );
    }
}

impl NodeFiles for ArchivedNode {
    fn read(&self, path: &str) -> io::Result<Option<String>> {
        Ok(self.text(path))
    }

    fn exists(&self, path: &str) -> bool {
        self.0.contains_key(&self.resolve(path)) || !self.list_dir(path).is_empty()
    }

    fn resolve_file(&self, path: &str) -> Option<String> {
        self.text(path).map(|_| self.resolve(path))
    }

    fn list_dir(&self, path: &str) -> Vec<String> {
        let dir = self.resolve(path) + "/";
        let names = self
            .0
            .keys()
            .filter_map(|path| path.strip_prefix(&dir)?.split('/').next());
        let names: BTreeSet<_> = names.map(String::from).collect();
        names.into_iter().collect()
    }
}
