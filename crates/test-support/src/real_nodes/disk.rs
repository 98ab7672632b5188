//! Provides each node with its own disk image, so that filling a disk affects only that node.
//!
//! Only the node mounts its image. Mounting it twice would corrupt it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Large enough to avoid disk pressure in the kubelet. The image file is sparse.
const BYTES: u64 = 12 << 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum NodeFilesystem {
    #[default]
    Ext4,
    XfsWithReflinks,
}

impl NodeFilesystem {
    /// Returns the mkfs command and the Debian package that provides it.
    pub(super) fn maker(self) -> (&'static str, &'static str) {
        match self {
            NodeFilesystem::Ext4 => ("mkfs.ext4", "e2fsprogs"),
            NodeFilesystem::XfsWithReflinks => ("mkfs.xfs", "xfsprogs"),
        }
    }
}

pub(super) fn path(dir: &Path) -> PathBuf {
    dir.join("disk")
}

/// Creates the disk if needed and waits until it is unused. A node releases its disk shortly after
/// powering off.
pub(super) fn provide(dir: &Path, filesystem: NodeFilesystem) -> Result<(), String> {
    let path = path(dir);
    let (maker, package) = filesystem.maker();
    if !path.exists() {
        let file = std::fs::File::create(&path).and_then(|file| file.set_len(BYTES));
        file.map_err(|error| format!("create {}: {error}", path.display()))?;
        let mut make = Command::new(maker);
        match filesystem {
            // Reserve no blocks for root, so that a full disk is full for everyone.
            NodeFilesystem::Ext4 => make.args(["-q", "-m", "0", "-E", "nodiscard"]),
            NodeFilesystem::XfsWithReflinks => make.args(["-q", "-K", "-m", "reflink=1"]),
        };
        let output = make.arg(&path).output();
        let output =
            output.map_err(|error| format!("{maker} (Debian package {package}): {error}"))?;
        if !output.status.success() {
            return Err(format!(
                "{maker}: {}",
                String::from_utf8_lossy(&output.stderr)
            ));
        }
    }
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let users = Command::new("losetup")
            .arg("--associated")
            .arg(&path)
            .output();
        let users = users.map_err(|error| format!("losetup (Debian package mount): {error}"))?;
        if !users.status.success() {
            return Err(format!(
                "losetup: {}",
                String::from_utf8_lossy(&users.stderr)
            ));
        }
        if users.stdout.is_empty() {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(format!(
                "{} is still in use: {}",
                path.display(),
                String::from_utf8_lossy(&users.stdout)
            ));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}
