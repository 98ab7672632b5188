//! Decides which backups to copy to a volume, and which copies to remove to free space there.

use crate::metadata::{BackupMetadata, Level};
use crate::retention::rules::{BackupCandidate, BackupRemoval, removals_for_space};

/// A backup on the node or on the volume. A copy has the name and metadata of its original.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VolumeCopyCandidate<'l> {
    pub name: &'l str,
    pub record: &'l BackupMetadata,
}

impl VolumeCopyCandidate<'_> {
    /// Also compares checksums, because a quickly recreated repository can reuse a name.
    fn is_copy_of(&self, other: &VolumeCopyCandidate<'_>) -> bool {
        self.name == other.name && self.record.sha256 == other.record.sha256
    }

    /// Skips tiered backups, which were already copied when they were new.
    fn is_wanted(&self) -> bool {
        self.record.verified.contains(&Level::Content) && self.record.history_of.is_none()
    }
}

/// Returns the verified backups that are newer than the last copied one, oldest first. A copy that
/// was removed for age or space is therefore not made again.
///
/// `backups` must be in repository order, newest first. Timestamps are ignored, because the node's
/// clock may have been wrong.
#[must_use]
pub fn select_to_copy<'b>(
    backups: &[VolumeCopyCandidate<'b>],
    copies: &[VolumeCopyCandidate<'_>],
) -> Vec<VolumeCopyCandidate<'b>> {
    let has_copy =
        |backup: &VolumeCopyCandidate<'_>| copies.iter().any(|copy| copy.is_copy_of(backup));
    let newer = backups.iter().take_while(|backup| !has_copy(backup));
    let mut new: Vec<_> = newer.filter(|backup| backup.is_wanted()).copied().collect();
    new.reverse();
    new
}

/// Selects just enough of the oldest copies to make `needed_bytes` available. Selects none if that
/// is impossible, because removing them would gain nothing.
#[must_use]
pub fn removals_for_copy(
    copies: &[BackupCandidate],
    needed_bytes: u64,
    free_bytes: u64,
) -> Vec<BackupRemoval> {
    let shortage_bytes = needed_bytes.saturating_sub(free_bytes);
    if shortage_bytes == 0 {
        return Vec::new();
    }
    // Copies share no space with each other.
    let freed_by = |names: &[&str]| {
        let is_removed = |copy: &&BackupCandidate| names.contains(&copy.name.as_str());
        let removed = copies.iter().filter(is_removed);
        removed.map(|copy| copy.disk_bytes).sum()
    };
    removals_for_space(copies, shortage_bytes, freed_by).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD: &[u8] = include_bytes!("../../tests/records/version-1.json");

    /// Returns the metadata of a verified backup whose checksum is `data`.
    fn record(data: &str) -> BackupMetadata {
        let mut record = BackupMetadata::from_json(RECORD).unwrap();
        record.sha256 = [("snapshot".into(), data.into())].into();
        record
    }

    fn listed<'l>(all: &'l [(&'l str, BackupMetadata)]) -> Vec<VolumeCopyCandidate<'l>> {
        let all = all.iter();
        all.map(|(name, record)| VolumeCopyCandidate { name, record })
            .collect()
    }

    fn names(backups: &[(&str, BackupMetadata)], copies: &[(&str, BackupMetadata)]) -> Vec<String> {
        let chosen = select_to_copy(&listed(backups), &listed(copies));
        chosen.iter().map(|chosen| chosen.name.into()).collect()
    }

    #[test]
    fn verified_backups_are_copied_once_oldest_first() {
        let mut damaged = record("3");
        damaged.verified.clear();
        let mut history = record("2");
        history.history_of = Some("default".into());
        let backups = [
            ("5", record("5")),
            ("4", record("4")),
            ("3", damaged),
            ("2", history),
            ("1", record("1")),
        ];
        assert_eq!(names(&backups, &[]), ["1", "4", "5"]);
        assert_eq!(names(&backups, &[("1", record("1"))]), ["4", "5"]);
        // The volume retains fewer backups than the node.
        assert_eq!(names(&backups, &[("4", record("4"))]), ["5"]);
        assert_eq!(names(&backups, &[("5", record("5"))]), [""; 0]);
    }

    #[test]
    fn reused_name_is_copied_again() {
        let backups = [("2", record("new"))];
        assert_eq!(names(&backups, &[("2", record("old"))]), ["2"]);
    }

    #[test]
    fn oldest_copies_are_removed_only_if_sufficient() {
        let record = record("");
        let copies: Vec<_> = (1..=4)
            .map(|sequence| BackupCandidate {
                name: sequence.to_string(),
                sequence,
                origin: record.origin.clone(),
                history_of: None,
                started_at: record.started_at,
                cluster_id: record.member.cluster_id.clone(),
                member_id: record.member.id.clone(),
                revision: 1,
                cluster_uid: None,
                recorded_incarnation: None,
                restore: None,
                keys: 1,
                consistent_index: None,
                incarnation: Some(0),
                verified: true,
                held: false,
                disk_bytes: 10,
            })
            .collect();
        let removed = |needed_bytes| {
            let removals = removals_for_copy(&copies, needed_bytes, 5);
            let names = removals.into_iter().map(|removal| removal.name);
            names.collect::<Vec<_>>()
        };
        assert_eq!(removed(5), [""; 0]);
        assert_eq!(removed(6), ["1"]);
        assert_eq!(removed(25), ["1", "2"]);
        assert_eq!(removed(26), [""; 0], "the newest two stay");
    }
}
