//! The API group of `Backup` and `EtcdBackup`, which differs from cluster to cluster.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use kube::core::TypeMeta;
use kube::core::object::{HasSpec, HasStatus};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// Where a cluster has its `Backup`s and `EtcdBackup`s. Their fields are the same in both. `NodeBackup` is always in our own group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Group {
    /// `lifeboat.etcd.io`. Other software takes any group of `openshift.io` as proof that it runs on OpenShift.
    #[default]
    Lifeboat,
    /// `config.openshift.io` and `operator.openshift.io`: the legacy groups, which OpenShift owns.
    OpenShift,
}

impl Group {
    /// Our own group. `NodeBackup` is in it, too.
    pub const OWN: &str = "lifeboat.etcd.io";

    #[must_use]
    pub fn other(self) -> Self {
        match self {
            Group::Lifeboat => Group::OpenShift,
            Group::OpenShift => Group::Lifeboat,
        }
    }

    /// The name of the CRD, which is also what `kubectl` understands in every cluster: other software has resources named `backups`, too.
    #[must_use]
    pub fn crd_name<K: Resource<DynamicType = Group>>(self) -> String {
        format!("{}.{}", K::plural(&self), K::group(&self))
    }
}

/// A custom resource in the group that the cluster has it in. `K` is the type of its CRD in OpenShift's group.
///
/// Use `Api::all_with` with the group of the cluster. `Api::all` would always ask for our own.
#[derive(Serialize, Deserialize, Debug, Clone, PartialEq)]
#[serde(bound = "K::Spec: Serialize + DeserializeOwned, K::Status: Serialize + DeserializeOwned")]
pub struct InGroup<K: HasSpec + HasStatus> {
    #[serde(flatten)]
    types: Option<TypeMeta>,
    /// Its name, and what else all objects have.
    pub metadata: ObjectMeta,
    /// What a user wants.
    pub spec: K::Spec,
    /// What the operator says about it.
    #[serde(default = "Option::default", skip_serializing_if = "Option::is_none")]
    pub status: Option<K::Status>,
}

impl<K> InGroup<K>
where
    K: Resource<DynamicType = ()> + HasSpec + HasStatus,
{
    /// An object to create in this group.
    pub fn new(group: Group, name: &str, spec: K::Spec) -> Self {
        InGroup {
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

impl<K> Resource for InGroup<K>
where
    K: Resource<DynamicType = ()> + HasSpec + HasStatus,
{
    type DynamicType = Group;
    type Scope = K::Scope;

    fn kind(_: &Group) -> Cow<'_, str> {
        K::kind(&())
    }

    fn group(group: &Group) -> Cow<'_, str> {
        match group {
            Group::Lifeboat => Group::OWN.into(),
            Group::OpenShift => K::group(&()),
        }
    }

    fn version(_: &Group) -> Cow<'_, str> {
        K::version(&())
    }

    fn plural(_: &Group) -> Cow<'_, str> {
        K::plural(&())
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
