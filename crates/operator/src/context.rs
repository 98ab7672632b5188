//! Holds the state that all controllers share. All their API writes go through it.

use crate::cache::Cache;
use crate::metrics_state::SharedMetricsState;
use crate::options::OperatorOptions;
use cluster_api::conditions::ConditionType;
use cluster_api::resources::Backup;
use cluster_client::api_error_message;
use cluster_client::cluster_info::ClusterInfo;
use cluster_client::error::ignore_not_found;
use cluster_client::host_mounts::PodHostAccess;
use cluster_client::leader_election::LeaderLease;
use cluster_client::lenient_decode::MaybeParsed;
use cluster_client::object_names::{FIELD_MANAGER, STATE_CONFIG_MAP};
use cluster_client::status::conditions::{ConditionUpdate, find_condition};
use cluster_client::status::events::EventPublisher;
use jiff::Timestamp;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{ConfigMap, ObjectReference, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::api::{Api, ListParams, Patch, PatchParams, PostParams};
use kube::{Client, Resource, ResourceExt};
use platform::NodeFileLayout;
use serde::Serialize;
use serde_json::{Map, Value, json};
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) options: OperatorOptions,
    pub(crate) cluster: ClusterInfo,
    lease: Arc<LeaderLease>,
    pub(crate) events: EventPublisher,
    pub(crate) state: Arc<SharedMetricsState>,
    /// Whether the `Backup` CRD is upstream's, which has no conditions. Writing them would only
    /// wake every watcher.
    conditions_unsupported: AtomicBool,
    /// The last reported state by object and condition, for when the CRD cannot store it.
    last_published: Mutex<HashMap<String, (bool, String)>>,
}

/// Status fields that a field manager applies to a `Backup` along with its condition.
#[derive(Default)]
pub(crate) struct ExtraStatusFields {
    pub(crate) values: Map<String, Value>,
    /// Whether to write them even if the condition is unchanged.
    pub(crate) have_changed: bool,
}

impl Context {
    pub(crate) fn new(
        client: Client,
        options: OperatorOptions,
        cluster: ClusterInfo,
        lease: Arc<LeaderLease>,
        state: Arc<SharedMetricsState>,
    ) -> Self {
        let events = EventPublisher::new(&client, FIELD_MANAGER, &options.identity, "Reconcile");
        Context {
            client,
            options,
            cluster,
            lease,
            events,
            state,
            conditions_unsupported: AtomicBool::new(false),
            last_published: Mutex::default(),
        }
    }

    /// Returns what pods can read on nodes with this layout label, or with none.
    pub(crate) fn access(&self, cache: &Cache, label: Option<NodeFileLayout>) -> PodHostAccess {
        let layout = label.or(self.options.layout);
        let layout = layout.unwrap_or(self.cluster.layout);
        let has_etcd_user = self.cluster.has_etcd_user || cache.has_hardened_node();
        PodHostAccess::new(layout, label.is_some(), has_etcd_user)
    }

    /// Returns the API for a resource in the operator's namespace.
    pub(crate) fn namespaced<K>(&self) -> Api<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType: Default>,
    {
        Api::namespaced(self.client.clone(), &self.cluster.namespace)
    }

    /// Returns a message if the PersistentVolumeClaim that `field` names does not exist.
    pub(crate) async fn missing_pvc(
        &self,
        field: &str,
        name: &str,
    ) -> Result<Option<String>, kube::Error> {
        let claims: Api<MaybeParsed<PersistentVolumeClaim>> = self.namespaced();
        let namespace = &self.cluster.namespace;
        Ok(claims.get_opt(name).await?.is_none().then(|| {
            format!(
                "{field}: PersistentVolumeClaim {name:?} not found in namespace {namespace}. \
                 Create it, or remove pvcName to store backups on the nodes' local disks"
            )
        }))
    }

    /// Logs and counts the failure of a controller.
    pub(crate) fn report_error(&self, controller: &'static str, error: &kube::Error) {
        tracing::warn!("controller {controller}: {}", api_error_message(error));
        self.state.count_error(controller);
    }

    /// Sends a write request if this replica holds the lease. All writes use this function.
    pub(crate) async fn write<T>(
        &self,
        request: impl Future<Output = Result<T, kube::Error>>,
    ) -> Result<T, kube::Error> {
        if !self.lease.is_held() {
            return Err(kube::Error::Service(
                "this operator replica is not the leader".into(),
            ));
        }
        abort_for_test();
        request.await
    }

    /// Applies an object in the operator's namespace.
    pub(crate) async fn apply<K>(&self, object: &K) -> Result<(), kube::Error>
    where
        K: Resource<Scope = NamespaceResourceScope>
            + Clone
            + std::fmt::Debug
            + Serialize
            + serde::de::DeserializeOwned,
        K::DynamicType: Default,
    {
        let api: Api<K> = self.namespaced();
        let params = PatchParams::apply(FIELD_MANAGER).force();
        let patch = Patch::Apply(object);
        let name = object.name_any();
        match self.write(api.patch(&name, &params, &patch)).await {
            // An interrupted move between API groups can leave the original `Backup` as the
            // controller. An object can have only one, and an apply cannot remove what the move
            // wrote.
            Err(kube::Error::Api(status)) if status.code == 422 => {
                let named = ListParams::default().fields(&format!("metadata.name={name}"));
                let live = api.list_metadata(&named).await?;
                let mut owners = live.iter().flat_map(ResourceExt::owner_references);
                let desired = object.owner_references();
                if !owners.any(|owner| owner.kind == "Backup" && !desired.contains(owner)) {
                    return Err(kube::Error::Api(status));
                }
                let owners = Patch::Merge(json!({"metadata": {"ownerReferences": desired}}));
                self.write(api.patch(&name, &PatchParams::default(), &owners))
                    .await?;
                self.write(api.patch(&name, &params, &patch)).await?;
            }
            applied => drop(applied?),
        }
        Ok(())
    }

    /// Applies the keys that `manager` owns in the operator's state ConfigMap.
    pub(crate) async fn apply_state(&self, manager: &str, data: Value) -> Result<(), kube::Error> {
        let maps: Api<ConfigMap> = self.namespaced();
        let patch = Patch::Apply(json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": STATE_CONFIG_MAP},
            "data": data,
        }));
        let params = PatchParams::apply(manager).force();
        let written = self.write(maps.patch(STATE_CONFIG_MAP, &params, &patch));
        written.await.map(drop)
    }

    /// Applies a `Backup` condition as `manager`, and publishes an event if it changed.
    pub(crate) async fn write_condition(
        &self,
        backup: &Backup,
        manager: &str,
        update: &ConditionUpdate,
        extra: ExtraStatusFields,
    ) -> Result<(), kube::Error> {
        let conditions = backup.status.iter().flat_map(|status| &status.conditions);
        let before = find_condition(conditions, update.type_.name());
        let generation = backup.metadata.generation;
        let is_unchanged = update.is_unchanged(before, generation);
        if is_unchanged && !extra.have_changed {
            return Ok(());
        }
        // The `ApiNotSupported` event goes on the CRD, as it is needed even without a `Backup`.
        if !is_unchanged && update.type_ != ConditionType::ApiNotSupported {
            let object = backup.object_ref(&self.cluster.group);
            self.publish_condition_event(&object, before, update).await;
        }
        let condition = update.to_condition(before, generation, Timestamp::now());
        let mut status = extra.values;
        status.insert("conditions".into(), json!([condition]));
        if self.conditions_unsupported.load(Ordering::Relaxed) {
            return Ok(());
        }
        let group = &self.cluster.group;
        let backups: Api<Backup> = Api::all_with(self.client.clone(), group);
        let params = PatchParams::apply(manager).force();
        let patch = Patch::Apply(json!({
            "apiVersion": Backup::api_version(group),
            "kind": Backup::kind(group),
            "status": status,
        }));
        let written = self
            .write(backups.patch_status(&backup.name_any(), &params, &patch))
            .await;
        if let Ok(written) = &written {
            let status = written.status.iter();
            let mut conditions = status.flat_map(|status| &status.conditions);
            if !conditions.any(|kept| kept.type_ == condition.type_) {
                self.conditions_unsupported.store(true, Ordering::Relaxed);
            }
        }
        ignore_not_found(written)
    }

    /// Publishes an event when a condition becomes true, and when it becomes false again.
    async fn publish_condition_event(
        &self,
        object: &ObjectReference,
        before: Option<&Condition>,
        update: &ConditionUpdate,
    ) {
        let mut was_true = before.is_some_and(|before| before.status == "True");
        let ConditionUpdate {
            reason, message, ..
        } = update;
        if self.conditions_unsupported.load(Ordering::Relaxed) {
            let key = format!("{:?} {}", object.name, update.type_.name());
            let current = (update.is_true, message.clone());
            let mut published = self
                .last_published
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            let last = published.insert(key, current.clone());
            if last.as_ref() == Some(&current) {
                return;
            }
            was_true = last.is_some_and(|(was_true, _)| was_true);
        }
        if update.is_true {
            tracing::warn!(object = object.name, reason = reason.name(), "{message}");
            self.events.warning(object, *reason, message).await;
        } else if was_true {
            tracing::info!(object = object.name, reason = reason.name(), "{message}");
            self.events.normal(object, *reason, message).await;
        }
    }
}

/// Returns the parameters for a create or replace request by this field manager.
pub(crate) fn post_as(manager: &str) -> PostParams {
    PostParams {
        field_manager: Some(manager.into()),
        ..PostParams::default()
    }
}

/// Aborts a debug build before its n-th write, for crash tests.
#[cfg(debug_assertions)]
pub(crate) fn abort_for_test() {
    use std::sync::LazyLock;
    use std::sync::atomic::{AtomicU64, Ordering};
    static KILLED_AT: LazyLock<Option<u64>> = LazyLock::new(|| {
        let write = std::env::var("LIFEBOAT_TEST_KILLED_AT_WRITE").ok()?;
        write.parse().ok()
    });
    static WRITES: AtomicU64 = AtomicU64::new(0);
    if *KILLED_AT == Some(WRITES.fetch_add(1, Ordering::Relaxed) + 1) {
        std::process::abort();
    }
}

#[cfg(not(debug_assertions))]
pub(crate) fn abort_for_test() {}
