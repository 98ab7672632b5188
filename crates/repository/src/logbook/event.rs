//! Defines the logbook's events. New fields are optional, and readers ignore unknown ones.

use crate::logbook::drill_event::DrillEvent;
use crate::logbook::resource_sizes::ResourceSizes;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use text::escape::{json_line, one_line};

/// Longer messages are truncated: the logbook is long-lived, and the server log has the full text.
const MAX_PROBLEM_CHARS: usize = 300;

/// The `kind` of a daily summary.
pub(super) const DAY_KIND: &str = "day";

/// Serializes a line, including its line feed.
#[must_use]
pub fn encode_line(line: &impl Serialize) -> Vec<u8> {
    // Serializing these plain types cannot fail.
    let mut text = json_line(line).unwrap_or_default();
    text.push('\n');
    text.into_bytes()
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timestamped<T> {
    pub at: Timestamp,
    #[serde(flatten)]
    pub what: T,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum LogbookEvent {
    /// A verified backup was taken.
    Backup(BackupSuccessEvent),
    Failure(BackupFailureEvent),
    /// A backup was uploaded.
    Copy(UploadEvent),
    /// An upload failed.
    CopyFailure(UploadFailureEvent),
    /// etcd's contents were measured by resource.
    Sizes(ResourceSizes),
    /// A new cluster incarnation started.
    Life(NewIncarnationEvent),
    /// Data was restored on this node, or a restore was undone.
    Restore(RestoreEvent),
    Drill(DrillEvent),
    Version(VersionChangeEvent),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSuccessEvent {
    pub name: String,
    pub took_ms: u64,
    /// The size of the database.
    pub bytes: u64,
    /// Excludes the space shared with earlier backups.
    pub written_bytes: u64,
    pub revision: i64,
    pub keys: u64,
    /// In hexadecimal.
    pub cluster_id: String,
    /// The incarnation, as named in the backup's metadata.
    #[serde(rename = "life", default, skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<String>,
    /// The version of etcd.
    pub etcd: String,
    /// The version of etcd-lifeboat.
    pub program: String,
    /// The version of Kubernetes, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFailureEvent {
    /// The same label as in the metrics.
    pub reason: String,
    pub problem: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadEvent {
    pub backup: String,
    pub place: String,
    pub sent_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadFailureEvent {
    pub place: String,
    pub problem: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewIncarnationEvent {
    /// How the new incarnation was detected.
    pub because: NewIncarnationCause,
    /// The revision of the incarnation's first backup.
    pub revision: i64,
    pub cluster_id: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NewIncarnationCause {
    /// The cluster ID changed.
    OtherCluster,
    RevisionFell,
    /// The IDs are the same, but the data does not continue the previous backup.
    OtherData,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreEvent {
    /// For example, `restore`, `stand-down` or `join`.
    pub operation: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub undone: bool,
    /// Whether the restored cluster was meant to replace the one that was backed up.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaces: bool,
    /// The backup or file that was restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The restored cluster's initial revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_dir: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionChangeEvent {
    /// `etcd`, `etcd-lifeboat` or `kubernetes`.
    pub of: String,
    pub from: String,
    pub to: String,
}

/// Escapes and truncates a message to one short line.
#[must_use]
pub fn truncate_problem(problem: &str) -> String {
    let line = one_line(problem);
    match line.char_indices().nth(MAX_PROBLEM_CHARS) {
        Some((end, _)) => format!("{}…", line.get(..end).unwrap_or_default()),
        None => line,
    }
}

impl BackupSuccessEvent {
    /// Returns the versions that changed since the previous backup.
    #[must_use]
    pub fn version_changes(&self, before: &BackupSuccessEvent) -> Vec<VersionChangeEvent> {
        let versions = |backup: &BackupSuccessEvent| {
            let kubernetes = backup.kubernetes.clone().unwrap_or_default();
            [backup.etcd.clone(), backup.program.clone(), kubernetes]
        };
        let names = ["etcd", "etcd-lifeboat", "kubernetes"].map(String::from);
        let all = versions(before).into_iter().zip(versions(self)).zip(names);
        all.filter(|((from, to), _)| !from.is_empty() && !to.is_empty() && from != to)
            .map(|((from, to), of)| VersionChangeEvent { of, from, to })
            .collect()
    }
}
