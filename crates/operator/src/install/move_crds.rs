//! Implements the CRD changes of `move-resources`.
//!
//! Deleting a CRD deletes its objects, so a legacy CRD is first made read-only. Only then is a list
//! of its objects final. Each write is conditional on the version of the CRD whose ownership was
//! checked, because OpenShift's updater can adopt it at any time.

use crate::context::abort_for_test;
use cluster_api::api_group::Group;
use cluster_api::resources::{Backup, crds};
use cluster_client::api_error_message;
use cluster_client::api_group::IN_USE;
use cluster_client::error::ignore_not_found;
use cluster_client::legacy_crds::{Ownership, crd_names};
use cluster_client::names::{MANAGED_BY, MOVE_MANAGER, US};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::{Client, ResourceExt};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// The message with which a read-only CRD rejects a write.
pub(super) const READ_ONLY: &str = "this resource is being moved by `kubectl lifeboat move-resources`: use apiVersion lifeboat.etcd.io/v1alpha1";
/// Another replica takes over after 15 s, and a kubelet may wait before it restarts a container.
const MAX_WAIT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A migration failure, with a remedy in its message.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct MoveError(pub(super) String);

impl From<kube::Error> for MoveError {
    fn from(error: kube::Error) -> Self {
        MoveError(api_error_message(&error))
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
pub(super) async fn wait_until<F>(problem: &str, is_true: impl Fn() -> F) -> Result<(), MoveError>
where
    F: Future<Output = Result<bool, MoveError>>,
{
    let deadline = Instant::now() + MAX_WAIT;
    while !is_true().await? {
        if Instant::now() > deadline {
            return Err(MoveError(problem.into()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

pub(super) struct Crds(Api<CustomResourceDefinition>);

impl Crds {
    pub(super) fn new(client: &Client) -> Self {
        Crds(Api::all(client.clone()))
    }

    /// Returns who owns a CRD, or `None` if it does not exist or is being deleted.
    pub(super) async fn ownership(&self, name: &str) -> Result<Option<Ownership>, MoveError> {
        let found = self.0.get_metadata_opt(name).await?;
        let found = found.filter(|crd| crd.metadata.deletion_timestamp.is_none());
        Ok(found.map(|crd| Ownership::of(&crd.metadata)))
    }

    /// Creates the CRDs of a group. Legacy ones are not in use until [`Crds::switch`].
    pub(super) async fn create(&self, group: Group) -> Result<(), MoveError> {
        let params = PostParams {
            field_manager: Some(MOVE_MANAGER.into()),
            ..PostParams::default()
        };
        for mut crd in crds(group) {
            let name = crd.name_any();
            if !crd_names(group).contains(&name) {
                continue;
            }
            if group == Group::OpenShift {
                crd.labels_mut()
                    .insert(MANAGED_BY.into(), MOVE_MANAGER.into());
            }
            wait_until(&still_terminating(&name), || async {
                let found = self.0.get_metadata_opt(&name).await?;
                Ok(found.is_none_or(|crd| crd.metadata.deletion_timestamp.is_none()))
            })
            .await?;
            match write(self.0.create(&params, &crd)).await {
                // An interrupted migration may have left the CRD read-only or unserved.
                Err(kube::Error::Api(status)) if status.code == 409 => {
                    if group == Group::OpenShift {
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
    pub(super) async fn switch(&self, to: Group) -> Result<(), MoveError> {
        let value = match to {
            Group::Lifeboat => MOVE_MANAGER,
            Group::OpenShift => {
                let patch = json!({"metadata": {"annotations": {IN_USE: null}}});
                let own = Group::Lifeboat.crd_name::<Backup>();
                self.patch(&own, patch).await?;
                US
            }
        };
        for name in crd_names(Group::OpenShift).iter().rev() {
            if !matches!(self.ownership(name).await?, None | Some(Ownership::Foreign)) {
                let patch = json!({"metadata": {"labels": {MANAGED_BY: value}}});
                ignore_not_found(self.patch(name, patch).await)?;
            }
        }
        Ok(())
    }

    /// Makes the API server reject creates and updates for a CRD. Deletes are still allowed.
    pub(super) async fn make_read_only(&self, name: &str) -> Result<(), MoveError> {
        let rules = json!([{"rule": "false", "message": READ_ONLY}]);
        self.change_each_version(name, |version| {
            version.insert("served".into(), true.into());
            let schema = version.get_mut("schema");
            let schema = schema.and_then(|schema| schema.get_mut("openAPIV3Schema"));
            if let Some(Value::Object(schema)) = schema {
                schema.insert("x-kubernetes-validations".into(), rules.clone());
            }
        })
        .await
    }

    pub(super) async fn make_writable(&self, name: &str) -> Result<(), MoveError> {
        self.change_each_version(name, |version| {
            let schema = version.get_mut("schema");
            let schema = schema.and_then(|schema| schema.get_mut("openAPIV3Schema"));
            if let Some(Value::Object(schema)) = schema {
                schema.remove("x-kubernetes-validations");
            }
            version.insert("served".into(), true.into());
        })
        .await
    }

    pub(super) async fn stop_serving(&self, name: &str) -> Result<(), MoveError> {
        self.change_each_version(name, |version| {
            version.insert("served".into(), false.into());
        })
        .await
    }

    /// Deletes a CRD that is ours and not served, and waits until it is gone.
    pub(super) async fn delete(&self, name: &str) -> Result<(), MoveError> {
        wait_until(&still_terminating(name), || async {
            let Some(crd) = self.0.get_opt(name).await? else {
                return Ok(true);
            };
            if crd.metadata.deletion_timestamp.is_some() {
                return Ok(false);
            }
            let is_served = crd.spec.versions.iter().any(|version| version.served);
            if is_served || Ownership::of(&crd.metadata) != Ownership::Ours {
                return Err(changed_meanwhile(name));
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
        change: impl Fn(&mut serde_json::Map<String, Value>),
    ) -> Result<(), MoveError> {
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
    ) -> Result<(), MoveError> {
        wait_until(&changed_meanwhile(name).0, || async {
            let Some(crd) = self.0.get_opt(name).await? else {
                return Ok(true);
            };
            if Ownership::of(&crd.metadata) != Ownership::Ours {
                return Err(changed_meanwhile(name));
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

fn still_terminating(name: &str) -> String {
    format!("the CRD {name} is still being deleted; check its status conditions for the cause")
}

fn changed_meanwhile(name: &str) -> MoveError {
    MoveError(format!(
        "cannot continue the migration: another client modified the CRD {name}; try again"
    ))
}
