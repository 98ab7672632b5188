//! Lists the off-site backups in a store from the names of their manifests, and determines when
//! they were taken, correcting names that a wrong clock produced.

use crate::catalog::filter::{OffsiteFilter, list_manifests};
use crate::format::{OffsiteObjectKey, OffsiteObjectKind, SidecarObjectKind};
use crate::store::{Store, StoreError, StoredObject};
use jiff::{SignedDuration, Timestamp};
use repository::directory::parse_backup_time;
use std::collections::BTreeSet;

/// Far larger than the manifest of the largest possible etcd database.
pub(crate) const MAX_MANIFEST_BYTES: u64 = 32 << 20;
/// How far ahead a node's clock may be.
const MAX_CLOCK_LEAD: SignedDuration = SignedDuration::from_hours(24);
/// An active node uploads at least once in this period.
pub(crate) const MAX_UPLOAD_GAP: SignedDuration = SignedDuration::from_hours(32 * 24);
const WEEK: SignedDuration = SignedDuration::from_hours(7 * 24);

/// An off-site backup, as described by a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsiteBackup {
    pub key: OffsiteObjectKey,
    pub backup: String,
    pub revision: i64,
    /// The highest revision known to be reached. Compaction can lower `revision`.
    pub reached: i64,
    /// The time in the backup's name.
    pub named_at: Timestamp,
    /// The creation time, corrected for a wrong clock.
    pub created: Timestamp,
    /// The upload time, if the backup's name is in the future.
    pub arrived_at: Option<Timestamp>,
    /// The size of the manifest.
    pub bytes: u64,
    /// Whether the manifest has a corruption marker.
    pub is_marked: bool,
}

impl OffsiteBackup {
    /// Returns `None` unless `key` is that of a manifest.
    pub fn new(key: OffsiteObjectKey, bytes: u64, written_at: Option<Timestamp>) -> Option<Self> {
        let OffsiteObjectKind::Manifest { backup, revision } = key.kind.clone() else {
            return None;
        };
        let named_at = parse_backup_time(&backup).unwrap_or_default();
        // After a node's clock was ahead, its names stay ahead even when the clock is corrected.
        let arrived_at = written_at.filter(|at| named_at.duration_since(*at) > MAX_CLOCK_LEAD);
        Some(OffsiteBackup {
            key,
            backup,
            revision,
            reached: revision,
            named_at,
            created: arrived_at.unwrap_or(named_at),
            arrived_at,
            bytes,
            is_marked: false,
        })
    }

    pub fn node(&self) -> &str {
        &self.key.lineage.node
    }

    /// Returns a name that no other backup at the destination has.
    pub fn exact_name(&self) -> String {
        format!("{}-r{}@{}", self.backup, self.revision, self.key.lineage.id)
    }

    /// Accepts the name with or without its `-rREVISION` suffix.
    pub(crate) fn has_name(&self, name: &str) -> bool {
        let rest = name.strip_prefix(&self.backup);
        rest.is_some_and(|rest| rest.is_empty() || rest == format!("-r{}", self.revision))
    }

    /// Returns whether two uploads of one cluster history are of the same backup.
    pub fn is_same_backup(&self, other: &Self) -> bool {
        self.key.kind == other.key.kind && self.node() == other.node()
    }
}

pub struct OffsiteListing {
    /// Newest first.
    pub copies: Vec<OffsiteBackup>,
    /// Manifests that are absent although their pack references exist.
    pub missing: Vec<OffsiteBackup>,
}

/// Lists the backups in a store, newest first.
pub fn list_backups(
    store: &dyn Store,
    whose: &OffsiteFilter<'_>,
) -> Result<Vec<OffsiteBackup>, StoreError> {
    let objects = list_manifests(store, whose.cluster, whose.node)?;
    let mut copies = OffsiteListing::new(&objects, Timestamp::now()).copies;
    copies.retain(|copy| whose.matches(&copy.key.lineage));
    Ok(copies)
}

impl OffsiteListing {
    pub(crate) fn new(objects: &[StoredObject], now: Timestamp) -> Self {
        let subjects = |kind: SidecarObjectKind| -> BTreeSet<_> {
            objects
                .iter()
                .filter_map(|object| kind.parse_subject(&object.name))
                .collect()
        };
        let marked = subjects(SidecarObjectKind::Corrupt);
        let mut missing = subjects(SidecarObjectKind::References);
        let copies = objects.iter().filter_map(|object| {
            OffsiteBackup::new(object.name.parse().ok()?, object.bytes, object.written_at)
        });
        let mut copies: Vec<_> = copies.collect();
        correct_creation_times(&mut copies, now);
        copies.sort_by(|a, b| (b.created, &b.backup, &b.key).cmp(&(a.created, &a.backup, &a.key)));
        for copy in &mut copies {
            copy.is_marked = marked.contains(&copy.key);
            missing.remove(&copy.key);
        }
        let announced = |key| OffsiteBackup::new(key, 0, None);
        let missing = missing.into_iter().filter_map(announced).collect();
        OffsiteListing { copies, missing }
    }
}

/// A directory on the node shares its wrong clock. But a node's backup names always increase, so no
/// backup was taken after one with a later name, or in the future.
pub fn correct_creation_times(backups: &mut [OffsiteBackup], now: Timestamp) {
    backups.sort_by(|a, b| (&a.key.lineage, a.named_at).cmp(&(&b.key.lineage, b.named_at)));
    for lineage in backups.chunk_by_mut(|a, b| a.key.lineage == b.key.lineage) {
        let mut next = Timestamp::MAX;
        for backup in lineage.iter_mut().rev() {
            if backup.created.duration_since(now) > MAX_CLOCK_LEAD {
                backup.created = backup.created.min(next);
            }
            next = backup.created;
        }
        let mut latest = Timestamp::MIN;
        for backup in lineage {
            latest = latest.max(backup.created);
            backup.created = latest;
            backup.arrived_at = backup.arrived_at.filter(|at| *at == latest);
        }
    }
}

/// Returns the latest trustworthy modification time. A clock jump is trusted after a week.
pub(crate) fn latest_trusted_time(mut times: Vec<Timestamp>) -> Option<Timestamp> {
    times.sort_unstable();
    let mut latest = *times.last()?;
    let mut later = latest;
    for at in times.into_iter().rev() {
        if later.duration_since(at) > MAX_UPLOAD_GAP {
            if latest.duration_since(later) >= WEEK {
                break;
            }
            latest = at;
        }
        later = at;
    }
    Some(latest)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes names and modification times, oldest first.
    fn created(copies: &[(&str, &str)], now: &str) -> Vec<String> {
        let key = |(name, _): &(&str, &str)| {
            let name = format!(
                "h/manifest/0000000000000001/n-0000000000000001/20290102T150405Z/{name}-r7.age"
            );
            OffsiteObjectKey::parse_relative(&name).unwrap()
        };
        let backup = |copy: &(&str, &str)| OffsiteBackup::new(key(copy), 1, copy.1.parse().ok());
        let mut all: Vec<_> = copies.iter().filter_map(backup).collect();
        correct_creation_times(&mut all, now.parse().unwrap());
        all.iter()
            .map(|own| repository::directory::format_backup_name(own.created))
            .collect()
    }

    #[test]
    fn wrong_clock_does_not_reorder_backups() {
        let right = ("2026-11-02_090000", "2026-11-02T09:01:00Z");
        // The clock was a year ahead, and the disk uses the same clock.
        let ahead = [
            right,
            ("2027-11-03_100000", "2027-11-03T10:00:00Z"),
            ("2027-11-03_100001", "2026-11-04T11:00:00Z"),
            ("2027-11-03_100002", "2026-11-05T11:00:00Z"),
        ];
        assert_eq!(
            created(&ahead, "2026-11-05T12:00:00Z"),
            [
                "2026-11-02_090000",
                "2026-11-04_110000",
                "2026-11-04_110000",
                "2026-11-05_110000"
            ]
        );
        assert!(created(&ahead, "2027-12-01T12:00:00Z").is_sorted());
        // The clock was a year behind.
        let behind = [
            right,
            ("2026-11-02_090001", "2025-11-04T10:00:00Z"),
            ("2026-11-02_090002", "2025-11-05T10:00:00Z"),
        ];
        assert_eq!(
            created(&behind, "2026-11-05T12:00:00Z"),
            [right.0, right.0, right.0]
        );
    }

    #[test]
    fn clock_jump_is_trusted_after_a_week() {
        let latest = |days: &[i64]| {
            let day = |day: &i64| Timestamp::UNIX_EPOCH + SignedDuration::from_hours(24 * day);
            let latest = latest_trusted_time(days.iter().map(day).collect())?;
            Some(latest.duration_since(Timestamp::UNIX_EPOCH).as_hours() / 24)
        };
        assert_eq!(latest(&[]), None);
        assert_eq!(latest(&[1, 2, 9, 3]), Some(9));
        assert_eq!(latest(&[1, 2, 9, 400]), Some(9));
        assert_eq!(latest(&[1, 2, 9, 400, 401]), Some(9));
        assert_eq!(latest(&[1, 2, 9, 400, 407]), Some(407));
        assert_eq!(latest(&[1, 400, 800]), Some(1));
    }
}
