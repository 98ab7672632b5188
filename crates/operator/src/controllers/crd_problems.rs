//! Reports incompatible CRDs, and objects that use the CRDs of the inactive API group.

use crate::cache::Cache;
use crate::context::{Context, ExtraStatusFields};
use cluster_api::conditions::{ConditionType, StatusReason};
use cluster_api::resources::{DEFAULT_BACKUP, EtcdBackup};
use cluster_client::api_error_message;
use cluster_client::api_group::list_ignored_objects;
use cluster_client::status::conditions::{ConditionUpdate, find_condition};
use k8s_openapi::api::core::v1::ObjectReference;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const CONDITION_FIELD_MANAGER: &str = "etcd-lifeboat-operator-api";
const CONDITION: ConditionType = ConditionType::ApiNotSupported;
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Also the grace period for a migration, during which objects exist in both groups.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// Reports third-party CRDs that lack fields the operator writes: as an event, in the log, and as a
/// condition of `Backup/default` while it exists.
///
/// Reports once, and again for each new `Backup/default`. The problems cannot change, because the
/// operator exits when a CRD does.
pub(crate) async fn run(context: Arc<Context>, cache: Arc<Cache>) {
    let problem = &context.cluster.etcd_backup_problem;
    let count = usize::from(problem.is_some());
    context.state.update(|state| state.api_problems = count);
    if let Some(problem) = problem {
        let note = message(problem);
        tracing::warn!("{note}");
        let crd = crd_reference(&context.cluster.group.crd_name::<EtcdBackup>());
        let reason = StatusReason::ApiNotSupported;
        context.events.warning(&crd, reason, &note).await;
    }
    cache.configuration_ready().await;
    let mut changes = cache.changes();
    loop {
        let wait = match write_condition(&context, &cache).await {
            Ok(()) => Duration::MAX,
            Err(error) => {
                tracing::warn!(
                    "cannot update the {} condition of Backup/{DEFAULT_BACKUP}: {}",
                    CONDITION.name(),
                    api_error_message(&error)
                );
                RETRY_DELAY
            }
        };
        if let Ok(Err(_)) = tokio::time::timeout(wait, changes.changed()).await {
            return;
        }
    }
}

fn message(problem: &str) -> String {
    format!(
        "{problem}. The operator will process only Backup/{DEFAULT_BACKUP} and ignore all \
         other Backup and EtcdBackup resources. Backup servers are not affected, and \
         `kubectl lifeboat backup` will create Jobs directly"
    )
}

pub(super) fn crd_reference(crd: &str) -> ObjectReference {
    ObjectReference {
        api_version: Some("apiextensions.k8s.io/v1".into()),
        kind: Some("CustomResourceDefinition".into()),
        name: Some(crd.into()),
        ..ObjectReference::default()
    }
}

async fn write_condition(context: &Context, cache: &Cache) -> Result<(), kube::Error> {
    let Some(backup) = cache.backup(DEFAULT_BACKUP) else {
        return Ok(());
    };
    let conditions = backup.status.iter().flat_map(|status| &status.conditions);
    let was_reported = find_condition(conditions, CONDITION.name()).is_some();
    let problem = context.cluster.etcd_backup_problem.as_ref();
    // Without a problem, write the condition only to clear an earlier report.
    if problem.is_none() && !was_reported {
        return Ok(());
    }
    let (reason, message) = match problem {
        Some(problem) => (StatusReason::ApiNotSupported, message(problem)),
        None => (
            StatusReason::AsExpected,
            "the CRDs have all required fields".into(),
        ),
    };
    let update = ConditionUpdate::new(CONDITION, problem.is_some(), reason, message);
    let extra = ExtraStatusFields::default();
    context
        .write_condition(&backup, CONDITION_FIELD_MANAGER, &update, extra)
        .await
}

/// Reports `Backup`s and `EtcdBackup`s in the inactive API group through the log, an event and the
/// unreadable objects metric.
pub(crate) async fn report_wrong_group(context: Arc<Context>) {
    let mut reported = BTreeMap::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut current = BTreeMap::new();
        for ignored in list_ignored_objects(&context.client, context.cluster.group).await {
            let object = &ignored.object;
            let name = format!("{:?} {:?}", object.api_version, object.name);
            if !reported.contains_key(&name) {
                tracing::warn!("{}", ignored.problem);
                let reason = StatusReason::WrongApiGroup;
                context
                    .events
                    .warning(object, reason, &ignored.problem)
                    .await;
            }
            current.insert(name, ignored.problem);
        }
        context.state.update(|state| {
            state
                .unreadable
                .retain(|name, _| !reported.contains_key(name));
            state.unreadable.extend(current.clone());
        });
        reported = current;
    }
}
