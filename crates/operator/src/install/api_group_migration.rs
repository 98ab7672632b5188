//! Migrates all `Backup`s and `EtcdBackup`s to the other API group without interrupting backups.
//!
//! Each object is first copied, and the operator ignores the copies. Changing one CRD label then
//! activates them. Once the operator has switched, the originals are deleted. Every step is
//! idempotent, so an interrupted migration can be resumed in either direction.
//!
//! - A legacy CRD is deleted only if it is exclusively ours, and only after its objects were
//!   compared with their copies while it was read-only. Other CRDs and their objects are left
//!   alone.
//! - The originals remain until the Lease shows that the operator uses the new group. This also
//!   detects an operator that supports only one group.
//! - A copy keeps the original's field managers, because the operator can only remove conditions
//!   that it owns. A copy with fields owned by this command is incomplete.
//! - Jobs are owned by both requests, so that the operator finds them throughout the migration.

pub use super::crd_migration::GroupMigrationError;
use super::crd_migration::{CrdClient, READ_ONLY_MESSAGE, wait_until, write};
use crate::context::post_as;
use cluster_api::api_group::ApiGroup;
use cluster_api::backup_settings::{FOLLOW_OPENSHIFT, follows, is_setting};
use cluster_api::resources::{BACKUP_ANNOTATION, Backup, EtcdBackup};
use cluster_client::api_group::read_group;
use cluster_client::cluster_info::{is_openshift_gate_on, read_cluster_info};
use cluster_client::error::ignore_not_found;
use cluster_client::leader_election;
use cluster_client::legacy_crd_ownership::{CrdOwnership, crd_names};
use cluster_client::object_names::{MOVE_MANAGER, REQUEST_ACCOUNT};
use http::HeaderValue;
use k8s_openapi::api::apps::v1::{DaemonSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::{
    Api, ApiResource, DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PostParams,
    Preconditions,
};
use kube::core::Request;
use kube::{Client, Resource, ResourceExt};
use platform::Platform;
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashMap};
use std::iter::zip;
use std::time::Duration;
use text::escape::counted;
use text::shell::ShellCommand;

/// Time allowed for every API server to apply a CRD change. A single API server took one second,
/// and several learn of a change at different times.
const CRD_PROPAGATION_DELAY: Duration = Duration::from_secs(10);

/// A prepared migration to another API group.
pub struct ApiGroupMigration {
    client: Client,
    crds: CrdClient,
    /// The operator's namespace.
    namespace: String,
    to: ApiGroup,
    /// The source and destination of each resource to copy.
    resources: Vec<(ApiResource, ApiResource)>,
    /// The settings of each original at the time it was copied, by UID.
    copied: HashMap<String, ObjectSettings>,
    /// The objects to migrate, as `Kind/name`.
    pub objects: Vec<String>,
    /// The CRDs that the migration deletes.
    pub deleted_crds: Vec<String>,
    /// Messages that explain what is left unchanged.
    pub notes: Vec<String>,
    /// Whether nothing is left to do.
    pub is_done: bool,
}

impl ApiGroupMigration {
    /// Inspects the cluster and plans the migration without changing anything.
    pub async fn prepare(
        client: Client,
        to: ApiGroup,
    ) -> Result<ApiGroupMigration, GroupMigrationError> {
        let cluster = read_cluster_info(&client).await?;
        let is_openshift = cluster.platform == Platform::OpenShift;
        let mut plan = ApiGroupMigration {
            crds: CrdClient::new(&client),
            client,
            namespace: cluster.namespace,
            to,
            resources: Vec::new(),
            copied: HashMap::new(),
            objects: Vec::new(),
            deleted_crds: Vec::new(),
            notes: Vec::new(),
            is_done: false,
        };
        let own = ApiGroup::Lifeboat.crd_name::<Backup>();
        // On OpenShift, adding --crds would install a second operator, so the migration creates
        // them.
        if !is_openshift && plan.crds.ownership(&own).await?.is_none() {
            return Err(GroupMigrationError(format!(
                "the CRD {own} is not installed. Run `etcd-lifeboat manifests --image IMAGE \
                 --crds | kubectl apply -f -`, or set crds=true in the Helm chart, then try \
                 again"
            )));
        }
        match to {
            ApiGroup::Lifeboat => plan.plan_forward(cluster.group, is_openshift).await?,
            ApiGroup::OpenShift => plan.plan_revert(is_openshift).await?,
        }
        // An operator that records no group in its Lease is too old to support both.
        let active = leader_election::read_active_group(&plan.client, &plan.namespace).await?;
        if active.is_none() {
            return Err(GroupMigrationError(
                "the operator is not running or is too old to support the migration. Run \
                 `kubectl lifeboat status` to check, and try again once an up-to-date operator \
                 is running"
                    .into(),
            ));
        }
        for (resource, _) in &plan.resources {
            let objects = plan.list(resource, false).await?;
            let names = objects.iter().map(ResourceExt::name_any);
            plan.objects
                .extend(names.map(|name| format!("{}/{name}", resource.kind)));
        }
        let has_work = !plan.objects.is_empty() || !plan.deleted_crds.is_empty();
        plan.is_done = cluster.group == to && !has_work;
        Ok(plan)
    }

    async fn plan_forward(
        &mut self,
        in_use: ApiGroup,
        is_openshift: bool,
    ) -> Result<(), GroupMigrationError> {
        let pairs = zip(resources(ApiGroup::OpenShift), resources(self.to));
        for (name, pair) in crd_names(ApiGroup::OpenShift).into_iter().zip(pairs) {
            let Some(ownership) = self.crds.ownership(&name).await? else {
                continue;
            };
            // Once our own group is in use, objects of a CRD that we do not own are not ours.
            if ownership == CrdOwnership::Ours || in_use != self.to {
                self.resources.push(pair);
            }
            let is_leftover = ownership.is_leftover();
            match ownership {
                CrdOwnership::Ours => self.deleted_crds.push(name),
                CrdOwnership::Shared(manager) if is_leftover => self.notes.push(format!(
                    "the CRD {name} is managed by {manager:?}, so it and its objects will not be \
                     deleted. To delete them yourself, run `{}` after the migration",
                    ShellCommand::new("kubectl delete crd").arg(&name)
                )),
                CrdOwnership::Shared(manager) => self.notes.push(format!(
                    "the CRD {name} is managed by {manager:?}, so it and its objects will not be \
                     deleted"
                )),
                CrdOwnership::Foreign if is_openshift => self.notes.push(format!(
                    "the CRD {name} was not created by etcd-lifeboat, so it and its objects \
                     will not be deleted"
                )),
                CrdOwnership::Foreign => {
                    return Err(GroupMigrationError(format!(
                        "cannot migrate objects: the CRD {name} was not created by the \
                         etcd-lifeboat operator. Recreate any objects you need with \
                         apiVersion {}",
                        Backup::api_version(&ApiGroup::Lifeboat)
                    )));
                }
            }
        }
        Ok(())
    }

    async fn plan_revert(&mut self, is_openshift: bool) -> Result<(), GroupMigrationError> {
        let refused = |reason: String| {
            let hint = if is_openshift {
                format!(
                    ". To sync settings from OpenShift's Backup/default instead, add the \
                     annotation {FOLLOW_OPENSHIFT}=true to backups.lifeboat.etcd.io/default"
                )
            } else {
                String::new()
            };
            Err(GroupMigrationError(format!(
                "cannot revert the migration: {reason}{hint}"
            )))
        };
        if is_openshift && is_openshift_gate_on(&self.client).await? {
            return refused(
                "the AutomatedEtcdBackup feature gate is enabled, so OpenShift's own operator \
             manages the legacy API groups"
                    .into(),
            );
        }
        for name in crd_names(self.to) {
            let ownership = self.crds.ownership(&name).await?;
            if ownership.is_some_and(|ownership| ownership != CrdOwnership::Ours) {
                return refused(format!("the CRD {name} is managed by another component"));
            }
        }
        if is_openshift {
            self.notes.push(
                "warning: CRDs in OpenShift's API groups can block an OpenShift upgrade; run \
             `kubectl lifeboat move-resources` without --back before upgrading"
                    .into(),
            );
        }
        self.resources = zip(resources(ApiGroup::Lifeboat), resources(self.to)).collect();
        Ok(())
    }

    /// Runs the migration. After an error, nothing is lost and another call resumes it.
    pub async fn run(&mut self, report: &dyn Fn(&str)) -> Result<(), GroupMigrationError> {
        self.crds.create(self.to).await?;
        // After an interruption, a read-only CRD would also refuse the removal of a finalizer.
        for name in &self.deleted_crds {
            self.crds.make_writable(name).await?;
        }
        for resource in resources(self.to) {
            self.wait_for_writes(&resource, true).await?;
        }
        let copies = self.copy_all(false).await?;
        self.transfer_ownership(&copies, false).await?;
        report(&format!("copied {}", counted(copies.len(), "object")));
        self.crds.switch(self.to).await?;
        report("switched to the target API group; waiting for the operator to pick up the change");
        self.wait_for_operator().await?;
        self.make_originals_read_only().await?;
        // Pick up objects that were created or changed since the first pass.
        let copies = self.copy_all(true).await?;
        self.transfer_ownership(&copies, true).await?;
        self.delete_originals(&copies, report).await
    }

    async fn make_originals_read_only(&self) -> Result<(), GroupMigrationError> {
        let legacy = ApiGroup::OpenShift;
        let pairs = zip(crd_names(legacy), resources(legacy));
        for (name, resource) in pairs.filter(|(name, _)| self.deleted_crds.contains(name)) {
            self.crds.make_read_only(&name).await?;
            self.wait_for_writes(&resource, false).await?;
        }
        if !self.deleted_crds.is_empty() {
            tokio::time::sleep(CRD_PROPAGATION_DELAY).await;
        }
        Ok(())
    }

    /// Waits until the API server serves a resource and accepts or rejects writes, per `accepted`.
    async fn wait_for_writes(
        &self,
        resource: &ApiResource,
        accepted: bool,
    ) -> Result<(), GroupMigrationError> {
        let api: Api<DynamicObject> = Api::all_with(self.client.clone(), resource);
        let spec = if resource.kind == Backup::kind(&self.to) {
            json!({"etcd": {}})
        } else {
            json!({})
        };
        let probe = DynamicObject::new(MOVE_MANAGER, resource).data(json!({"spec": spec}));
        let dry_run = PostParams {
            dry_run: true,
            ..PostParams::default()
        };
        let problem = format!(
            "timed out waiting for the API server to apply the CRD {}.{}; try again",
            resource.plural, resource.group
        );
        wait_until(&problem, || async {
            match api.create(&dry_run, &probe).await {
                Err(kube::Error::Api(status)) if status.code == 404 => Ok(false),
                Err(kube::Error::Api(status)) if status.message.contains(READ_ONLY_MESSAGE) => {
                    Ok(!accepted)
                }
                // Admission policies, which may reject the probe, run after the CRD's own rules.
                Ok(_) | Err(kube::Error::Api(_)) => Ok(accepted),
                Err(error) => Err(error.into()),
            }
        })
        .await
    }

    /// Lists a resource. If an interrupted migration left it unserved, it counts as empty, except
    /// in the final list, which decides whether the CRD can be deleted.
    async fn list(
        &self,
        resource: &ApiResource,
        is_final: bool,
    ) -> Result<Vec<DynamicObject>, kube::Error> {
        let api: Api<DynamicObject> = Api::all_with(self.client.clone(), resource);
        match api.list(&ListParams::default()).await {
            Err(kube::Error::Api(status)) if status.code == 404 && !is_final => Ok(Vec::new()),
            listed => Ok(listed?.items),
        }
    }

    /// Creates or updates the copy of every object.
    async fn copy_all(&mut self, is_final: bool) -> Result<Vec<CopiedObject>, GroupMigrationError> {
        let mut copies = Vec::new();
        for (from, to) in &self.resources {
            for original in self.list(from, is_final).await? {
                let (name, uid) = (original.name_any(), original.uid().unwrap_or_default());
                if let Some(finalizer) = original.finalizers().first()
                    && self.to == ApiGroup::Lifeboat
                {
                    return Err(GroupMigrationError(format!(
                        "{} {name} has the finalizer {finalizer:?}, which would block \
                         deletion of its CRD; remove the finalizer and try again",
                        from.kind
                    )));
                }
                let copy = self.copy(to, &original).await?;
                self.copied.insert(uid.clone(), object_settings(&original));
                copies.push(CopiedObject {
                    from: from.clone(),
                    name,
                    uid,
                    version: original.resource_version(),
                    copy: OwnerReference {
                        api_version: to.api_version.clone(),
                        kind: to.kind.clone(),
                        name: copy.name_any(),
                        uid: copy.uid().unwrap_or_default(),
                        ..OwnerReference::default()
                    },
                });
            }
        }
        Ok(copies)
    }

    /// Updates an existing copy. Fails if both it and the original have changed.
    async fn update_copy(
        &self,
        resource: &ApiResource,
        original: &DynamicObject,
        mut copy: DynamicObject,
    ) -> Result<DynamicObject, GroupMigrationError> {
        let name = original.name_any();
        let api: Api<DynamicObject> = Api::all_with(self.client.clone(), resource);
        let original_settings = object_settings(original);
        let uid = original.uid().unwrap_or_default();
        let copied = self.copied.get(&uid);
        loop {
            let copy_settings = object_settings(&copy);
            let is_follower = follows(copy.annotations(), &uid);
            if !is_follower
                && (original_settings == copy_settings || copied == Some(&original_settings))
            {
                return Ok(copy);
            }
            if !is_follower && copied != Some(&copy_settings) {
                return Err(GroupMigrationError(format!(
                    "{} {name} exists in both API groups with different settings; delete \
                     the one you do not need and try again",
                    resource.kind
                )));
            }
            let (spec, annotations) = original_settings.clone();
            // A follower keeps the annotations that only it has.
            let is_kept = |key: &str| key != FOLLOW_OPENSHIFT && (is_follower || !is_setting(key));
            copy.annotations_mut().retain(|key, _| is_kept(key));
            copy.annotations_mut().extend(annotations);
            if let (Some(target), Some(spec)) = (copy.data.get_mut("spec"), spec) {
                *target = spec;
            }
            match write(api.replace(&name, &PostParams::default(), &copy)).await {
                Err(kube::Error::Api(status)) if status.code == 409 => {
                    copy = api.get(&name).await?
                }
                replaced => return Ok(replaced?),
            }
        }
    }

    async fn copy(
        &self,
        resource: &ApiResource,
        original: &DynamicObject,
    ) -> Result<DynamicObject, GroupMigrationError> {
        let api: Api<DynamicObject> = Api::all_with(self.client.clone(), resource);
        let name = original.name_any();
        if let Some(existing) = api.get_opt(&name).await? {
            let mut managers = existing.managed_fields().iter();
            if managers.all(|entry| entry.manager.as_deref() != Some(MOVE_MANAGER)) {
                return self.update_copy(resource, original, existing).await;
            }
            write(api.delete(&name, &DeleteParams::default())).await?;
        }
        let mut copy = DynamicObject::new(&name, resource).data(original.data.clone());
        copy.metadata.labels = original.metadata.labels.clone();
        copy.metadata.annotations = original.metadata.annotations.clone();
        copy.metadata.owner_references = original.metadata.owner_references.clone();
        copy.annotations_mut().remove(FOLLOW_OPENSHIFT);
        let params = post_as(MOVE_MANAGER);
        let created = match write(self.create(resource, &params, &copy)).await {
            // The operator also recreates missing Backups when it changes groups.
            Err(kube::Error::Api(status)) if status.code == 409 => {
                let existing = api.get(&name).await?;
                return self.update_copy(resource, original, existing).await;
            }
            created => created?,
        };
        if original.data.get("status").is_some() {
            copy.metadata.resource_version = created.resource_version();
            match write(api.replace_status(&name, &params, &copy)).await {
                // The operator already uses the copy, and has written a newer status.
                Err(kube::Error::Api(status)) if status.code == 409 => {}
                replaced => drop(replaced?),
            }
        }
        // Preserve the field managers, or the operator could not remove its own conditions.
        let mut fields = json!(original.managed_fields());
        for entry in fields.as_array_mut().into_iter().flatten() {
            entry["apiVersion"] = json!(resource.api_version);
        }
        if original.managed_fields().is_empty() {
            fields = json!([{}]);
        }
        let patch = Patch::Merge(json!({"metadata": {"managedFields": fields}}));
        Ok(write(api.patch(&name, &PatchParams::default(), &patch)).await?)
    }

    async fn create(
        &self,
        resource: &ApiResource,
        params: &PostParams,
        copy: &DynamicObject,
    ) -> Result<DynamicObject, kube::Error> {
        let json = serde_json::to_vec(copy).map_err(kube::Error::SerdeError)?;
        let path = DynamicObject::url_path(resource, None);
        let request = Request::new(path).create(params, json);
        let mut request = request.map_err(kube::Error::BuildRequest)?;
        // An admission policy lets only this service account set the annotation.
        if copy.annotations().contains_key(BACKUP_ANNOTATION) {
            let account = format!("system:serviceaccount:{}:{REQUEST_ACCOUNT}", self.namespace);
            let account = HeaderValue::try_from(account);
            let account = account.map_err(|error| kube::Error::HttpError(error.into()))?;
            request.headers_mut().insert("Impersonate-User", account);
        }
        self.client.request(request).await
    }

    /// Makes the copies own the originals' workloads, so that those are not garbage collected. The
    /// originals remain co-owners unless `complete` is set.
    async fn transfer_ownership(
        &self,
        copies: &[CopiedObject],
        complete: bool,
    ) -> Result<(), GroupMigrationError> {
        let copies: HashMap<_, _> = copies
            .iter()
            .map(|copied| (&copied.uid, &copied.copy))
            .collect();
        let owned = [
            ApiResource::erase::<DaemonSet>(&()),
            ApiResource::erase::<StatefulSet>(&()),
            ApiResource::erase::<CronJob>(&()),
            ApiResource::erase::<Job>(&()),
        ];
        for resource in owned {
            let api: Api<DynamicObject> =
                Api::namespaced_with(self.client.clone(), &self.namespace, &resource);
            for object in api.list(&ListParams::default()).await? {
                let mut current = Some(object);
                while let Some(object) = current.take() {
                    let before = object.owner_references();
                    let after = migrated_owners(before, &copies, complete);
                    if before == after {
                        break;
                    }
                    let patch = json!({"metadata": {
                        "ownerReferences": after,
                        "resourceVersion": object.resource_version(),
                    }});
                    let params = PatchParams::default();
                    let (name, patch) = (object.name_any(), Patch::Merge(patch));
                    match write(api.patch(&name, &params, &patch)).await {
                        // A controller updated the object concurrently, such as the status of a
                        // running Job.
                        Err(kube::Error::Api(status)) if status.code == 409 => {
                            current = api.get_opt(&name).await?;
                        }
                        patched => ignore_not_found(patched)?,
                    }
                }
            }
        }
        Ok(())
    }

    async fn wait_for_operator(&self) -> Result<(), GroupMigrationError> {
        let problem = "the operator has not switched to the target API group. The original objects have \
         not been deleted. Run `kubectl lifeboat status` for details, then try again";
        wait_until(problem, || async {
            if read_group(&self.client).await? != self.to {
                return Err(GroupMigrationError(problem.into()));
            }
            let active = leader_election::read_active_group(&self.client, &self.namespace).await?;
            Ok(active.as_deref() == Some(&*Backup::group(&self.to)))
        })
        .await
    }

    async fn delete_originals(
        &self,
        copies: &[CopiedObject],
        report: &dyn Fn(&str),
    ) -> Result<(), GroupMigrationError> {
        if self.to == ApiGroup::OpenShift {
            // Keep the CRDs of our own group, which belong to the manifests.
            for copied in copies {
                let api: Api<DynamicObject> = Api::all_with(self.client.clone(), &copied.from);
                let params = DeleteParams::orphan().preconditions(Preconditions {
                    uid: Some(copied.uid.clone()),
                    resource_version: copied.version.clone(),
                });
                match write(api.delete(&copied.name, &params)).await {
                    Err(kube::Error::Api(status)) if status.code == 409 => {
                        return Err(GroupMigrationError(format!(
                            "cannot delete {} {}: it was modified during the migration; try again",
                            copied.from.kind, copied.name
                        )));
                    }
                    deleted => ignore_not_found(deleted)?,
                }
            }
            report("deleted the original objects");
            return Ok(());
        }
        // Older backup servers treat a deleted `Backup` as a request to disable backups. Unserving
        // the CRD first ends their watches, so they continue with their current settings.
        for name in &self.deleted_crds {
            self.crds.stop_serving(name).await?;
        }
        if !self.deleted_crds.is_empty() {
            tokio::time::sleep(CRD_PROPAGATION_DELAY).await;
        }
        for name in &self.deleted_crds {
            self.crds.delete(name).await?;
            report(&format!("deleted the CRD {name}"));
        }
        Ok(())
    }
}

/// An object that exists in both groups.
struct CopiedObject {
    from: ApiResource,
    name: String,
    uid: String,
    version: Option<String>,
    copy: OwnerReference,
}

fn resources(group: ApiGroup) -> [ApiResource; 2] {
    [
        ApiResource::erase::<Backup>(&group),
        ApiResource::erase::<EtcdBackup>(&group),
    ]
}

/// The settings that determine which backups are taken: the spec and our annotations.
type ObjectSettings = (Option<Value>, BTreeMap<String, String>);

fn object_settings(object: &DynamicObject) -> ObjectSettings {
    let mut annotations = object.annotations().clone();
    annotations.retain(|key, _| is_setting(key));
    (object.data.get("spec").cloned(), annotations)
}

/// Adds the copies of an object's owners to its owner references, and removes the originals if
/// `complete` is set.
fn migrated_owners(
    before: &[OwnerReference],
    copies: &HashMap<&String, &OwnerReference>,
    complete: bool,
) -> Vec<OwnerReference> {
    let mut after = before.to_vec();
    after.retain(|owner| !(complete && copies.contains_key(&owner.uid)));
    for owner in before {
        let Some(copy) = copies.get(&owner.uid) else {
            continue;
        };
        let new = OwnerReference {
            // An object can have only one controller.
            controller: owner.controller.filter(|_| complete),
            block_owner_deletion: owner.block_owner_deletion,
            ..(*copy).clone()
        };
        match after.iter_mut().find(|known| known.uid == new.uid) {
            Some(known) if complete => *known = new,
            Some(_) => {}
            None => after.push(new),
        }
    }
    after
}

#[cfg(test)]
mod tests;
