//! Computes the size, quota and growth of etcd's database from the metadata of backups.

use crate::line::{Fill, Growth};
use jiff::{SignedDuration, Timestamp};
use policy::metadata::{Level, Record, SpaceRecord};
use policy::quota::usage::days_until;
use repository::directory::{Entry, Repository, RepositoryError};

const DAY_S: u128 = 24 * 3600;
/// A database grows in steps, so a shorter period gives no meaningful growth rate.
const SHORTEST: SignedDuration = SignedDuration::from_hours(12);

impl Fill {
    /// Computes the usage from this node's verified backups.
    pub(super) fn of(repository: &Repository) -> Result<Option<Self>, RepositoryError> {
        let entries = repository.entries_local_first()?;
        let records = entries.iter().filter_map(Entry::record);
        let mut proven = records.filter(|record| record.verified.contains(&Level::Content));
        let Some(newest) = proven.next() else {
            return Ok(None);
        };
        let size = |record: &Record| (record.started_at, record.snapshot.size_bytes);
        let of_cluster =
            proven.filter(|record| record.member.cluster_id == newest.member.cluster_id);
        let space = newest.space.clone();
        Ok(Some(Fill::by(size(newest), of_cluster.map(size), space)))
    }

    fn by(
        (now, bytes): (Timestamp, u64),
        before: impl Iterator<Item = (Timestamp, u64)>,
        space: Option<SpaceRecord>,
    ) -> Self {
        let known = space.as_ref();
        let quota_bytes = known.and_then(|space| space.quota_bytes);
        let quota_bytes = quota_bytes.filter(|quota| *quota < u64::MAX);
        let forecast = known.and_then(|space| space.forecast.as_ref());
        let full_in_days = forecast.map(|forecast| days_until(forecast.full_at, now));
        let oldest = before
            .filter(|(at, _)| now.duration_since(*at) >= SHORTEST)
            .min();
        let growth = oldest.map(|(since, had_bytes)| {
            let seconds = now.duration_since(since).as_secs().unsigned_abs();
            let seconds = u128::from(seconds).max(1);
            let grown = u128::from(bytes.saturating_sub(had_bytes));
            Growth {
                since,
                bytes_per_day: u64::try_from(grown * DAY_S / seconds).unwrap_or(u64::MAX),
                full_in_days,
            }
        });
        Fill {
            bytes,
            quota_bytes,
            space,
            growth,
        }
    }

    /// Returns the space left until live data reaches 90% of the quota, if there is one.
    pub fn room_bytes(&self) -> Option<u64> {
        let live = self.space.as_ref().map(|space| space.defragmented_bytes);
        let most = self.quota_bytes? / 10 * 9;
        Some(most.saturating_sub(live.unwrap_or(self.bytes)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use policy::metadata::ForecastRecord;

    #[test]
    fn the_file_tells_how_it_has_grown_and_what_is_live_when_it_will_be_full() {
        const MIB: u64 = 1 << 20;
        let now: Timestamp = "2026-12-20T10:00:00Z".parse().unwrap();
        let ago = |hours: i64| now - SignedDuration::from_hours(hours);
        let growth = |before: &[(Timestamp, u64)], forecast| {
            let space = SpaceRecord {
                full: false,
                defragmented_bytes: MIB,
                quota_bytes: Some(200 * MIB),
                unknown_quotas: 0,
                forecast,
            };
            let fill = Fill::by((now, 100 * MIB), before.iter().copied(), Some(space));
            let growth = fill.growth?;
            Some((growth.bytes_per_day, growth.full_in_days))
        };
        let before = [(ago(1), 99 * MIB), (ago(48), 80 * MIB), (ago(24), 95 * MIB)];
        assert_eq!(growth(&before, None), Some((10 * MIB, None)));
        let forecast = ForecastRecord {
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
