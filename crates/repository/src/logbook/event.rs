//! What a line can say. A field that comes later is optional, and readers ignore what they do not know.

use crate::logbook::resource_sizes::Sizes;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use text::escape::{json_line, one_line};

/// Longer explanations are cut: a line is read for years, and the log has the whole text.
const MAX_PROBLEM_CHARS: usize = 300;

/// The kind of the line that stays of a finished day.
pub(super) const DAY: &str = "day";

/// The text of a line, with its line feed.
#[must_use]
pub fn line_of(line: &impl Serialize) -> Vec<u8> {
    // What we write has only texts, numbers and names.
    let mut text = json_line(line).unwrap_or_default();
    text.push('\n');
    text.into_bytes()
}

/// Something, and when it was.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct At<T> {
    pub at: Timestamp,
    #[serde(flatten)]
    pub what: T,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Event {
    /// A proven backup was made.
    Backup(Backup),
    /// A run made no backup.
    Failure(Failure),
    /// A backup was copied off the node.
    Copy(Copied),
    /// A backup could not be copied off the node.
    CopyFailure(CopyFailure),
    /// What etcd has, by resource.
    Sizes(Sizes),
    /// A new life of the cluster has begun.
    Life(NewIncarnation),
    /// Data was restored on this node, or a restore was undone.
    Restore(Restore),
    /// A program has another version than before.
    Version(Version),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    pub name: String,
    pub took_ms: u64,
    /// The size of the database.
    pub bytes: u64,
    /// What was written to the disk for it. The rest is shared with earlier backups.
    pub written_bytes: u64,
    pub revision: i64,
    pub keys: u64,
    /// As hex digits.
    pub cluster_id: String,
    /// The life of the cluster, as in the record of the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub life: Option<String>,
    /// The version of etcd.
    pub etcd: String,
    /// The version of etcd-lifeboat.
    pub program: String,
    /// The version of Kubernetes, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// One word, as in the metrics.
    pub reason: String,
    pub problem: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copied {
    /// The name of the backup.
    pub backup: String,
    pub place: String,
    pub sent_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyFailure {
    pub place: String,
    pub problem: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewIncarnation {
    /// How it was noticed.
    pub because: Because,
    /// Where the new life is in the first backup of it.
    pub revision: i64,
    pub cluster_id: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Because {
    /// The ID of the cluster is another one.
    OtherCluster,
    /// The revision has fallen.
    RevisionFell,
    /// The ids are the same, and the data does not continue the backup before.
    OtherData,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// What was done, such as `restore`, `stand-down` or `join`.
    pub operation: String,
    /// Whether it was undone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub undone: bool,
    /// What was restored: a backup or a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The revision at which the restored cluster begins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
    /// The data directory that was made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_dir: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// `etcd`, `etcd-lifeboat` or `kubernetes`.
    pub of: String,
    pub from: String,
    pub to: String,
}

/// An explanation in one line, which is not too long.
#[must_use]
pub fn short(problem: &str) -> String {
    let line = one_line(problem);
    match line.char_indices().nth(MAX_PROBLEM_CHARS) {
        Some((end, _)) => format!("{}…", line.get(..end).unwrap_or_default()),
        None => line,
    }
}

impl Backup {
    /// What has another version than in the backup before.
    #[must_use]
    pub fn new_versions(&self, before: &Backup) -> Vec<Version> {
        let kubernetes = |backup: &Backup| backup.kubernetes.clone().unwrap_or_default();
        let all = [
            ("etcd", before.etcd.clone(), self.etcd.clone()),
            (
                "etcd-lifeboat",
                before.program.clone(),
                self.program.clone(),
            ),
            ("kubernetes", kubernetes(before), kubernetes(self)),
        ];
        let changed = all
            .into_iter()
            .filter(|(_, from, to)| !from.is_empty() && !to.is_empty() && from != to);
        changed
            .map(|(of, from, to)| Version {
                of: of.into(),
                from,
                to,
            })
            .collect()
    }
}
