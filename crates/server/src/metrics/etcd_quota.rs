//! Reports how close etcd is to its quota, based on the newest verified backup.

use crate::http::openmetrics::{MetricsWriter, flag, number, seconds};
use crate::state::ServerStatus;
use policy::metadata::QuotaUsage;
#[cfg(feature = "kubernetes")]
use policy::quota::usage::quota_warning;
use policy::schedule::freshness::Freshness;
use prometheus_client::metrics::gauge::ConstGauge;
use std::fmt;

impl ServerStatus {
    /// Returns the database size and quota usage recorded in the newest backup. Returns `None` if
    /// that backup is stale, because the figures may be outdated.
    fn quota_usage(&self) -> Option<(u64, &QuotaUsage)> {
        let newest = self.inventory.newest.as_ref()?;
        let is_fresh = matches!(self.freshness, Some(Freshness::Fresh { .. }));
        let space = newest.space.as_ref().filter(|_| is_fresh)?;
        Some((newest.snapshot.size_bytes, space))
    }

    /// Returns a warning if an etcd instance on the node is at or approaching its quota.
    #[cfg(feature = "kubernetes")]
    pub(crate) fn quota_warning(&self) -> Option<String> {
        let now = jiff::Timestamp::now();
        let main = self.quota_usage();
        let main = main.and_then(|(bytes, space)| quota_warning(bytes, Some(space), now));
        main.or_else(|| {
            self.others.iter().find_map(|etcd| {
                let is_fresh = matches!(etcd.freshness, Some(Freshness::Fresh { .. }));
                let newest = &etcd.newest.as_ref().filter(|_| is_fresh)?.record;
                let warning =
                    quota_warning(newest.snapshot.size_bytes, newest.space.as_ref(), now)?;
                Some(format!("etcd instance {}: {warning}", etcd.name))
            })
        })
    }

    pub(crate) fn encode_quota(&self, out: &mut MetricsWriter<'_>) -> fmt::Result {
        let space = self.quota_usage().map(|(_, space)| space);
        let quota = space.and_then(|space| space.quota_bytes);
        out.gauge(
            "etcd_quota_bytes",
            "Smallest storage quota reported by any etcd member; etcd rejects writes once \
             the database reaches this size",
            quota.filter(|quota| *quota < u64::MAX).and_then(number),
        )?;
        out.gauge(
            "etcd_full",
            "Whether etcd is rejecting writes because a member has reached its quota \
             (NOSPACE alarm)",
            space.and_then(|space| flag(space.full)),
        )?;
        let forecast = space.and_then(|space| space.forecast.as_ref());
        out.family(
            "etcd_full_at_timestamp_seconds",
            "Time when etcd is projected to reach its quota at the current growth rate",
            forecast.map(|forecast| {
                let labels = [
                    ("resource", forecast.resource.as_str()),
                    ("writer", forecast.writer.as_deref().unwrap_or_default()),
                ];
                (labels, ConstGauge::new(seconds(forecast.full_at)))
            }),
        )
    }
}
