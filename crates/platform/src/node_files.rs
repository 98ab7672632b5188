//! Abstracts read access to a node's files.

use serde::de::DeserializeOwned;
use std::io;

pub trait NodeFiles {
    /// Reads a file as text. Returns `None` if it does not exist.
    fn read(&self, path: &str) -> io::Result<Option<String>>;

    /// Returns true if a file or directory exists at `path`.
    fn exists(&self, path: &str) -> bool;

    /// Returns the canonical path, or `None` if `path` does not resolve to a regular file.
    fn resolve_file(&self, path: &str) -> Option<String>;

    /// Returns the sorted entry names of a directory, or nothing if it does not exist.
    fn list_dir(&self, path: &str) -> Vec<String>;
}

/// Why the manifest or configuration file of a component cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidComponentConfig(pub(crate) String);

/// Parses YAML. The error does not quote the file, which may contain tokens, because the message
/// ends up in logs, events and metrics.
pub(super) fn parse_yaml<T: DeserializeOwned>(text: &str) -> Result<T, InvalidComponentConfig> {
    serde_saphyr::from_str(text).map_err(|error| {
        InvalidComponentConfig(match error.location() {
            Some(location) => format!("invalid or unexpected YAML at line {}", location.line()),
            None => "invalid or unexpected YAML".into(),
        })
    })
}

/// Returns the remainder of `path` if it is `dir` or lies below it.
pub(super) fn strip_dir<'p>(path: &'p str, dir: &str) -> Option<&'p str> {
    let rest = path.strip_prefix(dir)?;
    (rest.is_empty() || rest.starts_with('/')).then_some(rest)
}

pub(super) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

/// Removes empty, `.` and `..` components without resolving symlinks.
pub(super) fn normalize_path(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}
