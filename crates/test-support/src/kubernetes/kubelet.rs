//! Simulates a kubelet that runs containers as processes.
//!
//! It uses the node's identity, so it has no more permissions than a real kubelet. It supports only
//! what etcd-lifeboat's pods need: host-network containers without probes or limits, and hostPath,
//! PVC and projected volumes. Restarts back off from 1 s to 30 s, faster than in a real kubelet.

use super::node_context::FakeNodeContext;
use super::part::ComponentProcess;
use super::pod::DesiredPodState;
use super::{node, pod};
use futures::StreamExt;
use k8s_openapi::api::core::v1::Pod;
use kube::api::Api;
use kube::runtime::watcher;
use kube::runtime::{WatchStreamExt, watcher::Event};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// A simulated kubelet. As with a real one, stopping its tasks leaves containers running.
pub(super) struct FakeKubelet {
    tasks: Vec<JoinHandle<()>>,
    streams: ComponentProcess,
    kill: Arc<watch::Sender<bool>>,
}

impl FakeKubelet {
    pub(super) fn start(context: Arc<FakeNodeContext>, mut streams: ComponentProcess) -> Self {
        // Without this binary, logs and exec are unavailable.
        if streams.is_installed() {
            streams.restart();
        }
        let kill = Arc::new(watch::Sender::new(false));
        let heartbeat = tokio::spawn(node::keep_ready(context.clone()));
        let pods = tokio::spawn(run_pods(context, kill.clone()));
        FakeKubelet {
            tasks: vec![heartbeat, pods],
            streams,
            kill,
        }
    }

    /// Kills the kubelet and all its containers, as in a power failure.
    pub(super) fn crash(&mut self) {
        for task in self.tasks.drain(..) {
            task.abort();
        }
        self.kill.send_replace(true);
        self.streams.stop();
    }
}

async fn run_pods(context: Arc<FakeNodeContext>, kill: Arc<watch::Sender<bool>>) {
    let all: Api<Pod> = Api::all(context.client.clone());
    let of_node = watcher::Config::default().fields(&format!("spec.nodeName={}", context.node));
    let mut events = watcher(all, of_node).default_backoff().boxed();
    let mut workers: HashMap<String, watch::Sender<DesiredPodState>> = HashMap::new();
    let mut listed = Vec::new();
    while let Some(event) = events.next().await {
        match event {
            Ok(Event::Init) => listed.clear(),
            Ok(Event::InitApply(pod)) => {
                listed.push(uid(&pod));
                update_worker(&context, &kill, &mut workers, pod);
            }
            // Pods that are not listed any more were deleted while the watch was interrupted.
            Ok(Event::InitDone) => workers.retain(|uid, worker| {
                let exists = listed.contains(uid);
                if !exists {
                    worker.send_replace(DesiredPodState::Kill);
                }
                exists
            }),
            Ok(Event::Apply(pod)) => update_worker(&context, &kill, &mut workers, pod),
            Ok(Event::Delete(pod)) => {
                if let Some(worker) = workers.remove(&uid(&pod)) {
                    worker.send_replace(DesiredPodState::Kill);
                }
            }
            // The watcher retries.
            Err(_) => {}
        }
    }
}

fn uid(pod: &Pod) -> String {
    pod.metadata.uid.clone().unwrap_or_default()
}

fn update_worker(
    context: &Arc<FakeNodeContext>,
    kill: &Arc<watch::Sender<bool>>,
    workers: &mut HashMap<String, watch::Sender<DesiredPodState>>,
    pod: Pod,
) {
    let wish = match pod.metadata.deletion_timestamp {
        None => DesiredPodState::Run,
        Some(_) => DesiredPodState::End {
            grace_s: pod
                .metadata
                .deletion_grace_period_seconds
                .and_then(|seconds| seconds.try_into().ok())
                .unwrap_or_default(),
        },
    };
    match workers.get(&uid(&pod)) {
        Some(worker) => {
            worker.send_if_modified(|old| {
                let changed = *old != wish;
                *old = wish;
                changed
            });
        }
        None => {
            let (sender, wishes) = watch::channel(wish);
            workers.insert(uid(&pod), sender);
            tokio::spawn(pod::run(context.clone(), pod, wishes, kill.subscribe()));
        }
    }
}
