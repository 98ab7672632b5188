//! Caches the cluster's objects, with one watch per resource. Controllers query the API server
//! directly only for unwatched objects, and before they delete something.

use crate::metrics_state::SharedMetricsState;
use cluster_api::api_group::ApiGroup;
use cluster_api::resources::{Backup, EtcdBackup, NodeBackup};
use cluster_client::lenient_decode::MaybeParsed;
use cluster_client::object_names::{CRON_APP, JOB_APP, SERVER_APP, VOLUME_APP, is_control_plane};
use cluster_client::watch::{WatchErrorLog, watch_objects};
use futures::{Stream, StreamExt};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::{DaemonSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod};
use kube::api::Api;
use kube::core::PartialObjectMeta;
use kube::runtime::reflector::{self, ObjectRef, Store};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Client, Resource, ResourceExt};
use platform::rancher;
use serde::de::DeserializeOwned;
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// How long to wait for a write to reach the cache.
const CACHE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The annotation in which RKE2 records a node's flags.
const RKE2_FLAGS: &str = "rke2.io/node-args";

pub(crate) struct Cache {
    pub(crate) backups: Store<Backup>,
    pub(crate) requests: Store<EtcdBackup>,
    /// Jobs that request backups, and Jobs that take them.
    pub(crate) jobs: Store<Job>,
    /// Pods of backup servers, backup Jobs and the nodes' volumes.
    pub(crate) pods: Store<Pod>,
    pub(crate) nodes: Store<PartialObjectMeta<Node>>,
    pub(crate) node_backups: Store<NodeBackup>,
    /// The DaemonSets of backup servers.
    pub(crate) daemon_sets: Store<DaemonSet>,
    /// The StatefulSets of the nodes' volumes.
    pub(crate) volume_sets: Store<StatefulSet>,
    pub(crate) cron_jobs: Store<CronJob>,
    pub(crate) pvcs: Store<PersistentVolumeClaim>,
    changes: watch::Sender<u64>,
    configuration_is_ready: watch::Sender<bool>,
    is_ready: watch::Sender<bool>,
}

impl Cache {
    pub(crate) fn start(
        client: &Client,
        namespace: &str,
        group: ApiGroup,
        state: &Arc<SharedMetricsState>,
        tasks: &mut JoinSet<()>,
    ) -> Arc<Cache> {
        let changes = watch::Sender::new(0);
        let all = watcher::Config::default;
        let mut starter = WatchStarter {
            changes: &changes,
            state,
            tasks,
        };
        let cache = Arc::new(Cache {
            nodes: starter.watch_nodes(watch_objects(Api::all(client.clone()), all())),
            // Keep `managedFields`: they give the time of the node's last write by the API server's
            // clock.
            node_backups: starter.start_watch(
                watch_objects(Api::all(client.clone()), all()),
                always_changed,
            ),
            daemon_sets: starter.watch_apps(client, namespace, &[SERVER_APP]),
            pods: starter.watch_apps(client, namespace, &[SERVER_APP, JOB_APP, VOLUME_APP]),
            backups: starter.watch(Api::all_with(client.clone(), &group), all()),
            requests: starter.watch(Api::all_with(client.clone(), &group), all()),
            jobs: starter.watch_apps(client, namespace, &[CRON_APP, JOB_APP]),
            cron_jobs: starter.watch_apps(client, namespace, &[CRON_APP]),
            pvcs: starter.watch(Api::namespaced(client.clone(), namespace), all()),
            volume_sets: starter.watch_apps(client, namespace, &[VOLUME_APP]),
            changes,
            configuration_is_ready: watch::Sender::new(false),
            is_ready: watch::Sender::new(false),
        });
        let waiting = cache.clone();
        tasks.spawn(async move { waiting.wait_for_all_stores().await });
        cache
    }

    /// Waits until every watch has listed its objects once.
    pub(crate) async fn ready(&self) {
        wait_for(&self.is_ready).await;
    }

    /// Waits only for the watches that decide which objects are applied, so that backups start even
    /// if another watch fails.
    pub(crate) async fn configuration_ready(&self) {
        wait_for(&self.configuration_is_ready).await;
    }

    /// Sets the readiness flags, because kube-rs wakes only one of the tasks waiting for a store.
    async fn wait_for_all_stores(&self) {
        // An error means that a watch has ended, which happens only at shutdown.
        let _ = self.nodes.wait_until_ready().await;
        let _ = self.daemon_sets.wait_until_ready().await;
        let _ = self.backups.wait_until_ready().await;
        let _ = self.cron_jobs.wait_until_ready().await;
        let _ = self.pvcs.wait_until_ready().await;
        self.configuration_is_ready.send_replace(true);
        let _ = self.requests.wait_until_ready().await;
        let _ = self.jobs.wait_until_ready().await;
        let _ = self.volume_sets.wait_until_ready().await;
        let _ = self.pods.wait_until_ready().await;
        let _ = self.node_backups.wait_until_ready().await;
        self.is_ready.send_replace(true);
    }

    pub(crate) fn backup(&self, name: &str) -> Option<Arc<Backup>> {
        self.backups.get(&ObjectRef::new(name))
    }

    pub(crate) fn control_plane(&self) -> Vec<Arc<PartialObjectMeta<Node>>> {
        let mut nodes = self.nodes.state();
        nodes.retain(|node| is_control_plane(node.labels()));
        nodes
    }

    /// Returns whether an RKE2 node runs etcd as a dedicated user. A node restart can change this.
    pub(crate) fn has_hardened_node(&self) -> bool {
        let nodes = self.nodes.state();
        let mut flags = nodes
            .iter()
            .filter_map(|node| node.annotations().get(RKE2_FLAGS));
        flags.any(|flags| rancher::has_profile(flags))
    }

    /// Subscribes to changes in any store.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Waits until a write reaches the cache, so that no decision uses the old object.
    pub(crate) async fn wait_until_cached<K>(&self, store: &Store<K>, written: &K)
    where
        K: Resource + Clone + 'static,
        K::DynamicType: Eq + Hash + Clone + Default,
    {
        let version = |object: &K| object.resource_version()?.parse::<u64>().ok();
        let reference = ObjectRef::from_obj(written);
        let arrival = async {
            while store
                .get(&reference)
                .is_none_or(|cached| version(&cached) < version(written))
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        // Continue after the timeout, because the object may have been deleted already.
        let _ = tokio::time::timeout(CACHE_TIMEOUT, arrival).await;
    }
}

async fn wait_for(flag: &watch::Sender<bool>) {
    let mut flag = flag.subscribe();
    // This cannot fail, because the cache keeps the sender.
    let _ = flag.wait_for(|is_set| *is_set).await;
}

trait Watched:
    Resource<DynamicType: Eq + Hash + Clone + Default + Debug + Send + Sync>
    + Clone
    + Debug
    + DeserializeOwned
    + Send
    + Sync
    + 'static
{
}

impl<K> Watched for K where
    K: Resource<DynamicType: Eq + Hash + Clone + Default + Debug + Send + Sync>
        + Clone
        + Debug
        + DeserializeOwned
        + Send
        + Sync
        + 'static
{
}

type WatchResult<K> = Result<watcher::Event<MaybeParsed<K>>, watcher::Error>;

/// Drops and reports objects that failed to deserialize.
fn filter_readable<K: Watched>(
    event: watcher::Event<MaybeParsed<K>>,
    state: &SharedMetricsState,
) -> Option<watcher::Event<K>> {
    let kind = K::kind(&K::DynamicType::default()).into_owned();
    let read_object = |object: MaybeParsed<K>| {
        state.set_readable(&kind, &object.name_any(), object.problem());
        object.object.ok()
    };
    Some(match event {
        watcher::Event::Init => watcher::Event::Init,
        watcher::Event::InitApply(object) => watcher::Event::InitApply(read_object(object)?),
        watcher::Event::InitDone => watcher::Event::InitDone,
        watcher::Event::Apply(object) => watcher::Event::Apply(read_object(object)?),
        watcher::Event::Delete(object) => {
            state.set_readable(&kind, &object.name_any(), None);
            watcher::Event::Delete(object.object.ok()?)
        }
    })
}

struct WatchStarter<'k> {
    changes: &'k watch::Sender<u64>,
    state: &'k Arc<SharedMetricsState>,
    tasks: &'k mut JoinSet<()>,
}

fn always_changed<K>(_: &K, _: &K) -> bool {
    true
}

impl WatchStarter<'_> {
    /// Caches a watch. `is_change` compares an object with the cached one to decide whether to wake
    /// the controllers.
    fn start_watch<K: Watched>(
        &mut self,
        stream: impl Stream<Item = WatchResult<K>> + Send + 'static,
        is_change: fn(&K, &K) -> bool,
    ) -> Store<K> {
        let (store, mut writer) = reflector::store();
        let cached = store.clone();
        let changes = self.changes.clone();
        let errors = WatchErrorLog::default();
        let state = self.state.clone();
        self.tasks.spawn(async move {
            let mut events = stream.boxed();
            while let Some(event) = events.next().await {
                let event = match event.map(|event| filter_readable(event, &state)) {
                    Ok(Some(event)) => event,
                    Ok(None) => continue,
                    Err(error) => {
                        errors.report(&error);
                        continue;
                    }
                };
                let is_listing =
                    matches!(event, watcher::Event::Init | watcher::Event::InitApply(_));
                let is_unchanged = match &event {
                    watcher::Event::Apply(current) => {
                        let before = cached.get(&ObjectRef::from_obj(current));
                        before.is_some_and(|before| !is_change(&before, current))
                    }
                    _ => false,
                };
                writer.apply_watcher_event(&event);
                if is_listing {
                    continue;
                }
                errors.reset();
                if !is_unchanged {
                    changes.send_modify(|count| *count += 1);
                }
            }
        });
        store
    }

    /// Caches only the node fields that controllers read, so that the kubelets' constant status
    /// updates do not wake them.
    fn watch_nodes(
        &mut self,
        stream: impl Stream<Item = WatchResult<PartialObjectMeta<Node>>> + Send + 'static,
    ) -> Store<PartialObjectMeta<Node>> {
        let reduced = stream.modify(|node| {
            let metadata = node.meta_mut();
            metadata.managed_fields = None;
            metadata.resource_version = None;
            if let Some(annotations) = &mut metadata.annotations {
                annotations.retain(|name, _| name == RKE2_FLAGS);
            }
        });
        self.start_watch(reduced, |before, current| {
            before.metadata != current.metadata
        })
    }

    /// Caches the objects in a namespace that have one of these `app` labels.
    fn watch_apps<K>(&mut self, client: &Client, namespace: &str, apps: &[&str]) -> Store<K>
    where
        K: Watched<Scope = NamespaceResourceScope>,
    {
        let config = watcher::Config::default().labels(&format!("app in ({})", apps.join(",")));
        self.watch(Api::namespaced(client.clone(), namespace), config)
    }

    /// Caches objects without `managedFields`, which would take half of the memory.
    fn watch<K: Watched>(&mut self, api: Api<MaybeParsed<K>>, config: watcher::Config) -> Store<K> {
        let stream = watch_objects(api, config);
        let reduced = stream.modify(|object| object.managed_fields_mut().clear());
        self.start_watch(reduced, always_changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::stream;
    use serde_json::{Value, json};

    fn node(
        version: u32,
        labels: &Value,
        annotations: &Value,
    ) -> MaybeParsed<PartialObjectMeta<Node>> {
        let metadata = json!({
            "name": "a",
            "resourceVersion": version.to_string(),
            "labels": labels,
            "annotations": annotations,
            "managedFields": [{"manager": "kubelet", "time": "2026-11-22T03:00:05Z", "operation": "Update"}],
        });
        serde_json::from_value(json!({"metadata": metadata})).unwrap()
    }

    #[tokio::test]
    async fn only_relevant_node_changes_wake_controllers() {
        let changes_after = async |events: Vec<MaybeParsed<PartialObjectMeta<Node>>>| {
            let changes = watch::Sender::new(0);
            let state = Arc::default();
            let mut tasks = JoinSet::new();
            let mut starter = WatchStarter {
                changes: &changes,
                state: &state,
                tasks: &mut tasks,
            };
            let events = events.into_iter().map(watcher::Event::Apply);
            let listed = [watcher::Event::Init, watcher::Event::InitDone];
            let events = listed.into_iter().chain(events).map(Ok);
            let store = starter.watch_nodes(stream::iter(events));
            tasks.join_next().await.unwrap().unwrap();
            assert_eq!(store.state().len(), 1);
            *changes.borrow()
        };
        let (role, none) = (
            json!({"node-role.kubernetes.io/control-plane": ""}),
            json!({}),
        );
        let reports =
            (0..100).map(|version| node(version, &role, &json!({"seen": version.to_string()})));
        // One for the list, and one for the first update.
        assert_eq!(changes_after(reports.collect()).await, 2);
        let hardened = json!({RKE2_FLAGS: "[\"server\"]"});
        let others = [
            node(1, &none, &none),
            node(2, &role, &none),
            node(3, &role, &hardened),
        ];
        assert_eq!(changes_after(others.into()).await, 4);
    }
}
