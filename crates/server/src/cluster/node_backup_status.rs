//! Reports the server's state in its node's `NodeBackup`, and emits Events for failures and
//! recoveries. Backups continue during an API server outage, and the status catches up afterward.

use super::recovery_point_status;
use crate::backup_plan::BackupPlan;
use crate::state::inventory::{MAX_LISTED_BACKUPS, RetainedBackup};
use crate::state::{AdditionalEtcdState, RunStats, ServerState, ServerStatus};
use cluster_api::conditions::StatusReason::{
    BackupFailed, BackupRecovered, BackupRemovedForSpace, ChangeLogMismatch, DrillFailed,
    DrillRecovered, FileCopyMismatch, OffsiteCopyFailed, OffsiteCopyLost, OffsiteCopyRecovered,
};
use cluster_api::drill_status::{CompletedDrill, DrillStatus};
use cluster_api::etcd_status::EtcdStatus;
use cluster_api::resources::{
    Attempt, ChangeLogStatus, FormerClusterStatus, HistoryStatus, MAX_NODE_BACKUP_ENTRIES,
    MAX_OTHER_ETCD_ENTRIES, NodeBackup, NodeBackupEntry, NodeBackupStatus, NodeMember, OffsiteCopy,
    OffsiteStatus, OtherEtcdStatus, UpgradeStatus,
};
use cluster_client::error::{api_error_message, with_timeout};
use cluster_client::object_names::SERVER_MANAGER;
use cluster_client::status::events::EventPublisher;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use kube::api::{Api, Patch, PatchParams};
use kube::{Client, Config, Resource};
use policy::failure_reason::FailureReason;
use policy::metadata::V2_DATA_NOTE;
use policy::schedule::freshness::Freshness;
use repository::directory::RepositoryEntry;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

// The CRD does not allow more entries.
const _: () = assert!(MAX_LISTED_BACKUPS <= MAX_NODE_BACKUP_ENTRIES);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const CRD_RECHECK_INTERVAL: Duration = Duration::from_secs(30 * 60);
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LONGEST_RETRY: Duration = Duration::from_secs(30);

/// Returns a client for the pod's service account, or `None` if there is no service account.
pub(crate) fn in_cluster_client() -> Option<Client> {
    let config = Config::incluster().ok()?;
    cluster_client::connect(config)
        .inspect_err(|error| {
            tracing::error!(
                "cannot connect to the API server: {error}. Backups will continue, but their \
                 status will not be reported in this node's NodeBackup resource"
            );
        })
        .ok()
}

/// Keeps the `NodeBackup` up to date until the process exits.
pub(crate) async fn report_status(client: Client, node: String, state: Arc<ServerState>) {
    let mut writer = NodeBackupWriter {
        api: Api::all(client.clone()),
        events: EventPublisher::new(&client, SERVER_MANAGER, &node, "Backup"),
        node,
        written: None,
        object: None,
        published_removals: 0,
    };
    let mut scans = state.subscribe_to_scans();
    let mut rejected_at = std::collections::HashMap::<_, std::time::Instant>::new();
    let mut retry = FIRST_RETRY;
    loop {
        if !state.is_active() {
            writer.written = None;
            if scans.changed().await.is_err() {
                return;
            }
            continue;
        }
        let view = state.status(Timestamp::now());
        let (mut status, attempts) = (build_status(&view), view.attempts);
        let is_rejected = |field| {
            rejected_at
                .get(field)
                .is_some_and(|at| at.elapsed() < CRD_RECHECK_INTERVAL)
        };
        status
            .recovery_point
            .take_if(|_| is_rejected("recoveryPoint"));
        status.etcd.take_if(|_| is_rejected("etcd"));
        let writing = async {
            writer.write(status).await?;
            writer.publish_removals(&attempts).await;
            Ok::<_, kube::Error>(())
        };
        match with_timeout(REQUEST_TIMEOUT, writing).await {
            Ok(()) => {
                retry = FIRST_RETRY;
                if scans.changed().await.is_err() {
                    return;
                }
            }
            Err(error) => {
                let mut problem = api_error_message(&error);
                // Server-side apply rejects the whole status if the CRD lacks one field.
                for field in ["recoveryPoint", "etcd"] {
                    if problem.contains(&format!(".status.{field}")) {
                        rejected_at.insert(field, std::time::Instant::now());
                        problem += &format!("; omitting status.{field} until the CRDs are updated");
                    }
                }
                tracing::warn!(
                    retry_s = retry.as_secs(),
                    "cannot update NodeBackup/{}: {problem}; backups are not affected",
                    writer.node
                );
                tokio::time::sleep(retry).await;
                retry = (retry * 2).min(LONGEST_RETRY);
            }
        }
    }
}

struct NodeBackupWriter {
    api: Api<NodeBackup>,
    events: EventPublisher,
    node: String,
    /// The status that was last written to the API server.
    written: Option<NodeBackupStatus>,
    /// The object that events refer to.
    object: Option<ObjectReference>,
    /// The number of removals for space that have been published as events.
    published_removals: u64,
}

impl NodeBackupWriter {
    /// Publishes an event for each backup that was removed for space since the last call.
    async fn publish_removals(&mut self, attempts: &RunStats) {
        let (removals, messages) = (attempts.removed_for_space, &attempts.removal_messages);
        let Some(object) = &self.object else {
            return;
        };
        let new = usize::try_from(removals - self.published_removals).unwrap_or(usize::MAX);
        for note in messages.iter().skip(messages.len().saturating_sub(new)) {
            self.events
                .warning(object, BackupRemovedForSpace, note)
                .await;
        }
        self.published_removals = removals;
    }

    /// Writes the status to the API server, if it has changed.
    async fn write(&mut self, status: NodeBackupStatus) -> Result<(), kube::Error> {
        let written = self.written.as_ref();
        if written.is_some_and(|written| is_current(written, &status)) {
            return Ok(());
        }
        let params = PatchParams::apply(SERVER_MANAGER).force();
        let patch = apply_patch(&self.node, "status", json!(status));
        let written = match self.api.patch_status(&self.node, &params, &patch).await {
            // The NodeBackup does not exist yet.
            Err(kube::Error::Api(response)) if response.code == 404 => {
                let empty = apply_patch(&self.node, "spec", json!({}));
                self.api.patch(&self.node, &params, &empty).await?;
                self.api.patch_status(&self.node, &params, &patch).await?
            }
            other => other?,
        };
        let object = written.object_ref(&());
        let before = self.written.as_ref();
        let backup_reasons = (BackupFailed, BackupRecovered);
        let upload_reasons = (OffsiteCopyFailed, OffsiteCopyRecovered);
        let loss_reasons = (OffsiteCopyLost, OffsiteCopyRecovered);
        for (event, (failed, recovered)) in [
            (backup_event(before, &status), backup_reasons),
            (drill_event(before, &status), (DrillFailed, DrillRecovered)),
            (upload_event(before, &status), upload_reasons),
            (change_upload_event(before, &status), upload_reasons),
            (offsite_loss_event(before, &status), loss_reasons),
        ] {
            match event {
                Some(StatusEvent::Failed(note)) => {
                    self.events.warning(&object, failed, &note).await
                }
                Some(StatusEvent::Recovered(note)) => {
                    self.events.normal(&object, recovered, &note).await
                }
                None => {}
            }
        }
        let mismatch = |status: &NodeBackupStatus| status.change_log.as_ref()?.mismatch.clone();
        if let Some(note) = mismatch(&status)
            && before.and_then(mismatch).as_ref() != Some(&note)
        {
            self.events.warning(&object, ChangeLogMismatch, &note).await;
        }
        if let Some(note) = &status.file_copy_mismatch
            && before.is_none_or(|before| before.file_copy_mismatch.is_none())
        {
            self.events.warning(&object, FileCopyMismatch, note).await;
        }
        self.object = Some(object);
        self.written = Some(status);
        Ok(())
    }
}

/// Server-side apply turns an object that loses its last field into `null`, and the API server then
/// rejects the whole status.
fn remove_empty_objects(value: &mut Value) {
    if let Value::Object(fields) = value {
        fields.values_mut().for_each(remove_empty_objects);
        fields.retain(|_, field| field.as_object().is_none_or(|object| !object.is_empty()));
    }
}

/// Returns a patch that applies `value` to a top-level field of the node's `NodeBackup`.
pub(crate) fn apply_patch(node: &str, field: &str, mut value: Value) -> Patch<Value> {
    remove_empty_objects(&mut value);
    Patch::Apply(json!({
        "apiVersion": NodeBackup::api_version(&()),
        "kind": NodeBackup::kind(&()),
        "metadata": {"name": node},
        field: value,
    }))
}

/// Returns whether the written status is recent enough. The change log advances every minute, and
/// reporting each step would only add writes to etcd.
fn is_current(written: &NodeBackupStatus, status: &NodeBackupStatus) -> bool {
    let until = |status: &NodeBackupStatus| status.change_log.as_ref()?.until.clone();
    let time = |status| until(status)?.parse::<jiff::Timestamp>().ok();
    let times = time(written).zip(time(status));
    let is_recent = times.is_some_and(|(old, new)| new.duration_since(old).as_mins().abs() < 5);
    let mut status = status.clone();
    if let Some(log) = status.change_log.as_mut().filter(|_| is_recent) {
        log.until = until(written);
    }
    let points = written
        .recovery_point
        .as_ref()
        .zip(status.recovery_point.as_ref());
    if points.is_some_and(|(old, new)| recovery_point_status::is_recent(old, new)) {
        status.recovery_point.clone_from(&written.recovery_point);
    }
    *written == status
}

/// A change that is published as an event.
#[derive(Debug, PartialEq, Eq)]
enum StatusEvent {
    Failed(String),
    Recovered(String),
}

/// Compares two statuses and returns the change to publish.
fn backup_event(
    before: Option<&NodeBackupStatus>,
    after: &NodeBackupStatus,
) -> Option<StatusEvent> {
    let failed = |status: &NodeBackupStatus| {
        let attempt = status.last_attempt.clone()?;
        (!attempt.succeeded).then_some((attempt.reason, attempt.message))
    };
    match (before.and_then(failed), failed(after)) {
        // Another failure for the same reason is not a change.
        (Some((before, _)), Some((reason, _))) if before == reason => None,
        (_, Some((reason, message))) => Some(StatusEvent::Failed(format!("{reason}: {message}"))),
        (Some(_), None) => {
            let newest = after.last_verified.as_ref()?;
            let note = format!("backup {} completed and was verified", newest.name);
            Some(StatusEvent::Recovered(note))
        }
        (None, None) => None,
    }
}

/// Returns the event to publish when uploads start failing or recover.
fn upload_event(
    before: Option<&NodeBackupStatus>,
    after: &NodeBackupStatus,
) -> Option<StatusEvent> {
    let problem = |status: &NodeBackupStatus| status.offsite.clone()?.problem;
    let offsite = after.offsite.as_ref()?;
    match (before.and_then(problem), &offsite.problem) {
        // The message may contain a time or a count, so a different text is not a new failure.
        (Some(_), Some(_)) | (None, None) => None,
        (None, Some(problem)) => Some(StatusEvent::Failed(problem.clone())),
        (Some(_), None) => {
            let newest = offsite.last_copied.as_ref()?;
            let note = format!("backup {} was uploaded to {}", newest.name, offsite.url);
            Some(StatusEvent::Recovered(note))
        }
    }
}

/// Returns the event to publish when change uploads start failing or recover.
fn change_upload_event(
    before: Option<&NodeBackupStatus>,
    after: &NodeBackupStatus,
) -> Option<StatusEvent> {
    let was_failing = before
        .and_then(|status| status.recovery_point.as_ref()?.upload_problem.as_ref())
        .is_some();
    let point = after
        .recovery_point
        .as_ref()
        .filter(|point| point.continuous)?;
    match (was_failing, &point.upload_problem) {
        (false, Some(problem)) => Some(StatusEvent::Failed(format!(
            "cannot upload changes: {problem}"
        ))),
        (true, None) => Some(StatusEvent::Recovered(
            "change uploads have recovered".into(),
        )),
        _ => None,
    }
}

/// Returns the event to publish when off-site backups are lost. There is no recovery event.
fn offsite_loss_event(
    before: Option<&NodeBackupStatus>,
    after: &NodeBackupStatus,
) -> Option<StatusEvent> {
    let lost = |status: &NodeBackupStatus| status.offsite.clone()?.lost;
    let is_new = before.and_then(lost).is_none();
    Some(StatusEvent::Failed(lost(after)?)).filter(|_| is_new)
}

/// Returns the event to publish when drills start failing or recover.
fn drill_event(before: Option<&NodeBackupStatus>, after: &NodeBackupStatus) -> Option<StatusEvent> {
    let last = |status: &NodeBackupStatus| status.drill.clone()?.last;
    let (had_passed, drill) = (
        before.and_then(last).is_none_or(|drill| drill.passed),
        last(after)?,
    );
    let note = format!("drill of backup {}: {}", drill.backup, drill.message);
    match (had_passed, drill.passed) {
        (true, false) => Some(StatusEvent::Failed(note)),
        (false, true) => Some(StatusEvent::Recovered(note)),
        _ => None,
    }
}

fn drill_status(view: &ServerStatus) -> Option<DrillStatus> {
    let drills = &view.drills;
    let last = drills.last.completed.as_ref().map(|last| CompletedDrill {
        finished_at: format_timestamp(last.at),
        backup: truncate_message(last.what.backup.clone()),
        passed: !drills.last.has_failed(),
        etcd_started: last.what.etcd_started,
        message: truncate_message(last.what.to_string()),
    });
    let skipped = drills
        .last
        .skipped
        .as_ref()
        .and_then(|skip| skip.what.problem.clone());
    let status = DrillStatus {
        last,
        skipped: skipped.map(truncate_message),
        job_requested_at: drills.job_requested_at.map(format_timestamp),
    };
    (drills.is_enabled() && status != DrillStatus::default()).then_some(status)
}

fn build_status(view: &ServerStatus) -> NodeBackupStatus {
    let kept: u64 = view.inventory.lineages.values().sum();
    let settings = view.plan.settings();
    NodeBackupStatus {
        version: env!("CARGO_PKG_VERSION").into(),
        schedule: settings.map_or_else(String::new, |active| active.schedule_text.clone()),
        time_zone: settings
            .and_then(|active| active.zone.iana_name())
            .unwrap_or("UTC")
            .into(),
        member: member_role(view),
        etcd: view
            .inventory
            .newest
            .as_ref()
            .map(EtcdStatus::from_metadata),
        last_verified: view.inventory.entries.first().map(to_backup_entry),
        last_attempt: last_attempt_status(view),
        problem: most_urgent_problem(view),
        next_due: view.next_due.map(|due| due.to_string()),
        kept: saturating_i64(kept),
        history: tiered_retention_status(view),
        file_copy_mismatch: view.inventory.file_copy_mismatch.clone(),
        change_log: change_log_status(view),
        unreadable: saturating_i64(view.inventory.unreadable.len() as u64),
        backups: view.inventory.listed().map(to_backup_entry).collect(),
        // Another process reports the volume's status.
        volume: None,
        offsite: offsite_status(view),
        drill: drill_status(view),
        recovery_point: settings.and(recovery_point_status::build(
            &view.recovery_points,
            Timestamp::now(),
        )),
        next_upgrade: next_upgrade(view),
        former_clusters: previous_cluster_statuses(view),
        other_etcds: view
            .others
            .iter()
            .take(MAX_OTHER_ETCD_ENTRIES)
            .map(other_etcd_status)
            .collect(),
    }
}

fn offsite_status(view: &ServerStatus) -> Option<OffsiteStatus> {
    let (offsite, stale_at) = view.offsite.as_ref()?;
    let last_copied = offsite.last.as_ref().map(|last| OffsiteCopy {
        name: last.name.clone(),
        revision: last.revision,
        copied_at: format_timestamp(last.copied_at),
        expires_at: format_timestamp(last.expires_at),
        sent_bytes: last.sent_bytes.map(saturating_i64),
        lineage: last.lineage.clone(),
    });
    Some(OffsiteStatus {
        url: truncate_message(offsite.url.clone()),
        last_copied,
        stale_at: stale_at.map(format_timestamp),
        signer: offsite.signer.clone(),
        decrypted_at: offsite.decrypted_at.map(format_timestamp),
        listed_at: offsite.checked.listed_at.map(format_timestamp),
        read_at: offsite.checked.read_at.map(format_timestamp),
        lost: offsite.checked.problem.clone().map(truncate_message),
        other_server: offsite.checked.other_server.clone().map(truncate_message),
        problem: offsite.problem.clone().map(truncate_message),
    })
}

fn tiered_retention_status(view: &ServerStatus) -> Option<HistoryStatus> {
    let off = view.tiers_inactive_reason();
    (view.inventory.history > 0 || off.is_some()).then(|| HistoryStatus {
        kept: saturating_i64(view.inventory.history),
        oldest: view.inventory.oldest_tiered.map(format_timestamp),
        not_kept_because: off.map(String::from),
    })
}

fn change_log_status(view: &ServerStatus) -> Option<ChangeLogStatus> {
    let (coverage, problem) = (view.inventory.changes, view.change_log_problem.clone());
    let names = || view.inventory.mismatched.iter().map(|own| own.name);
    let range = names()
        .map(|own| own.after)
        .min()
        .zip(names().map(|own| own.to).max());
    let mismatch = range.map(|(after, to)| {
        format!(
            "changes recorded in revisions {} to {} did not match a backup and were removed from \
             the change log. Check the etcd member for corruption, and do not restore these \
             revisions from off-site changes",
            after.next().main,
            to.main()
        )
    });
    (coverage.is_some() || problem.is_some() || mismatch.is_some()).then(|| ChangeLogStatus {
        mismatch,
        since: coverage.map(|coverage| format_timestamp(coverage.since)),
        until: coverage.map(|coverage| format_timestamp(coverage.until)),
        gaps: coverage.map_or(0, |coverage| saturating_i64(coverage.gaps)),
        problem: problem.map(truncate_message),
    })
}

fn other_etcd_status(etcd: &AdditionalEtcdState) -> OtherEtcdStatus {
    OtherEtcdStatus {
        name: etcd.name.clone(),
        last_verified: etcd.newest.as_ref().map(to_backup_entry),
        kept: saturating_i64(etcd.kept),
        // An instance without backups is stale after its first failure, because the main instance
        // has been backed up by then.
        stale: match etcd.freshness {
            Some(Freshness::Stale { .. }) => true,
            Some(_) => etcd.newest.is_none() && etcd.problem.is_some(),
            None => false,
        },
        problem: etcd.problem.clone().map(truncate_message),
    }
}

/// Infers the role of the node's etcd member from the last backup run.
fn member_role(view: &ServerStatus) -> NodeMember {
    match view.attempts.reason {
        Some(FailureReason::Learner) => NodeMember::Learner,
        Some(FailureReason::NoEtcd) => NodeMember::None,
        _ if view.attempts.successes > 0 || view.inventory.newest.is_some() => NodeMember::Voter,
        _ => NodeMember::Unknown,
    }
}

fn last_attempt_status(view: &ServerStatus) -> Option<Attempt> {
    let attempts = &view.attempts;
    Some(Attempt {
        started_at: format_timestamp(attempts.last_ended?),
        succeeded: attempts.problem.is_none(),
        reason: attempts.reason.map_or("", FailureReason::name).into(),
        message: truncate_message(attempts.problem.clone().unwrap_or_default()),
        consecutive_failures: saturating_i64(attempts.consecutive_failures),
    })
}

/// The limit set by the CRD.
const MAX_PREVIOUS_CLUSTERS: usize = 8;

/// Returns the notice of a recent, unrecorded reset or restore, which ranks below actual failures.
fn cluster_changed(view: &ServerStatus) -> Option<String> {
    let mut recent = view.inventory.recent_previous_clusters(Timestamp::now());
    let previous = recent.find(|previous| !previous.is_replaced)?;
    Some(format!(
        "etcd was reset or restored. If this was unintended, run `etcd-lifeboat cluster-restore` \
         on this node to see your recovery options. The last backup taken before the reset or \
         restore is {} ({})",
        previous.backup, previous.description
    ))
}

fn previous_cluster_statuses(view: &ServerStatus) -> Vec<FormerClusterStatus> {
    let previous = view.inventory.previous_clusters.iter();
    let previous = previous.map(|previous| FormerClusterStatus {
        newest_backup: previous.backup.clone(),
        description: truncate_message(previous.description.clone()),
        ended_at: format_timestamp(previous.ended),
    });
    previous.take(MAX_PREVIOUS_CLUSTERS).collect()
}

fn most_urgent_problem(view: &ServerStatus) -> Option<String> {
    if let BackupPlan::Off(reason) = &view.plan {
        return Some(truncate_message(reason.clone()));
    }
    // Any other problem is a consequence of the unfinished restore.
    if let Some(message) = &view.inventory.unfinished_restore {
        return Some(truncate_message(message.clone()));
    }
    let kept = view.inventory.problem.clone();
    kept.or(view.attempts.problem.clone())
        .or_else(|| not_restorable_problem(view))
        // This explains why etcd remains nearly full, so it precedes the space warning.
        .or_else(|| view.defragmentation.problem.clone())
        .or_else(|| view.quota_warning())
        .or(view.inventory.in_memory.clone())
        .or_else(|| other_etcd_problem(view))
        .or_else(|| archive_problem(view))
        .or_else(|| upload_problem(view))
        .or_else(|| unreadable_problem(view))
        .or_else(|| cluster_changed(view))
        .or_else(|| long_lived_problem(view))
        .map(truncate_message)
}

fn other_etcd_problem(view: &ServerStatus) -> Option<String> {
    let mut failing = view.others.iter().filter_map(|etcd| {
        let problem = etcd.problem.as_ref()?;
        Some(format!("etcd instance {}: {problem}", etcd.name))
    });
    failing.next().or_else(|| {
        let newest = view.inventory.newest.as_ref()?;
        let mut others = newest.not_backed_up.iter();
        others.find(|note| *note != V2_DATA_NOTE).cloned()
    })
}

/// Returns a problem that can last for weeks. It ranks last so that it hides no other.
fn long_lived_problem(view: &ServerStatus) -> Option<String> {
    let readiness = view.next_upgrade.as_ref();
    let wrong_token = readiness.and_then(|readiness| readiness.wrong_token.clone());
    wrong_token.or_else(|| {
        let newest = view.inventory.newest.as_ref()?;
        newest.omissions().next().map(String::from)
    })
}

fn upload_problem(view: &ServerStatus) -> Option<String> {
    let (offsite, _) = view.offsite.as_ref()?;
    let problem = offsite.problem.as_ref()?;
    Some(format!("off-site upload failed: {problem}"))
}

fn next_upgrade(view: &ServerStatus) -> Option<UpgradeStatus> {
    let readiness = view.next_upgrade.clone()?;
    let blocked_by = readiness.blocked_by.into_iter();
    Some(UpgradeStatus {
        to: readiness.to,
        blocked_by: blocked_by.map(truncate_message).collect(),
        checked_at: format_timestamp(readiness.checked_at),
    })
}

fn archive_problem(view: &ServerStatus) -> Option<String> {
    let missing = &view.inventory.newest.as_ref()?.archive_missing;
    let first = missing.first()?;
    Some(format!(
        "the most recent backup is missing control-plane files that are required to restore on a \
         new machine: {first}"
    ))
}

fn not_restorable_problem(view: &ServerStatus) -> Option<String> {
    let (name, reason) = view.inventory.not_restorable.first()?;
    Some(format!("backup {name} is not restorable: {reason}"))
}

fn unreadable_problem(view: &ServerStatus) -> Option<String> {
    let (name, problem) = view.inventory.unreadable.first()?;
    let corrupt = match view.inventory.unreadable.len() {
        1 => format!("backup {name} is corrupt"),
        count => format!("{count} backups are corrupt, including {name}"),
    };
    Some(format!(
        "{corrupt}: {problem}. Delete corrupt backups manually after salvaging any files you need"
    ))
}

/// Truncates a string to bound the size of the `NodeBackup`.
fn truncate_message(text: String) -> String {
    const MAX_CHARS: usize = 1024;
    if text.chars().count() <= MAX_CHARS {
        return text;
    }
    text.chars().take(MAX_CHARS).chain(['…']).collect()
}

/// Returns the newest verified backups as `NodeBackup` entries, and the total number verified.
pub(crate) fn newest_entries(entries: &[RepositoryEntry]) -> (Vec<NodeBackupEntry>, i64) {
    let verified = || {
        let verified =
            |entry: &&RepositoryEntry| entry.candidate().is_some_and(|backup| backup.verified);
        entries.iter().filter(verified)
    };
    let newest = verified()
        .take(MAX_NODE_BACKUP_ENTRIES)
        .filter_map(|backup| {
            Some(to_backup_entry(&RetainedBackup {
                name: backup.name.clone(),
                held: backup.held,
                record: backup.metadata()?.clone(),
            }))
        });
    (newest.collect(), saturating_i64(verified().count() as u64))
}

fn to_backup_entry(backup: &RetainedBackup) -> NodeBackupEntry {
    // Metadata comes from disk, so its strings can have any length.
    const MAX_CHARS: usize = 253;
    let short = |text: &str| text.chars().take(MAX_CHARS).collect::<String>();
    let record = &backup.record;
    let snapshot = format!("snapshot_{}.db", backup.name);
    NodeBackupEntry {
        name: backup.name.clone(),
        origin: short(&record.origin),
        finished_at: format_timestamp(record.finished_at),
        revision: record.snapshot.revision,
        keys: saturating_i64(record.snapshot.total_keys),
        size_bytes: saturating_i64(record.snapshot.size_bytes),
        cluster_id: short(&record.member.cluster_id),
        verified: record
            .verified
            .iter()
            .take(8)
            .map(|level| short(level.name()))
            .collect(),
        sequence: saturating_i64(record.sequence),
        sha256: record.sha256.get(&snapshot).map(|sha256| short(sha256)),
        held: backup.held,
    }
}

/// Formats a time as Kubernetes does.
pub(crate) fn format_timestamp(time: Timestamp) -> String {
    time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

fn saturating_i64(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(reason: Option<&str>) -> NodeBackupStatus {
        NodeBackupStatus {
            last_verified: Some(NodeBackupEntry {
                name: "newest".into(),
                ..NodeBackupEntry::default()
            }),
            last_attempt: Some(Attempt {
                succeeded: reason.is_none(),
                reason: reason.unwrap_or_default().into(),
                ..Attempt::default()
            }),
            ..NodeBackupStatus::default()
        }
    }

    #[test]
    fn offsite_loss_is_published_once() {
        let with = |lost: Option<&str>| NodeBackupStatus {
            offsite: Some(OffsiteStatus {
                lost: lost.map(String::from),
                ..OffsiteStatus::default()
            }),
            ..NodeBackupStatus::default()
        };
        let (well, lost) = (with(None), with(Some("2 backups are not restorable")));
        let messages = StatusEvent::Failed("2 backups are not restorable".into());
        assert_eq!(offsite_loss_event(Some(&well), &lost), Some(messages));
        assert_eq!(offsite_loss_event(Some(&lost), &lost), None);
        assert_eq!(offsite_loss_event(Some(&lost), &well), None);
    }

    #[test]
    fn failure_and_recovery_are_published_once() {
        let (well, member, disk) = (
            after(None),
            after(Some("member")),
            after(Some("insufficient-space")),
        );
        let failed = |message: &str| Some(StatusEvent::Failed(message.into()));
        assert_eq!(backup_event(None, &well), None);
        assert_eq!(backup_event(None, &member), failed("member: "));
        assert_eq!(backup_event(Some(&member), &member), None);
        assert_eq!(
            backup_event(Some(&member), &disk),
            failed("insufficient-space: ")
        );
        let over = Some(StatusEvent::Recovered(
            "backup newest completed and was verified".into(),
        ));
        assert_eq!(backup_event(Some(&disk), &well), over);
    }
}
