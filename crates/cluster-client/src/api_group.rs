//! Detects the API group of a cluster's `Backup`s, and finds ignored objects in the other group.

use crate::crd_compatibility::is_served;
use crate::legacy_crd_ownership::leftover_crds;
use crate::lenient_decode::MaybeParsed;
use crate::object_names::is_managed_by_us;
use cluster_api::api_group::ApiGroup;
use cluster_api::resources::{Backup, EtcdBackup};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, ListParams};
use kube::{Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use std::fmt::Debug;

/// Annotation that marks our own `Backup` CRD as active. The operator sets it when it abandons a
/// legacy CRD that still has our label, because on OpenShift it must not modify that CRD.
pub const IN_USE_ANNOTATION: &str = "lifeboat.etcd.io/in-use";
/// OpenShift's configuration API. The legacy `Backup` CRD uses a different version of this group.
pub(crate) const OPENSHIFT_CONFIG: &str = "config.openshift.io/v1";

/// Returns the active group: our own if its CRD exists, unless the cluster still has a legacy CRD
/// that we created. A cluster thus keeps its group until it is migrated or the group is unusable.
pub async fn read_group(client: &Client) -> Result<ApiGroup, kube::Error> {
    let crds: Api<CustomResourceDefinition> = Api::all(client.clone());
    let read = async {
        let Some(own) = crds
            .get_metadata_opt(&ApiGroup::Lifeboat.crd_name::<Backup>())
            .await?
        else {
            return Ok(ApiGroup::OpenShift);
        };
        if own.annotations().contains_key(IN_USE_ANNOTATION) {
            return Ok(ApiGroup::Lifeboat);
        }
        let old = crds
            .get_metadata_opt(&ApiGroup::OpenShift.crd_name::<Backup>())
            .await?;
        Ok(if old.is_some_and(|old| is_managed_by_us(old.labels())) {
            ApiGroup::OpenShift
        } else {
            ApiGroup::Lifeboat
        })
    };
    match read.await {
        // Without permission to read CRDs, fall back to API discovery.
        Err(kube::Error::Api(status)) if status.code == 403 => {
            let is_own = !serves_backups(client, ApiGroup::OpenShift).await?
                && serves_backups(client, ApiGroup::Lifeboat).await?;
            Ok(if is_own {
                ApiGroup::Lifeboat
            } else {
                ApiGroup::OpenShift
            })
        }
        read => read,
    }
}

async fn serves_backups(client: &Client, group: ApiGroup) -> Result<bool, kube::Error> {
    let (version, plural) = (Backup::api_version(&group), Backup::plural(&group));
    is_served(client, &version, &plural).await
}

/// An object in the inactive API group, with a message that explains the remedy.
pub struct IgnoredObject {
    pub object: ObjectReference,
    pub problem: String,
}

/// Lists the `Backup`s and `EtcdBackup`s in the inactive group. Returns nothing if that group does
/// not exist or cannot be read.
pub async fn list_ignored_objects(client: &Client, active: ApiGroup) -> Vec<IgnoredObject> {
    if active == ApiGroup::Lifeboat && belong_to_openshift(client).await.unwrap_or(true) {
        return Vec::new();
    }
    let mut ignored = list_ignored_kind::<Backup>(client, active).await;
    ignored.extend(list_ignored_kind::<EtcdBackup>(client, active).await);
    ignored
}

/// Returns whether the objects in the legacy groups are meant for OpenShift's own operator.
async fn belong_to_openshift(client: &Client) -> Result<bool, kube::Error> {
    if !is_served(client, OPENSHIFT_CONFIG, "clusterversions").await? {
        return Ok(false);
    }
    let crds: Api<CustomResourceDefinition> = Api::all(client.clone());
    let own = crds
        .get_metadata(&ApiGroup::Lifeboat.crd_name::<Backup>())
        .await?;
    Ok(
        own.annotations().contains_key(IN_USE_ANNOTATION)
            || leftover_crds(client).await?.is_empty(),
    )
}

async fn list_ignored_kind<K>(client: &Client, active: ApiGroup) -> Vec<IgnoredObject>
where
    K: Resource<DynamicType = ApiGroup> + DeserializeOwned + Clone + Debug,
{
    let other = active.other();
    let api: Api<MaybeParsed<K>> = Api::all_with(client.clone(), &other);
    let listed = api.list(&ListParams::default()).await;
    let ignored = |object: MaybeParsed<K>| IgnoredObject {
        problem: format!(
            "{} {} is ignored because the operator uses a different API group on this \
             cluster. Recreate it with apiVersion {}, or run `kubectl lifeboat \
             move-resources` to migrate all resources",
            K::kind(&other),
            object.name_any(),
            K::api_version(&active)
        ),
        object: object.object_ref(&other),
    };
    listed.into_iter().flatten().map(ignored).collect()
}
