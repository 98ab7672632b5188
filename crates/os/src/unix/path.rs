//! Converts paths, and locates programs and the user's directories.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// The environment variable that [`state_dir`] needs.
pub const STATE_DIR_VARIABLE: &str = "HOME";

/// Returns the default directory for the user's application state.
pub fn state_dir() -> Option<PathBuf> {
    Some(Path::new(&std::env::var_os(STATE_DIR_VARIABLE)?).join(".local/state"))
}

/// Returns the default directory for data that does not fit in memory. `/tmp` is often a tmpfs.
pub fn large_temp_dir() -> PathBuf {
    "/var/tmp".into()
}

/// Returns the file that kubectl reads if `KUBECONFIG` is not set.
pub fn default_kubeconfig() -> PathBuf {
    std::env::home_dir()
        .unwrap_or_default()
        .join(".kube/config")
}

/// Returns the name with which [`std::process::Command`] starts the same program as kubectl.
pub fn program(name: &Path) -> PathBuf {
    name.into()
}

/// Returns whether an untrusted file name contains syntax that leads out of its directory. The
/// caller must also reject `..`.
pub fn escapes_dir(name: &str) -> bool {
    name.contains('/')
}

/// Formats a path with `/` as the separator.
pub fn to_slashes(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// Parses the part of a URL after `file://`, which must be an absolute path.
pub fn from_file_url(rest: &str) -> Option<PathBuf> {
    rest.starts_with('/').then(|| rest.into())
}

pub fn to_file_url(path: &Path) -> String {
    format!("file://{}", path.display())
}

/// Reverses [`OsString::into_encoded_bytes`].
pub fn from_bytes(bytes: Vec<u8>) -> PathBuf {
    OsString::from_vec(bytes).into()
}
