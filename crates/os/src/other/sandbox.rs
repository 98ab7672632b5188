//! Reports that this system has no sandbox. Only node commands request one.

use crate::unsupported;
use std::path::Path;

pub type SandboxError = std::io::Error;

pub fn install_seccomp_filter() -> Result<(), SandboxError> {
    unsupported("seccomp")
}

pub fn restrict_writes_to(_dir: &Path) -> Result<(), SandboxError> {
    unsupported("Landlock")
}
