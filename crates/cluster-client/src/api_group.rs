//! Detects the API group of a cluster's `Backup`s, and finds ignored objects in the other group.

use crate::crd_schema::is_served;
use crate::legacy_crds::leftovers;
use crate::lenient::Lenient;
use crate::names::is_managed_by_us;
use cluster_api::api_group::Group;
use cluster_api::resources::{Backup, EtcdBackup};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, ListParams};
use kube::{Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use std::fmt::Debug;

/// Annotation that marks our own `Backup` CRD as active. The operator sets it when it abandons a
/// legacy CRD that still has our label, because on OpenShift it must not modify that CRD.
pub const IN_USE: &str = "lifeboat.etcd.io/in-use";
/// OpenShift's configuration API. The legacy `Backup` CRD uses a different version of this group.
pub(crate) const OPENSHIFT_CONFIG: &str = "config.openshift.io/v1";

/// Returns the active group: our own if its CRD exists, unless the cluster still has a legacy CRD
/// that we created. A cluster thus keeps its group until it is migrated or the group is unusable.
pub async fn read_group(client: &Client) -> Result<Group, kube::Error> {
    let crds: Api<CustomResourceDefinition> = Api::all(client.clone());
    let read = async {
        let Some(own) = crds.get_metadata_opt(&name(Group::Lifeboat)).await? else {
            return Ok(Group::OpenShift);
        };
        if own.annotations().contains_key(IN_USE) {
            return Ok(Group::Lifeboat);
        }
        let old = crds.get_metadata_opt(&name(Group::OpenShift)).await?;
        Ok(if old.is_some_and(|old| is_managed_by_us(old.labels())) {
            Group::OpenShift
        } else {
            Group::Lifeboat
        })
    };
    match read.await {
        // Without permission to read CRDs, fall back to API discovery.
        Err(kube::Error::Api(status)) if status.code == 403 => {
            let is_own = !has_backups(client, Group::OpenShift).await?
                && has_backups(client, Group::Lifeboat).await?;
            Ok(if is_own {
                Group::Lifeboat
            } else {
                Group::OpenShift
            })
        }
        read => read,
    }
}

fn name(group: Group) -> String {
    group.crd_name::<Backup>()
}

async fn has_backups(client: &Client, group: Group) -> Result<bool, kube::Error> {
    is_served(
        client,
        &Backup::api_version(&group),
        &Backup::plural(&group),
    )
    .await
}

/// An object in the inactive API group, with a message that explains the remedy.
pub struct Ignored {
    pub object: ObjectReference,
    pub problem: String,
}

/// Lists the `Backup`s and `EtcdBackup`s in the inactive group. Returns nothing if that group does
/// not exist or cannot be read.
pub async fn ignored(client: &Client, in_force: Group) -> Vec<Ignored> {
    if in_force == Group::Lifeboat && belong_to_openshift(client).await.unwrap_or(true) {
        return Vec::new();
    }
    let mut all = ignored_of::<Backup>(client, in_force).await;
    all.extend(ignored_of::<EtcdBackup>(client, in_force).await);
    all
}

/// Returns whether the objects in the legacy groups are meant for OpenShift's own operator.
async fn belong_to_openshift(client: &Client) -> Result<bool, kube::Error> {
    if !is_served(client, OPENSHIFT_CONFIG, "clusterversions").await? {
        return Ok(false);
    }
    let crds: Api<CustomResourceDefinition> = Api::all(client.clone());
    let own = crds.get_metadata(&name(Group::Lifeboat)).await?;
    Ok(own.annotations().contains_key(IN_USE) || leftovers(client).await?.is_empty())
}

async fn ignored_of<K>(client: &Client, in_force: Group) -> Vec<Ignored>
where
    K: Resource<DynamicType = Group> + DeserializeOwned + Clone + Debug,
{
    let other = in_force.other();
    let all: Api<Lenient<K>> = Api::all_with(client.clone(), &other);
    let found = all.list(&ListParams::default()).await;
    let ignored = |object: Lenient<K>| Ignored {
        problem: format!(
            "{} {} is ignored because the operator uses a different API group on this \
             cluster. Recreate it with apiVersion {}, or run `kubectl lifeboat \
             move-resources` to migrate all resources",
            K::kind(&other),
            object.name_any(),
            K::api_version(&in_force)
        ),
        object: object.object_ref(&other),
    };
    found.into_iter().flatten().map(ignored).collect()
}
