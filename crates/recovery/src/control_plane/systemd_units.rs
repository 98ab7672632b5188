//! Stops systemd services so that they stay stopped, and starts them again.
//!
//! `systemctl stop` is not enough: after a reboot or a manual start, etcd would bootstrap a new
//! cluster in the empty data directory. A drop-in therefore blocks the service until it is removed.
//! `systemctl mask` does not work for units in `/etc/systemd/system`, such as kubespray's.

use super::error::ControlPlaneError;
use disk::durable_file;
use std::path::{Path, PathBuf};

const SYSTEMD_UNIT_DIR: &str = "/etc/systemd/system";
const DROP_IN: &str = "etcd-lifeboat.conf";
const BLOCKING_DROP_IN: &str = "# Created by etcd-lifeboat to keep this service stopped during recovery; removed automatically.
# Run `etcd-lifeboat cluster-restore` to see the next step.
[Unit]
AssertPathExists=/etc/systemd/system/NAME.service.d/remove-etcd-lifeboat.conf-to-start
";

/// Stops a service and blocks it from starting. Does not wait for its exit.
pub(super) fn stop(unit: &str) -> Result<(), ControlPlaneError> {
    let path = drop_in(unit);
    if !is_blocked(unit) {
        if let Some(dir) = path.parent() {
            durable_file::create_dir_all(dir).map_err(ControlPlaneError::io("create", dir))?;
        }
        let text = BLOCKING_DROP_IN.replace("NAME", unit);
        durable_file::replace(&path, text.as_bytes())
            .map_err(ControlPlaneError::io("write", &path))?;
    }
    systemctl(&["daemon-reload"])?;
    systemctl(&["stop", "--no-block", &service(unit)]).map(drop)
}

/// Unblocks and starts a service. Does not wait for it to become ready.
pub(super) fn start(unit: &str) -> Result<(), ControlPlaneError> {
    unblock(unit)?;
    // systemd refuses to start a unit that has hit its start limit.
    let _ = systemctl(&["reset-failed", &service(unit)]);
    systemctl(&["start", "--no-block", &service(unit)]).map(drop)
}

pub(crate) fn unblock(unit: &str) -> Result<(), ControlPlaneError> {
    let path = drop_in(unit);
    if let Some(dir) = path.parent().filter(|dir| dir.exists()) {
        // This includes a drop-in that a crash left half-written.
        durable_file::remove_replaced(&path).map_err(ControlPlaneError::io("remove", &path))?;
        // The directory is removed only if it has no other drop-ins.
        let _ = std::fs::remove_dir(dir);
    }
    systemctl(&["daemon-reload"])?;
    Ok(())
}

/// Restarts the kubelet so that it forgets removed static pods. Running pods are not affected. A
/// kubelet that has never reached an API server, as after a reboot without etcd, neither stops nor
/// replaces them (kubernetes/kubernetes: `pkg/kubelet/kubelet.go`, `deletePod`).
pub(crate) fn restart_kubelet() -> Result<(), ControlPlaneError> {
    systemctl(&["restart", "kubelet.service"]).map(drop)
}

/// Sends a signal to all processes of a service.
pub(super) fn kill(unit: &str, signal: &str) -> Result<(), ControlPlaneError> {
    systemctl(&["kill", "--signal", signal, &service(unit)]).map(drop)
}

pub(super) fn main_pid(unit: &str) -> Result<Option<i32>, ControlPlaneError> {
    let output = systemctl(&["show", "--property", "MainPID", "--value", &service(unit)])?;
    Ok(output.trim().parse().ok().filter(|pid| *pid != 0))
}

fn drop_in(unit: &str) -> PathBuf {
    Path::new(SYSTEMD_UNIT_DIR)
        .join(format!("{unit}.service.d"))
        .join(DROP_IN)
}

pub(super) fn is_blocked(unit: &str) -> bool {
    drop_in(unit).symlink_metadata().is_ok()
}

fn service(unit: &str) -> String {
    format!("{unit}.service")
}

fn systemctl(args: &[&str]) -> Result<String, ControlPlaneError> {
    super::programs::run("systemctl", args)
}
