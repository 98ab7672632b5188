//! Hides the differences between Linux, macOS and Windows, so that no other crate needs a `cfg` for
//! an operating system.
//!
//! Each module has two implementations of the same functions: `unix` and `windows`, or `linux` and
//! `other`. The first one documents them. An operation that a system lacks fails with
//! [`std::io::ErrorKind::Unsupported`], unless it is only an optimization.

#[cfg_attr(unix, path = "unix/fs.rs")]
#[cfg_attr(windows, path = "windows/fs.rs")]
pub mod fs;

#[cfg_attr(unix, path = "unix/path.rs")]
#[cfg_attr(windows, path = "windows/path.rs")]
pub mod path;

#[cfg(feature = "process")]
#[cfg_attr(unix, path = "unix/process.rs")]
#[cfg_attr(windows, path = "windows/process.rs")]
pub mod process;

#[cfg_attr(target_os = "linux", path = "linux/storage.rs")]
#[cfg_attr(not(target_os = "linux"), path = "other/storage.rs")]
pub mod storage;

#[cfg(feature = "process")]
#[cfg_attr(target_os = "linux", path = "linux/node.rs")]
#[cfg_attr(not(target_os = "linux"), path = "other/node.rs")]
pub mod node;

#[cfg(feature = "process")]
#[cfg_attr(target_os = "linux", path = "linux/sandbox.rs")]
#[cfg_attr(not(target_os = "linux"), path = "other/sandbox.rs")]
pub mod sandbox;

/// Whether this system can be an etcd node. On other systems, the binary is only the kubectl
/// plugin.
pub const SUPPORTS_NODES: bool = cfg!(target_os = "linux");

/// The target triple without its architecture.
pub const TARGET: &str = if cfg!(target_os = "macos") {
    "apple-darwin"
} else if cfg!(target_env = "msvc") {
    "pc-windows-msvc"
} else if cfg!(windows) {
    "pc-windows-gnu"
} else if cfg!(target_env = "musl") {
    "unknown-linux-musl"
} else {
    "unknown-linux-gnu"
};

#[derive(Debug, Clone, Copy)]
pub struct Space {
    /// The space that an unprivileged user can allocate.
    pub free_bytes: u64,
    pub total_bytes: u64,
}

/// The Linux filesystems that need special handling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Filesystem {
    Btrfs,
    Memory,
    Overlay,
    Xfs,
}

/// A contiguous part of a file.
#[derive(Debug, Clone)]
pub struct Extent {
    /// The location on the disk. `None` if the data is stored inline or is not yet allocated.
    pub physical: Option<std::ops::Range<u64>>,
    pub is_shared: bool,
}

#[cfg(not(target_os = "linux"))]
fn unsupported<T>(feature: &str) -> std::io::Result<T> {
    let message = format!("{feature} is not supported on this operating system");
    Err(std::io::Error::new(
        std::io::ErrorKind::Unsupported,
        message,
    ))
}
