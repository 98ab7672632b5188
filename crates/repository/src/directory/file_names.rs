//! Defines the file names in a repository, as described in `docs/reference/backup-format.md`.

use jiff::Timestamp;
use jiff::tz::TimeZone;

pub const METADATA_FILE: &str = "backup.json";
/// An empty file in a backup's directory that marks it as held.
pub(crate) const HOLD_FILE: &str = "hold";
pub(crate) const PARTIAL_PREFIX: &str = ".partial-";
pub(crate) const REMOVING_PREFIX: &str = ".removing-";
/// An expired snapshot that the next backup overwrites. Older versions remove it as a leftover.
pub(crate) const SPARE_FILE: &str = ".removing-spare";
pub(crate) const LOCK_FILE: &str = ".lock";
/// Locked by the repository's backup server.
pub(crate) const SERVER_LOCK_FILE: &str = ".server";
/// Locked by a server that asks the current one to hand over the repository.
pub(crate) const CLAIM_FILE: &str = ".server-claimed";
/// The prefix of an additional etcd's nested repository.
pub(crate) const ADDITIONAL_ETCD_PREFIX: &str = "etcd-";
const NAME_FORMAT: &str = "%Y-%m-%d_%H%M%S";

/// Returns the name of a backup started at `time`.
#[must_use]
pub fn format_backup_name(time: Timestamp) -> String {
    time.to_zoned(TimeZone::UTC)
        .strftime(NAME_FORMAT)
        .to_string()
}

/// Returns the time in a backup name, or `None` if the name is not one.
pub fn parse_backup_time(name: &str) -> Option<Timestamp> {
    let time = jiff::civil::DateTime::strptime(NAME_FORMAT, name).ok()?;
    Some(time.to_zoned(TimeZone::UTC).ok()?.timestamp())
}

pub fn snapshot_file(name: &str) -> String {
    format!("snapshot_{name}.db")
}

/// The inverse of [`snapshot_file`].
pub(crate) fn snapshot_backup_name(file: &str) -> Option<&str> {
    file.strip_prefix("snapshot_")?.strip_suffix(".db")
}

/// The directory of the change log.
pub(crate) const CHANGES_DIR: &str = ".changes";
const ARCHIVE_PREFIX: &str = "static_kuberesources_";

pub fn archive_file(name: &str) -> String {
    format!("{ARCHIVE_PREFIX}{name}.tar.gz")
}

pub fn is_archive_file(name: &str) -> bool {
    name.starts_with(ARCHIVE_PREFIX)
}
