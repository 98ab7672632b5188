//! Creates `Backup/default` once and never modifies it. Deleting it is an opt-out, which is
//! recorded in a ConfigMap. Deleting the CRD is not.

use super::crd_problems::crd_reference;
use super::saved_backup_settings;
use crate::cache::Cache;
use crate::context::Context;
use crate::install::crds;
use crate::options::DEFAULT_BACKUP as NAME;
use cluster_api::api_group::ApiGroup;
use cluster_api::conditions::StatusReason;
use cluster_api::resources::{
    Backup, BackupSpec, DEFAULT_BACKUP, DEFAULT_BACKUP_RETENTION_NUMBER, DEFAULT_SCHEDULE,
    DEFAULT_TIME_ZONE, EtcdBackupPolicy, RetentionNumber, RetentionPolicy, RetentionType,
};
use cluster_client::lenient_decode::MaybeParsed;
use cluster_client::object_names::{DEFAULT_BACKUP_CRD_KEY, FIELD_MANAGER, STATE_CONFIG_MAP};
use cluster_client::watch::{named, watch_objects};
use futures::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::Resource;
use kube::api::Api;
use kube::runtime::watcher;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const OPTED_OUT: &str = "optedOut";
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long a user has to replace a deleted CRD. If ours were recreated meanwhile, the API server
/// could keep our `Backup/default` under the replacement.
const CRD_REPLACEMENT_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Records that `Backup/default` was created, and whether a user deleted it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoredState {
    /// The UID of the CRD at that time.
    pub crd_uid: String,
    pub opted_out: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClusterState {
    /// `None` if the CRD does not exist or is being deleted.
    pub crd_uid: Option<String>,
    pub exists: bool,
    pub stored: Option<StoredState>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Decision {
    Nothing,
    CreateCrd,
    Create,
    Store(StoredState),
}

#[must_use]
pub(crate) fn decide(gate: bool, observed: &ClusterState) -> Decision {
    let Some(crd_uid) = &observed.crd_uid else {
        return Decision::CreateCrd;
    };
    if !gate {
        return Decision::Nothing;
    }
    let store = |opted_out| {
        let stored = StoredState {
            crd_uid: crd_uid.clone(),
            opted_out,
        };
        if observed.stored.as_ref() == Some(&stored) {
            Decision::Nothing
        } else {
            Decision::Store(stored)
        }
    };
    match &observed.stored {
        // Recreating `Backup/default` opts back in.
        _ if observed.exists => store(false),
        None => Decision::Create,
        Some(stored) if stored.opted_out => Decision::Nothing,
        Some(stored) if stored.crd_uid == *crd_uid => store(true),
        // `Backup/default` was deleted along with its CRD, which is not an opt-out.
        Some(_) => Decision::Create,
    }
}

/// Reconciles whenever `Backup/default` or its CRD is created or deleted.
pub(crate) async fn run(context: Arc<Context>, cache: Arc<Cache>) {
    let crd = context.cluster.group.crd_name::<Backup>();
    let crds: Api<CustomResourceDefinition> = Api::all(context.client.clone());
    let mut crd_events = watch_objects(crds, named(&crd))
        .map(|event| event.map(needs_action))
        .boxed();
    let mut changes = cache.changes();
    let uid = || cache.backup(DEFAULT_BACKUP)?.metadata.uid.clone();
    loop {
        let known = uid();
        while let Err(error) = reconcile(&context).await {
            context.report_error(NAME, &error);
            tokio::time::sleep(RETRY_DELAY).await;
        }
        while uid() == known {
            tokio::select! {
                event = crd_events.next() => match event {
                    None => return,
                    Some(Ok(false)) => {}
                    Some(Ok(true)) => break,
                    // This also happens when the CRD was deleted.
                    Some(Err(error)) => {
                        tracing::debug!("watch failed: {error}");
                        break;
                    }
                },
                changed = changes.changed() => if changed.is_err() {
                    return;
                },
            }
        }
    }
}

/// Returns false for the events of an incomplete list.
fn needs_action<K>(event: watcher::Event<K>) -> bool {
    !matches!(event, watcher::Event::Init | watcher::Event::InitApply(_))
}

async fn reconcile(context: &Context) -> Result<(), kube::Error> {
    loop {
        let observed = read_state(context).await?;
        let opted_out = observed
            .stored
            .as_ref()
            .is_some_and(|stored| stored.opted_out)
            && !observed.exists;
        context.state.update(|state| state.opted_out = opted_out);
        let decision = decide(context.options.automated_backup, &observed);
        match decision {
            Decision::Nothing => return Ok(()),
            Decision::CreateCrd => {
                // The CRD was deleted, possibly to install a replacement.
                if observed.stored.is_some() {
                    tokio::time::sleep(CRD_REPLACEMENT_GRACE_PERIOD).await;
                    if read_state(context).await?.crd_uid.is_some() {
                        continue;
                    }
                }
                context
                    .write(crds::apply_crds(&context.client, &context.cluster))
                    .await?;
                // Wait in case the old CRD is still being deleted.
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
            Decision::Create => {
                saved_backup_settings::restore(context).await?;
                if let Some(created) = create(context).await? {
                    let note = format!(
                        "created Backup/{DEFAULT_BACKUP}: automated backups are now enabled \
                         on every control-plane node"
                    );
                    tracing::info!("{note}");
                    let object = created.object_ref(&context.cluster.group);
                    let reason = StatusReason::DefaultBackupCreated;
                    context.events.normal(&object, reason, &note).await;
                }
            }
            Decision::Store(stored) => {
                if stored.opted_out {
                    let note = format!(
                        "Backup/{DEFAULT_BACKUP} was deleted, so automated backups are \
                         disabled; recreate Backup/{DEFAULT_BACKUP} to enable them"
                    );
                    tracing::warn!("{note}");
                    // The event goes on the CRD, because `Backup/default` is gone.
                    let mut crd = crd_reference(&context.cluster.group.crd_name::<Backup>());
                    crd.uid = observed.crd_uid;
                    let reason = StatusReason::DefaultBackupOptedOut;
                    context.events.warning(&crd, reason, &note).await;
                }
                let data = json!({
                    DEFAULT_BACKUP_CRD_KEY: stored.crd_uid,
                    OPTED_OUT: stored.opted_out.to_string(),
                });
                context.apply_state(FIELD_MANAGER, data).await?;
            }
        }
    }
}

async fn read_state(context: &Context) -> Result<ClusterState, kube::Error> {
    let definitions: Api<CustomResourceDefinition> = Api::all(context.client.clone());
    let group = context.cluster.group;
    let read_uid = || async {
        let name = group.crd_name::<Backup>();
        let definition = definitions.get_metadata_opt(&name).await?;
        let definition = definition.filter(|crd| crd.metadata.deletion_timestamp.is_none());
        Ok::<_, kube::Error>(definition.and_then(|crd| crd.metadata.uid))
    };
    let mut crd_uid = read_uid().await?;
    let backups: Api<MaybeParsed<Backup>> = Api::all_with(context.client.clone(), &group);
    let maps: Api<ConfigMap> = context.namespaced();
    let stored = maps.get_opt(STATE_CONFIG_MAP).await?.and_then(|map| {
        let data = map.data?;
        Some(StoredState {
            crd_uid: data.get(DEFAULT_BACKUP_CRD_KEY)?.clone(),
            opted_out: data.get(OPTED_OUT).is_some_and(|value| value == "true"),
        })
    });
    // Without the CRD there is no Backup, and the request would fail.
    let exists = crd_uid.is_some() && backups.get_opt(DEFAULT_BACKUP).await?.is_some();
    // The Backup may just have been deleted with its CRD, which is not an opt-out.
    if !exists && read_uid().await? != crd_uid {
        crd_uid = None;
    }
    Ok(ClusterState {
        exists,
        crd_uid,
        stored,
    })
}

/// Creates `Backup/default`, and returns it if this call created it.
async fn create(context: &Context) -> Result<Option<Backup>, kube::Error> {
    let spec = BackupSpec {
        etcd: EtcdBackupPolicy {
            schedule: DEFAULT_SCHEDULE.into(),
            time_zone: DEFAULT_TIME_ZONE.into(),
            retention_policy: Some(RetentionPolicy {
                retention_type: RetentionType::RetentionNumber,
                retention_number: Some(RetentionNumber {
                    max_number_of_backups: Some(DEFAULT_BACKUP_RETENTION_NUMBER),
                }),
                retention_size: None,
            }),
            pvc_name: String::new(),
        },
    };
    let group = context.cluster.group;
    let backup = Backup::new(group, DEFAULT_BACKUP, spec);
    let creating = async {
        let request = strict_create_request(group, &backup)?;
        context.client.request::<Backup>(request).await
    };
    match context.write(creating).await {
        Ok(created) => Ok(Some(created)),
        // The API server takes a moment to serve a new CRD.
        Err(kube::Error::Api(status)) if status.code == 404 => {
            tokio::time::sleep(Duration::from_millis(200)).await;
            Ok(None)
        }
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(None),
        Err(error) => Err(error),
    }
}

/// Builds a create request that fails if the CRD lacks any of the fields, because a third party may
/// replace the CRD at any time. kube-rs has no strict validation for creates.
fn strict_create_request(
    group: ApiGroup,
    backup: &Backup,
) -> Result<http::Request<Vec<u8>>, kube::Error> {
    let json = serde_json::to_vec(backup).map_err(kube::Error::SerdeError)?;
    http::Request::post(format!(
        "{}?fieldValidation=Strict",
        Backup::url_path(&group, None)
    ))
    .header(http::header::CONTENT_TYPE, "application/json")
    .body(json)
    .map_err(kube::Error::HttpError)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(kind: Option<&str>, exists: bool, stored: Option<(&str, bool)>) -> ClusterState {
        ClusterState {
            crd_uid: kind.map(String::from),
            exists,
            stored: stored.map(|(crd_uid, opted_out)| StoredState {
                crd_uid: crd_uid.into(),
                opted_out,
            }),
        }
    }

    fn remember(crd_uid: &str, opted_out: bool) -> Decision {
        Decision::Store(StoredState {
            crd_uid: crd_uid.into(),
            opted_out,
        })
    }

    #[test]
    fn creates_once_and_treats_deletion_as_opt_out() {
        for (observed, decision) in [
            (seen(None, false, None), Decision::CreateCrd),
            (seen(Some("a"), false, None), Decision::Create),
            (seen(Some("a"), true, None), remember("a", false)),
            (seen(Some("a"), true, Some(("a", false))), Decision::Nothing),
            // It was deleted, and stays deleted.
            (
                seen(Some("a"), false, Some(("a", false))),
                remember("a", true),
            ),
            (seen(Some("a"), false, Some(("a", true))), Decision::Nothing),
            // A user created it again.
            (
                seen(Some("a"), true, Some(("a", true))),
                remember("a", false),
            ),
        ] {
            assert_eq!(decide(true, &observed), decision, "{observed:?}");
        }
    }

    #[test]
    fn deleting_the_crd_is_not_an_opt_out() {
        assert_eq!(
            decide(true, &seen(None, false, Some(("a", false)))),
            Decision::CreateCrd
        );
        assert_eq!(
            decide(true, &seen(Some("b"), false, Some(("a", false)))),
            Decision::Create
        );
        // A user who opted out before stays opted out.
        assert_eq!(
            decide(true, &seen(Some("b"), false, Some(("a", true)))),
            Decision::Nothing
        );
    }

    #[test]
    fn does_nothing_with_feature_gate_off() {
        for stored in [None, Some(("a", false)), Some(("a", true))] {
            assert_eq!(
                decide(false, &seen(Some("a"), false, stored)),
                Decision::Nothing
            );
        }
    }
}
