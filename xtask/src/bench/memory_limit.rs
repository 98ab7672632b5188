//! Limits the memory of a process as its pod would. The limit includes the page cache.

use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use std::process::Command;

const POD_LIMIT_BYTES: u64 = 128 << 20;

/// A control group that is removed on drop.
pub(super) struct MemoryLimit(PathBuf);

impl MemoryLimit {
    pub(super) fn create() -> Result<Self> {
        let (root, file) = if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
            ("/sys/fs/cgroup", "memory.max")
        } else {
            ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
        };
        let limit =
            MemoryLimit(Path::new(root).join(format!("lifeboat-bench-{}", std::process::id())));
        std::fs::create_dir(&limit.0).context("create a control group, which requires root")?;
        std::fs::write(limit.0.join(file), POD_LIMIT_BYTES.to_string())?;
        Ok(limit)
    }

    pub(super) fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("sh");
        command
            .args(["-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#])
            .arg(&self.0)
            .arg(program);
        command
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir(&self.0);
    }
}
