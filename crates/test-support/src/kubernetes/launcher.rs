//! Runs one container of a pod, handling its environment, mounts, restarts and termination message.

use super::container::{ContainerLaunchSpec, Mount};
use super::container_status::{FakeContainerState, FakeContainerStatus, Terminated, now};
use super::node_context::FakeNodeContext;
use super::volumes;
use k8s_openapi::api::core::v1::{Container, Pod, SecurityContext};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const FIRST_BACKOFF: Duration = Duration::from_secs(1);
const LONGEST_BACKOFF: Duration = Duration::from_secs(30);
/// The kubelet reads at most this length of a termination message.
const MESSAGE_BYTES: usize = 4096;
const LOG_MESSAGE_BYTES: usize = 2048;
const LOG_MESSAGE_LINES: usize = 80;

pub(super) struct ContainerLauncher {
    pub(super) context: Arc<FakeNodeContext>,
    pub(super) pod: Pod,
    pub(super) container: Container,
    pub(super) volumes: BTreeMap<String, PathBuf>,
    pub(super) dir: PathBuf,
    pub(super) again: fn(i32) -> bool,
    pub(super) status: FakeContainerStatus,
    pub(super) told: tokio::sync::mpsc::UnboundedSender<(String, FakeContainerStatus)>,
    /// Set when the container must not be started again.
    pub(super) stop: tokio::sync::watch::Receiver<bool>,
}

impl ContainerLauncher {
    fn report(&self) {
        let _ = self
            .told
            .send((self.container.name.clone(), self.status.clone()));
    }

    /// Waits before the next start.
    async fn wait(&mut self, reason: &'static str, message: String, delay: Duration) {
        self.status.state = FakeContainerState::Waiting { reason, message };
        self.report();
        let stopped = self.stop.wait_for(|stop| *stop);
        let _ = tokio::time::timeout(delay, stopped).await;
    }

    pub(super) async fn run(mut self) {
        let mut backoff = FIRST_BACKOFF;
        loop {
            if *self.stop.borrow() {
                return;
            }
            let launched = match self.launch() {
                Ok(launch) => {
                    let spawner = self.context.spawner.clone();
                    // One thread starts all containers, and each start is quick.
                    spawner
                        .launch(&launch)
                        .map(|running| (launch, running))
                        .map_err(|error| ("RunContainerError", error.to_string()))
                }
                Err(problem) => Err(problem),
            };
            let (launch, running) = match launched {
                Ok(launched) => launched,
                Err((reason, message)) => {
                    self.wait(reason, message, backoff).await;
                    continue;
                }
            };
            let started = now();
            self.status.pid = Some(running.pid);
            // The streaming server reads this to exec in the container.
            let _ = std::fs::write(self.dir.join("pid"), running.pid.to_string());
            self.status.state = FakeContainerState::Running {
                since: started.clone(),
            };
            self.report();
            let code = running.ended.await.unwrap_or(255);
            let _ = std::fs::remove_file(self.dir.join("pid"));
            let end = Terminated {
                code,
                reason: if code == 0 { "Completed" } else { "Error" },
                message: self.message(code, &launch.log),
                started,
                finished: now(),
                pid: running.pid,
            };
            self.status.state = FakeContainerState::Terminated(end.clone());
            self.report();
            if !(self.again)(code) {
                return;
            }
            self.status.last = Some(end);
            let message = format!(
                "back-off {} s restarting failed container",
                backoff.as_secs()
            );
            self.wait("CrashLoopBackOff", message, backoff).await;
            self.status.restarts += 1;
            backoff = (backoff * 2).min(LONGEST_BACKOFF);
        }
    }

    /// Returns the termination message, or the tail of the log for `FallbackToLogsOnError`.
    fn message(&self, code: i32, log: &Path) -> String {
        let words = std::fs::read(self.dir.join("termination-log")).unwrap_or_default();
        if !words.is_empty() {
            let words = words.get(..MESSAGE_BYTES).unwrap_or(&words);
            return String::from_utf8_lossy(words).into_owned();
        }
        let policy = self.container.termination_message_policy.as_deref();
        if code == 0 || policy != Some("FallbackToLogsOnError") {
            return String::new();
        }
        let text = std::fs::read(log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text).into_owned();
        let lines: Vec<_> = text.lines().collect();
        let from = lines.len().saturating_sub(LOG_MESSAGE_LINES);
        let text = lines.get(from..).unwrap_or_default().join("\n");
        let mut from = text.len().saturating_sub(LOG_MESSAGE_BYTES);
        while !text.is_char_boundary(from) {
            from += 1;
        }
        text.get(from..).unwrap_or_default().to_string()
    }

    fn launch(&self) -> Result<ContainerLaunchSpec, (&'static str, String)> {
        let name = self.container.image.clone().unwrap_or_default();
        let image = match self.context.images.lock() {
            Ok(images) => images.get(&name).cloned(),
            Err(_) => None,
        };
        let image = image.ok_or_else(|| {
            (
                "ErrImageNeverPull",
                format!("no image {name:?} on this node"),
            )
        })?;
        let config_error = |problem: String| ("CreateContainerConfigError", problem);
        let env = self.env().map_err(config_error)?;
        let mut command = self.container.command.clone().unwrap_or_default();
        if command.is_empty() {
            command = image.entrypoint();
        }
        let args = self.container.args.iter().flatten();
        command.extend(args.map(|word| expanded(word, &env)));
        std::fs::create_dir_all(&self.dir).map_err(|error| config_error(error.to_string()))?;
        let termination_log = self.dir.join("termination-log");
        std::fs::write(&termination_log, "").map_err(|error| config_error(error.to_string()))?;
        let message_path = self.container.termination_message_path.clone();
        let mut mounts = vec![Mount {
            source: termination_log,
            at: message_path.unwrap_or_else(|| "/dev/termination-log".into()),
            read_only: false,
        }];
        for mount in self.container.volume_mounts.iter().flatten() {
            let volume = self.volumes.get(&mount.name).ok_or_else(|| {
                config_error(format!(
                    "no volume {:?} for {}",
                    mount.name, mount.mount_path
                ))
            })?;
            mounts.push(Mount {
                source: volume.clone(),
                at: mount.mount_path.clone(),
                read_only: mount.read_only.unwrap_or_default(),
            });
        }
        let context = self.container.security_context.clone().unwrap_or_default();
        let root = self.dir.join(format!("root-{}", self.status.restarts));
        Ok(ContainerLaunchSpec {
            root,
            read_only_root: context.read_only_root_filesystem.unwrap_or_default(),
            image,
            mounts,
            command,
            env,
            user: context.run_as_user.filter(|user| *user != 0),
            capabilities: capabilities(&context),
            no_new_privileges: context.allow_privilege_escalation == Some(false),
            log: self.dir.join(format!("{}.log", self.status.restarts)),
        })
    }

    /// Returns the standard variables, followed by the container's own in order.
    fn env(&self) -> Result<Vec<(String, String)>, String> {
        let host = if self.context.only_ipv6.load(Ordering::Relaxed) {
            "::1"
        } else {
            "127.0.0.1"
        };
        let mut env = vec![
            ("KUBERNETES_SERVICE_HOST".to_string(), host.to_string()),
            (
                "KUBERNETES_SERVICE_PORT".into(),
                self.context.api_port.to_string(),
            ),
            (
                "KUBERNETES_SERVICE_PORT_HTTPS".into(),
                self.context.api_port.to_string(),
            ),
        ];
        for variable in self.container.env.iter().flatten() {
            let source = variable.value_from.as_ref();
            let value = match source.and_then(|source| source.field_ref.as_ref()) {
                Some(field) => volumes::field_of(&self.context, &self.pod, &field.field_path),
                None if source.is_none() => variable.value.clone(),
                None => {
                    return Err(format!(
                        "{}: only fields of the pod are known",
                        variable.name
                    ));
                }
            };
            env.push((variable.name.clone(), value.unwrap_or_default()));
        }
        Ok(env)
    }
}

/// Returns the added capabilities if the container drops `ALL`. Otherwise returns `None`, which
/// keeps all.
fn capabilities(context: &SecurityContext) -> Option<Vec<String>> {
    let capabilities = context.capabilities.as_ref()?;
    let dropped = capabilities.drop.iter().flatten().any(|name| name == "ALL");
    dropped.then(|| capabilities.add.clone().unwrap_or_default())
}

/// Expands each `$(NAME)` in `word`.
fn expanded(word: &str, env: &[(String, String)]) -> String {
    env.iter().fold(word.into(), |word, (name, value)| {
        word.replace(&format!("$({name})"), value)
    })
}
