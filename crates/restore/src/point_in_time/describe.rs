//! Describes a recovery point to the user before it is restored.

use crate::recovery_target::ResolvedRecoveryPoint;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use text::escape::counted;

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
        let at = self
            .at
            .map(|at| format!(" at {}", format_utc_and_local(at, zone)));
        let from = match &self.point {
            None => "directly from the backup",
            Some(_) if self.is_in_history => "from the uncompacted history in the snapshot",
            Some(_) => "from the backup and the change log",
        };
        let summary = format!(
            "revision {}{}, {from}",
            self.revision,
            at.unwrap_or_default()
        );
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
