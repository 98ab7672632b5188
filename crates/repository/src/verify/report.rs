//! Defines the results of a verification: its report, and the summary for the backup metadata.

use etcd_file::FileAccessError;
use etcd_file::mvcc::ContentSummary;
use policy::metadata::SnapshotMetadata;
use serde::Serialize;
use std::path::PathBuf;
use std::time::Instant;

/// The result of a verification. Scripts may rely on the fields up to `checks`.
#[derive(Debug, Clone, Serialize)]
pub struct VerifyReport {
    /// True if every requested check ran and passed.
    pub ok: bool,
    /// The hash that `etcdutl snapshot status` shows, as 8 hex digits. Like the numbers below, it
    /// is `None` if the pages are corrupt or were not checked.
    pub hash: Option<String>,
    /// The revision of the last record.
    pub revision: Option<i64>,
    /// Number of keys with a value at the newest revision.
    pub total_keys: Option<u64>,
    /// High-water mark × page size, in bytes.
    pub size_bytes: Option<u64>,
    pub checks: Vec<VerifyCheck>,
    pub file: PathBuf,
    #[serde(flatten)]
    pub details: Option<SnapshotDetails>,
}

/// Additional properties of a verified snapshot.
#[derive(Debug, Clone, Serialize)]
pub struct SnapshotDetails {
    /// The revision at which a member starts from this file.
    pub current_revision: i64,
    /// The revision up to which history is compacted, or -1.
    pub compact_revision: i64,
    /// Number of stored changes, including deletions.
    pub records: u64,
    /// The raft index that the file reflects.
    pub consistent_index: Option<u64>,
    /// The storage version, from etcd 3.6 on.
    pub storage_version: Option<String>,
    /// The cluster version, from etcd 3.5 on.
    pub cluster_version: Option<String>,
    /// Number of members in the source cluster.
    pub members: u64,
}

/// The result of one check in a verification.
#[derive(Debug, Clone, Serialize)]
pub struct VerifyCheck {
    /// `trailer`, `structure`, `content`, `member`, `files` for the other files of a backup, or
    /// `changes` for the changes that follow it.
    pub name: &'static str,
    /// `None` if the check could not be run.
    pub ok: Option<bool>,
    /// The result in one line.
    pub detail: String,
    /// Structure and content share one pass, whose duration is attributed to structure.
    pub took_ms: u64,
    /// The first errors, with their locations. `detail` has the total count.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<String>,
    /// Findings that are unusual but do not indicate corruption.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl VerifyCheck {
    pub(crate) fn new(
        name: &'static str,
        ok: Option<bool>,
        detail: impl Into<String>,
        since: Instant,
    ) -> Self {
        VerifyCheck {
            name,
            ok,
            detail: detail.into(),
            took_ms: since.elapsed().as_millis().try_into().unwrap_or(u64::MAX),
            errors: Vec::new(),
            warnings: Vec::new(),
        }
    }

    pub(crate) fn failed(name: &'static str, failure: &FileAccessError, since: Instant) -> Self {
        // A read error fails the check. Other failures, such as a full temporary directory, say
        // nothing about the file.
        let ok = match failure {
            FileAccessError::Read { .. } => Some(false),
            _ => None,
        };
        VerifyCheck::new(name, ok, failure.to_string(), since)
    }
}

pub fn snapshot_metadata(
    summary: &ContentSummary,
    data_bytes: u64,
    file_bytes: u64,
) -> SnapshotMetadata {
    let mut record = SnapshotMetadata {
        revision: summary.revision,
        compact_revision: summary.compact_revision,
        consistent_index: summary.consistent_index,
        total_keys: summary.live_keys,
        records: summary.records,
        hash: format!("{:08x}", summary.status_hash),
        size_bytes: data_bytes,
        file_bytes: None,
        storage_version: summary.storage_version.clone(),
    };
    // The file size is stored only if it differs from the expected one.
    if record.file_bytes() != Some(file_bytes) {
        record.file_bytes = Some(file_bytes);
    }
    record
}
