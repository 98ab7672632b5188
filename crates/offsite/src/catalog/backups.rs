//! Lists the off-site backups in a store from the names of their manifests, and determines when
//! they were taken, correcting names that a wrong clock produced.

use crate::catalog::filter::OffsiteFilter;
use crate::format::{OffsiteObjectKey, OffsiteObjectKind, SidecarObjectKind, UploadLineage};
use crate::store::{Store, StoreError};
use jiff::{SignedDuration, Timestamp};
use repository::directory::format_backup_name;
use std::collections::{BTreeMap, BTreeSet};

/// Far larger than the manifest of the largest possible etcd database.
pub(crate) const MAX_MANIFEST_BYTES: u64 = 32 << 20;
/// How far ahead a node's clock may be.
const MAX_CLOCK_LEAD: SignedDuration = SignedDuration::from_hours(24);
/// An active node uploads at least once in this period.
const MAX_UPLOAD_GAP: SignedDuration = SignedDuration::from_hours(32 * 24);
const WEEK: SignedDuration = SignedDuration::from_hours(7 * 24);

/// An off-site backup, as described by a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsiteBackup {
    pub key: OffsiteObjectKey,
    pub backup: String,
    pub revision: i64,
    /// The creation time, formatted as a backup name.
    pub created: String,
    /// The upload time, if the backup's name is in the future.
    pub arrived_at: Option<Timestamp>,
    /// The size of the manifest.
    pub bytes: u64,
    /// Whether the manifest has a corruption marker.
    pub is_marked: bool,
    /// The etcd member ID, if it was looked up.
    pub member: Option<String>,
    /// The fingerprint of the Kubernetes cluster, if it was looked up and is known.
    pub cluster: Option<String>,
}

pub struct OffsiteListing {
    /// Newest first.
    pub copies: Vec<OffsiteBackup>,
    /// Manifests that are absent although their pack references exist.
    pub missing: BTreeSet<OffsiteObjectKey>,
}

/// Lists the backups in a store, newest first.
pub fn list_backups(
    store: &dyn Store,
    whose: &OffsiteFilter<'_>,
) -> Result<Vec<OffsiteBackup>, StoreError> {
    Ok(list_backups_and_missing(store, whose)?.copies)
}

/// Lists the backups in a store, and the manifests that are missing.
pub fn list_backups_and_missing(
    store: &dyn Store,
    whose: &OffsiteFilter<'_>,
) -> Result<OffsiteListing, StoreError> {
    let mut found = Vec::new();
    let mut missing = BTreeSet::new();
    let mut marked = BTreeSet::new();
    for dir in whose.manifest_dirs(store)? {
        for object in store.list(&dir)? {
            marked.extend(SidecarObjectKind::Corrupt.parse_subject(&object.name));
            missing.extend(SidecarObjectKind::References.parse_subject(&object.name));
            if let Ok(key) = object.name.parse::<OffsiteObjectKey>() {
                found.push((key, object));
            }
        }
    }
    let written = found.iter().map(|(key, object)| (key, object.written_at));
    let created = estimate_creation_times(written, Timestamp::now());
    let copies = found.iter().filter_map(|(key, object)| {
        let OffsiteObjectKind::Manifest { backup, revision } = key.kind.clone() else {
            return None;
        };
        let created = created.get(key)?.clone();
        Some(OffsiteBackup {
            arrived_at: upload_time_if_name_is_ahead(&backup, object.written_at)
                .filter(|at| format_backup_name(*at) == created),
            created,
            bytes: object.bytes,
            member: None,
            cluster: None,
            is_marked: marked.contains(key),
            key: key.clone(),
            backup,
            revision,
        })
    });
    let mut copies: Vec<_> = copies.collect();
    copies.sort_by(|a, b| (&b.created, &b.backup, &b.key).cmp(&(&a.created, &a.backup, &a.key)));
    for copy in &copies {
        missing.remove(&copy.key);
    }
    Ok(OffsiteListing { copies, missing })
}

/// Returns the upload time if the backup's name is in the future. After a node's clock was ahead,
/// its names stay ahead even when the clock is corrected.
fn upload_time_if_name_is_ahead(backup: &str, written_at: Option<Timestamp>) -> Option<Timestamp> {
    let is_ahead = |at: &Timestamp| {
        let latest = at.checked_add(MAX_CLOCK_LEAD).unwrap_or(Timestamp::MAX);
        *backup > *format_backup_name(latest)
    };
    written_at.filter(is_ahead)
}

/// Returns the creation time of each backup, formatted as a backup name. Takes the manifest keys
/// with their upload times.
///
/// A directory on the node shares its wrong clock. But a node's backup names always increase, so no
/// backup was taken after one with a later name, or in the future.
pub(crate) fn estimate_creation_times<'k>(
    manifests: impl IntoIterator<Item = (&'k OffsiteObjectKey, Option<Timestamp>)>,
    now: Timestamp,
) -> BTreeMap<&'k OffsiteObjectKey, String> {
    let mut lineages: BTreeMap<&UploadLineage, Vec<(&String, &OffsiteObjectKey, String)>> =
        BTreeMap::new();
    for (key, written_at) in manifests {
        if let OffsiteObjectKind::Manifest { backup, .. } = &key.kind {
            let created = upload_time_if_name_is_ahead(backup, written_at)
                .map_or_else(|| backup.clone(), format_backup_name);
            let of_lineage = lineages.entry(&key.lineage).or_default();
            of_lineage.push((backup, key, created));
        }
    }
    let now = format_backup_name(now.checked_add(MAX_CLOCK_LEAD).unwrap_or(Timestamp::MAX));
    let mut all = BTreeMap::new();
    for mut of_lineage in lineages.into_values() {
        of_lineage.sort_unstable();
        let mut next: Option<&String> = None;
        for (_, _, created) in of_lineage.iter_mut().rev() {
            if let Some(next) = next.filter(|next| *created > now && **next < *created) {
                created.clone_from(next);
            }
            next = Some(created);
        }
        let mut latest = String::new();
        for (_, key, created) in of_lineage {
            latest = latest.max(created);
            all.insert(key, latest.clone());
        }
    }
    all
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
        let keys: Vec<_> = copies.iter().map(key).collect();
        let times = copies.iter().map(|(_, at)| at.parse().ok());
        let created = estimate_creation_times(keys.iter().zip(times), now.parse().unwrap());
        keys.iter().map(|key| created[key].clone()).collect()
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
