//! Defines the data that a source and a point in time resolve to, and describes it to the user.

use crate::caveat::Caveat;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use repository::timeline::IncarnationSpan;
use std::path::PathBuf;
use text::escape::counted;

/// A revision to move a backup to: a later one through the change log, or an earlier one through
/// the backup's uncompacted history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PointInTimeRevision {
    /// The repository with the change log.
    pub repository: PathBuf,
    /// The incarnation number in the change log.
    pub incarnation: u64,
    /// The last revision that is restored.
    pub revision: i64,
}

/// A backup, and the revision to move it to.
#[derive(Debug, Clone, Default)]
pub struct ResolvedRecoveryPoint {
    pub backup: PathBuf,
    /// Why `latest` selected the backup, if it did so without asking.
    pub reason: Option<String>,
    /// Whether a newer backup was skipped because it is unusable.
    pub is_fallback: bool,
    /// `None` if the backup is already at `revision`.
    pub point: Option<PointInTimeRevision>,
    /// `None` if the backup was requested as it is.
    pub revision: Option<i64>,
    /// The last time that the cluster is known to have been at `revision`.
    pub at: Option<Timestamp>,
    /// Whether the backup is newer, and has the revision in its uncompacted history.
    pub is_in_history: bool,
    /// The logged changes after `revision`.
    pub lost: Option<LostChanges>,
    /// The incarnation of the recovery point, unless it is the current one.
    pub incarnation: Option<IncarnationSpan>,
    /// Those that are known without reading the changes.
    pub caveats: Vec<Caveat>,
}

/// The changes after a recovery point, which a restore discards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LostChanges {
    /// Number of transactions.
    pub changes: i64,
    /// When the newest change was recorded.
    pub until: Timestamp,
    /// Whether etcd has since been reset or restored, so that even more is lost.
    pub is_earlier_incarnation: bool,
}

/// Formats a time in UTC, and also in `zone` if its offset differs.
#[must_use]
pub fn format_utc_and_local(at: Timestamp, zone: &TimeZone) -> String {
    const FORMAT: &str = "%Y-%m-%d %H:%M:%S";
    let utc = at.to_zoned(TimeZone::UTC);
    let local = at.to_zoned(zone.clone());
    let utc_text = utc.strftime(FORMAT);
    if local.offset() == utc.offset() {
        return format!("{utc_text} UTC");
    }
    let local_text = local.strftime("%Y-%m-%d %H:%M:%S %Z");
    format!("{utc_text} UTC ({local_text})")
}

impl ResolvedRecoveryPoint {
    /// Returns the plan rows for the recovery point and the data loss.
    #[must_use]
    pub fn rows(&self, zone: &TimeZone) -> Vec<[String; 2]> {
        let Some(revision) = self.revision else {
            return Vec::new();
        };
        let at = self.at.map(|at| format_utc_and_local(at, zone));
        let at = at.map_or_else(String::new, |at| format!(" at {at}"));
        let from = match &self.point {
            None => "directly from the backup",
            Some(_) if self.is_in_history => "from the uncompacted history in the snapshot",
            Some(_) => "from the backup and the change log",
        };
        let summary = format!("revision {revision}{at}, {from}");
        let mut rows = vec![["recovery point".into(), summary]];
        if let Some(lost) = self.lost {
            let since = if lost.is_earlier_incarnation {
                ", plus everything written since etcd was reset or restored"
            } else {
                ""
            };
            let until = format_utc_and_local(lost.until, zone);
            let changes = counted(lost.changes, "change");
            let lost = format!("{changes} between the recovery point and {until}{since}");
            rows.push(["data loss".into(), lost]);
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_time_in_utc_and_local_zone() {
        let at = "2026-12-20T21:30:00Z".parse().unwrap();
        let berlin = TimeZone::get("Europe/Berlin").unwrap();
        assert_eq!(
            format_utc_and_local(at, &berlin),
            "2026-12-20 21:30:00 UTC (2026-12-20 22:30:00 CET)"
        );
        assert_eq!(
            format_utc_and_local(at, &TimeZone::UTC),
            "2026-12-20 21:30:00 UTC"
        );
    }
}
