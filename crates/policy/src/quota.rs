//! Decides when etcd counts as nearly full or full, describes its quota usage, and suggests how to
//! clean up the resources that fill it.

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

/// Maps a resource (`GROUP/PLURAL`) or a whole group (`GROUP/`) to advice, which is based on
/// reports from full clusters.
const ADVICE: [(&str, &str); 19] = [
    ("wgpolicyk8s.io/", KYVERNO),
    ("reports.kyverno.io/", KYVERNO),
    ("kyverno.io/admissionreports", KYVERNO),
    ("kyverno.io/clusteradmissionreports", KYVERNO),
    ("kyverno.io/backgroundscanreports", KYVERNO),
    ("kyverno.io/clusterbackgroundscanreports", KYVERNO),
    (
        "aquasecurity.github.io/",
        "delete these reports (Trivy will regenerate them) and disable any report types you do \
         not use",
    ),
    (
        "cert-manager.io/certificaterequests",
        "delete completed CertificateRequests, and check for Certificates that share a Secret, \
         which causes a reissuance loop",
    ),
    ("events", EVENTS),
    ("events.k8s.io/", EVENTS),
    (
        "argoproj.io/workflows",
        "delete successful workflows (this also deletes their history and any remaining volumes), \
         and set ttlStrategy to clean them up automatically",
    ),
    (
        "secrets",
        "if these are Helm release Secrets, delete old revisions (keep each release's deployed \
         and most recent revisions) and set Helm's --history-max",
    ),
    ("jobs", JOBS),
    ("batch/jobs", JOBS),
    ("pods", NOT_WHILE_FULL),
    ("namespaces", NOT_WHILE_FULL),
    ("persistentvolumeclaims", NOT_WHILE_FULL),
    (
        "persistentvolumes",
        "do not delete these; deleting a PersistentVolume can destroy its data",
    ),
    (
        "apiextensions.k8s.io/",
        "do not delete these; deleting a CRD deletes all of its custom resources",
    ),
];
const KYVERNO: &str =
    "disable Kyverno reporting and delete these reports (they can be regenerated)";
const EVENTS: &str =
    "delete these Events (they expire anyway); lower the API server's --event-ttl to retain fewer";
const JOBS: &str = "delete finished Jobs and set ttlSecondsAfterFinished";
const NOT_WHILE_FULL: &str = "cannot be deleted while etcd is full";

/// Returns cleanup advice for a resource that has filled etcd, if there is any.
#[must_use]
pub fn cleanup_advice(resource: &str) -> Option<&'static str> {
    let mut all = ADVICE.iter();
    let found = all
        .find(|(name, _)| resource == *name || (name.ends_with('/') && resource.starts_with(name)));
    found.map(|(_, advice)| *advice)
}

/// Returns advice for a resource that is projected to fill etcd.
fn growth_advice(resource: &str) -> &'static str {
    let known = cleanup_advice(resource).filter(|advice| *advice != NOT_WHILE_FULL);
    known.unwrap_or(
        "run `etcd-lifeboat top` to see which client writes these objects, then throttle \
         that client or delete the objects you do not need",
    )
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
