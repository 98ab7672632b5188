//! Controls processes and resolves paths for the commands that run on a node.

use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::io::Errno;
use rustix::process::{self, Pid, PidfdFlags, Resource, Rlimit, Signal};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

pub fn is_root() -> bool {
    process::geteuid().is_root()
}

/// Returns a short path that refers to `file` for as long as it is open.
pub fn path_of(file: &File) -> io::Result<PathBuf> {
    Ok(format!("/proc/self/fd/{}", file.as_raw_fd()).into())
}

/// Resolves symlinks as if `root` were the root directory.
pub fn resolve_in_root(root: &Path, path: &str) -> io::Result<PathBuf> {
    let root = File::open(root)?;
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let fd = rustix::fs::openat2(&root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT)?;
    let file = File::from(fd);
    std::fs::read_link(path_of(&file)?)
}

/// Makes allocations fail above `max_bytes`.
pub fn limit_allocations(max_bytes: u64) -> io::Result<()> {
    // A failed allocation aborts the process. A core dump would contain secrets and take memory to
    // write.
    for (resource, bytes) in [(Resource::Core, 0), (Resource::Data, max_bytes)] {
        let Rlimit { current, maximum } = process::getrlimit(resource);
        let current = Some(current.map_or(bytes, |current| current.min(bytes)));
        process::setrlimit(resource, Rlimit { current, maximum })?;
    }
    Ok(())
}

pub fn lower_thread_priority() {
    const LOWEST_PRIORITY: i32 = 19;
    // The systemd unit has already lowered the priority, and forbids changing it.
    if process::getpriority_process(None).is_ok_and(|nice| nice <= 0) {
        // On Linux, this affects only the calling thread.
        let _ = process::setpriority_process(None, LOWEST_PRIORITY);
    }
}

/// Starts a process that does not receive the signals from this process's terminal.
pub fn spawn_in_new_group(command: &mut Command) -> io::Result<Child> {
    command.process_group(0).spawn()
}

/// Returns the process that listens on a Unix socket, if it is in this PID namespace.
pub async fn listener_pid(socket: &Path) -> io::Result<Option<i32>> {
    let peer = tokio::net::UnixStream::connect(socket).await?.peer_cred()?;
    Ok(peer.pid().filter(|pid| *pid != 0))
}

/// Sends SIGKILL, and calls `wait` until the process is gone.
pub fn kill(pid: i32, wait: impl Fn()) -> io::Result<()> {
    let pid = Pid::from_raw(pid).ok_or(Errno::SRCH)?;
    process::kill_process(pid, Signal::KILL)?;
    while process::test_kill_process(pid).is_ok() {
        wait();
    }
    Ok(())
}

/// Sends SIGTERM, or SIGKILL if `force` is set, unless the process has exited. Calls `is_target`
/// after pinning the process, because its PID may have been reused.
pub fn terminate_if(pid: i32, force: bool, is_target: impl FnOnce() -> bool) -> io::Result<()> {
    let pin = |pid| process::pidfd_open(pid, PidfdFlags::empty()).ok();
    let Some(pinned) = Pid::from_raw(pid).and_then(pin).filter(|_| is_target()) else {
        return Ok(());
    };
    let signal = if force { Signal::KILL } else { Signal::TERM };
    match process::pidfd_send_signal(&pinned, signal) {
        Err(Errno::SRCH) | Ok(()) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Returns whether another descriptor or memory mapping, in any process, refers to the file. The
/// kernel grants a write lease only if none does (Linux: `check_conflicting_open` in `fs/locks.c`).
pub fn is_open_elsewhere(file: &File) -> io::Result<bool> {
    /// Linux: `include/uapi/asm-generic/fcntl.h`.
    const F_SETSIG: libc::c_int = 10;
    let control = |command: libc::c_int, argument: libc::c_int| {
        // SAFETY: `file` keeps the descriptor open, and the commands below take an integer and
        // access no memory.
        #[allow(unsafe_code)]
        let result = unsafe { libc::fcntl(file.as_raw_fd(), command, argument) };
        if result < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(())
    };
    // Opening a leased file signals the holder. The default, SIGIO, would end this process, while
    // SIGURG is ignored.
    control(F_SETSIG, libc::SIGURG)?;
    match control(libc::F_SETLEASE, libc::F_WRLCK) {
        Ok(()) => control(libc::F_SETLEASE, libc::F_UNLCK).map(|()| false),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
        Err(error) => Err(error),
    }
}

/// Returns whether `path` still refers to the open file.
pub fn is_same_file(file: &File, path: &Path) -> io::Result<bool> {
    let open = file.metadata()?;
    Ok(crate::fs::file_id(path)? == (open.dev(), open.ino()))
}
