//! Tracks the status of a container and renders it for the pod status.

use serde_json::{Value, json};

#[derive(Debug, Clone, Default)]
pub(super) struct FakeContainerStatus {
    pub(super) image: String,
    pub(super) state: FakeContainerState,
    pub(super) last: Option<Terminated>,
    pub(super) restarts: i32,
    pub(super) pid: Option<u32>,
}

#[derive(Debug, Clone)]
pub(super) enum FakeContainerState {
    Waiting {
        reason: &'static str,
        message: String,
    },
    Running {
        since: String,
    },
    Terminated(Terminated),
}

impl Default for FakeContainerState {
    fn default() -> Self {
        FakeContainerState::Waiting {
            reason: "ContainerCreating",
            message: String::new(),
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Terminated {
    pub(super) code: i32,
    pub(super) reason: &'static str,
    pub(super) message: String,
    pub(super) started: String,
    pub(super) finished: String,
    pub(super) pid: u32,
}

/// The current time in the format of the API server.
pub(super) fn now() -> String {
    jiff::Timestamp::now()
        .strftime("%Y-%m-%dT%H:%M:%SZ")
        .to_string()
}

/// The entry of a container in a pod's status.
pub(super) fn container_status(name: &str, status: &FakeContainerStatus) -> Value {
    let terminated = |end: &Terminated| {
        let mut terminated = json!({
            "exitCode": end.code,
            "reason": end.reason,
            "startedAt": end.started,
            "finishedAt": end.finished,
            "containerID": format!("process://{}", end.pid),
        });
        if !end.message.is_empty() {
            terminated["message"] = end.message.clone().into();
        }
        json!({"terminated": terminated})
    };
    let running = matches!(status.state, FakeContainerState::Running { .. });
    let state = match &status.state {
        FakeContainerState::Waiting { reason, message } => {
            json!({"waiting": {"reason": reason, "message": message}})
        }
        FakeContainerState::Running { since } => json!({"running": {"startedAt": since}}),
        FakeContainerState::Terminated(end) => terminated(end),
    };
    json!({
        "name": name,
        "image": status.image,
        "imageID": status.image,
        "containerID": status.pid.map(|pid| format!("process://{pid}")),
        "ready": running,
        "started": running,
        "restartCount": status.restarts,
        "state": state,
        "lastState": status.last.as_ref().map(terminated).unwrap_or_else(|| json!({})),
    })
}
