//! Requests a backup when the newest one and the change log no longer add up to etcd's state: after
//! a change to users, roles or authentication, a reset or restore, or a mismatch in the log.
//!
//! Each reason is derived from the backups on disk, so it survives a restart of the server.

use crate::backup_plan::DEFAULT_ORIGIN;
use crate::state::inventory::RetainedBackup;
use crate::state::recovery_points::LogProgress;
use crate::state::{ServerState, ServerStatus};
use backup::change_feed::auth_changes::StoredAuth;
use backup::node_discovery::NodeDiscoveryOptions;
use change_log::IncarnationId;
use disk::DiskWatchdog;
use etcd_client::{AuthMetrics, local_metrics};
use jiff::Timestamp;
use policy::metadata::Trigger;
use policy::schedule::scheduler::retry_delay;
use repository::change_log::{ChangeLog, taken_at};
use repository::directory::file_names::snapshot_file;
use repository::directory::parse_backup_time;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Each unscheduled backup displaces an older one, so at most two are requested in this period.
pub(crate) const MIN_BACKUP_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// A backup that is needed. Any backup that starts later will do.
struct Need {
    reason: &'static str,
    since: Timestamp,
    /// The main loop retries a failed run, so one request is enough.
    is_requested: bool,
}

#[derive(Default)]
struct Task {
    state: Arc<ServerState>,
    disk: DiskWatchdog,
    need: Option<Need>,
    /// The last two requests, oldest first.
    requested_at: [Option<Instant>; 2],
    /// The last backup that met a need.
    urgent_backup: Option<String>,
    /// The auth stores of the newest backup and of the last uploaded one, by name.
    stored_auth: BTreeMap<String, StoredAuth>,
    /// The last reading of the member's metrics.
    reading: Option<(LogProgress, AuthMetrics)>,
    /// The number of consecutive failed readings, and when to try again.
    failed_readings: Option<(u32, Instant)>,
    handled_incarnation: Option<IncarnationId>,
    handled_mismatch: Option<Timestamp>,
}

/// Runs after each checkpoint and each scan of the backup directory. Never returns.
pub(crate) async fn run(node: NodeDiscoveryOptions, state: Arc<ServerState>) {
    let (mut progress, mut scans) = (state.log_progress.subscribe(), state.subscribe_to_scans());
    let mut task = Task {
        state,
        ..Task::default()
    };
    loop {
        tokio::select! {
            _ = progress.changed() => {}
            _ = scans.changed() => {}
        }
        let current = *progress.borrow_and_update();
        if task.state.is_active() {
            task.step(&node, current).await;
        }
    }
}

impl Task {
    async fn step(&mut self, node: &NodeDiscoveryOptions, progress: Option<LogProgress>) {
        let now = Timestamp::now();
        let status = self.state.status(now);
        let Some(newest) = status.inventory.entries.first() else {
            return;
        };
        if let Some(need) = &mut self.need {
            // The clock may have been set back.
            need.since = need.since.min(now);
            if (need.since..=now).contains(&newest.record.started_at) {
                (self.need, self.urgent_backup) = (None, Some(newest.name.clone()));
            }
        }
        let outdated = self.outdated_upload(&status, newest).await;
        self.state.set_outdated_upload(outdated);
        // A backup that is running or has not been listed yet may already have what is missing.
        let attempts = &status.attempts;
        let is_unlisted = attempts.reason.is_none()
            && attempts
                .last
                .is_some_and(|at| (newest.record.finished_at..now).contains(&at));
        if attempts.last != attempts.last_ended || is_unlisted && self.await_scan(newest).await {
            return;
        }
        if self.need.is_none() {
            let reason = self.find_reason(node, &status, newest, progress).await;
            self.need = reason.map(|reason| Need {
                reason,
                since: Timestamp::now(),
                is_requested: false,
            });
        }
        let [earlier, last] = self.requested_at;
        if let Some(need) = self.need.as_mut().filter(|need| !need.is_requested)
            && earlier.is_none_or(|at| at.elapsed() >= MIN_BACKUP_INTERVAL)
        {
            tracing::info!("{}; requesting a new backup", need.reason);
            (need.is_requested, self.requested_at) = (true, [last, Some(Instant::now())]);
            self.state.requests.send_modify(|number| *number += 1);
        }
    }

    /// Returns whether the next scan finds a newer backup.
    async fn await_scan(&self, newest: &RetainedBackup) -> bool {
        let mut scans = self.state.subscribe_to_scans();
        let is_replaced = || {
            self.state
                .newest_backup()
                .is_none_or(|own| own.name != newest.name)
        };
        is_replaced() || scans.changed().await.is_ok() && is_replaced()
    }

    async fn find_reason(
        &mut self,
        node: &NodeDiscoveryOptions,
        status: &ServerStatus,
        newest: &RetainedBackup,
        progress: Option<LogProgress>,
    ) -> Option<&'static str> {
        let progress = progress?;
        let revision = progress.checkpoint?.revision;
        let mismatch = status.inventory.last_mismatch_at();
        if std::mem::replace(&mut self.handled_mismatch, mismatch) < mismatch
            && mismatch.is_some_and(|at| at.as_second() >= newest.record.started_at.as_second())
        {
            return Some("the change log did not match a backup");
        }
        // An emptied etcd has nothing to preserve yet.
        let is_emptied = revision <= 1 && newest.record.snapshot.reached_revision() > 1;
        if is_emptied {
            return None;
        }
        // A node that uploads changes requests this backup for its new chain.
        let changes = status.recovery_points.changes.as_ref();
        if !changes.is_some_and(|changes| changes.is_uploading)
            && self.lacks_backup(progress, newest).await == Some(true)
        {
            return Some("etcd was reset or restored");
        }
        let has_changed = self.has_auth_changed(node, progress, newest).await?;
        has_changed.then_some("users, roles or authentication may have changed")
    }

    /// Returns whether the log's incarnation began after the newest backup, once per incarnation.
    async fn lacks_backup(
        &mut self,
        progress: LogProgress,
        newest: &RetainedBackup,
    ) -> Option<bool> {
        let (incarnation, record) = (progress.incarnation, &newest.record);
        if incarnation.number <= 1 || self.handled_incarnation == Some(incarnation) {
            return Some(false);
        }
        let log = ChangeLog::inside(self.state.repository());
        let list = move || log.live_segments(incarnation);
        let segments = self
            .disk
            .run("reading the change log", list)
            .await
            .ok()?
            .ok()?;
        let is_same_cluster =
            u64::from_str_radix(&record.member.cluster_id, 16) == Ok(incarnation.cluster_id);
        let (backed_up, revision) = (
            record.snapshot.reached_revision(),
            progress.checkpoint?.revision,
        );
        // Without a segment, nothing has been written since the restore.
        let is_older = segments.first().map_or(backed_up != revision, |first| {
            taken_at(record) < first.name.since
                || backed_up > revision && record.finished_at < progress.watch_opened_at
        });
        let restore = record
            .restore
            .as_ref()
            .map(|origin| origin.id)
            .unwrap_or_default();
        let is_other_restore = progress.restore.is_some_and(|own| own != restore);
        let lacks_backup = is_older || is_other_restore || !is_same_cluster;
        self.handled_incarnation = (lacks_backup || !segments.is_empty()).then_some(incarnation);
        Some(lacks_backup)
    }

    async fn has_auth_changed(
        &mut self,
        node: &NodeDiscoveryOptions,
        progress: LogProgress,
        newest: &RetainedBackup,
    ) -> Option<bool> {
        let before = self
            .reading
            .filter(|(then, _)| then.watch_opened_at == progress.watch_opened_at);
        let snapshot = &newest.record.snapshot;
        let backed_up = snapshot.consistent_index.map(|index| {
            index
                .cast_signed()
                .saturating_sub(snapshot.reached_revision())
        });
        let known = before.map(|(then, _)| then.keyless_entries).or(backed_up);
        if known == Some(progress.keyless_entries)
            || self
                .failed_readings
                .is_some_and(|(_, retry_at)| Instant::now() < retry_at)
        {
            return Some(false);
        }
        let (stored, node) = (self.stored_auth(&newest.name).await?, node.clone());
        let discover = move || node.backup_settings(DEFAULT_ORIGIN, Trigger::Schedule);
        let settings = self
            .disk
            .run("reading the node's files", discover)
            .await
            .ok()?
            .ok()?
            .main;
        let Some(metrics) = local_metrics(&settings.connection, &settings.metrics_urls)
            .await
            .auth
        else {
            let failures = self
                .failed_readings
                .map_or(1, |(count, _)| count.saturating_add(1));
            self.failed_readings = Some((
                failures,
                Instant::now() + retry_delay(failures, Duration::MAX),
            ));
            if failures == 1 {
                tracing::warn!(
                    "cannot read etcd's metrics; changes to users, roles and authentication will \
                     not be noticed until the next scheduled backup"
                );
            }
            return None;
        };
        (self.reading, self.failed_readings) = (Some((progress, metrics)), None);
        Some(stored.may_be_outdated(before.map(|(_, metrics)| metrics), metrics))
    }

    /// Returns `None` if the backup has been pruned, or is corrupt, which the scrub reports.
    async fn stored_auth(&mut self, name: &str) -> Option<StoredAuth> {
        if !self.stored_auth.contains_key(name) {
            let path = self.state.repository().join(name).join(snapshot_file(name));
            let read = self
                .disk
                .run("reading a backup", move || StoredAuth::read(&path));
            self.stored_auth.insert(name.into(), read.await.ok()?.ok()?);
        }
        self.stored_auth.get(name).copied()
    }

    /// Returns the name of the last uploaded backup if the newest one has to replace it now.
    async fn outdated_upload(
        &mut self,
        status: &ServerStatus,
        newest: &RetainedBackup,
    ) -> Option<String> {
        let uploaded = status
            .offsite
            .as_ref()
            .and_then(|(own, _)| Some(&own.last.as_ref()?.name));
        self.stored_auth
            .retain(|name, _| *name == newest.name || Some(name) == uploaded);
        let uploaded = uploaded?;
        // Read it before it is pruned. If that is too late, any use of authentication counts.
        let uploaded_auth = self
            .stored_auth(uploaded)
            .await
            .unwrap_or(StoredAuth::UNUSED);
        // An incarnation is named after its first backup.
        let urgent = self
            .urgent_backup
            .as_ref()
            .max(newest.record.incarnation.as_ref());
        let is_outdated = *uploaded < newest.name
            && (Some(uploaded) < urgent
                || parse_backup_time(uploaded) < status.inventory.last_mismatch_at()
                || self.stored_auth(&newest.name).await? != uploaded_auth);
        is_outdated.then(|| uploaded.clone())
    }
}
