//! Holds the settings and results of restore drills.

use crate::http::openmetrics::{MetricsWriter, flag, number};
use drill::schedule::LastDrills;
use jiff::Timestamp;
use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrillMode {
    Off,
    WithoutEtcd,
    /// The operator starts etcd in a Job.
    WithJob,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct DrillState {
    pub(crate) off_by_flag: bool,
    pub(crate) off_by_annotation: bool,
    pub(crate) last: LastDrills,
    /// Set while restored data is waiting for a Job.
    pub(crate) job_requested_at: Option<Timestamp>,
}

impl DrillState {
    pub(crate) fn is_enabled(&self) -> bool {
        !self.off_by_flag && !self.off_by_annotation
    }

    pub(crate) fn encode(&self, out: &mut MetricsWriter<'_>) -> fmt::Result {
        let last = self.last.completed.as_ref();
        let passed = last
            .filter(|_| !self.last.has_failed())
            .map(|last| &last.what);
        out.gauge(
            "drill_failed",
            "Whether drills are enabled and the last restore drill on this node failed",
            flag(self.is_enabled() && self.last.has_failed()),
        )?;
        out.gauge(
            "drill_skipped",
            "Whether a restore drill has been skipped since the last completed one",
            flag(self.is_enabled() && self.last.skipped.is_some()),
        )?;
        out.time(
            "last_drill_timestamp_seconds",
            "Time when the last restore drill on this node completed",
            last.map(|last| last.at),
        )?;
        out.gauge(
            "last_drill_restore_seconds",
            "Time that the last drill took to restore the data and, if it did so, to start etcd",
            passed.map(|drill| drill.restore_ms as f64 / 1000.0),
        )?;
        out.gauge(
            "last_drill_etcd_started",
            "Whether the last drill started etcd",
            last.and_then(|last| flag(last.what.etcd_started)),
        )?;
        out.gauge(
            "last_drill_unreadable_objects",
            "Number of objects that the last drill could not decrypt or decode",
            last.and_then(|last| number(last.what.unreadable)),
        )
    }
}
