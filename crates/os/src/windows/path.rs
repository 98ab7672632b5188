//! Converts paths, and locates programs and the user's directories on Windows.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

pub const STATE_DIR_VARIABLE: &str = "LOCALAPPDATA";

fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

pub fn state_dir() -> Option<PathBuf> {
    variable(STATE_DIR_VARIABLE).map(PathBuf::from)
}

pub fn large_temp_dir() -> PathBuf {
    std::env::temp_dir()
}

/// Uses the first home directory that has a kubeconfig (client-go: `util/homedir/homedir.go`).
pub fn default_kubeconfig() -> PathBuf {
    const FILE: &str = r".kube\config";
    let on_drive = variable("HOMEDRIVE").zip(variable("HOMEPATH"));
    let on_drive = on_drive.map(|(drive, path)| OsString::from_iter([drive, path]));
    let homes = [variable("HOME"), on_drive, variable("USERPROFILE")];
    let mut files = homes
        .iter()
        .flatten()
        .map(|home| Path::new(home).join(FILE));
    let found = files.find(|file| file.exists());
    found.unwrap_or_else(|| std::env::home_dir().unwrap_or_default().join(FILE))
}

/// Rust tries only the extension `.exe`, but credential plugins can be `.cmd` files. Go tries each
/// extension in `PATHEXT` (`os/exec/lp_windows.go`).
pub fn program(name: &Path) -> PathBuf {
    let extensions = variable("PATHEXT").unwrap_or_else(|| ".com;.exe;.bat;.cmd".into());
    let extensions = extensions.to_string_lossy().to_lowercase();
    let find = |base: PathBuf| {
        let extensions = extensions.split(';').filter(|suffix| !suffix.is_empty());
        let exact = name.extension().map(|_| "");
        let append = |suffix: &str| OsString::from_iter([base.as_os_str(), suffix.as_ref()]);
        let files = exact.into_iter().chain(extensions).map(append);
        files.map(PathBuf::from).find(|file| file.is_file())
    };
    let found = if name.components().count() > 1 {
        find(name.into())
    } else {
        // Like Go, never run a program just because it is in the current directory.
        std::env::split_paths(&variable("PATH").unwrap_or_default())
            .filter(|dir| dir.is_absolute())
            .find_map(|dir| find(dir.join(name)))
    };
    found.unwrap_or_else(|| name.into())
}

/// A colon selects a drive or a data stream, and names such as `NUL` refer to devices.
pub fn escapes_dir(name: &str) -> bool {
    let is_device = |path: PathBuf| path.to_string_lossy().starts_with(r"\\.\");
    name.contains(['/', '\\', ':']) || std::path::absolute(name).is_ok_and(is_device)
}

pub fn to_slashes(path: &Path) -> String {
    path.to_string_lossy().replace('\\', "/")
}

/// Accepts `file:///C:/dir`, `file://C:\dir` and `file://server/share/dir`.
pub fn from_file_url(rest: &str) -> Option<PathBuf> {
    let rest = rest.replace('/', r"\");
    let path = match rest.as_bytes() {
        [b'\\', _, b':', ..] => rest.get(1..)?.into(),
        [_, b':', ..] | [b'\\', ..] => rest,
        _ => format!(r"\\{rest}"),
    };
    Some(PathBuf::from(path)).filter(|path| path.is_absolute())
}

pub fn to_file_url(path: &Path) -> String {
    let path = to_slashes(path);
    match path.strip_prefix("//") {
        Some(share) => format!("file://{share}"),
        None => format!("file:///{path}"),
    }
}

pub fn from_bytes(bytes: Vec<u8>) -> PathBuf {
    String::from_utf8_lossy(&bytes).into_owned().into()
}
