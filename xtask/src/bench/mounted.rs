//! Mounts loopback filesystems for benchmarks.

use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use std::process::Command;
use test_support::faulty_disk::FaultyDiskFormat;
use xtask::command::{output, run as run_command};

/// A loopback filesystem that is unmounted on drop.
pub(super) struct Mounted {
    pub(super) dir: PathBuf,
}

impl Mounted {
    /// Mounts XFS with reflinks. Returns `None` without permission to mount.
    pub(super) fn xfs(scratch: &Path, bytes: u64) -> Result<Option<Mounted>> {
        Mounted::new(FaultyDiskFormat::Xfs, scratch, bytes)
    }

    /// Returns `None` without permission to mount.
    pub(super) fn new(
        filesystem: FaultyDiskFormat,
        scratch: &Path,
        bytes: u64,
    ) -> Result<Option<Mounted>> {
        let image = scratch.join("disk.img");
        std::fs::File::create(&image)?.set_len(bytes)?;
        let (mkfs, flags) = filesystem.mkfs();
        run_command(Command::new(mkfs).args(flags).arg(&image))?;
        let dir = scratch.join("disk");
        std::fs::create_dir(&dir)?;
        let mounted = Command::new("mount")
            .args(["-o", "loop"])
            .arg(&image)
            .arg(&dir)
            .status()?;
        Ok(mounted.success().then_some(Mounted { dir }))
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.dir).status();
    }
}

/// Returns the number of a file's extents, parsed from `PATH: 12 extents found`.
pub(super) fn pieces(path: &Path) -> Result<u64> {
    let said = output(Command::new("filefrag").arg(path))?;
    let mut words = said.trim().rsplit(' ').skip(2);
    Ok(words.next().context("no extent count")?.parse()?)
}
