//! Parses the argument that says where data comes from.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

/// The keyword that selects the best verified backup.
pub const LATEST: &str = "latest";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupSource {
    /// Whichever backup in the backup directory suits the point in time.
    Latest,
    /// A backup in the backup directory.
    Name(OsString),
    /// A backup's directory, a snapshot file or a data directory.
    Path(PathBuf),
    /// An off-site backup.
    Url(String),
}

impl From<OsString> for BackupSource {
    /// An existing path takes precedence over a backup's name, but never over `latest` or a URL.
    fn from(text: OsString) -> Self {
        match text.to_str() {
            Some(LATEST) => Self::Latest,
            Some(url) if Self::is_url(url) => Self::Url(url.into()),
            // An unreadable path is reported when it is opened.
            _ => match Path::new(&text).symlink_metadata() {
                Err(error) if error.kind() != io::ErrorKind::PermissionDenied => Self::Name(text),
                _ => Self::Path(text.into()),
            },
        }
    }
}

impl BackupSource {
    pub fn is_url(text: &str) -> bool {
        text.contains("://")
    }
}
