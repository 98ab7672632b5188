//! Snapshots that other tools have left in a bucket: k3s, RKE2, Gardener's tool, or a CronJob with `etcdctl`.

use crate::store::{StoreError, StoreSettings, StoreUrl, UrlError};
use disk::durable_file;
use disk::progress::Monitor;
use std::io;
use std::path::{Path, PathBuf};

/// An object is read in parts of this size, so that it need not fit in memory, and a lost connection costs little.
const PART_BYTES: u64 = 8 << 20;

/// Why a snapshot of another tool cannot be fetched.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ForeignError {
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("cannot write {path}: {source}")]
    Write { path: PathBuf, source: io::Error },
    #[error("interrupted")]
    Stopped,
}

/// Writes the object that a URL names into a new file in a directory. `None` if the URL names no object, but perhaps a place with copies.
///
/// # Errors
/// It cannot be read or written. The caller removes what is left of it.
pub fn fetch(
    place: &StoreUrl,
    settings: &StoreSettings,
    to: &Path,
    monitor: &dyn Monitor,
) -> Result<Option<PathBuf>, ForeignError> {
    let url = place.to_string();
    let Some((parent, name)) = url.rsplit_once('/') else {
        return Ok(None);
    };
    // Above a bucket, there is no place.
    let Ok(parent) = parent.parse::<StoreUrl>() else {
        return Ok(None);
    };
    let store = parent.open_foreign(settings)?;
    let size = match store.size(name) {
        // These credentials may see only what is below, which is then a place with copies.
        Err(StoreError::Refused { .. }) => None,
        size => size?,
    };
    let Some(bytes) = size else {
        return Ok(None);
    };
    let path = to.join(name);
    let write_error = |source| ForeignError::Write {
        path: path.clone(),
        source,
    };
    let mut file = durable_file::create(&path).map_err(write_error)?;
    monitor.step("downloading", bytes);
    let mut done = 0;
    while done < bytes {
        let part = store.get_part(name, done, PART_BYTES.min(bytes - done))?;
        durable_file::append(&mut file, &part).map_err(write_error)?;
        done += part.len() as u64;
        if part.is_empty() || monitor.advance(part.len() as u64).is_break() {
            return Err(ForeignError::Stopped);
        }
    }
    Ok(Some(path))
}
