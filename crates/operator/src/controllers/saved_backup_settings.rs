//! Keeps the settings of every `Backup` in effect when its CRD is deleted or replaced.
//!
//! Deleting a CRD deletes its objects, and OpenShift plans to delete `Backup`. Falling back to the
//! default retention would then prune backups that an administrator wanted to keep. So the operator
//! saves the settings in a ConfigMap, together with the uid of their CRD. When the CRD in use has
//! another uid, the operator first recreates the missing `Backup`s there.

use super::reconcile_loop::{self, CachedResult};
use crate::cache::Cache;
use crate::context::Context;
use cluster_api::api_group::ApiGroup;
use cluster_api::backup_settings::{BackupSettings, FOLLOW_OPENSHIFT, follow_only, is_setting};
use cluster_api::conditions::StatusReason;
use cluster_api::resources::{Backup, DEFAULT_BACKUP};
use cluster_client::api_error_message;
use cluster_client::api_group::read_group;
use cluster_client::crd_compatibility::has_backup_fields;
use cluster_client::error::ignore_not_found;
use cluster_client::lenient_decode::{self, MaybeParsed};
use cluster_client::object_names::{DEFAULT_BACKUP_CRD_KEY, STATE_CONFIG_MAP};
use futures::FutureExt;
use k8s_openapi::api::apps::v1::{DaemonSet, StatefulSet};
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, ApiResource, DynamicObject, ListParams, Patch, PatchParams, PostParams};
use kube::{Resource, ResourceExt};
use platform::Platform;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const NAME: &str = "saved-backups";
const MANAGER: &str = "etcd-lifeboat-operator-saved-backups";
const CRD_KEY: &str = "backupsCrdUid";
const LEGACY_KEY: &str = "backupsAreLegacy";
const BACKUPS_KEY: &str = "backups";
/// A ConfigMap holds 1 MiB. The rest is left for its other keys.
const MAX_BYTES: usize = 1000 << 10;
/// The ConfigMap is not watched. If it is deleted, it is recreated within this interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);

type SettingsByName = BTreeMap<String, BackupSettings>;

#[derive(PartialEq)]
struct SavedSettings {
    crd_uid: String,
    /// Whether that CRD is in OpenShift's group.
    is_legacy: bool,
    backups: SettingsByName,
}

/// The `Backup`s of one CRD.
struct CrdBackups {
    crd: CustomResourceDefinition,
    backups: Vec<Backup>,
}

pub(crate) async fn run(context: Arc<Context>, cache: Arc<Cache>) {
    let saved = CachedResult::default();
    let reconcile = || {
        let backups = cache.backups.state();
        let inputs: BTreeMap<_, _> = backups
            .iter()
            .map(|backup| (backup.uid(), BackupSettings::from_backup(backup)))
            .collect();
        let valid_for = |is_saved: &bool| CHECK_INTERVAL * u32::from(*is_saved);
        let saving = saved.get(inputs, valid_for, save(&context));
        saving.map(|result| result.map(drop)).boxed()
    };
    reconcile_loop::run(&context, &cache, NAME, reconcile).await;
}

/// Saves the settings. Returns `false` if it cannot because the CRD is missing or was replaced.
async fn save(context: &Context) -> Result<bool, kube::Error> {
    let Some(current) = list(context, context.cluster.group).await? else {
        return Ok(false);
    };
    let before = read(context).await?;
    let crd_uid = current.crd.uid().unwrap_or_default();
    if before.as_ref().is_some_and(|old| old.crd_uid != crd_uid) {
        return restore(context).await.map(|()| false);
    }
    let earlier = before.as_ref().map(|saved| &saved.backups);
    let backups = effective_settings(&current.backups, earlier);
    let updated = SavedSettings {
        crd_uid,
        is_legacy: context.cluster.group == ApiGroup::OpenShift,
        backups,
    };
    if before.as_ref() != Some(&updated) {
        write(context, &updated).await?;
    }
    Ok(true)
}

/// Recreates the missing `Backup`s if the saved ones belong to another CRD. It must succeed before
/// `Backup/default` is created with the default settings.
pub(crate) async fn restore(context: &Context) -> Result<(), kube::Error> {
    let Some(saved) = read(context).await? else {
        return Ok(());
    };
    let group = context.cluster.group;
    let Some(mut current) = list(context, group).await? else {
        let crd = group.crd_name::<Backup>();
        return Err(kube::Error::Service(
            format!("the API server is not serving the CRD {crd} yet").into(),
        ));
    };
    let crd_uid = current.crd.uid().unwrap_or_default();
    if crd_uid == saved.crd_uid {
        return Ok(());
    }
    // The originals are more recent, and earlier versions of the operator saved nothing.
    let originals = list(context, group.other()).await?;
    let originals = originals.filter(|other| other.crd.uid().as_ref() == Some(&saved.crd_uid));
    let on_openshift =
        group == ApiGroup::Lifeboat && context.cluster.platform == Platform::OpenShift;
    // Unless an administrator migrated them, the objects in our group have had no effect so far and
    // must not override the active settings.
    let replace = on_openshift
        && match &originals {
            Some(_) => read_group(&context.client).await? == ApiGroup::OpenShift,
            None => saved.is_legacy,
        };
    let backups = match &originals {
        Some(originals) => effective_settings(&originals.backups, Some(&saved.backups)),
        None => saved.backups,
    };
    for (name, settings) in &backups {
        let has_name = |backup: &&Backup| backup.name_any() == *name;
        let existing = current.backups.iter().find(has_name).cloned();
        if existing.is_some() && !replace {
            continue;
        }
        let mut candidates = originals.iter().flat_map(|listing| &listing.backups);
        let followed = candidates.find(has_name).and_then(ResourceExt::uid);
        let followed = followed.filter(|_| on_openshift);
        match recreate(context, name, settings, existing, followed).await {
            Ok(created) => {
                current.backups.retain(|backup| backup.name_any() != *name);
                current.backups.push(created);
            }
            // A rejected `Backup` must not hold up the others.
            Err(error) if name != DEFAULT_BACKUP && is_rejection(&error) => {
                let (settings, problem) = (json!(settings), api_error_message(&error));
                tracing::warn!("cannot recreate Backup/{name} with settings {settings}: {problem}");
                context.state.count_error(NAME);
            }
            Err(error) => return Err(error),
        }
    }
    adopt_workloads(context, &current.backups).await?;
    let saved = SavedSettings {
        crd_uid,
        is_legacy: group == ApiGroup::OpenShift,
        backups: effective_settings(&current.backups, Some(&backups)),
    };
    write(context, &saved).await
}

/// Creates or updates a `Backup` with these settings. `followed` is the UID of the original in
/// OpenShift's group.
async fn recreate(
    context: &Context,
    name: &str,
    settings: &BackupSettings,
    existing: Option<Backup>,
    followed: Option<String>,
) -> Result<Backup, kube::Error> {
    let group = context.cluster.group;
    let exists = existing.is_some();
    let mut backup = existing.unwrap_or_else(|| Backup::new(group, name, settings.spec.clone()));
    backup.spec = settings.spec.clone();
    let annotations = backup.annotations_mut();
    annotations.retain(|key, _| !is_setting(key));
    annotations.extend(settings.annotations.clone());
    let crd = group.crd_name::<Backup>();
    let mut note = format!("recreated Backup/{name} ({crd}) with its previous settings");
    if let Some(uid) = followed {
        annotations.insert(FOLLOW_OPENSHIFT.into(), follow_only(&uid));
        note += ". It will stay in sync with the OpenShift Backup of the same name until that \
         Backup is deleted";
    }
    let api: Api<Backup> = Api::all_with(context.client.clone(), &group);
    let params = PostParams::default();
    let created = if exists {
        context.write(api.replace(name, &params, &backup)).await?
    } else {
        match context.write(api.create(&params, &backup)).await {
            Err(kube::Error::Api(status)) if status.code == 409 => return api.get(name).await,
            created => created?,
        }
    };
    tracing::info!("{note}");
    let (object, reason) = (created.object_ref(&group), StatusReason::BackupRecreated);
    context.events.normal(&object, reason, &note).await;
    Ok(created)
}

/// Makes each `Backup` the owner of its predecessor's workloads. Otherwise they would be deleted
/// with the predecessor, and the API server would refuse a second controller for them.
async fn adopt_workloads(context: &Context, backups: &[Backup]) -> Result<(), kube::Error> {
    let group = context.cluster.group;
    for resource in [
        ApiResource::erase::<DaemonSet>(&()),
        ApiResource::erase::<StatefulSet>(&()),
        ApiResource::erase::<CronJob>(&()),
    ] {
        let namespace = &context.cluster.namespace;
        let api: Api<DynamicObject> =
            Api::namespaced_with(context.client.clone(), namespace, &resource);
        for workload in api.list(&ListParams::default()).await? {
            let [owner] = workload.owner_references() else {
                continue;
            };
            let successor = backups
                .iter()
                .filter_map(|backup| backup.controller_owner_ref(&group))
                .find(|new| new.kind == owner.kind && new.name == owner.name);
            let Some(successor) = successor.filter(|new| new.uid != owner.uid) else {
                continue;
            };
            let patch = Patch::Merge(json!({"metadata": {"ownerReferences": [successor]}}));
            let (name, params) = (workload.name_any(), PatchParams::default());
            match ignore_not_found(context.write(api.patch(&name, &params, &patch)).await) {
                // The admission policy rejects workloads that are not ours.
                Err(error) if is_rejection(&error) => {
                    let problem = api_error_message(&error);
                    tracing::warn!(
                        "cannot change the owner of {} {name}: {problem}",
                        resource.kind
                    );
                }
                patched => patched?,
            }
        }
    }
    Ok(())
}

fn is_rejection(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if matches!(status.code, 400 | 403 | 422))
}

/// Returns the settings in effect. An invalid `Backup` keeps its `earlier` settings.
fn effective_settings(backups: &[Backup], earlier: Option<&SettingsByName>) -> SettingsByName {
    let in_effect = |backup: &Backup| {
        let (name, settings) = (backup.name_any(), BackupSettings::from_backup(backup));
        let earlier = earlier.and_then(|earlier| earlier.get(&name));
        let earlier = earlier.filter(|_| !settings.is_valid(&name));
        (name, earlier.cloned().unwrap_or(settings))
    };
    backups.iter().map(in_effect).collect()
}

/// Lists the `Backup`s of a group, or returns `None` if its CRD is missing, incompatible or being
/// deleted.
async fn list(context: &Context, group: ApiGroup) -> Result<Option<CrdBackups>, kube::Error> {
    let crds: Api<CustomResourceDefinition> = Api::all(context.client.clone());
    let name = group.crd_name::<Backup>();
    let Some(crd) = crds.get_opt(&name).await?.filter(has_backup_fields) else {
        return Ok(None);
    };
    let api: Api<MaybeParsed<Backup>> = Api::all_with(context.client.clone(), &group);
    let backups = match lenient_decode::list(&api, &ListParams::default()).await {
        Err(kube::Error::Api(status)) if status.code == 404 => return Ok(None),
        listed => listed?.0,
    };
    // The API server marks a CRD before it deletes its objects. So the list is complete if the CRD
    // is still unmarked afterwards.
    let after = crds.get_metadata_opt(&name).await?;
    let is_intact = after.is_some_and(|after| {
        after.uid() == crd.uid()
            && after.metadata.generation == crd.metadata.generation
            && after.metadata.deletion_timestamp.is_none()
    });
    Ok(is_intact.then_some(CrdBackups { crd, backups }))
}

async fn read(context: &Context) -> Result<Option<SavedSettings>, kube::Error> {
    let maps: Api<ConfigMap> = context.namespaced();
    let data = maps
        .get_opt(STATE_CONFIG_MAP)
        .await?
        .and_then(|map| map.data);
    let data = data.unwrap_or_default();
    let Some(crd_uid) = data.get(CRD_KEY).or(data.get(DEFAULT_BACKUP_CRD_KEY)) else {
        return Ok(None);
    };
    let backups = data.get(BACKUPS_KEY).and_then(|text| {
        serde_json::from_str(text)
            .inspect_err(|error| {
                tracing::warn!(
                    "ignoring key {BACKUPS_KEY} in ConfigMap {STATE_CONFIG_MAP}: {error}"
                );
            })
            .ok()
    });
    Ok(Some(SavedSettings {
        crd_uid: crd_uid.clone(),
        is_legacy: data.get(LEGACY_KEY).is_some_and(|value| value == "true"),
        backups: backups.unwrap_or_default(),
    }))
}

async fn write(context: &Context, saved: &SavedSettings) -> Result<(), kube::Error> {
    let (text, omitted) = encode(&saved.backups);
    if omitted > 0 {
        tracing::warn!(
            "cannot save the settings for {omitted} of the Backup resources: ConfigMap \
             {STATE_CONFIG_MAP} is full. If the Backup CRD is deleted, the operator will not be able \
             to recreate those resources"
        );
    }
    let data = json!({
        CRD_KEY: saved.crd_uid,
        LEGACY_KEY: saved.is_legacy.to_string(),
        BACKUPS_KEY: text,
    });
    context.apply_state(MANAGER, data).await
}

/// Encodes as many settings as fit, `Backup/default` first. Also returns the number omitted.
fn encode(backups: &SettingsByName) -> (String, usize) {
    let mut ordered: Vec<_> = backups.iter().collect();
    ordered.sort_by_key(|(name, _)| *name != DEFAULT_BACKUP);
    let mut bytes = 0;
    let fitting: BTreeMap<_, _> = ordered
        .into_iter()
        .take_while(|entry| {
            bytes += json!(entry).to_string().len();
            bytes <= MAX_BYTES
        })
        .collect();
    (json!(fitting).to_string(), backups.len() - fitting.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(name: &str, schedule: &str, annotations: serde_json::Value) -> Backup {
        let metadata = json!({"name": name, "annotations": annotations});
        let backup = json!({"metadata": metadata, "spec": {"etcd": {"schedule": schedule}}});
        serde_json::from_value(backup).unwrap()
    }

    #[test]
    fn invalid_edit_keeps_effective_settings() {
        let daily = |number: &str| json!({"lifeboat.etcd.io/keep-daily": number, "other": "a"});
        let saved = effective_settings(&[backup("default", "@hourly", daily("30"))], None);
        assert_eq!(saved["default"].annotations.len(), 1);
        for (schedule, number) in [("never", "30"), ("@hourly", "many")] {
            let edited = [backup("default", schedule, daily(number))];
            assert_eq!(effective_settings(&edited, Some(&saved)), saved);
        }
        let edited = [backup("default", "@daily", daily("30"))];
        assert_ne!(effective_settings(&edited, Some(&saved)), saved);
        assert!(effective_settings(&[], Some(&saved)).is_empty());
    }

    #[test]
    fn default_backup_is_saved_when_config_map_is_full() {
        let large = json!({"lifeboat.etcd.io/a": "a".repeat(250 << 10)});
        let backups = ["a", "b", "c", "d", "default"].map(|name| backup(name, "", large.clone()));
        let (text, omitted) = encode(&effective_settings(&backups, None));
        let saved: SettingsByName = serde_json::from_str(&text).unwrap();
        assert!(text.len() <= MAX_BYTES && saved.contains_key("default"));
        assert_eq!((saved.len(), omitted), (3, 2));
    }
}
