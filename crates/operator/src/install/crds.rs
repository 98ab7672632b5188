//! Creates the namespace and the CRDs that the operator needs.
//!
//! The CRDs are updated before the backup servers, because an older CRD would drop new status
//! fields.

use crate::context::post_as;
use cluster_api::api_group::ApiGroup;
use cluster_api::resources::{self, Backup};
use cluster_client::api_group::{IN_USE_ANNOTATION, read_group};
use cluster_client::cluster_info::ClusterInfo;
use cluster_client::object_names::{FIELD_MANAGER, MANAGED_BY, MANAGED_BY_VALUE, is_managed_by_us};
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, Patch, PatchParams, PostParams};
use kube::{Client, ResourceExt};
use platform::Platform;
use serde_json::json;

/// Creates the namespace if it does not exist.
pub(crate) async fn create_namespace(client: &Client, name: &str) -> Result<(), kube::Error> {
    let namespaces: Api<Namespace> = Api::all(client.clone());
    let mut namespace = Namespace::default();
    namespace.metadata.name = Some(name.into());
    match namespaces.create(&PostParams::default(), &namespace).await {
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
        created => created.map(drop),
    }
}

/// Creates missing CRDs and updates those that this operator created, but no others. On OpenShift,
/// never touches CRDs in OpenShift's groups, because that could block an upgrade.
pub(crate) async fn apply_crds(client: &Client, cluster: &ClusterInfo) -> Result<(), kube::Error> {
    let api: Api<CustomResourceDefinition> = Api::all(client.clone());
    for mut definition in resources::crds(cluster.group) {
        let own = definition.spec.group == ApiGroup::OWN;
        if !own && cluster.platform == Platform::OpenShift {
            continue;
        }
        // CRDs in our own group need no ownership label, and Helm sets its own.
        if !own {
            let labels = definition.metadata.labels.get_or_insert_default();
            labels.insert(MANAGED_BY.into(), MANAGED_BY_VALUE.into());
        }
        match api.create(&post_as(FIELD_MANAGER), &definition).await {
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            created => {
                created?;
                continue;
            }
        }
        let name = definition.name_any();
        if own || is_ours(&api, &name).await? {
            let params = PatchParams::apply(FIELD_MANAGER).force();
            api.patch(&name, &params, &Patch::Apply(&definition))
                .await?;
        }
    }
    Ok(())
}

/// Marks our own group as in use for backup servers and commands, unless the CRDs already show it.
pub(crate) async fn mark_own_group(client: &Client) -> Result<(), kube::Error> {
    if read_group(client).await? == ApiGroup::Lifeboat {
        return Ok(());
    }
    let api: Api<CustomResourceDefinition> = Api::all(client.clone());
    let patch = Patch::Merge(json!({"metadata": {"annotations": {IN_USE_ANNOTATION: "true"}}}));
    let name = ApiGroup::Lifeboat.crd_name::<Backup>();
    api.patch(&name, &PatchParams::default(), &patch).await?;
    Ok(())
}

async fn is_ours(api: &Api<CustomResourceDefinition>, name: &str) -> Result<bool, kube::Error> {
    let crd = api.get_opt(name).await?;
    Ok(crd.is_some_and(|crd| is_managed_by_us(crd.labels())))
}
