//! Abstracts over the API group of `Backup` and `EtcdBackup`, which varies between clusters.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use kube::core::TypeMeta;
use kube::core::object::{HasSpec, HasStatus};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// The API group of `Backup` and `EtcdBackup`. Their fields are the same in both groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum ApiGroup {
    /// `lifeboat.etcd.io`. Other software assumes OpenShift if any `openshift.io` group exists.
    #[default]
    Lifeboat,
    /// `config.openshift.io` and `operator.openshift.io`: the legacy groups, which OpenShift owns.
    OpenShift,
}

impl ApiGroup {
    /// Our own group, which always contains `NodeBackup`.
    pub const OWN: &str = "lifeboat.etcd.io";

    #[must_use]
    pub fn other(self) -> Self {
        match self {
            ApiGroup::Lifeboat => ApiGroup::OpenShift,
            ApiGroup::OpenShift => ApiGroup::Lifeboat,
        }
    }

    /// Returns the CRD's name. Use it with `kubectl` too, as other software also defines `backups`.
    #[must_use]
    pub fn crd_name<K: Resource<DynamicType = ApiGroup>>(self) -> String {
        format!("{}.{}", K::plural(&self), K::group(&self))
    }
}

/// A custom resource whose API group is chosen at run time. `K` is its type in OpenShift's group.
///
/// Use `Api::all_with` with the cluster's group; `Api::all` always uses our own.
#[derive(Serialize, Deserialize, Debug, Clone, PartialEq)]
#[serde(bound = "K::Spec: Serialize + DeserializeOwned, K::Status: Serialize + DeserializeOwned")]
pub struct DynamicGroupResource<K: HasSpec + HasStatus> {
    #[serde(flatten)]
    types: Option<TypeMeta>,
    pub metadata: ObjectMeta,
    pub spec: K::Spec,
    #[serde(default = "Option::default", skip_serializing_if = "Option::is_none")]
    pub status: Option<K::Status>,
}

impl<K> DynamicGroupResource<K>
where
    K: Resource<DynamicType = ()> + HasSpec + HasStatus,
{
    pub fn new(group: ApiGroup, name: &str, spec: K::Spec) -> Self {
        DynamicGroupResource {
            types: Some(TypeMeta {
                api_version: Self::api_version(&group).into(),
                kind: Self::kind(&group).into(),
            }),
            metadata: ObjectMeta {
                name: Some(name.into()),
                ..ObjectMeta::default()
            },
            spec,
            status: None,
        }
    }
}

impl<K> Resource for DynamicGroupResource<K>
where
    K: Resource<DynamicType = ()> + HasSpec + HasStatus,
{
    type DynamicType = ApiGroup;
    type Scope = K::Scope;

    fn kind(_: &ApiGroup) -> Cow<'_, str> {
        K::kind(&())
    }

    fn group(group: &ApiGroup) -> Cow<'_, str> {
        match group {
            ApiGroup::Lifeboat => ApiGroup::OWN.into(),
            ApiGroup::OpenShift => K::group(&()),
        }
    }

    fn version(_: &ApiGroup) -> Cow<'_, str> {
        K::version(&())
    }

    fn plural(_: &ApiGroup) -> Cow<'_, str> {
        K::plural(&())
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
