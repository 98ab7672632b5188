//! Runs one pod and reports its status until the pod terminates or is deleted.

use super::container::signal;
use super::container_status::{FakeContainerState, FakeContainerStatus, container_status, now};
use super::launcher::ContainerLauncher;
use super::node_context::FakeNodeContext;
use super::volumes;
use k8s_openapi::api::core::v1::{Container, Event, Pod, PodSpec};
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DesiredPodState {
    Run,
    /// The pod was deleted and must end within this time.
    End {
        grace_s: u64,
    },
    /// The pod object is gone.
    Kill,
}

struct PodWorker {
    context: Arc<FakeNodeContext>,
    pod: Pod,
    spec: PodSpec,
    dir: PathBuf,
    statuses: BTreeMap<String, FakeContainerStatus>,
    /// Why the pod failed, other than by its containers.
    failed: Option<(&'static str, String)>,
    wishes: watch::Receiver<DesiredPodState>,
    kill: watch::Receiver<bool>,
}

/// Runs a pod to its end.
pub(super) async fn run(
    context: Arc<FakeNodeContext>,
    pod: Pod,
    wishes: watch::Receiver<DesiredPodState>,
    kill: watch::Receiver<bool>,
) {
    let Some(spec) = pod.spec.clone() else {
        return;
    };
    let dir = context
        .pods
        .join(pod.metadata.uid.as_deref().unwrap_or_default());
    let phase = pod.status.as_ref().and_then(|status| status.phase.clone());
    let over = matches!(phase.as_deref(), Some("Succeeded" | "Failed"));
    let mut worker = PodWorker {
        context,
        dir,
        statuses: BTreeMap::new(),
        failed: None,
        wishes,
        kill,
        spec,
        pod,
    };
    if !over && *worker.wishes.borrow() == DesiredPodState::Run {
        worker.live().await;
    }
    worker.wait_for_deletion().await;
}

impl PodWorker {
    fn api<K>(&self) -> Api<K>
    where
        K: kube::Resource<Scope = k8s_openapi::NamespaceResourceScope>,
        K::DynamicType: Default,
    {
        let namespace = self.pod.metadata.namespace.as_deref().unwrap_or_default();
        Api::namespaced(self.context.client.clone(), namespace)
    }

    fn name(&self) -> &str {
        self.pod.metadata.name.as_deref().unwrap_or_default()
    }

    async fn live(&mut self) {
        let containers = self.spec.containers.clone();
        self.statuses = containers
            .iter()
            .map(|container| {
                let image = container.image.clone().unwrap_or_default();
                let status = FakeContainerStatus {
                    image,
                    ..FakeContainerStatus::default()
                };
                (container.name.clone(), status)
            })
            .collect();
        self.publish().await;
        self.link_by_name();
        let Some(volumes) = self.volumes().await else {
            return;
        };
        let deadline = self
            .spec
            .active_deadline_seconds
            .and_then(|seconds| seconds.try_into().ok())
            .map(|seconds| Instant::now() + Duration::from_secs(seconds));
        self.run_all(&containers, &volumes, deadline).await;
        self.publish().await;
    }

    /// Waits until all volumes are available. Returns `None` if the pod must end before that.
    async fn volumes(&mut self) -> Option<BTreeMap<String, PathBuf>> {
        let mut reported = String::new();
        loop {
            match volumes::prepare(&self.context, &self.pod, &self.dir.join("volumes")).await {
                Ok(volumes) => return Some(volumes),
                Err(problem) => {
                    self.publish().await;
                    if problem != reported {
                        self.warn("FailedMount", &problem).await;
                        reported = problem;
                    }
                }
            }
            tokio::select! {
                () = tokio::time::sleep(Duration::from_secs(1)) => {}
                () = interrupted(&mut self.wishes, &mut self.kill) => return None,
            }
        }
    }

    /// Emits a warning event, the only way that a kubelet reports why a container is not created.
    async fn warn(&self, reason: &str, message: &str) {
        let metadata = &self.pod.metadata;
        let namespace = metadata.namespace.as_deref().unwrap_or_default();
        let event = json!({
            "metadata": {"generateName": "pod-", "namespace": namespace},
            "involvedObject": {"kind": "Pod", "namespace": namespace, "name": metadata.name, "uid": metadata.uid},
            "type": "Warning",
            "reason": reason,
            "message": message,
            "lastTimestamp": now(),
        });
        let events: Api<Event> = Api::namespaced(self.context.client.clone(), namespace);
        let event = serde_json::from_value(event).expect("an event");
        let _ = events.create(&PostParams::default(), &event).await;
    }

    /// Runs containers concurrently until none needs a restart.
    async fn run_all(
        &mut self,
        containers: &[Container],
        volumes: &BTreeMap<String, PathBuf>,
        deadline: Option<Instant>,
    ) {
        let (sender, mut updates) =
            tokio::sync::mpsc::unbounded_channel::<(String, FakeContainerStatus)>();
        let stop = watch::Sender::new(false);
        for container in containers {
            let launcher = ContainerLauncher {
                context: self.context.clone(),
                pod: self.pod.clone(),
                container: container.clone(),
                volumes: volumes.clone(),
                dir: self.dir.join(&container.name),
                again: self.restarts(),
                status: self
                    .statuses
                    .get(&container.name)
                    .cloned()
                    .unwrap_or_default(),
                told: sender.clone(),
                stop: stop.subscribe(),
            };
            tokio::spawn(launcher.run());
        }
        drop(sender);
        let expired = async {
            match deadline {
                Some(deadline) => tokio::time::sleep_until(deadline).await,
                None => std::future::pending().await,
            }
        };
        tokio::pin!(expired);
        loop {
            tokio::select! {
                update = updates.recv() => match update {
                    Some((name, status)) => {
                        self.statuses.insert(name, status);
                        self.publish().await;
                    }
                    None => return,
                },
                () = interrupted(&mut self.wishes, &mut self.kill) => break,
                () = &mut expired => {
                    let message = "Pod was active on the node longer than the specified deadline";
                    self.failed = Some(("DeadlineExceeded", message.into()));
                    break;
                }
            }
        }
        stop.send_replace(true);
        self.stop(&mut updates).await;
    }

    /// Returns the restart policy as a predicate on the exit code.
    fn restarts(&self) -> fn(i32) -> bool {
        match self.spec.restart_policy.as_deref() {
            Some("Never") => |_| false,
            Some("OnFailure") => |code| code != 0,
            _ => |_| true,
        }
    }

    /// Sends SIGTERM, then SIGKILL after the grace period. A container that was still starting
    /// reports as running later, so this returns only when all launchers are done.
    async fn stop(
        &mut self,
        updates: &mut tokio::sync::mpsc::UnboundedReceiver<(String, FakeContainerStatus)>,
    ) {
        let grace_s = match &*self.wishes.borrow() {
            DesiredPodState::End { grace_s } => *grace_s,
            DesiredPodState::Kill => 0,
            DesiredPodState::Run => self
                .spec
                .termination_grace_period_seconds
                .and_then(|seconds| seconds.try_into().ok())
                .unwrap_or(30),
        };
        let end = Instant::now() + Duration::from_secs(grace_s);
        let mut is_killing = *self.kill.borrow();
        let name = |is_killing| if is_killing { "-KILL" } else { "-TERM" };
        self.signal_running(name(is_killing));
        loop {
            tokio::select! {
                update = updates.recv() => match update {
                    Some((container, status)) => {
                        if let (FakeContainerState::Running { .. }, Some(pid)) = (&status.state, status.pid) {
                            signal(pid, name(is_killing));
                        }
                        self.statuses.insert(container, status);
                    }
                    None => break,
                },
                () = tokio::time::sleep_until(end), if !is_killing => {
                    is_killing = true;
                    self.signal_running(name(is_killing));
                }
            }
        }
    }

    fn signal_running(&self, name: &str) {
        for status in self.statuses.values() {
            if let (FakeContainerState::Running { .. }, Some(pid)) = (&status.state, status.pid) {
                signal(pid, name);
            }
        }
    }

    /// Waits until the terminated pod is deleted, and confirms the deletion to the API server.
    async fn wait_for_deletion(&mut self) {
        loop {
            if *self.kill.borrow() || *self.wishes.borrow() == DesiredPodState::Kill {
                break;
            }
            if matches!(*self.wishes.borrow(), DesiredPodState::End { .. }) {
                self.publish().await;
                let params = DeleteParams::default().grace_period(0);
                let params = DeleteParams {
                    preconditions: Some(kube::api::Preconditions {
                        uid: self.pod.metadata.uid.clone(),
                        resource_version: None,
                    }),
                    ..params
                };
                let pods: Api<Pod> = self.api();
                match pods.delete(self.name(), &params).await {
                    Ok(_) => break,
                    Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => break,
                    Err(_) => tokio::time::sleep(Duration::from_millis(500)).await,
                }
                continue;
            }
            tokio::select! {
                changed = self.wishes.changed() => if changed.is_err() { break },
                changed = self.kill.changed() => if changed.is_err() { break },
            }
        }
        let _ = std::fs::remove_dir_all(&self.dir);
        let link = self.by_name();
        if std::fs::read_link(&link).is_ok_and(|target| target == self.dir) {
            let _ = std::fs::remove_file(link);
        }
    }

    /// Returns the path of the `NAMESPACE_NAME` symlink to the pod's directory.
    fn by_name(&self) -> PathBuf {
        let namespace = self.pod.metadata.namespace.as_deref().unwrap_or_default();
        let name = format!("{namespace}_{}", self.name());
        self.context.pods.join("by-name").join(name)
    }

    fn link_by_name(&self) {
        let link = self.by_name();
        // An earlier pod with the same name has ended.
        let _ = std::fs::create_dir_all(self.context.pods.join("by-name"));
        let _ = std::fs::remove_file(&link);
        let _ = std::os::unix::fs::symlink(&self.dir, &link);
    }

    /// Writes the status to the API server, with a few retries.
    async fn publish(&self) {
        if self.statuses.is_empty()
            || *self.kill.borrow()
            || *self.wishes.borrow() == DesiredPodState::Kill
        {
            return;
        }
        let patch = Patch::Merge(json!({"status": self.status()}));
        let pods: Api<Pod> = self.api();
        let params = PatchParams::default();
        // A disconnected node keeps running its pods, so this must not block forever.
        for _ in 0..5 {
            let patched = pods.patch_status(self.name(), &params, &patch);
            match tokio::time::timeout(Duration::from_secs(5), patched).await {
                Ok(Ok(_)) => return,
                Ok(Err(kube::Error::Api(status))) if matches!(status.code, 404 | 409 | 422) => {
                    return;
                }
                _ => tokio::time::sleep(Duration::from_millis(300)).await,
            }
        }
    }

    fn status(&self) -> Value {
        let statuses = || self.statuses.values();
        let ready =
            statuses().all(|status| matches!(status.state, FakeContainerState::Running { .. }));
        let ends: Vec<_> = statuses()
            .filter_map(|status| match &status.state {
                FakeContainerState::Terminated(end) => Some(end.code),
                _ => None,
            })
            .collect();
        let all_ended = ends.len() == self.statuses.len();
        let phase = if self.failed.is_some() {
            "Failed"
        } else if all_ended && ends.iter().all(|code| *code == 0) {
            "Succeeded"
        } else if all_ended {
            "Failed"
        } else if statuses().any(|status| status.pid.is_some()) {
            "Running"
        } else {
            "Pending"
        };
        let over = matches!(phase, "Failed" | "Succeeded");
        let condition = |kind: &str, holds: bool| {
            let mut condition = json!({
                "type": kind,
                "status": if holds { "True" } else { "False" },
                "lastTransitionTime": now(),
            });
            if !holds && over {
                condition["reason"] = "PodCompleted".into();
            }
            condition
        };
        let containers = self.statuses.iter();
        let containers = containers.map(|(name, status)| container_status(name, status));
        let containers: Vec<_> = containers.collect();
        let address = self.context.pod_address();
        let mut status = json!({
            "phase": phase,
            "conditions": [
                condition("PodScheduled", true),
                condition("Initialized", true),
                condition("ContainersReady", ready),
                condition("Ready", ready),
            ],
            "hostIP": address,
            "podIP": address,
            "podIPs": [{"ip": address}],
            "startTime": self.started(),
            "containerStatuses": containers,
        });
        if let Some((reason, message)) = &self.failed {
            status["reason"] = (*reason).into();
            status["message"] = message.clone().into();
        }
        status
    }

    fn started(&self) -> String {
        let created = self.pod.metadata.creation_timestamp.as_ref();
        created.map_or_else(now, |time| {
            time.0.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
        })
    }
}

/// Returns when the pod must end.
async fn interrupted(
    wishes: &mut watch::Receiver<DesiredPodState>,
    kill: &mut watch::Receiver<bool>,
) {
    tokio::select! {
        _ = wishes.wait_for(|wish| *wish != DesiredPodState::Run) => {}
        _ = kill.wait_for(|kill| *kill) => {}
    }
}
