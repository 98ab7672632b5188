//! Defines the target of a point-in-time recovery, and describes it to the user.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use repository::timeline::IncarnationSpan;
use std::path::PathBuf;
use text::escape::counted;
use text::shell::ShellCommand;

/// The time or revision that the user asked to restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecoveryTarget {
    Time(Timestamp),
    Revision(i64),
}

impl RecoveryTarget {
    /// Returns the equivalent flag of the `restore` command.
    pub fn flag(self) -> ShellCommand {
        let flag = ShellCommand::fragment();
        match self {
            RecoveryTarget::Time(time) => flag.option("--at", format!("{time:.0}")),
            RecoveryTarget::Revision(revision) => flag.option("--at-revision", revision),
        }
    }
}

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

/// A recovery target resolved to a backup and a revision.
#[derive(Debug, Clone, Default)]
pub struct ResolvedRecoveryPoint {
    pub backup: PathBuf,
    /// `None` if the backup is already at `revision`.
    pub point: Option<PointInTimeRevision>,
    pub revision: i64,
    /// The last time that the cluster is known to have been at `revision`.
    pub at: Option<Timestamp>,
    /// Whether the backup is newer, and has the revision in its uncompacted history.
    pub is_in_history: bool,
    /// The logged changes after `revision`.
    pub lost: Option<LostChanges>,
    /// The incarnation of the recovery point, unless it is the current one.
    pub incarnation: Option<IncarnationSpan>,
    /// Another incarnation that had different data at `revision` and cannot be restored to it.
    pub other: Option<IncarnationSpan>,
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
    /// Returns the plan rows for the recovery point, its warnings and the data loss.
    #[must_use]
    pub fn rows(&self, zone: &TimeZone) -> Vec<[String; 2]> {
        let at = self.at.map(|at| format_utc_and_local(at, zone));
        let at = at.map_or_else(String::new, |at| format!(" at {at}"));
        let from = match &self.point {
            None => "directly from the backup",
            Some(_) if self.is_in_history => "from the uncompacted history in the snapshot",
            Some(_) => "from the backup and the change log",
        };
        let summary = format!("revision {}{at}, {from}", self.revision);
        let mut rows = vec![["recovery point".into(), summary]];
        if let Some(incarnation) = &self.incarnation {
            let text = format!(
                "this recovery point is from before etcd was reset or restored ({incarnation}). Data \
                 written since that reset or restore is not included"
            );
            rows.push(["warning".into(), text]);
        }
        if let Some(other) = &self.other {
            let text = format!(
                "this revision number was also used before etcd was reset or restored ({other}). \
                 If you want data from that period, specify a time with --at"
            );
            rows.push(["warning".into(), text]);
        }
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
