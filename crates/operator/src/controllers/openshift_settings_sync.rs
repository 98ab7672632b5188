//! Syncs the settings of OpenShift's `Backup`s to those of ours that follow them.
//!
//! OpenShift's objects are only read. Ours keeps its settings if the original is missing or
//! invalid, or if its CRD is missing or incompatible.

use super::reconcile_loop::{self, CachedResult};
use crate::cache::Cache;
use crate::context::Context;
use cluster_api::api_group::ApiGroup;
use cluster_api::backup_settings::{BackupSettings, FOLLOW_OPENSHIFT, follows, is_follow_only};
use cluster_api::resources::Backup;
use cluster_client::crd_compatibility::has_backup_fields;
use cluster_client::lenient_decode::{self, MaybeParsed};
use futures::FutureExt;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::ResourceExt;
use kube::api::{Api, PostParams};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const NAME: &str = "followed-backups";
/// Polling is used because a watch would fail for as long as OpenShift's CRD is missing.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) async fn run(context: Arc<Context>, cache: Arc<Cache>) {
    let polled = CachedResult::default();
    let reconcile = || {
        let mut followers = cache.backups.state();
        followers.retain(|backup| backup.annotations().contains_key(FOLLOW_OPENSHIFT));
        let names: BTreeSet<_> = followers.iter().map(|backup| backup.name_any()).collect();
        let syncing = sync_followers(&context, followers);
        polled.get(names, |()| POLL_INTERVAL, syncing).boxed()
    };
    reconcile_loop::run(&context, &cache, NAME, reconcile).await;
}

async fn sync_followers(context: &Context, followers: Vec<Arc<Backup>>) -> Result<(), kube::Error> {
    if followers.is_empty() {
        return Ok(());
    }
    let crds: Api<CustomResourceDefinition> = Api::all(context.client.clone());
    let crd = crds
        .get_opt(&ApiGroup::OpenShift.crd_name::<Backup>())
        .await?;
    let is_usable = crd.as_ref().is_some_and(has_backup_fields);
    let originals: Api<MaybeParsed<Backup>> =
        Api::all_with(context.client.clone(), &ApiGroup::OpenShift);
    let own: Api<Backup> = Api::all_with(context.client.clone(), &ApiGroup::Lifeboat);
    for follower in followers {
        let name = follower.name_any();
        let original = if is_usable {
            lenient_decode::get(&originals, &name).await?
        } else {
            None
        };
        let original = original.filter(|original| {
            follows(follower.annotations(), &original.uid().unwrap_or_default())
        });
        let mut updated = (*follower).clone();
        match original.as_ref().map(BackupSettings::from_backup) {
            // Keep annotations that only the follower has.
            Some(settings) if settings.is_valid(&name) => {
                updated.spec = settings.spec;
                updated.annotations_mut().extend(settings.annotations);
            }
            Some(_) => {
                tracing::warn!(
                    "cannot sync settings from OpenShift's Backup/{name} because they are \
                     invalid; keeping the current settings"
                );
                context.state.count_error(NAME);
            }
            None => updated
                .annotations_mut()
                .retain(|key, value| key != FOLLOW_OPENSHIFT || !is_follow_only(value)),
        }
        if updated == *follower {
            continue;
        }
        updated.metadata.managed_fields = None;
        let params = PostParams::default();
        match context.write(own.replace(&name, &params, &updated)).await {
            Ok(_) => {
                tracing::info!("synced Backup/{name} with its OpenShift counterpart")
            }
            // The next poll picks up the concurrent change or deletion.
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
