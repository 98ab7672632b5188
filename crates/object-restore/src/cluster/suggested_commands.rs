//! Adjusts the commands that the notes of a plan suggest.

use jiff::Timestamp;
use queries::PointInTime;
use text::shell::ShellCommand;

/// Makes suggested commands select the same point in time as this one. By default, they would use
/// the most recent deletion, which may be that of an empty or faulty replacement object.
pub fn pin_commands(notes: &str, at: Option<Timestamp>, requested: PointInTime) -> String {
    const AGAIN: &str = "run this command again";
    const RESTORE: &str = "kubectl lifeboat restore";
    let restore = ShellCommand::new(RESTORE);
    let (restore, at) = match requested {
        PointInTime::Revision(revision) | PointInTime::Logged { revision, .. } => {
            (restore.option("--at-revision", revision), None)
        }
        PointInTime::Time(time) => (restore.option("--at", time), at),
        PointInTime::Newest | PointInTime::BeforeDeletion => (restore, at),
    };
    let notes = notes.replace(RESTORE, &restore.to_string());
    let Some(at) = at else { return notes };
    let at = ShellCommand::fragment().option("--at", at);
    notes.replace(AGAIN, &format!("{AGAIN} with {at}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rerun_advice_adds_a_time_only_if_no_revision_was_given() {
        let notes = "delete the PVC and run this command again";
        let at = Some(Timestamp::UNIX_EPOCH);
        assert_eq!(pin_commands(notes, at, PointInTime::Revision(7)), notes);
        let pinned = pin_commands(notes, at, PointInTime::BeforeDeletion);
        assert!(pinned.contains("again with --at"), "{pinned}");
        assert!(pinned.contains("1970-01-01T00:00:00Z"), "{pinned}");
    }

    #[test]
    fn suggested_restore_keeps_the_requested_point() {
        let notes = "run: kubectl lifeboat restore job/j";
        let pinned = |requested| pin_commands(notes, None, requested);
        assert_eq!(pinned(PointInTime::BeforeDeletion), notes);
        assert_eq!(
            pinned(PointInTime::Revision(7)),
            "run: kubectl lifeboat restore --at-revision 7 job/j"
        );
        assert_eq!(
            pinned(PointInTime::Time(Timestamp::UNIX_EPOCH)),
            "run: kubectl lifeboat restore --at 1970-01-01T00:00:00Z job/j"
        );
    }
}
