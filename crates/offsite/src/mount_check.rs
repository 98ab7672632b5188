//! Checks that the disk or share of a directory destination is mounted. Otherwise backups would
//! fill the node's own disk and be lost with it.

use crate::store::Store;
use crate::upload_error::UploadError;
use disk::durable_file;
use disk::regular_file::read_small;
use std::io;
use std::path::{Path, PathBuf};

/// Stores the destination's mount point at the last upload.
const FILE: &str = "mounted-at";
const MAX_PATH_BYTES: u64 = 16 << 10;

/// Fails if the destination's filesystem was unmounted since the last upload. `state` is the
/// destination's state directory.
pub(crate) fn check(store: &dyn Store, state: &Path) -> Result<(), UploadError> {
    let Some(dir) = store.directory() else {
        return Ok(());
    };
    // The store reports a better error for an unreadable destination.
    let Ok(current) = find_mount_point(dir) else {
        return Ok(());
    };
    let file = state.join(FILE);
    let previous = read_small(&file, MAX_PATH_BYTES).ok();
    let previous = previous.map(os::path::from_bytes);
    if previous.as_ref() == Some(&current) {
        return Ok(());
    }
    if let Some(mount) = previous.filter(|previous| previous.starts_with(&current)) {
        return Err(UploadError::NotMounted {
            store: store.name(),
            mount,
            file,
        });
    }
    let written = durable_file::replace(&file, current.as_os_str().as_encoded_bytes());
    written.map_err(UploadError::state(state))
}

fn find_mount_point(path: &Path) -> io::Result<PathBuf> {
    let path = path.canonicalize()?;
    let device = os::fs::device(&path)?;
    let is_same = |dir: &&Path| os::fs::device(dir).is_ok_and(|other| other == device);
    let highest = path.ancestors().take_while(is_same).last();
    Ok(highest.unwrap_or(&path).into())
}

/// Returns whether the store shares a filesystem with the node's backups or its root directory.
pub(crate) fn is_on_node(store: &dyn Store, backups: &Path) -> bool {
    let device = |path: &Path| os::fs::device(path).ok();
    let store_device = store.directory().and_then(device);
    store_device.is_some() && [device(backups), device(Path::new("/"))].contains(&store_device)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{StoreSettings, StoreUrl};

    #[test]
    fn unmounted_destination_is_rejected() {
        let (place, state) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let url = format!("file://{}", place.path().display());
        let store = url.parse::<StoreUrl>().unwrap();
        let store = store.open(&StoreSettings::default()).unwrap();
        let note = state.path().join(FILE);
        check(&*store, state.path()).unwrap();
        let now = std::fs::read(&note).unwrap();
        // A filesystem was mounted there.
        std::fs::write(&note, place.path().as_os_str().as_encoded_bytes()).unwrap();
        let error = check(&*store, state.path()).unwrap_err().to_string();
        assert!(error.contains("is no longer mounted"), "{error}");
        // A deeper mount point is accepted.
        std::fs::write(&note, "/").unwrap();
        check(&*store, state.path()).unwrap();
        std::fs::remove_file(&note).unwrap();
        check(&*store, state.path()).unwrap();
        assert_eq!(std::fs::read(&note).unwrap(), now);
    }
}
