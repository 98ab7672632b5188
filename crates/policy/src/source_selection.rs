//! Decides whether a snapshot is copied from etcd's database file or streamed from the member.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use std::ops::RangeInclusive;

/// A smaller database is streamed in less time than it takes to wait for a commit.
const MIN_COPIED_BYTES: u64 = 1 << 20;
/// The minor versions of etcd 3 whose writes `etcd_file::live_copy` has been checked against.
const KNOWN_VERSIONS: RangeInclusive<u32> = 4..=7;

/// The value of `--source`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceSetting {
    Auto,
    Stream,
    /// Like `Auto`, but an unreadable file is an error.
    File,
}

/// Why a snapshot is streamed. The text becomes a metric label, so it has no variable parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StreamReason {
    #[error("set by --source or by the annotation")]
    Requested,
    #[error("the database is too small to be read from its file")]
    Small,
    #[error("the data directory is unknown")]
    NoDataDir,
    #[error("the database file is unreadable")]
    Unreadable,
    #[error("the database file is not on a local filesystem")]
    NotLocal,
    #[error("a temporary file cannot be written")]
    NoScratchFile,
    #[error("this etcd version or file layout is not supported")]
    Unsupported,
    #[error("an earlier copy did not match the member")]
    Disabled,
    #[error("first backup of the day")]
    Daily,
    #[error("the member has no quorum")]
    NoQuorum,
    #[error("the database file is not being written")]
    Idle,
    #[error("the database file changes too quickly")]
    Busy,
    #[error("a compaction has not finished")]
    Compacting,
    #[error("etcd compacted or replaced the database file during the copy")]
    Interrupted,
    #[error("the database file does not belong to the member")]
    OtherFile,
    #[error("the database file changed unexpectedly")]
    Changed,
    #[error("the copy failed verification")]
    Unverified,
}

impl StreamReason {
    /// Returns whether this does not occur with a healthy member and the right settings.
    pub fn is_unexpected(self) -> bool {
        matches!(
            self,
            Self::Disabled | Self::OtherFile | Self::Changed | Self::Unverified
        )
    }
}

impl SourceSetting {
    /// Fails if there is no reason to open the database file.
    pub fn check(self, db_bytes: u64) -> Result<(), StreamReason> {
        match self {
            Self::Stream => Err(StreamReason::Requested),
            _ if db_bytes < MIN_COPIED_BYTES => Err(StreamReason::Small),
            _ => Ok(()),
        }
    }
}

pub fn is_known_version(version: &str) -> bool {
    let minor = version
        .strip_prefix("3.")
        .and_then(|rest| rest.split('.').next()?.parse().ok());
    minor.is_some_and(|minor| KNOWN_VERSIONS.contains(&minor))
}

/// Returns whether a backup is the first of its UTC day. Such a backup is retained the longest, so
/// it is streamed as a safeguard. `previous` is when the last one of the same origin started.
pub fn is_first_of_day(previous: Option<Timestamp>, is_scheduled: bool, now: Timestamp) -> bool {
    let day = |time| TimeZone::UTC.to_datetime(time).date();
    previous.map_or(is_scheduled, |previous| day(previous) != day(now))
}

#[cfg(test)]
mod tests {
    use super::is_known_version;

    #[test]
    fn only_tested_versions_are_copied() {
        assert!(
            ["3.4.0", "3.5.21-k3s1", "3.7.1"]
                .into_iter()
                .all(is_known_version)
        );
        assert!(
            !["3.3.27", "3.8.0-alpha.0", "3.40.0", "4.5.0", ""]
                .into_iter()
                .any(is_known_version)
        );
    }
}
