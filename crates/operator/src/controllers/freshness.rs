//! Evaluates backup freshness independently of the processes that take backups.
//!
//! `Backup/default` is evaluated per control-plane node, and any other `Backup` by its
//! `EtcdBackup`s. The `Degraded` condition names the stale node and the reason.

use super::latest_backup_tracker::{BackupMark, BackupProgress};
use crate::cache::Cache;
use crate::context::{Context, ExtraStatusFields};
use crate::metrics_state::NodeMetricsState;
use crate::options::FRESHNESS as NAME;
use cluster_api::annotations::placement::has_server_pods;
use cluster_api::conditions::{ConditionType, StatusReason};
use cluster_api::freshness::{
    FreshnessSummary, NodeFreshness, NodeFreshnessInput, evaluate_node, summarize_nodes,
    with_tiered_retention_note,
};
use cluster_api::resources::{BACKUP_ANNOTATION, Backup, DEFAULT_BACKUP, EtcdBackup, NodeBackup};
use cluster_api::validation::{ValidatedBackupSpec, validate};
use cluster_client::cluster_info::feature_gate_disabled_message;
use cluster_client::error::ignore_not_found;
use cluster_client::lenient_decode::{self, MaybeParsed};
use cluster_client::node_backup_times::{
    creation_time, estimate_newest_seen_at, last_server_write_time,
};
use cluster_client::pods::failure_diagnosis::server_problem;
use cluster_client::status::conditions::ConditionUpdate;
use cluster_client::status::etcd_backup_outcome::{EtcdBackupOutcome, current_outcome};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use kube::api::{Api, DeleteParams};
use kube::core::PartialObjectMeta;
use policy::schedule::cron::Schedule;
use policy::schedule::freshness::{Freshness, evaluate_freshness};
use serde_json::Map;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

const MANAGER: &str = "etcd-lifeboat-operator-freshness";
const CONDITION: ConditionType = ConditionType::Degraded;
const DEBOUNCE: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Evaluation interval when nothing changes.
const EVALUATION_INTERVAL: Duration = Duration::from_secs(300);
/// Age at which `lastEvaluated` is rewritten in an otherwise unchanged status. Slightly less than
/// `EVALUATION_INTERVAL`.
const STATUS_REFRESH_INTERVAL: SignedDuration = SignedDuration::from_secs(290);
/// Evaluation interval while backups are stale, because node readiness is not watched.
const STALE_EVALUATION_INTERVAL: SignedDuration = SignedDuration::from_secs(30);
const REMOVED_NODE_RETENTION: SignedDuration = SignedDuration::from_hours(24);

/// Delay after startup before stale nodes are reported. After an API server outage, nodes write
/// their status within 30 s.
const STARTUP_GRACE_PERIOD: SignedDuration = SignedDuration::from_secs(45);

/// In-memory state that is carried between evaluations.
#[derive(Default)]
struct EvaluationState {
    /// Time of the first evaluation.
    started: Option<Timestamp>,
    /// Backup progress by node.
    progress: HashMap<String, BackupProgress>,
    /// When each node was first seen as a control-plane node.
    joined: HashMap<String, Timestamp>,
    /// The generation of each `Backup` and when it was first seen.
    generations: HashMap<String, (i64, Option<Timestamp>)>,
    /// The last valid spec of `Backup/default`.
    valid: Option<ValidatedBackupSpec>,
    /// Whether the first evaluation is complete.
    evaluated: bool,
}

pub(crate) async fn run(context: Arc<Context>, cache: Arc<Cache>) {
    cache.ready().await;
    let mut changes = cache.changes();
    let mut tracker = EvaluationState::default();
    loop {
        tokio::time::sleep(DEBOUNCE).await;
        changes.mark_unchanged();
        let delay = match evaluate(&context, &cache, &mut tracker).await {
            Ok(recheck_at) => recheck_at
                .and_then(|at| Duration::try_from(at.duration_since(Timestamp::now())).ok())
                .map_or(EVALUATION_INTERVAL, |wait| wait + DEBOUNCE)
                .min(EVALUATION_INTERVAL),
            Err(error) => {
                context.report_error(NAME, &error);
                RETRY_DELAY
            }
        };
        if let Ok(Err(_)) = tokio::time::timeout(delay, changes.changed()).await {
            return;
        }
    }
}

/// Evaluates all backups and writes the conditions. Returns the time of the next evaluation.
async fn evaluate(
    context: &Context,
    cache: &Cache,
    tracker: &mut EvaluationState,
) -> Result<Option<Timestamp>, kube::Error> {
    let now = Timestamp::now();
    tracker.started.get_or_insert(now);
    let mut next_at = evaluate_nodes(context, cache, tracker, now).await?;
    let mut by_backup: HashMap<String, Vec<Arc<EtcdBackup>>> = HashMap::new();
    for request in cache.requests.state() {
        if let Some(name) = request.annotations().get(BACKUP_ANNOTATION) {
            by_backup.entry(name.clone()).or_default().push(request);
        }
    }
    let backups = cache.backups.state();
    for backup in backups
        .iter()
        .filter(|backup| backup.name_any() != DEFAULT_BACKUP)
    {
        let name = backup.name_any();
        // Another condition reports an invalid `Backup`.
        let Ok(valid) = validate(&name, &backup.spec) else {
            continue;
        };
        let since = tracker.spec_since(backup, now);
        let requests = by_backup.remove(&name).unwrap_or_default();
        let summary = evaluate_requests(&valid, since, &requests, now);
        next_at = next_at.into_iter().chain(summary.recheck_at).min();
        write_condition(context, backup, &summary).await?;
    }
    tracker.evaluated = true;
    context.state.update(|state| state.evaluated_at = Some(now));
    let exists = |name: &String| backups.iter().any(|backup| backup.name_any() == *name);
    tracker.generations.retain(|name, _| exists(name));
    context.state.update(|state| {
        state.backups.retain(|name, _| exists(name));
    });
    let next_expiry = delete_old_node_backups(context, cache, now).await?;
    Ok(next_at.into_iter().chain(next_expiry).min())
}

async fn evaluate_nodes(
    context: &Context,
    cache: &Cache,
    tracker: &mut EvaluationState,
    now: Timestamp,
) -> Result<Option<Timestamp>, kube::Error> {
    // Without `Backup/default`, no node needs backups.
    let Some(default) = &cache.backup(DEFAULT_BACKUP) else {
        context.state.update(|state| state.nodes.clear());
        return Ok(None);
    };
    if !context.options.automated_backup {
        context.state.update(|state| state.nodes.clear());
        let off = FreshnessSummary {
            degraded: true,
            reason: StatusReason::FeatureGateOff,
            message: feature_gate_disabled_message(),
            recheck_at: None,
        };
        write_condition(context, default, &off).await?;
        return Ok(None);
    }
    if let Ok(valid) = validate(DEFAULT_BACKUP, &default.spec) {
        tracker.valid = Some(valid);
    }
    let since = tracker.spec_since(default, now);
    let valid = tracker
        .valid
        .clone()
        .unwrap_or_else(ValidatedBackupSpec::for_default_backup);
    let (Ok(schedule), Ok(zone)) = (
        Schedule::parse(&valid.schedule),
        TimeZone::get(&valid.time_zone),
    ) else {
        return Ok(None);
    };
    let mut nodes = cache.control_plane();
    nodes.sort_by_key(|node| node.name_any());
    let pods = cache.pods.state();
    let reports: HashMap<_, _> = cache
        .node_backups
        .state()
        .into_iter()
        .map(|report| (report.name_any(), report))
        .collect();
    let names: Vec<_> = nodes.iter().map(|node| node.name_any()).collect();
    let has_pods = has_server_pods(default.annotations());
    let mut verdicts = Vec::new();
    let mut states = BTreeMap::new();
    for (node, name) in nodes.iter().zip(&names) {
        let joined = tracker.needs_backups_since(node, now);
        let report = reports.get(name);
        let advanced_at = report.and_then(|report| tracker.newest_seen_at(report, now));
        let mut observation = NodeFreshnessInput {
            name,
            covered_since: joined.max(since),
            reported: report.and_then(|report| report.status.as_ref()),
            advanced_at,
            pod_problem: server_problem(name, &pods, None).filter(|_| has_pods),
        };
        let mut verdict = evaluate_node(&schedule, &zone, &observation, now);
        // If the backups are stale, check whether node readiness is the cause.
        if matches!(verdict, NodeFreshness::Stale(_))
            && let Some(problem) = node_problem(context, name).await?
        {
            observation.pod_problem = Some(problem);
            verdict = evaluate_node(&schedule, &zone, &observation, now);
        }
        let state = NodeMetricsState {
            applicable: !matches!(verdict, NodeFreshness::NotApplicable(_)),
            fresh: matches!(verdict, NodeFreshness::Fresh { .. }),
            advanced_at,
        };
        states.insert(name.clone(), state);
        verdicts.push((name.as_str(), verdict));
    }
    tracker.joined.retain(|name, _| names.contains(name));
    // Keep this while the node exists, so that a recreated `NodeBackup` does not count as progress.
    tracker.progress.retain(|name, _| names.contains(name));
    context.state.update(|state| state.nodes = states);
    let off: Vec<_> = names
        .iter()
        .filter_map(|name| {
            let status = reports.get(name)?.status.as_ref()?;
            Some((
                name.as_str(),
                status.history.as_ref()?.not_kept_because.as_deref()?,
            ))
        })
        .collect();
    let mut summary = with_tiered_retention_note(summarize_nodes(&verdicts), &off);
    if summary.degraded {
        let soon = now.checked_add(STALE_EVALUATION_INTERVAL).ok();
        summary.recheck_at = summary.recheck_at.into_iter().chain(soon).min();
    }
    let grace_end = tracker
        .started
        .and_then(|at| at.checked_add(STARTUP_GRACE_PERIOD).ok());
    if let Some(grace_end) = grace_end.filter(|from| summary.degraded && *from > now) {
        // Leave the condition unchanged until the nodes have had time to report.
        return Ok(Some(grace_end));
    }
    write_condition(context, default, &summary).await?;
    Ok(summary.recheck_at)
}

impl EvaluationState {
    /// Returns when the current spec of a `Backup` was first seen.
    fn spec_since(&mut self, backup: &Backup, now: Timestamp) -> Timestamp {
        let created = creation_time(&backup.metadata);
        let generation = backup.metadata.generation.unwrap_or_default();
        let known = self
            .generations
            .entry(backup.name_any())
            .or_insert((generation, None));
        if known.0 != generation {
            *known = (generation, Some(now));
        }
        known.1.unwrap_or(created).max(created)
    }

    /// Returns when a node started to need backups. It may get its role long after its creation.
    fn needs_backups_since(&mut self, node: &PartialObjectMeta<Node>, now: Timestamp) -> Timestamp {
        let since = if self.evaluated {
            now
        } else {
            creation_time(&node.metadata)
        };
        *self.joined.entry(node.name_any()).or_insert(since)
    }

    /// Returns when a node's newest verified backup was first seen.
    fn newest_seen_at(&mut self, report: &NodeBackup, now: Timestamp) -> Option<Timestamp> {
        let status = report.status.as_ref()?;
        let newest = status.last_verified.as_ref()?;
        let name = report.name_any();
        let mark = BackupMark::from_entry(newest);
        if let Some(known) = self.progress.get_mut(&name) {
            known.update(mark, now);
            return Some(known.at);
        }
        let at = estimate_newest_seen_at(report, now)?;
        let progress = BackupProgress {
            highest: mark,
            latest: mark,
            at,
        };
        self.progress.insert(name, progress);
        Some(at)
    }
}

/// Returns a message if the node is not ready.
async fn node_problem(context: &Context, name: &str) -> Result<Option<String>, kube::Error> {
    let nodes: Api<MaybeParsed<Node>> = Api::all(context.client.clone());
    let node = lenient_decode::get(&nodes, name).await?;
    let conditions = node.and_then(|node| node.status?.conditions);
    let ready = conditions
        .into_iter()
        .flatten()
        .find(|condition| condition.type_ == "Ready");
    Ok(ready.filter(|ready| ready.status != "True").map(|ready| {
        format!(
            "the node is not ready: {}",
            ready.message.unwrap_or_default()
        )
    }))
}

fn evaluate_requests(
    valid: &ValidatedBackupSpec,
    since: Timestamp,
    requests: &[Arc<EtcdBackup>],
    now: Timestamp,
) -> FreshnessSummary {
    let finished = requests.iter().filter_map(|request| {
        let (outcome, condition) = current_outcome(request)?;
        let at = condition.last_transition_time.0;
        matches!(
            outcome,
            EtcdBackupOutcome::Completed | EtcdBackupOutcome::Failed
        )
        .then(|| (at, outcome, request.name_any(), condition.message))
    });
    let finished: Vec<_> = finished.collect();
    let newest = finished.iter().max_by_key(|(at, ..)| *at);
    let completed = finished
        .iter()
        .filter(|(_, outcome, ..)| *outcome == EtcdBackupOutcome::Completed)
        .map(|(at, ..)| *at)
        .max();
    let freshness = match (
        Schedule::parse(&valid.schedule),
        TimeZone::get(&valid.time_zone),
    ) {
        (Ok(schedule), Ok(zone)) => evaluate_freshness(&schedule, &zone, completed, since, now),
        // `validate` has already parsed both.
        _ => Freshness::Pending { until: None },
    };
    let until = match freshness {
        Freshness::Fresh { until } | Freshness::Pending { until } => until,
        Freshness::Stale { .. } => None,
    };
    let summary = |degraded, reason, message| FreshnessSummary {
        degraded,
        reason,
        message,
        recheck_at: until.filter(|_| !degraded),
    };
    if let Some((_, EtcdBackupOutcome::Failed, name, message)) = newest {
        return summary(
            true,
            StatusReason::LastBackupFailed,
            format!("EtcdBackup {name}: {message}"),
        );
    }
    if matches!(freshness, Freshness::Stale { .. }) {
        let last = completed.map_or("no backup has been taken yet".to_string(), |at| {
            format!("the most recent backup completed at {at}")
        });
        let message = format!(
            "at least two scheduled backups have been missed ({last}); check the CronJob's Jobs \
             and pods"
        );
        return summary(true, StatusReason::BackupsStale, message);
    }
    let (reason, message) = match completed {
        Some(_) => (StatusReason::AsExpected, "backups are up to date"),
        None => (StatusReason::BackupPending, "the first backup is pending"),
    };
    summary(false, reason, message.into())
}

async fn write_condition(
    context: &Context,
    backup: &Backup,
    summary: &FreshnessSummary,
) -> Result<(), kube::Error> {
    let message = summary.message.clone();
    let update = ConditionUpdate::new(CONDITION, summary.degraded, summary.reason, message);
    context.state.update(|state| {
        state.backups.entry(backup.name_any()).or_default().fresh = Some(!summary.degraded);
    });
    let now = Timestamp::now();
    let status = backup.status.as_ref();
    let evaluated_at = status.and_then(|status| status.last_evaluated.as_ref()?.parse().ok());
    let is_renewed =
        evaluated_at.is_some_and(|at| now.duration_since(at).abs() < STATUS_REFRESH_INTERVAL);
    let evaluated_at = now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let extra = ExtraStatusFields {
        have_changed: !is_renewed,
        values: Map::from_iter([("lastEvaluated".into(), evaluated_at.into())]),
    };
    context
        .write_condition(backup, MANAGER, &update, extra)
        .await
}

/// Deletes the `NodeBackup`s of removed nodes one day after their last write. Returns when the next
/// deletion is due.
async fn delete_old_node_backups(
    context: &Context,
    cache: &Cache,
    now: Timestamp,
) -> Result<Option<Timestamp>, kube::Error> {
    let nodes = cache.nodes.state();
    let mut next = None;
    for report in cache.node_backups.state() {
        let name = report.name_any();
        if nodes.iter().any(|node| node.name_any() == name) {
            continue;
        }
        let written =
            last_server_write_time(&report).unwrap_or_else(|| creation_time(&report.metadata));
        let Ok(expires_at) = written.checked_add(REMOVED_NODE_RETENTION) else {
            continue;
        };
        if expires_at > now {
            next = next.into_iter().chain([expires_at]).min();
            continue;
        }
        tracing::info!(
            "deleting NodeBackup/{name}: its node no longer exists, and the last status update \
             was more than a day ago"
        );
        let api: Api<NodeBackup> = Api::all(context.client.clone());
        let params = DeleteParams::default();
        ignore_not_found(context.write(api.delete(&name, &params)).await)?;
    }
    Ok(next)
}
