//! Computes the size, quota and growth of etcd's database from the metadata of backups.

use crate::result_line::{DatabaseGrowth, DatabaseUsage};
use jiff::{SignedDuration, Timestamp};
use policy::metadata::{BackupMetadata, Level, QuotaUsage};
use policy::quota::days_until;
use repository::directory::{Repository, RepositoryEntry, RepositoryError};

const SECONDS_PER_DAY: u128 = 24 * 3600;
/// A database grows in steps, so a shorter period gives no meaningful growth rate.
const MIN_GROWTH_PERIOD: SignedDuration = SignedDuration::from_hours(12);

impl DatabaseUsage {
    pub(super) fn from_backups(repository: &Repository) -> Result<Option<Self>, RepositoryError> {
        let entries = repository.entries_local_first()?;
        let records = entries.iter().filter_map(RepositoryEntry::metadata);
        let mut verified = records.filter(|record| record.verified.contains(&Level::Content));
        let Some(newest) = verified.next() else {
            return Ok(None);
        };
        let size = |record: &BackupMetadata| (record.started_at, record.snapshot.size_bytes);
        let same_cluster =
            verified.filter(|record| record.member.cluster_id == newest.member.cluster_id);
        let space = newest.space.clone();
        Ok(Some(DatabaseUsage::from_sizes(
            size(newest),
            same_cluster.map(size),
            space,
        )))
    }

    fn from_sizes(
        (now, bytes): (Timestamp, u64),
        before: impl Iterator<Item = (Timestamp, u64)>,
        space: Option<QuotaUsage>,
    ) -> Self {
        let usage = space.as_ref();
        let quota_bytes = usage.and_then(|space| space.quota_bytes);
        let quota_bytes = quota_bytes.filter(|quota| *quota < u64::MAX);
        let forecast = usage.and_then(|space| space.forecast.as_ref());
        let full_in_days = forecast.map(|forecast| days_until(forecast.full_at, now));
        let oldest = before
            .filter(|(at, _)| now.duration_since(*at) >= MIN_GROWTH_PERIOD)
            .min();
        let growth = oldest.map(|(since, old_bytes)| {
            let seconds = now.duration_since(since).as_secs().unsigned_abs();
            let seconds = u128::from(seconds).max(1);
            let grown = u128::from(bytes.saturating_sub(old_bytes));
            DatabaseGrowth {
                since,
                bytes_per_day: u64::try_from(grown * SECONDS_PER_DAY / seconds).unwrap_or(u64::MAX),
                full_in_days,
            }
        });
        DatabaseUsage {
            bytes,
            quota_bytes,
            space,
            growth,
        }
    }

    /// Returns the space left until live data reaches 90% of the quota, if there is one.
    pub fn headroom_bytes(&self) -> Option<u64> {
        let live = self.space.as_ref().map(|space| space.defragmented_bytes);
        let max = self.quota_bytes? / 10 * 9;
        Some(max.saturating_sub(live.unwrap_or(self.bytes)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use policy::metadata::QuotaForecast;

    #[test]
    fn growth_uses_file_sizes_and_forecast() {
        const MIB: u64 = 1 << 20;
        let now: Timestamp = "2026-12-20T10:00:00Z".parse().unwrap();
        let ago = |hours: i64| now - SignedDuration::from_hours(hours);
        let growth = |before: &[(Timestamp, u64)], forecast| {
            let space = QuotaUsage {
                full: false,
                defragmented_bytes: MIB,
                quota_bytes: Some(200 * MIB),
                unknown_quotas: 0,
                forecast,
            };
            let fill =
                DatabaseUsage::from_sizes((now, 100 * MIB), before.iter().copied(), Some(space));
            let growth = fill.growth?;
            Some((growth.bytes_per_day, growth.full_in_days))
        };
        let before = [(ago(1), 99 * MIB), (ago(48), 80 * MIB), (ago(24), 95 * MIB)];
        assert_eq!(growth(&before, None), Some((10 * MIB, None)));
        let forecast = QuotaForecast {
            full_at: now + SignedDuration::from_hours(60),
            resource: "events".into(),
            objects: 1,
            bytes_per_day: MIB,
            writer: None,
        };
        assert_eq!(growth(&before, Some(forecast)), Some((10 * MIB, Some(2))));
        // The database was defragmented, or is too new to have a growth rate.
        assert_eq!(growth(&[(ago(24), 300 * MIB)], None), Some((0, None)));
        assert_eq!(growth(&before[..1], None), None);
    }
}
