//! Stops control-plane components so that they stay stopped, and starts them again.

use super::error::ControlPlaneError;
use super::{processes, systemd_units};
use disk::durable_file;
use platform::control_plane::ComponentLauncher;
use std::path::{Path, PathBuf};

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

/// The kubelet's manifest directory, and the directory that holds stopped manifests.
pub(crate) struct StaticPodManifests {
    active: PathBuf,
    stopped: PathBuf,
}

impl StaticPodManifests {
    /// Both directories must be on the same filesystem.
    pub(crate) fn new(active: &Path, stopped: &Path) -> Self {
        StaticPodManifests {
            active: active.into(),
            stopped: stopped.into(),
        }
    }

    /// Moves a manifest out of the kubelet's directory, which stops its pod.
    pub(crate) fn stop(&self, file: &str) -> Result<(), ControlPlaneError> {
        durable_file::create_dir_all(&self.stopped)
            .map_err(ControlPlaneError::io("create", &self.stopped))?;
        move_file(&self.active.join(file), &self.stopped.join(file))
    }

    /// Moves a manifest back, which starts its pod.
    pub(crate) fn start(&self, file: &str) -> Result<(), ControlPlaneError> {
        move_file(&self.stopped.join(file), &self.active.join(file))
    }

    pub(crate) fn is_active(&self, file: &str) -> bool {
        self.active.join(file).symlink_metadata().is_ok()
    }

    pub(crate) fn replace_stopped(&self, file: &str, text: &str) -> Result<(), ControlPlaneError> {
        let path = self.stopped.join(file);
        durable_file::replace(&path, text.as_bytes()).map_err(ControlPlaneError::io("write", &path))
    }
}

/// Moves a file unless it was already moved. Fails if both paths exist, or neither does.
fn move_file(from: &Path, to: &Path) -> Result<(), ControlPlaneError> {
    let exists = |path: &Path| path.symlink_metadata().is_ok();
    match (exists(from), exists(to)) {
        (true, true) => Err(ControlPlaneError::DestinationExists {
            from: from.into(),
            to: to.into(),
        }),
        (false, true) => Ok(()),
        (false, false) => Err(ControlPlaneError::Missing { path: from.into() }),
        (true, false) => {
            durable_file::move_to(from, to).map_err(ControlPlaneError::io("move", from))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moves_are_idempotent_and_never_overwrite() {
        let dir = tempfile::TempDir::new().unwrap();
        let active = dir.path().join("manifests");
        std::fs::create_dir(&active).unwrap();
        std::fs::write(active.join("etcd.yaml"), "one").unwrap();
        let manifests = StaticPodManifests::new(&active, &dir.path().join("stopped"));
        for _ in 0..2 {
            manifests.stop("etcd.yaml").unwrap();
            assert!(!manifests.is_active("etcd.yaml"));
        }
        // Another manifest has appeared in the meantime.
        std::fs::write(active.join("etcd.yaml"), "two").unwrap();
        let error = manifests.start("etcd.yaml").unwrap_err().to_string();
        assert!(error.contains("destination already exists"), "{error}");
        std::fs::remove_file(active.join("etcd.yaml")).unwrap();
        for _ in 0..2 {
            manifests.start("etcd.yaml").unwrap();
        }
        assert_eq!(std::fs::read(active.join("etcd.yaml")).unwrap(), b"one");
        let error = manifests.stop("other.yaml").unwrap_err().to_string();
        let expected = "not found at either the source or the destination";
        assert!(error.contains(expected), "{error}");
    }
}
