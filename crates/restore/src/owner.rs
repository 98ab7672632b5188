//! Warns about the ownership of restored files, because etcd often runs as a different user.

use crate::leftovers::{MEMBER, files_in};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use text::shell::ShellCommand;

/// The maximum number of sibling directories to inspect.
const MAX_SIBLINGS: usize = 1000;

/// Returns a `chown` hint for a root-owned data directory, for use when etcd's user is unknown.
/// Returns `None` if another user owns the directory.
pub(super) fn ownership_hint(data_dir: &Path, wal_dir: Option<&Path>) -> Option<String> {
    let own = data_dir.symlink_metadata().ok()?;
    if own.uid() != 0 {
        return None;
    }
    let dirs = [data_dir].into_iter().chain(wal_dir).map(Path::display);
    let chown = |owner: &str| ShellCommand::new("chown -R").arg(owner).args(dirs);
    Some(match find_non_root_neighbor(data_dir) {
        Some((other, owner)) => {
            let (user, group) = (owner.uid(), owner.gid());
            format!(
                "root, but {} is owned by UID {user}. If etcd runs as that user, run `{}` before \
                 starting etcd",
                other.display(),
                chown(&format!("{user}:{group}"))
            )
        }
        None => format!(
            "root; if etcd runs as another user, run `{}` before starting etcd",
            chown("USER:")
        ),
    })
}

/// Finds a sibling data directory, or else the parent directory, that root does not own.
fn find_non_root_neighbor(data_dir: &Path) -> Option<(PathBuf, Metadata)> {
    let above = data_dir.parent()?;
    let neighbours = files_in(above).unwrap_or_default().into_iter();
    let old = neighbours
        .take(MAX_SIBLINGS)
        .filter(|path| path != data_dir && path.join(MEMBER).is_dir());
    old.chain([above.to_path_buf()]).find_map(|path| {
        let owner = path.symlink_metadata().ok()?;
        (owner.uid() != 0).then_some((path, owner))
    })
}
