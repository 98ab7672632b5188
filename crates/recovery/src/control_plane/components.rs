//! The parts of a node's control plane: stopped so that they stay stopped, and started again.

use super::error::NodeError;
use super::manifests::Manifests;
use super::{processes, units};
use platform::control_plane::StartedBy;
use std::path::Path;

/// The parts of a node's control plane, whatever starts them.
pub(crate) struct Parts {
    manifests: Manifests,
}

impl Parts {
    /// `manifests` are those of the static pods.
    pub(crate) fn new(manifests: Manifests) -> Self {
        Parts { manifests }
    }

    /// Stops a part, so that nothing starts it again. Does not wait for its end. Does nothing if it is stopped.
    pub(crate) fn stop(&self, part: &StartedBy) -> Result<(), NodeError> {
        match part {
            StartedBy::Manifest(file) => self.manifests.stop(file),
            StartedBy::Unit(unit) => units::stop(unit),
        }
    }

    /// Starts a part. Does not wait until it serves.
    pub(crate) fn start(&self, part: &StartedBy) -> Result<(), NodeError> {
        match part {
            StartedBy::Manifest(file) => self.manifests.start(file),
            StartedBy::Unit(unit) => units::start(unit),
        }
    }

    /// Whether the kubelet or systemd may start it.
    pub(crate) fn can_start(&self, part: &StartedBy) -> bool {
        match part {
            StartedBy::Manifest(file) => self.manifests.is_in_folder(file),
            StartedBy::Unit(unit) => units::can_start(unit),
        }
    }

    /// Its processes: those with the command line of a manifest, or the main one of a service.
    pub(crate) fn processes(
        &self,
        part: &StartedBy,
        command: &[String],
    ) -> Result<Vec<i32>, NodeError> {
        match part {
            StartedBy::Manifest(_) => {
                processes::with_command(command).map_err(NodeError::io("list", Path::new("/proc")))
            }
            StartedBy::Unit(unit) => Ok(units::main_process(unit)?.into_iter().collect()),
        }
    }

    /// Asks its processes to end, or kills them.
    pub(crate) fn end(
        &self,
        part: &StartedBy,
        command: &[String],
        is_killed: bool,
    ) -> Result<(), NodeError> {
        match (part, is_killed) {
            (StartedBy::Manifest(_), is_killed) => processes::end(command, is_killed).map_err(
                NodeError::io("signal a process listed in", Path::new("/proc")),
            ),
            (StartedBy::Unit(unit), true) => units::kill(unit, "SIGKILL"),
            (StartedBy::Unit(unit), false) => units::kill(unit, "SIGTERM"),
        }
    }

    /// Lets the kubelet forget static pods. One that has reached no API server since its own start neither ends nor replaces them (kubernetes/kubernetes:
    /// `pkg/kubelet/kubelet.go`, `deletePod`): that of a node which has restarted without its etcd.
    pub(crate) fn restart_kubelet(&self) -> Result<(), NodeError> {
        units::restart_kubelet()
    }

    /// Replaces the manifest of a static pod that is stopped.
    pub(crate) fn replace_stopped(&self, file: &str, text: &str) -> Result<(), NodeError> {
        self.manifests.replace_stopped(file, text)
    }
}
