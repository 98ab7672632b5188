//! Stops control-plane components so that they stay stopped, and starts them again.

use super::error::NodeError;
use super::manifests::StaticPodManifests;
use super::{processes, units};
use platform::control_plane::ComponentLauncher;
use std::path::Path;

/// Controls components uniformly, whether they are static pods or systemd units.
pub(crate) struct ComponentManager {
    manifests: StaticPodManifests,
}

impl ComponentManager {
    pub(crate) fn new(manifests: StaticPodManifests) -> Self {
        ComponentManager { manifests }
    }

    /// Stops a component and prevents it from restarting. Idempotent; does not wait for its exit.
    pub(crate) fn stop(&self, part: &ComponentLauncher) -> Result<(), NodeError> {
        match part {
            ComponentLauncher::Manifest(file) => self.manifests.stop(file),
            ComponentLauncher::Unit(unit) => units::stop(unit),
        }
    }

    /// Starts a component without waiting for it to become ready.
    pub(crate) fn start(&self, part: &ComponentLauncher) -> Result<(), NodeError> {
        match part {
            ComponentLauncher::Manifest(file) => self.manifests.start(file),
            ComponentLauncher::Unit(unit) => units::start(unit),
        }
    }

    /// Returns whether the kubelet or systemd may start the component.
    pub(crate) fn can_start(&self, part: &ComponentLauncher) -> bool {
        match part {
            ComponentLauncher::Manifest(file) => self.manifests.is_active(file),
            ComponentLauncher::Unit(unit) => units::can_start(unit),
        }
    }

    /// Returns the PIDs that match a static pod's command line, or a unit's main PID.
    pub(crate) fn processes(
        &self,
        part: &ComponentLauncher,
        command: &[String],
    ) -> Result<Vec<i32>, NodeError> {
        match part {
            ComponentLauncher::Manifest(_) => processes::find_by_command(command)
                .map_err(NodeError::io("list", Path::new("/proc"))),
            ComponentLauncher::Unit(unit) => Ok(units::main_pid(unit)?.into_iter().collect()),
        }
    }

    /// Sends SIGTERM to the component's processes, or SIGKILL if `is_killed` is set.
    pub(crate) fn terminate(
        &self,
        part: &ComponentLauncher,
        command: &[String],
        is_killed: bool,
    ) -> Result<(), NodeError> {
        match (part, is_killed) {
            (ComponentLauncher::Manifest(_), is_killed) => processes::terminate(command, is_killed)
                .map_err(NodeError::io(
                    "signal a process listed in",
                    Path::new("/proc"),
                )),
            (ComponentLauncher::Unit(unit), true) => units::kill(unit, "SIGKILL"),
            (ComponentLauncher::Unit(unit), false) => units::kill(unit, "SIGTERM"),
        }
    }

    /// Restarts the kubelet so that it forgets removed static pods. A kubelet that has never
    /// reached an API server, as after a reboot without etcd, neither stops nor replaces them
    /// (kubernetes/kubernetes: `pkg/kubelet/kubelet.go`, `deletePod`).
    pub(crate) fn restart_kubelet(&self) -> Result<(), NodeError> {
        units::restart_kubelet()
    }

    /// Replaces the manifest of a stopped static pod.
    pub(crate) fn replace_stopped(&self, file: &str, text: &str) -> Result<(), NodeError> {
        self.manifests.replace_stopped(file, text)
    }
}
