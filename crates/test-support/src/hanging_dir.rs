//! Simulates a directory that never responds, like a dead NFS mount, with a FUSE filesystem whose
//! requests are never read.

use crate::requirement::skip;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Blocks any access to the directory until dropped. A fatal signal also ends the wait.
#[derive(Debug)]
pub struct HangingDir {
    dir: PathBuf,
    /// Requests block for as long as this is open.
    _device: File,
}

impl HangingDir {
    /// Makes a directory hang. Skips the test and returns `None` if the host cannot.
    #[must_use]
    pub fn mount(dir: &Path) -> Option<HangingDir> {
        let device = File::options().read(true).write(true).open("/dev/fuse");
        let mounted = device.and_then(|device| {
            // The kernel identifies the FUSE server by this file descriptor.
            let mount = Command::new("mount")
                .args(["-i", "-t", "fuse", "-o"])
                .arg("fd=0,rootmode=40000,user_id=0,group_id=0")
                .arg("hanging")
                .arg(dir)
                .stdin(Stdio::from(device.try_clone()?))
                .output()?;
            let problem = String::from_utf8_lossy(&mount.stderr).into_owned();
            if mount.status.success() {
                Ok(device)
            } else {
                Err(std::io::Error::other(problem))
            }
        });
        match mounted {
            Ok(device) => Some(HangingDir {
                dir: dir.into(),
                _device: device,
            }),
            Err(problem) => {
                skip(&format!(
                    "a filesystem with FUSE can't be mounted here: {problem}: run as root"
                ));
                None
            }
        }
    }
}

impl Drop for HangingDir {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.dir).output();
    }
}
