//! Defines cluster incarnations, their backups, and points in time within them.

use change_log::IncarnationId;
use change_log::TimestampedRevision;
use jiff::Timestamp;
use policy::metadata::KubernetesClusterIdentity;
use std::fmt;
use std::path::PathBuf;
use text::escape::counted;

/// A state of the cluster, identified by incarnation and revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimelinePoint {
    /// The incarnation, as numbered by the timeline.
    pub incarnation: usize,
    /// The change log's own incarnation, if the log has this state. It tells apart two histories
    /// that fork after the newest backup.
    pub in_log: Option<IncarnationId>,
    /// The last revision whose changes are all included.
    pub revision: i64,
    /// The last time at which the cluster is known to have been in this state.
    pub at: Timestamp,
}

/// A verified backup and the incarnation that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimelineBackup {
    pub path: PathBuf,
    pub(super) snapshot: PathBuf,
    pub incarnation: usize,
    pub revision: i64,
    /// When its snapshot was taken.
    pub at: Timestamp,
    /// The second in which the backup began, as its name and the metrics show it.
    pub named_at: Timestamp,
    pub(super) cluster_id: u64,
    /// The backup's sequence number in the repository.
    pub(super) sequence: u64,
    pub(super) is_secondary: bool,
    /// Details that help the user recognize the cluster.
    pub(super) cluster: Option<KubernetesClusterIdentity>,
    pub(super) keys: u64,
    /// When its incarnation began, if the metadata records that.
    pub(super) started_at: Option<Timestamp>,
}

impl TimelineBackup {
    pub fn mark(&self) -> TimestampedRevision {
        TimestampedRevision {
            revision: self.revision,
            at: self.at,
        }
    }

    /// Returns `revision` and the backup's revision in ascending order.
    #[must_use]
    pub fn revision_range(&self, revision: i64) -> (i64, i64) {
        (revision.min(self.revision), revision.max(self.revision))
    }
}

/// A summary of one incarnation: the span between two resets or restores of etcd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IncarnationSpan {
    pub is_running: bool,
    /// `since` and `until` bound the time that its backups and change log cover.
    pub since: Timestamp,
    pub until: Timestamp,
    /// When the Kubernetes cluster was created. A restored cluster keeps this time.
    pub created_at: Option<Timestamp>,
    /// The number of keys in its newest backup. `None` if it has no backup.
    pub keys: Option<u64>,
    /// The name of its newest backup.
    pub newest: Option<String>,
}

fn format_date(at: Timestamp) -> String {
    at.strftime("%-d %B %Y").to_string()
}

/// Formats a number with thousands separators.
fn format_thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

impl fmt::Display for IncarnationSpan {
    /// For example "cluster created 3 May 2026, 21,874 keys, ended 12 June 2026 14:05 UTC".
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.created_at {
            Some(created_at) => write!(f, "cluster created {}", format_date(created_at))?,
            None => write!(f, "cluster first seen {}", format_date(self.since))?,
        }
        if let Some(keys) = self.keys {
            write!(f, ", {}", counted(format_thousands(keys), "key"))?;
        }
        if self.is_running {
            return write!(f, ", running");
        }
        let time = self.until.strftime("%H:%M UTC");
        write!(f, ", ended {} {time}", format_date(self.until))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn display_shows_creation_key_count_and_end() {
        let mut incarnation = IncarnationSpan {
            is_running: false,
            since: "2026-06-01T00:00:00Z".parse().unwrap(),
            until: "2026-06-12T14:05:59Z".parse().unwrap(),
            created_at: Some("2026-05-03T10:00:00Z".parse().unwrap()),
            keys: Some(21_874),
            newest: None,
        };
        assert_eq!(
            incarnation.to_string(),
            "cluster created 3 May 2026, 21,874 keys, ended 12 June 2026 14:05 UTC"
        );
        (
            incarnation.created_at,
            incarnation.keys,
            incarnation.is_running,
        ) = (None, Some(1_000_000), true);
        assert_eq!(
            incarnation.to_string(),
            "cluster first seen 1 June 2026, 1,000,000 keys, running"
        );
    }
}
