//! Applies customizations that administrators make on any platform: paths, addresses and
//! permissions.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The directories that hold etcd and API server configuration.
const SETTINGS: [&str; 2] = ["etc", "var/lib/rancher"];

/// Moves a directory and updates all configuration that refers to it.
pub fn move_directory(root: &Path, from: &str, to: &str) {
    let place = |path: &str| root.join(path.trim_start_matches('/'));
    std::fs::create_dir_all(place(to).parent().unwrap()).unwrap();
    std::fs::rename(place(from), place(to)).unwrap();
    change_settings(root, from, to);
}

pub fn change_settings(root: &Path, from: &str, to: &str) {
    for dir in SETTINGS {
        for path in below(&root.join(dir)) {
            // Binary files read as empty and are skipped.
            let text = std::fs::read_to_string(&path).unwrap_or_default();
            if text.contains(from) {
                std::fs::write(path, text.replace(from, to)).unwrap();
            }
        }
    }
}

/// Makes files accessible only to their owners, as with umask 077.
pub fn harden(root: &Path) {
    for dir in ["etc", "var", "opt", "srv"] {
        for path in below(&root.join(dir)) {
            for path in path.ancestors().take_while(|path| *path != root) {
                let mode = std::fs::metadata(path).unwrap().permissions().mode();
                std::fs::set_permissions(path, PermissionsExt::from_mode(mode & 0o700)).unwrap();
            }
        }
    }
}

/// All regular files below a directory, except etcd's own.
fn below(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let kind = entry.file_type().unwrap();
        if kind.is_dir() && entry.file_name() != "member" {
            files.extend(below(&entry.path()));
        } else if kind.is_file() {
            files.push(entry.path());
        }
    }
    files
}
