//! Runs the node's own tools, such as `systemctl` and `kubeadm`.

use super::error::ControlPlaneError;
use std::path::Path;
use std::process::Command;
use text::shell::ShellCommand;

/// Returns the program's standard output.
pub(crate) fn run(program: &'static str, args: &[&str]) -> Result<String, ControlPlaneError> {
    let output = Command::new(program).args(args).output();
    let output = output.map_err(ControlPlaneError::io("run", Path::new(program)))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(ControlPlaneError::Command {
            command: ShellCommand::from_argv(program, args).into(),
            problem: String::from_utf8_lossy(&output.stderr).trim().to_string(),
        })
    }
}
