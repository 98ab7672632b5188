//! Decides when etcd counts as nearly full or full, and describes its quota usage for the user.

use super::cleanup_advice::growth_advice;
use crate::metadata::{QuotaForecast, QuotaUsage};
use jiff::Timestamp;
use text::escape::{one_line, size};

/// Returns a warning if etcd is full, nearly full or projected to fill up.
#[must_use]
pub fn quota_warning(bytes: u64, space: Option<&QuotaUsage>, now: Timestamp) -> Option<String> {
    let space = space?;
    if space.full {
        return Some(
            "etcd is full and is rejecting all writes; run `etcd-lifeboat space` for next steps"
                .into(),
        );
    }
    let quota = space.quota_bytes?;
    let nearly_full = is_nearly_full(bytes, quota).then(|| {
        format!(
            "etcd is nearly full: it is using {} of its {} quota and will reject all writes when \
             it reaches the limit. Run `etcd-lifeboat space` for next steps",
            size(bytes),
            size(quota)
        )
    });
    let forecast = space
        .forecast
        .as_ref()
        .map(|growth| describe_forecast(growth, now));
    match (nearly_full, forecast) {
        (Some(nearly_full), Some(forecast)) => Some(format!("{nearly_full}. {forecast}")),
        (nearly_full, forecast) => nearly_full.or(forecast),
    }
}

fn describe_forecast(forecast: &QuotaForecast, now: Timestamp) -> String {
    let within = match days_until(forecast.full_at, now) {
        0 => "within a day".into(),
        1 => "in 1 day".into(),
        days => format!("in {days} days"),
    };
    let writer = forecast.writer.as_ref();
    let writer = writer.map_or_else(String::new, |name| {
        format!(" written by {}", one_line(name))
    });
    let mut remedy = growth_advice(&forecast.resource).chars();
    let capital = remedy.next().unwrap_or_default().to_uppercase();
    format!(
        "etcd is projected to reach its quota {within} and will then reject all writes. \
         Main source of growth: {} {}{writer} (+{} per day). {capital}{}",
        forecast.objects,
        one_line(&forecast.resource),
        size(forecast.bytes_per_day),
        remedy.as_str()
    )
}

/// Returns the number of whole days until `at`.
#[must_use]
pub fn days_until(at: Timestamp, now: Timestamp) -> u64 {
    u64::try_from(at.duration_since(now).as_hours() / 24).unwrap_or_default()
}

/// Describes the database size and quota in a sentence without a final period.
#[must_use]
pub fn describe_usage(bytes: u64, space: Option<&QuotaUsage>) -> String {
    let quota = space.and_then(|space| space.quota_bytes);
    let is_smallest = space.is_some_and(|space| space.unknown_quotas == 0);
    let quota = match quota {
        Some(u64::MAX) if is_smallest => " (no quota)".into(),
        None | Some(u64::MAX) => " (quota unknown)".into(),
        Some(quota) if is_smallest => format!(" (quota: {})", size(quota)),
        Some(quota) => format!(" (quota: at most {})", size(quota)),
    };
    let defragmented = space.map(|space| size(space.defragmented_bytes));
    let defragmented = defragmented
        .map(|defragmented| format!(". After defragmentation, it would be {defragmented}"));
    format!(
        "The database size is {}{quota}{}",
        size(bytes),
        defragmented.unwrap_or_default()
    )
}

/// etcd's default quota (etcd-io/etcd: `DefaultQuotaBytes` in `server/storage/quota.go`).
pub const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;
/// At this share of the quota, the next writes would raise the NOSPACE alarm again.
const FULL_PERCENT: u64 = 90;
/// From this share of its quota, a database is nearly full: backups warn about it, `space` offers
/// to free space, and a backup server may defragment its member.
const NEARLY_FULL_PERCENT: u64 = 80;

pub fn is_nearly_full(bytes: u64, quota_bytes: u64) -> bool {
    u128::from(bytes) * 100 >= u128::from(quota_bytes) * u128::from(NEARLY_FULL_PERCENT)
}

pub fn is_full(bytes: u64, quota_bytes: u64) -> bool {
    u128::from(bytes) * 100 >= u128::from(quota_bytes) * u128::from(FULL_PERCENT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_quota_is_never_shown_as_known() {
        let text = |quota_bytes, unknown_quotas| {
            let space = QuotaUsage {
                full: false,
                defragmented_bytes: 1 << 20,
                quota_bytes,
                unknown_quotas,
                forecast: None,
            };
            let text = describe_usage(2 << 20, Some(&space));
            let end = ". After defragmentation, it would be 1.00 MiB";
            text.strip_suffix(end).unwrap().to_string()
        };
        assert_eq!(
            text(Some(8 << 20), 0),
            "The database size is 2.00 MiB (quota: 8.00 MiB)"
        );
        assert_eq!(
            text(Some(8 << 20), 1),
            "The database size is 2.00 MiB (quota: at most 8.00 MiB)"
        );
        assert_eq!(
            text(Some(u64::MAX), 0),
            "The database size is 2.00 MiB (no quota)"
        );
        let unknown = "The database size is 2.00 MiB (quota unknown)";
        for (quota, members) in [(None, 1), (None, 0), (Some(u64::MAX), 1)] {
            assert_eq!(text(quota, members), unknown);
        }
        assert_eq!(describe_usage(2 << 20, None), unknown);
    }
}
