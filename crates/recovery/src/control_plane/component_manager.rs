//! Stops control-plane components so that they stay stopped, and starts them again.

use super::data_dir_swap::exists;
use super::error::ControlPlaneError;
use super::{processes, systemd_units};
use disk::durable_file;
use platform::control_plane::ComponentLauncher;
use std::path::{Path, PathBuf};

/// Controls components uniformly, whether they are static pods or systemd units.
pub(crate) struct ComponentManager {
    /// The kubelet's manifest directory.
    active: PathBuf,
    /// The directory that holds stopped manifests.
    stopped: PathBuf,
}

impl ComponentManager {
    /// Both directories must be on the same filesystem.
    pub(crate) fn new(active: &Path, stopped: &Path) -> Self {
        ComponentManager {
            active: active.into(),
            stopped: stopped.into(),
        }
    }

    /// Stops a component and prevents it from restarting. Idempotent; does not wait for its exit.
    pub(crate) fn stop(&self, launcher: &ComponentLauncher) -> Result<(), ControlPlaneError> {
        match launcher {
            ComponentLauncher::Manifest(file) => {
                // Moving a manifest out of the kubelet's directory stops its pod.
                durable_file::create_dir_all(&self.stopped)
                    .map_err(ControlPlaneError::io("create", &self.stopped))?;
                move_file(&self.active.join(file), &self.stopped.join(file))
            }
            ComponentLauncher::Unit(unit) => systemd_units::stop(unit),
        }
    }

    /// Starts a component without waiting for it to become ready.
    pub(crate) fn start(&self, launcher: &ComponentLauncher) -> Result<(), ControlPlaneError> {
        match launcher {
            ComponentLauncher::Manifest(file) => {
                move_file(&self.stopped.join(file), &self.active.join(file))
            }
            ComponentLauncher::Unit(unit) => systemd_units::start(unit),
        }
    }

    /// Returns whether the kubelet or systemd may start the component.
    pub(crate) fn can_start(&self, launcher: &ComponentLauncher) -> bool {
        match launcher {
            ComponentLauncher::Manifest(file) => exists(&self.active.join(file)),
            ComponentLauncher::Unit(unit) => !systemd_units::is_blocked(unit),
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

    /// Replaces the manifest of a stopped static pod.
    pub(crate) fn replace_stopped(&self, file: &str, text: &str) -> Result<(), ControlPlaneError> {
        let path = self.stopped.join(file);
        durable_file::replace(&path, text.as_bytes()).map_err(ControlPlaneError::io("write", &path))
    }
}

/// Moves a file unless it was already moved. Fails if both paths exist, or neither does.
fn move_file(from: &Path, to: &Path) -> Result<(), ControlPlaneError> {
    match (exists(from), exists(to)) {
        (true, true) => Err(ControlPlaneError::destination_exists(from, to)),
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
        let manager = ComponentManager::new(&active, &dir.path().join("stopped"));
        let etcd = ComponentLauncher::Manifest("etcd.yaml".into());
        for _ in 0..2 {
            manager.stop(&etcd).unwrap();
            assert!(!manager.can_start(&etcd));
        }
        // Another manifest has appeared in the meantime.
        std::fs::write(active.join("etcd.yaml"), "two").unwrap();
        let error = manager.start(&etcd).unwrap_err().to_string();
        assert!(error.contains("destination already exists"), "{error}");
        std::fs::remove_file(active.join("etcd.yaml")).unwrap();
        for _ in 0..2 {
            manager.start(&etcd).unwrap();
        }
        assert_eq!(std::fs::read(active.join("etcd.yaml")).unwrap(), b"one");
        let other = ComponentLauncher::Manifest("other.yaml".into());
        let error = manager.stop(&other).unwrap_err().to_string();
        let expected = "not found at either the source or the destination";
        assert!(error.contains(expected), "{error}");
    }
}
