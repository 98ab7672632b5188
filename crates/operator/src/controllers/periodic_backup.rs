//! Applies the workloads for each `Backup`.
//!
//! `Backup/default` gets a DaemonSet with a backup server on each control-plane node. Any other
//! `Backup` gets a CronJob that creates `EtcdBackup`s.

use crate::cache::Cache;
use crate::context::{Context, ExtraStatusFields};
use crate::options::PERIODIC_BACKUP as NAME;
use crate::workloads::cron_job::{cron_job, cron_job_name};
use crate::workloads::daemon_set::{daemon_set, daemon_set_name};
use cluster_api::annotations::placement::{PlacementAnnotations, ServerDeploymentMode};
use cluster_api::annotations::tiered_retention::{
    parse_tiered_retention, tiered_retention_from_flags,
};
use cluster_api::annotations::{
    are_drills_off, excluded_key_prefixes, parse_defrag_window, parse_source_annotation,
};
use cluster_api::conditions::{ConditionType, StatusReason};
use cluster_api::resources::{Backup, DEFAULT_BACKUP};
use cluster_api::validation::{ValidatedBackupSpec, validate};
use cluster_client::api_error_message;
use cluster_client::cluster_info::feature_gate_disabled_message;
use cluster_client::error::ignore_not_found;
use cluster_client::host_mounts::layout_from_label;
use cluster_client::object_names::{FIELD_MANAGER, SERVER_DAEMON_SET};
use cluster_client::status::conditions::ConditionUpdate;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::{Api, DeleteParams, ObjectMeta};
use kube::{Resource, ResourceExt};
use platform::NodeFileLayout;
use policy::retention::tiers::TieredRetentionSettings;
use policy::schedule::cron::Schedule;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const CONDITION: ConditionType = ConditionType::PeriodicBackupControllerDegraded;
const DEBOUNCE: Duration = Duration::from_millis(300);
const RETRY_DELAY: Duration = Duration::from_secs(10);
const REJECTED_RETRY_DELAY: Duration = Duration::from_secs(60);

/// Reconciles when an input changes, and when the `nextRun` time of a `Backup` has passed.
pub(crate) async fn run(context: Arc<Context>, cache: Arc<Cache>) {
    cache.configuration_ready().await;
    let mut changes = cache.changes();
    let mut applied = None;
    let mut requeue_at: Option<Instant> = None;
    loop {
        tokio::time::sleep(DEBOUNCE).await;
        changes.mark_unchanged();
        let inputs = inputs(&cache);
        if applied.as_ref() != Some(&inputs) || requeue_at.is_some_and(|at| at <= Instant::now()) {
            let requeue_after = reconcile_all(&context, &cache).await;
            requeue_at = requeue_after.map(|delay| Instant::now() + delay);
            applied = Some(inputs);
        }
        let changed = match requeue_at {
            Some(at) => tokio::time::timeout_at(at, changes.changed()).await,
            None => Ok(changes.changed().await),
        };
        if matches!(changed, Ok(Err(_))) {
            return;
        }
    }
}

/// Returns everything that affects the applied objects, so that status changes cause no writes.
fn inputs(cache: &Cache) -> BTreeSet<String> {
    let mut inputs = BTreeSet::new();
    let mut add = |kind: &str, metadata: &ObjectMeta| {
        inputs.insert(format!(
            "{kind} {:?} {:?} {:?} {:?} {:?} {:?}",
            metadata.name,
            metadata.uid,
            metadata.generation,
            metadata.deletion_timestamp,
            metadata.labels,
            metadata.owner_references,
        ));
    };
    for backup in cache.backups.state() {
        add("Backup", backup.meta());
    }
    for set in cache.daemon_sets.state() {
        add("DaemonSet", set.meta());
    }
    for cron_job in cache.cron_jobs.state() {
        add("CronJob", cron_job.meta());
    }
    for backup in cache.backups.state() {
        let (name, annotations) = (backup.name_any(), backup.annotations());
        inputs.insert(format!("annotations {name} {annotations:?}"));
    }
    for pvc in cache.pvcs.state() {
        inputs.insert(format!("PVC {}", pvc.name_any()));
    }
    let layouts = labeled_layouts(cache).into_iter();
    inputs.extend(layouts.map(|layout| format!("layout {layout}")));
    inputs.insert(format!("hardened {}", cache.has_hardened_node()));
    inputs
}

/// Returns the layouts named by node labels.
fn labeled_layouts(cache: &Cache) -> BTreeSet<NodeFileLayout> {
    let nodes = cache.nodes.state();
    nodes
        .iter()
        .filter_map(|node| layout_from_label(&**node))
        .collect()
}

/// Reconciles every `Backup`, continuing past errors, and returns the delay until the next pass.
async fn reconcile_all(context: &Context, cache: &Cache) -> Option<Duration> {
    let mut requeue_after: Option<Duration> = None;
    for backup in cache.backups.state() {
        if backup.metadata.deletion_timestamp.is_some() {
            continue;
        }
        let delay = reconcile(context, cache, &backup)
            .await
            .unwrap_or_else(|error| {
                tracing::warn!(
                    "Backup/{}: {}",
                    backup.name_any(),
                    api_error_message(&error)
                );
                context.state.count_error(NAME);
                Some(RETRY_DELAY)
            });
        requeue_after = requeue_after.into_iter().chain(delay).min();
    }
    requeue_after
}

async fn reconcile(
    context: &Context,
    cache: &Cache,
    backup: &Backup,
) -> Result<Option<Duration>, kube::Error> {
    let name = backup.name_any();
    let update = match validate(&name, &backup.spec) {
        _ if name == DEFAULT_BACKUP && !context.options.automated_backup => {
            delete_servers(context, cache).await?;
            StatusUpdate::degraded(
                StatusReason::FeatureGateOff,
                feature_gate_disabled_message(),
            )
        }
        Ok(valid) => apply_objects(context, cache, backup, &valid).await?,
        Err(error) => StatusUpdate::degraded(StatusReason::Invalid, error.to_string()),
    };
    write_status(context, backup, &update).await?;
    let reconciled = !update.condition.is_true;
    context
        .state
        .update(|state| state.backups.entry(name).or_default().reconciled = reconciled);
    Ok(update.requeue_after)
}

async fn apply_objects(
    context: &Context,
    cache: &Cache,
    backup: &Backup,
    valid: &ValidatedBackupSpec,
) -> Result<StatusUpdate, kube::Error> {
    let name = backup.name_any();
    let owner = backup.controller_owner_ref(&context.cluster.group);
    let applied = if name == DEFAULT_BACKUP {
        let annotations = backup.annotations();
        let placement = PlacementAnnotations::from_annotations(annotations);
        let requested = parse_tiered_retention(annotations);
        let tiers = requested
            .clone()
            .unwrap_or_else(|_| current_tiered_retention(cache));
        let has_sidecars = placement
            .as_ref()
            .is_ok_and(|placement| placement.servers == ServerDeploymentMode::Sidecar);
        if has_sidecars {
            delete_servers(context, cache).await?;
        }
        if let Some(problem) = placement
            .err()
            .or(requested.err())
            .or(excluded_key_prefixes(annotations).err())
            .or(are_drills_off(annotations).err())
            .or(parse_defrag_window(annotations).err())
            .or(parse_source_annotation(annotations).err())
        {
            // Keep the servers running with their current or default settings.
            if !has_sidecars {
                apply_servers(context, cache, valid, tiers, owner.as_ref()).await?;
            }
            let message = problem.to_string();
            return Ok(StatusUpdate::degraded(StatusReason::Invalid, message));
        }
        if has_sidecars {
            let message =
                "backup servers are configured to run as sidecars in the etcd static pods";
            return Ok(StatusUpdate::ready(valid, message.into()));
        }
        apply_servers(context, cache, valid, tiers, owner.as_ref())
            .await
            .map(|()| format!("DaemonSet {SERVER_DAEMON_SET} is up to date"))
    } else if let Some(problem) = &context.cluster.etcd_backup_problem {
        let message = format!("scheduled backups cannot run: {problem}");
        return Ok(StatusUpdate::degraded(
            StatusReason::ApiNotSupported,
            message,
        ));
    } else {
        if let Some(pvc) = &valid.pvc_name
            && let Some(message) = context.missing_pvc("spec.etcd.pvcName", pvc).await?
        {
            return Ok(StatusUpdate::degraded(StatusReason::PVCNotFound, message));
        }
        let cron_job = cron_job(
            &context.cluster,
            &context.options,
            &name,
            valid,
            owner.as_ref(),
        );
        context
            .apply(&cron_job)
            .await
            .map(|()| format!("CronJob {} is up to date", cron_job_name(&name)))
    };
    match applied {
        Ok(message) => Ok(StatusUpdate::ready(valid, message)),
        // A rejection, such as by an admission policy, lasts until an administrator intervenes.
        Err(kube::Error::Api(status)) if matches!(status.code, 400 | 422) => Ok(StatusUpdate {
            requeue_after: Some(REJECTED_RETRY_DELAY),
            ..StatusUpdate::degraded(StatusReason::Refused, status.message)
        }),
        Err(error) => Err(error),
    }
}

/// Returns the tiered retention that the backup servers are currently configured with.
fn current_tiered_retention(cache: &Cache) -> TieredRetentionSettings {
    let sets = cache.daemon_sets.state();
    let set = sets.iter().find(|set| set.name_any() == SERVER_DAEMON_SET);
    let pod = set.and_then(|set| set.spec.as_ref()?.template.spec.as_ref());
    let args = pod.and_then(|pod| pod.containers.first()?.args.as_ref());
    args.map_or(TieredRetentionSettings::DEFAULT, |args| {
        tiered_retention_from_flags(args)
    })
}

async fn delete_servers(context: &Context, cache: &Cache) -> Result<(), kube::Error> {
    for set in cache.daemon_sets.state() {
        delete_daemon_set(context, &set.name_any()).await?;
    }
    Ok(())
}

async fn delete_daemon_set(context: &Context, name: &str) -> Result<(), kube::Error> {
    let sets: Api<DaemonSet> = context.namespaced();
    let params = DeleteParams::background();
    ignore_not_found(context.write(sets.delete(name, &params)).await)
}

/// Applies one backup server DaemonSet for the cluster's layout and one for each layout named by a
/// node label. Deletes those for unused layouts.
async fn apply_servers(
    context: &Context,
    cache: &Cache,
    valid: &ValidatedBackupSpec,
    tiers: TieredRetentionSettings,
    owner: Option<&OwnerReference>,
) -> Result<(), kube::Error> {
    let set = |label| {
        daemon_set(
            &context.cluster,
            context.access(cache, label),
            &context.options,
            valid,
            tiers,
            owner,
        )
    };
    context.apply(&set(None)).await?;
    let labelled = labeled_layouts(cache);
    let existing: Vec<_> = cache.daemon_sets.state();
    for layout in NodeFileLayout::all() {
        let name = daemon_set_name(Some(layout));
        if labelled.contains(&layout) {
            context.apply(&set(Some(layout))).await?;
        } else if existing.iter().any(|set| set.name_any() == name) {
            delete_daemon_set(context, &name).await?;
        }
    }
    Ok(())
}

struct StatusUpdate {
    condition: ConditionUpdate,
    next_run: Option<Timestamp>,
    /// When to reconcile again.
    requeue_after: Option<Duration>,
}

impl StatusUpdate {
    fn degraded(reason: StatusReason, message: String) -> Self {
        StatusUpdate {
            condition: ConditionUpdate::new(CONDITION, true, reason, message),
            next_run: None,
            requeue_after: None,
        }
    }

    fn ready(valid: &ValidatedBackupSpec, message: String) -> Self {
        let now = Timestamp::now();
        let zone = TimeZone::get(&valid.time_zone).unwrap_or(TimeZone::UTC);
        let schedule = Schedule::parse(&valid.schedule).ok();
        let next_run = schedule.and_then(|schedule| schedule.next_after(now, &zone));
        // One second is added below, so that `next_run` has passed by then.
        let requeue_after =
            next_run.and_then(|next| Duration::try_from(next.duration_since(now)).ok());
        StatusUpdate {
            condition: ConditionUpdate::new(CONDITION, false, StatusReason::AsExpected, message),
            next_run,
            requeue_after: requeue_after.map(|delay| delay + Duration::from_secs(1)),
        }
    }
}

async fn write_status(
    context: &Context,
    backup: &Backup,
    update: &StatusUpdate,
) -> Result<(), kube::Error> {
    let next_run = update.next_run.map(|next| next.to_string());
    let before = backup.status.as_ref();
    let extra = ExtraStatusFields {
        have_changed: before.and_then(|status| status.next_run.as_ref()) != next_run.as_ref(),
        values: [("nextRun".into(), next_run.into())].into_iter().collect(),
    };
    context
        .write_condition(backup, FIELD_MANAGER, &update.condition, extra)
        .await
}
