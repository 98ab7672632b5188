//! Encodes the backup server's metrics, which `docs/reference/metrics.md` documents.
//!
//! Staleness is exported as a timestamp, not a boolean. Prometheus compares it with its own clock,
//! so it also detects a hung server.

use crate::http::openmetrics::{MetricsWriter, flag, number, seconds};
use crate::state::ServerStatus;
use jiff::Timestamp;
use policy::failure_reason::FailureReason;
use policy::metadata::QuotaUsage;
#[cfg(feature = "kubernetes")]
use policy::quota::quota_warning;
use policy::schedule::freshness::Freshness;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use std::fmt;

impl Collector for ServerStatus {
    fn encode(&self, encoder: DescriptorEncoder) -> fmt::Result {
        let mut out = MetricsWriter(encoder);
        let version = [("version", env!("CARGO_PKG_VERSION"))];
        out.family(
            "build_info",
            "Version of the running etcd-lifeboat binary",
            [(version, ConstGauge::new(1u64))],
        )?;
        let enabled = self.plan.settings().is_some();
        out.gauge("enabled", "Whether backups are enabled", flag(enabled))?;
        out.gauge(
            "standby",
            "Whether this server is on standby because another backup server is backing up \
             this node",
            flag(self.standby),
        )?;
        self.encode_attempts(&mut out)?;
        self.encode_schedule(&mut out)?;
        self.encode_newest(&mut out)?;
        self.encode_quota(&mut out)?;
        self.defragmentation.encode(&mut out)?;
        self.drills.encode(&mut out)?;
        self.encode_other_etcds(&mut out)?;
        self.encode_change_log(&mut out)?;
        if enabled && !self.standby {
            self.recovery_points
                .encode(self.offsite.is_some(), &mut out)?;
        }
        self.encode_repository(&mut out)?;
        match &self.offsite {
            Some((offsite, stale_at)) => offsite.encode(*stale_at, &mut out),
            None => Ok(()),
        }
    }
}

/// Returns the Unix time at which the newest backup becomes stale, or 0 if there is no backup.
fn stale_at(freshness: Freshness) -> Option<f64> {
    match freshness {
        Freshness::Fresh { until: at } => at.map(seconds),
        Freshness::Stale { since } => Some(seconds(since)),
        Freshness::Pending { .. } => Some(0.0),
    }
}

impl ServerStatus {
    fn encode_attempts(&self, out: &mut MetricsWriter<'_>) -> fmt::Result {
        let attempts = &self.attempts;
        let failures = attempts.failures.values().sum::<u64>();
        let help = "Total number of backup runs, by outcome";
        out.outcomes("runs", help, (attempts.successes, failures))?;
        let reasons = FailureReason::ALL.iter().copied();
        let reasons = reasons.filter(|reason| *reason != FailureReason::Stopped);
        out.family(
            "failures",
            "Total number of failed backup runs, by reason",
            // Export every reason from the start, because Prometheus sees no increase in a counter
            // whose first value is 1.
            reasons.map(|reason| {
                let count = attempts.failures.get(&reason).copied().unwrap_or_default();
                ([("reason", reason.name())], ConstCounter::new(count))
            }),
        )?;
        out.family(
            "snapshots",
            "Total number of verified snapshots, by source and the reason it was chosen",
            attempts.sources.iter().map(|((source, reason), count)| {
                (
                    [("source", source.as_str()), ("reason", reason.as_str())],
                    ConstCounter::new(*count),
                )
            }),
        )?;
        out.gauge(
            "file_copy_mismatch",
            "Whether a copy of etcd's database file did not match the member",
            flag(self.inventory.file_copy_mismatch.is_some()),
        )?;
        out.gauge(
            "consecutive_failures",
            "Number of failed backup runs since the last successful one",
            // Failures on a node without a voting member must not trigger an alert.
            number(attempts.consecutive_failures).filter(|_| !self.has_nothing_to_back_up()),
        )?;
        out.family(
            "backups_removed_for_space",
            "Total number of verified backups deleted to free disk space for newer ones",
            [(
                [("reason", "insufficient-space")],
                ConstCounter::new(attempts.removed_for_space),
            )],
        )?;
        out.time(
            "last_attempt_timestamp_seconds",
            "Start time of the last backup run",
            attempts.last,
        )
    }

    /// Returns whether the node has neither a voting member nor a backup of an earlier one.
    fn has_nothing_to_back_up(&self) -> bool {
        let reason = self.attempts.reason;
        matches!(reason, Some(FailureReason::NoEtcd | FailureReason::Learner))
            && self.inventory.newest.is_none()
    }

    fn encode_schedule(&self, out: &mut MetricsWriter<'_>) -> fmt::Result {
        out.time(
            "next_due_timestamp_seconds",
            "Time of the next scheduled backup run",
            self.next_due,
        )?;
        // Omitted if backups are disabled or the node has nothing to back up.
        out.gauge(
            "stale_at_timestamp_seconds",
            "Time when the most recent verified backup will be considered stale, or 0 if no \
             verified backup exists",
            self.freshness
                .filter(|_| !self.has_nothing_to_back_up())
                .and_then(stale_at),
        )
    }

    fn encode_newest(&self, out: &mut MetricsWriter<'_>) -> fmt::Result {
        out.time(
            "last_success_timestamp_seconds",
            "Completion time of the most recent backup taken by this server",
            self.inventory.last_success,
        )?;
        let newest = self.inventory.newest.as_ref();
        out.gauge(
            "last_verified_timestamp_seconds",
            "Completion time of the most recent verified backup, or 0 if there is none",
            Some(newest.map_or(0.0, |record| seconds(record.finished_at))),
        )?;
        let Some(newest) = newest else {
            return Ok(());
        };
        out.family(
            "last_run_step_seconds",
            "Duration of each step of the most recent verified backup",
            newest.took_ms.iter().map(|(step, ms)| {
                let took_s = *ms as f64 / 1000.0;
                ([("step", step.as_str())], ConstGauge::new(took_s))
            }),
        )?;
        out.gauge(
            "snapshot_size_bytes",
            "Size of the most recent verified snapshot",
            number(newest.snapshot.size_bytes),
        )?;
        out.gauge(
            "snapshot_written_bytes",
            "Bytes written to disk for the most recent verified backup",
            number(newest.written_on_disk_bytes()),
        )?;
        out.gauge(
            "snapshot_revision",
            "Revision of the most recent verified snapshot",
            Some(newest.snapshot.revision as f64),
        )?;
        out.gauge(
            "snapshot_keys",
            "Number of keys in the most recent verified snapshot",
            number(newest.snapshot.total_keys),
        )?;
        out.gauge(
            "snapshot_linearized",
            "Whether the cluster had quorum when the most recent verified snapshot was taken",
            flag(newest.linearized),
        )?;
        let source = [
            ("source", newest.source.name()),
            ("reason", newest.source_reason.as_str()),
        ];
        out.family(
            "source_info",
            "Source of the most recent verified snapshot and the reason it was chosen",
            [(source, ConstGauge::new(1u64))],
        )?;
        let member = &newest.member;
        let member = [
            ("cluster_id", member.cluster_id.as_str()),
            ("member_id", member.id.as_str()),
            ("etcd_version", member.etcd_version.as_str()),
        ];
        out.family(
            "member_info",
            "The etcd member from which the most recent verified snapshot was taken",
            [(member, ConstGauge::new(1u64))],
        )
    }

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
        let now = Timestamp::now();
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

    fn encode_quota(&self, out: &mut MetricsWriter<'_>) -> fmt::Result {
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

    fn encode_other_etcds(&self, out: &mut MetricsWriter<'_>) -> fmt::Result {
        let etcds = self.others.iter();
        let etcds = etcds.map(|etcd| ([("etcd", etcd.name.as_str())], etcd));
        out.family(
            "other_etcd_stale_at_timestamp_seconds",
            "Time when the most recent verified backup will be considered stale, for each \
             additional etcd instance on this node (0 if no verified backup exists)",
            etcds.clone().filter_map(|(label, etcd)| {
                let at = etcd.freshness.and_then(stale_at)?;
                Some((label, ConstGauge::new(at)))
            }),
        )?;
        out.family(
            "other_etcd_backups",
            "Number of verified backups of an additional etcd instance on this node",
            etcds.map(|(label, etcd)| (label, ConstGauge::new(etcd.kept))),
        )
    }

    fn encode_change_log(&self, out: &mut MetricsWriter<'_>) -> fmt::Result {
        let changes = self.inventory.changes.as_ref();
        out.time(
            "change_log_since_timestamp_seconds",
            "Start of the period covered by the change log",
            changes.map(|changes| changes.since),
        )?;
        out.time(
            "change_log_until_timestamp_seconds",
            "Time when the change log last recorded changes from etcd",
            changes.map(|changes| changes.until),
        )?;
        out.gauge(
            "change_log_gaps",
            "Number of gaps in the change log",
            changes.and_then(|changes| number(changes.gaps)),
        )?;
        out.gauge(
            "change_log_bytes",
            "Disk space used by the change log",
            changes.and_then(|changes| number(changes.bytes)),
        )?;
        out.gauge(
            "change_log_mismatched_segments",
            "Number of change log segments that did not match a backup in the last 24 hours",
            number(self.inventory.mismatched.len() as u64),
        )?;
        out.counter(
            "change_log_verified_changes",
            "Total number of recorded changes that were compared with a backup and matched",
            self.verified_changes,
        )?;
        out.gauge(
            "change_log_failing",
            "Whether the last attempt to update the change log failed",
            flag(self.change_log_problem.is_some()),
        )
    }

    fn encode_repository(&self, out: &mut MetricsWriter<'_>) -> fmt::Result {
        let lineages = self.inventory.lineages.iter();
        out.family(
            "backups",
            "Number of verified backups, by origin and cluster",
            lineages.map(|((origin, cluster_id), count)| {
                let labels = [
                    ("origin", origin.as_str()),
                    ("cluster_id", cluster_id.as_str()),
                ];
                (labels, ConstGauge::new(*count))
            }),
        )?;
        out.gauge(
            "unreadable_backups",
            "Number of backups with corrupt or missing metadata or files",
            number(self.inventory.unreadable.len() as u64),
        )?;
        out.gauge(
            "not_restorable_backups",
            "Number of unrestorable backups taken since the last verified backup",
            number(self.inventory.not_restorable.len() as u64),
        )?;
        out.gauge(
            "backups_in_memory",
            "Whether backups are stored on an in-memory filesystem and would be lost on reboot",
            flag(self.inventory.in_memory.is_some()),
        )?;
        out.gauge(
            "held_backups",
            "Number of held backups, which are exempt from automatic deletion",
            number(self.inventory.held),
        )?;
        out.gauge(
            "archive_complete",
            "Whether the most recent verified backup includes all control-plane files (and the \
             correct server token on k3s and RKE2)",
            self.inventory.newest.as_ref().and_then(|newest| {
                flag(newest.archive_missing.is_empty() && !self.has_wrong_token())
            }),
        )?;
        let previous = self
            .inventory
            .recent_previous_clusters(Timestamp::now())
            .next();
        out.gauge(
            "cluster_changed",
            "Whether etcd was reset or restored in the last 7 days and backups taken before \
             the reset or restore still exist",
            flag(previous.is_some()),
        )?;
        out.gauge(
            "history_backups",
            "Number of verified backups retained as hourly or daily backups",
            number(self.inventory.history),
        )?;
        out.gauge(
            "backups_disk_bytes",
            "Total disk space used by all backups, counting shared data once",
            self.used_bytes.and_then(number),
        )?;
        let space = self.inventory.space;
        out.gauge(
            "disk_free_bytes",
            "Free space on the backup filesystem, as reported by df",
            space.and_then(|space| number(space.free_bytes)),
        )?;
        out.gauge(
            "disk_size_bytes",
            "Size of the backup filesystem",
            space.and_then(|space| number(space.total_bytes)),
        )?;
        out.gauge(
            "disk_reserve_bytes",
            "Minimum free space to maintain on the backup filesystem",
            self.reserve_bytes.and_then(number),
        )
    }
}
