//! Forecasts when etcd will reach its quota from the growth of its live data. The file size is no
//! indicator, because it stays constant until the free pages run out.
//!
//! Fluctuation is not growth: only sizes above the last month's peak count. Neither is a single
//! jump, as after an installation: the preceding period must have grown too.

use jiff::{SignedDuration, Timestamp};
use policy::metadata::{QuotaForecast, QuotaUsage};
use policy::quota::is_full;
use repository::logbook::Timestamped;
use repository::logbook::resource_sizes::{ResourceSize, ResourceSizes};

const DAY: SignedDuration = SignedDuration::from_hours(24);
/// The window lengths in days, each compared with the window before it. They detect a sudden flood
/// and slow growth with quiet weekends, respectively.
const WINDOW_DAYS: [i32; 2] = [1, 7];
const PEAK_LOOKBACK: SignedDuration = SignedDuration::from_hours(31 * 24);
/// Sizes are measured by the first backup of each day, whose time varies.
const SLACK: SignedDuration = SignedDuration::from_hours(8);
/// Forecasts further ahead than this are too unreliable to report.
const MAX_FORECAST_DAYS: u64 = 30;
const DAY_S: u64 = 24 * 3600;

/// Forecasts when etcd will be full. Returns `None` if it is not growing, is already full, or is
/// below half of its quota.
///
/// `samples` holds the daily live sizes, oldest first. `bytes` is the current file size.
#[must_use]
pub fn forecast(
    samples: &[Timestamped<ResourceSizes>],
    bytes: u64,
    space: &QuotaUsage,
    now: Timestamp,
) -> Option<QuotaForecast> {
    let quota = space.quota_bytes?;
    if space.full || bytes < quota / 2 {
        return None;
    }
    let newest = samples.last()?;
    // Stale measurements do not show whether the database is still growing.
    if now.duration_since(newest.at) > DAY * 2 {
        return None;
    }
    let days = DailySizes { samples, quota };
    let growths = WINDOW_DAYS.into_iter().filter_map(|span| {
        let per_day = days.growth(span, 0)?.min(days.growth(2 * span, span)?);
        Some((per_day, span))
    });
    let (per_day, span) = growths.max().filter(|(per_day, _)| *per_day > 0)?;
    let free_bytes = quota.saturating_sub(space.defragmented_bytes);
    let seconds = u128::from(free_bytes) * u128::from(DAY_S) / u128::from(per_day);
    let seconds = i64::try_from(seconds).ok()?;
    if seconds > i64::try_from(MAX_FORECAST_DAYS * DAY_S).ok()? {
        return None;
    }
    let (resource, size, bytes_per_day) = days.fastest_growing_resource(span)?;
    Some(QuotaForecast {
        full_at: now.checked_add(SignedDuration::from_secs(seconds)).ok()?,
        writer: newest.what.writers.get(&resource).cloned(),
        resource,
        objects: size.objects,
        bytes_per_day,
    })
}

struct DailySizes<'s> {
    samples: &'s [Timestamped<ResourceSizes>],
    quota: u64,
}

impl DailySizes<'_> {
    /// Returns the latest measurement that is at least `days` old.
    fn ago(&self, days: i32) -> Option<&Timestamped<ResourceSizes>> {
        let latest = self.samples.last()?.at.checked_sub(DAY * days).ok()?;
        let latest = latest.checked_add(SLACK).ok()?;
        self.samples.iter().rfind(|sample| sample.at <= latest)
    }

    /// Returns the growth above the earlier peak, in bytes per day, from `from` to `to` days ago.
    fn growth(&self, from: i32, to: i32) -> Option<u64> {
        let (from, to) = (self.ago(from)?, self.ago(to)?);
        let since = to.at.checked_sub(PEAK_LOOKBACK).ok()?;
        let earlier = self
            .samples
            .iter()
            .rev()
            .filter(|sample| sample.at < from.at);
        let earlier = earlier.take_while(|sample| {
            // A peak that filled the database is not a safe baseline.
            since <= sample.at && !is_full(estimate_disk_bytes(sample.what.total()), self.quota)
        });
        let size = estimate_disk_bytes(to.what.total());
        let earlier: Vec<_> = earlier
            .map(|sample| estimate_disk_bytes(sample.what.total()))
            .collect();
        // A single drop from this size is a cleanup, not fluctuation.
        let levels = earlier.chunk_by(|sample, next| (*sample >= size) == (*next >= size));
        let is_high = |level: &&[u64]| level.first().is_some_and(|sample| *sample >= size);
        let is_fluctuating = levels.filter(is_high).count() > 1;
        let baseline = earlier.iter().copied();
        let baseline = baseline.take_while(|sample| is_fluctuating || *sample < size);
        let peak = baseline
            .chain([estimate_disk_bytes(from.what.total())])
            .max()?;
        per_day(size.saturating_sub(peak), from.at, to.at)
    }

    /// Returns the resource that grew most in `days`, its size, and its growth in bytes per day.
    fn fastest_growing_resource(&self, days: i32) -> Option<(String, ResourceSize, u64)> {
        let (from, to) = (self.ago(days)?, self.samples.last()?);
        let grown = to.what.resources.iter().map(|(name, size)| {
            let before = from.what.resources.get(name);
            let grown = size
                .bytes
                .saturating_sub(before.map_or(0, |before| before.bytes));
            (grown, name, size)
        });
        let (grown, name, size) = grown.max_by_key(|(grown, ..)| *grown)?;
        Some((name.clone(), *size, per_day(grown, from.at, to.at)?))
    }
}

/// Returns `None` if the interval is empty.
fn per_day(bytes: u64, from: Timestamp, to: Timestamp) -> Option<u64> {
    let seconds = u128::try_from(to.duration_since(from).as_secs()).ok()?;
    let per_day = (u128::from(bytes) * u128::from(DAY_S)).checked_div(seconds)?;
    Some(u64::try_from(per_day).unwrap_or(u64::MAX))
}

/// Estimates the size on disk: each record has a fixed overhead, and etcd fills pages to 90%.
fn estimate_disk_bytes(size: ResourceSize) -> u64 {
    const RECORD_OVERHEAD_BYTES: u64 = 70;
    let records = size.objects.saturating_mul(RECORD_OVERHEAD_BYTES);
    size.bytes.saturating_add(records) / 9 * 10
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const REPORTS: &str = "wgpolicyk8s.io/policyreports";

    fn now() -> Timestamp {
        "2026-12-20T10:00:00Z".parse().unwrap()
    }

    /// Builds daily measurements that end today, plus a constant 100 MiB of pods.
    fn daily_sizes(mib: &[u64]) -> Vec<Timestamped<ResourceSizes>> {
        let size = |mib: u64| ResourceSize {
            objects: mib,
            bytes: mib * MIB,
        };
        let days = (0..mib.len()).rev().zip(mib);
        let day = |(ago, mib): (usize, &u64)| Timestamped {
            at: now() - DAY * i32::try_from(ago).unwrap(),
            what: ResourceSizes {
                resources: [(REPORTS.into(), size(*mib)), ("pods".into(), size(100))].into(),
                writers: [(REPORTS.into(), "kyverno".into())].into(),
                ..ResourceSizes::default()
            },
        };
        days.map(day).collect()
    }

    /// Returns the forecast in days for a quota of 2 GiB.
    fn full_in_days(mib: &[u64]) -> Option<i64> {
        let used = mib.last().unwrap() * MIB * 10 / 9;
        let space = QuotaUsage {
            full: false,
            defragmented_bytes: used,
            quota_bytes: Some(2048 * MIB),
            unknown_quotas: 0,
            forecast: None,
        };
        let forecast = forecast(&daily_sizes(mib), used, &space, now())?;
        assert_eq!(forecast.resource, REPORTS);
        assert_eq!(forecast.writer.as_deref(), Some("kyverno"));
        Some(forecast.full_at.duration_since(now()).as_hours() / 24)
    }

    #[test]
    fn forecasts_floods_and_slow_growth() {
        assert_eq!(full_in_days(&[900, 900, 900, 1200, 1500]), Some(1));
        let slow: Vec<_> = (0..20).map(|day| 1000 + 20 * day).collect();
        assert_eq!(full_in_days(&slow), Some(23));
        // There is no growth on weekends.
        let weeks = (0..21).map(|day| 1000 + 30 * (day / 7 * 5 + (day % 7).min(5)));
        assert_eq!(full_in_days(&weeks.collect::<Vec<_>>()), Some(18));
    }

    #[test]
    fn ignores_fluctuation_jumps_and_short_history() {
        let breathing: Vec<_> = (0..30).map(|day| 1000 + 50 * (day % 7)).collect();
        for last in 15..30 {
            assert_eq!(full_in_days(&breathing[..last]), None, "{last}");
        }
        assert_eq!(full_in_days(&[1000, 1000, 1000, 1500]), None);
        assert_eq!(full_in_days(&[1000, 1000, 1500, 1500]), None);
        assert_eq!(full_in_days(&[1000]), None);
        assert_eq!(full_in_days(&[1000, 1500]), None);
        assert_eq!(full_in_days(&[1500, 1400, 1300]), None);
    }

    #[test]
    fn no_forecast_below_half_of_quota() {
        assert_eq!(full_in_days(&[300, 500, 700, 900]), None);
    }

    #[test]
    fn forecasts_regrowth_after_full_database() {
        let again = [1000, 1400, 1800, 1840, 700, 900, 1100, 1300];
        assert_eq!(full_in_days(&again), Some(2));
    }
}
