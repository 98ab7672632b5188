//! Downloads snapshots written by other tools, such as k3s, RKE2, Gardener or `etcdctl`.

use crate::store::{DestinationConfigError, StoreError, StoreSettings, StoreUrl};
use disk::durable_file;
use disk::progress::ProgressMonitor;
use std::io;
use std::path::{Path, PathBuf};

/// Reading in parts bounds memory use and the cost of a dropped connection.
const PART_BYTES: u64 = 8 << 20;

#[derive(Debug, thiserror::Error)]
pub enum ForeignSnapshotError {
    #[error(transparent)]
    Url(#[from] DestinationConfigError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("cannot write {path}: {source}")]
    Write { path: PathBuf, source: io::Error },
    #[error("interrupted")]
    Stopped,
}

/// Downloads the object at a URL into the directory `dir`. Returns `None` if the URL is not an
/// object; it may still be a destination. On failure, the caller removes the partial file.
pub fn fetch(
    object_url: &StoreUrl,
    settings: &StoreSettings,
    dir: &Path,
    monitor: &dyn ProgressMonitor,
) -> Result<Option<PathBuf>, ForeignSnapshotError> {
    let url = object_url.to_string();
    let Some((parent, name)) = url.rsplit_once('/') else {
        return Ok(None);
    };
    // A bucket has no parent.
    let Ok(parent) = parent.parse::<StoreUrl>() else {
        return Ok(None);
    };
    let store = parent.open_foreign(settings)?;
    let size = match store.size(name) {
        // The credentials may be limited to this prefix, which is then a destination.
        Err(StoreError::Refused { .. }) => None,
        size => size?,
    };
    let Some(bytes) = size else {
        return Ok(None);
    };
    // Object names often contain a time with colons, which Windows does not allow in a file name.
    let path = dir.join(if os::path::escapes_dir(name) {
        "snapshot"
    } else {
        name
    });
    let write_error = |source| ForeignSnapshotError::Write {
        path: path.clone(),
        source,
    };
    let mut file = durable_file::create(&path).map_err(write_error)?;
    monitor.step("downloading", bytes);
    let mut offset = 0;
    while offset < bytes {
        let part = store.get_range(name, offset, PART_BYTES.min(bytes - offset))?;
        durable_file::append(&mut file, &part).map_err(write_error)?;
        offset += part.len() as u64;
        if part.is_empty() || monitor.advance(part.len() as u64).is_break() {
            return Err(ForeignSnapshotError::Stopped);
        }
    }
    Ok(Some(path))
}
