//! Stops control-plane components so that they stay stopped, and starts them again.

use super::error::ControlPlaneError;
use super::static_pods::StaticPodManifests;
use super::{processes, systemd_units};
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
    pub(crate) fn stop(&self, launcher: &ComponentLauncher) -> Result<(), ControlPlaneError> {
        match launcher {
            ComponentLauncher::Manifest(file) => self.manifests.stop(file),
            ComponentLauncher::Unit(unit) => systemd_units::stop(unit),
        }
    }

    /// Starts a component without waiting for it to become ready.
    pub(crate) fn start(&self, launcher: &ComponentLauncher) -> Result<(), ControlPlaneError> {
        match launcher {
            ComponentLauncher::Manifest(file) => self.manifests.start(file),
            ComponentLauncher::Unit(unit) => systemd_units::start(unit),
        }
    }

    /// Returns whether the kubelet or systemd may start the component.
    pub(crate) fn can_start(&self, launcher: &ComponentLauncher) -> bool {
        match launcher {
            ComponentLauncher::Manifest(file) => self.manifests.is_active(file),
            ComponentLauncher::Unit(unit) => systemd_units::can_start(unit),
        }
    }

    /// Returns the PIDs that match a static pod's command line, or a unit's main PID.
    pub(crate) fn processes(
        &self,
        launcher: &ComponentLauncher,
        command: &[String],
    ) -> Result<Vec<i32>, ControlPlaneError> {
        match launcher {
            ComponentLauncher::Manifest(_) => processes::find_by_command(command)
                .map_err(ControlPlaneError::io("list", Path::new("/proc"))),
            ComponentLauncher::Unit(unit) => {
                Ok(systemd_units::main_pid(unit)?.into_iter().collect())
            }
        }
    }

    /// Sends SIGTERM to the component's processes, or SIGKILL if `force` is set.
    pub(crate) fn terminate(
        &self,
        launcher: &ComponentLauncher,
        command: &[String],
        force: bool,
    ) -> Result<(), ControlPlaneError> {
        match (launcher, force) {
            (ComponentLauncher::Manifest(_), force) => processes::terminate(command, force)
                .map_err(ControlPlaneError::io(
                    "signal a process listed in",
                    Path::new("/proc"),
                )),
            (ComponentLauncher::Unit(unit), true) => systemd_units::kill(unit, "SIGKILL"),
            (ComponentLauncher::Unit(unit), false) => systemd_units::kill(unit, "SIGTERM"),
        }
    }

    /// Restarts the kubelet so that it forgets removed static pods. A kubelet that has never
    /// reached an API server, as after a reboot without etcd, neither stops nor replaces them
    /// (kubernetes/kubernetes: `pkg/kubelet/kubelet.go`, `deletePod`).
    pub(crate) fn restart_kubelet(&self) -> Result<(), ControlPlaneError> {
        systemd_units::restart_kubelet()
    }

    /// Replaces the manifest of a stopped static pod.
    pub(crate) fn replace_stopped(&self, file: &str, text: &str) -> Result<(), ControlPlaneError> {
        self.manifests.replace_stopped(file, text)
    }
}
