//! Implements the CRD changes of `move-resources`.
//!
//! Deleting a CRD deletes its objects, so a legacy CRD is first made read-only. Only then is a list
//! of its objects final. Each write is conditional on the version of the CRD whose ownership was
//! checked, because OpenShift's updater can adopt it at any time.

use crate::context::{abort_for_test, post_as};
use cluster_api::api_group::ApiGroup;
use cluster_api::resources::{Backup, crds};
use cluster_client::api_error_message;
use cluster_client::api_group::IN_USE_ANNOTATION;
use cluster_client::error::ignore_not_found;
use cluster_client::legacy_crd_ownership::{CrdOwnership, crd_names};
use cluster_client::object_names::{MANAGED_BY, MANAGED_BY_VALUE, MOVE_MANAGER};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, DeleteParams, Patch, PatchParams, Preconditions};
use kube::{Client, ResourceExt};
use serde_json::{Map, Value, json};
use std::time::{Duration, Instant};

/// The message with which a read-only CRD rejects a write.
pub(super) const READ_ONLY_MESSAGE: &str = "this resource is being moved by `kubectl lifeboat move-resources`: use apiVersion lifeboat.etcd.io/v1alpha1";
/// Another replica takes over after 15 s, and a kubelet may wait before it restarts a container.
const MAX_WAIT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A migration failure, with a remedy in its message.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct GroupMigrationError(pub(super) String);

impl From<kube::Error> for GroupMigrationError {
    fn from(error: kube::Error) -> Self {
        GroupMigrationError(api_error_message(&error))
    }
}

/// Sends a write request. Tests use this hook to interrupt a migration before each write.
pub(super) async fn write<T>(
    request: impl Future<Output = Result<T, kube::Error>>,
) -> Result<T, kube::Error> {
    abort_for_test();
    request.await
}

/// Polls until a condition is true, or fails with `problem` after `MAX_WAIT`.
pub(super) async fn wait_until<F>(
    problem: &str,
    is_true: impl Fn() -> F,
) -> Result<(), GroupMigrationError>
where
    F: Future<Output = Result<bool, GroupMigrationError>>,
{
    let deadline = Instant::now() + MAX_WAIT;
    while !is_true().await? {
        if Instant::now() > deadline {
            return Err(GroupMigrationError(problem.into()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

pub(super) struct CrdClient(Api<CustomResourceDefinition>);

impl CrdClient {
    pub(super) fn new(client: &Client) -> Self {
        CrdClient(Api::all(client.clone()))
    }

    /// Returns who owns a CRD, or `None` if it does not exist or is being deleted.
    pub(super) async fn ownership(
        &self,
        name: &str,
    ) -> Result<Option<CrdOwnership>, GroupMigrationError> {
        let metadata = self.0.get_metadata_opt(name).await?;
        let metadata = metadata.filter(|crd| crd.metadata.deletion_timestamp.is_none());
        Ok(metadata.map(|crd| CrdOwnership::from_metadata(&crd.metadata)))
    }

    /// Creates the CRDs of a group. Legacy ones are not in use until [`CrdClient::switch`].
    pub(super) async fn create(&self, group: ApiGroup) -> Result<(), GroupMigrationError> {
        let params = post_as(MOVE_MANAGER);
        for mut crd in crds(group) {
            let name = crd.name_any();
            if !crd_names(group).contains(&name) {
                continue;
            }
            if group == ApiGroup::OpenShift {
                crd.labels_mut()
                    .insert(MANAGED_BY.into(), MOVE_MANAGER.into());
            }
            wait_until(&still_terminating(&name), || async {
                let metadata = self.0.get_metadata_opt(&name).await?;
                Ok(metadata.is_none_or(|crd| crd.metadata.deletion_timestamp.is_none()))
            })
            .await?;
            match write(self.0.create(&params, &crd)).await {
                // An interrupted migration may have left the CRD read-only or unserved.
                Err(kube::Error::Api(status)) if status.code == 409 => {
                    if group == ApiGroup::OpenShift {
                        self.change_versions(&name, |_| json!(crd.spec.versions))
                            .await?;
                    }
                }
                created => drop(created?),
            }
        }
        Ok(())
    }

    /// Activates a group. The label on the legacy `Backup` CRD is decisive, so it is written last.
    pub(super) async fn switch(&self, to: ApiGroup) -> Result<(), GroupMigrationError> {
        let value = match to {
            ApiGroup::Lifeboat => MOVE_MANAGER,
            ApiGroup::OpenShift => {
                let patch = json!({"metadata": {"annotations": {IN_USE_ANNOTATION: null}}});
                let own = ApiGroup::Lifeboat.crd_name::<Backup>();
                self.patch(&own, patch).await?;
                MANAGED_BY_VALUE
            }
        };
        for name in crd_names(ApiGroup::OpenShift).iter().rev() {
            let ownership = self.ownership(name).await?;
            if ownership.is_some_and(|ownership| ownership != CrdOwnership::Foreign) {
                let patch = json!({"metadata": {"labels": {MANAGED_BY: value}}});
                ignore_not_found(self.patch(name, patch).await)?;
            }
        }
        Ok(())
    }

    /// Makes the API server reject creates and updates for a CRD. Deletes are still allowed.
    pub(super) async fn make_read_only(&self, name: &str) -> Result<(), GroupMigrationError> {
        let rules = json!([{"rule": "false", "message": READ_ONLY_MESSAGE}]);
        self.change_each_version(name, |version| {
            version.insert("served".into(), true.into());
            if let Some(schema) = root_schema(version) {
                schema.insert("x-kubernetes-validations".into(), rules.clone());
            }
        })
        .await
    }

    pub(super) async fn make_writable(&self, name: &str) -> Result<(), GroupMigrationError> {
        self.change_each_version(name, |version| {
            if let Some(schema) = root_schema(version) {
                schema.remove("x-kubernetes-validations");
            }
            version.insert("served".into(), true.into());
        })
        .await
    }

    pub(super) async fn stop_serving(&self, name: &str) -> Result<(), GroupMigrationError> {
        self.change_each_version(name, |version| {
            version.insert("served".into(), false.into());
        })
        .await
    }

    /// Deletes a CRD that is ours and not served, and waits until it is gone.
    pub(super) async fn delete(&self, name: &str) -> Result<(), GroupMigrationError> {
        wait_until(&still_terminating(name), || async {
            let Some(crd) = self.0.get_opt(name).await? else {
                return Ok(true);
            };
            if crd.metadata.deletion_timestamp.is_some() {
                return Ok(false);
            }
            let is_served = crd.spec.versions.iter().any(|version| version.served);
            if is_served || CrdOwnership::from_metadata(&crd.metadata) != CrdOwnership::Ours {
                return Err(concurrent_change_error(name));
            }
            let params = DeleteParams::default().preconditions(Preconditions {
                uid: crd.uid(),
                resource_version: crd.resource_version(),
            });
            match write(self.0.delete(name, &params)).await {
                Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(false),
                deleted => Ok(deleted.map(|_| false)?),
            }
        })
        .await
    }

    async fn change_each_version(
        &self,
        name: &str,
        change: impl Fn(&mut Map<String, Value>),
    ) -> Result<(), GroupMigrationError> {
        self.change_versions(name, |mut versions| {
            let all = versions.as_array_mut().into_iter().flatten();
            all.filter_map(Value::as_object_mut).for_each(&change);
            versions
        })
        .await
    }

    async fn change_versions(
        &self,
        name: &str,
        change: impl Fn(Value) -> Value,
    ) -> Result<(), GroupMigrationError> {
        wait_until(&concurrent_change_error(name).0, || async {
            let Some(crd) = self.0.get_opt(name).await? else {
                return Ok(true);
            };
            if CrdOwnership::from_metadata(&crd.metadata) != CrdOwnership::Ours {
                return Err(concurrent_change_error(name));
            }
            let patch = json!({
                "metadata": {"resourceVersion": crd.resource_version()},
                "spec": {"versions": change(json!(crd.spec.versions))},
            });
            match self.patch(name, patch).await {
                Err(kube::Error::Api(status)) if status.code == 409 => Ok(false),
                patched => Ok(patched.map(|()| true)?),
            }
        })
        .await
    }

    async fn patch(&self, name: &str, patch: Value) -> Result<(), kube::Error> {
        let params = PatchParams {
            field_manager: Some(MOVE_MANAGER.into()),
            ..PatchParams::default()
        };
        let patch = Patch::Merge(patch);
        write(self.0.patch(name, &params, &patch)).await.map(drop)
    }
}

fn root_schema(version: &mut Map<String, Value>) -> Option<&mut Map<String, Value>> {
    let schema = version.get_mut("schema")?;
    schema.get_mut("openAPIV3Schema")?.as_object_mut()
}

fn still_terminating(name: &str) -> String {
    format!("the CRD {name} is still being deleted; check its status conditions for the cause")
}

fn concurrent_change_error(name: &str) -> GroupMigrationError {
    GroupMigrationError(format!(
        "cannot continue the migration: another client modified the CRD {name}; try again"
    ))
}
