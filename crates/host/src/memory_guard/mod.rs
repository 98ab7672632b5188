//! Prevents commands from getting a server OOM-killed when they share its memory limit.
//!
//! `kubectl lifeboat` runs commands in the server's container. With cgroup v2, the kubelet sets
//! `memory.oom.group`, so the kernel kills every process in a container that runs out of memory,
//! regardless of `oom_score_adj` (kubernetes/kubernetes:
//! `pkg/kubelet/kuberuntime/kuberuntime_container_linux.go`). Commands must therefore stay below
//! the limit themselves:
//!
//! 1. Commands that read a database run one at a time, and only a few may queue.
//! 2. The largest command exits with an error when the container nears its limit.
//! 3. `RLIMIT_DATA` rejects allocations that are too sudden for that check.

mod cgroup;

use cgroup::{Cgroup, Process};
use std::fs::{File, TryLockError};
use std::io;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use text::escape::size;

/// The prefix of keepalive messages, which `kubectl lifeboat` relays.
pub const PROGRESS_PREFIX: &str = "still ";

/// Includes queued commands, which use about 1 MiB each.
const MAX_COMMANDS: usize = 8;
/// Headroom for the page cache, the kernel and allocations between two checks.
const RESERVE_BYTES: u64 = 16 << 20;
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// The running command may hang on a disk. After this time, `kubectl lifeboat` tries another node.
const MAX_WAIT: Duration = Duration::from_secs(120);
/// A larger limit, often that of the entire machine, is enough for concurrent commands.
const MAX_GUARDED_BYTES: u64 = 512 << 20;
const WATCHER_STACK_BYTES: usize = 128 << 10;

static HAS_PERMIT: AtomicBool = AtomicBool::new(false);
static ON_PROGRESS: OnceLock<fn(KeepaliveMessage)> = OnceLock::new();

#[derive(Debug, thiserror::Error)]
pub enum MemoryGuardError {
    #[error("cannot set a memory limit for this command")]
    SetLimit(#[source] io::Error),
    #[error("cannot monitor this command's memory usage")]
    Monitor(#[source] io::Error),
    #[error(
        "too many commands ({0}) are already running in the backup server's \
         container; starting another could exceed its memory limit. Try again later"
    )]
    TooManyCommands(usize),
    #[error("cannot lock {path}")]
    Lock { path: PathBuf, source: io::Error },
    #[error(
        "timed out after {}s waiting for other commands in the backup server's \
         container to finish; try again later, or run etcd-lifeboat directly on the \
         node",
        .0.as_secs()
    )]
    Timeout(Duration),
}

/// The container is close to its limit, and this is its largest command.
#[derive(Debug, thiserror::Error)]
#[error(
    "out of memory: this command was aborted while using {}. The backup server's \
     container is close to its {} memory limit. Select fewer objects, or run \
     etcd-lifeboat directly on the node",
    size(*.used_bytes), size(*.limit_bytes)
)]
pub struct OutOfMemory {
    used_bytes: u64,
    limit_bytes: u64,
}

/// A periodic keepalive message.
#[derive(Debug, thiserror::Error)]
pub enum KeepaliveMessage {
    #[error(
        "{PROGRESS_PREFIX}waiting for another command in the backup server's \
         container to finish (commands are queued to limit memory usage)"
    )]
    Waiting,
    #[error("{PROGRESS_PREFIX}working ({}s elapsed)", .0.as_secs())]
    Working(Duration),
}

fn report(progress: KeepaliveMessage) {
    if let Some(on_progress) = ON_PROGRESS.get() {
        on_progress(progress);
    }
}

/// A command's expected memory usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpectedMemoryUsage {
    /// Uses a few MiB, and waits for other commands only if it calls [`acquire_permit`].
    Light,
    /// Reads a database or the change log.
    Heavy,
    /// Like `Light`, but runs indefinitely, so it must leave room for other commands.
    Session,
}

/// A permit to run a memory-intensive command, released on drop.
pub struct MemoryPermit(Option<File>);

impl Drop for MemoryPermit {
    fn drop(&mut self) {
        if self.0.is_some() {
            HAS_PERMIT.store(false, Ordering::Relaxed);
        }
    }
}

/// Returns how much memory is left within this process's limit, or `None` if it has no limit.
pub fn unused_limit_bytes() -> Option<u64> {
    let cgroup = Cgroup::current()?;
    let all = cgroup
        .other_processes()
        .into_iter()
        .chain(Process::new(std::process::id()));
    let used: u64 = all.map(|process| process.anonymous_bytes).sum();
    Some(cgroup.limit_bytes.saturating_sub(used))
}

fn cgroup_shared_with_server() -> Option<Cgroup> {
    let cgroup = Cgroup::current().filter(|cgroup| cgroup.limit_bytes <= MAX_GUARDED_BYTES)?;
    let has_server = cgroup.other_processes().iter().any(Process::is_server);
    has_server.then_some(cgroup)
}

/// Waits until no other command in the container is reading a database or the change log.
pub fn acquire_permit() -> Result<MemoryPermit, MemoryGuardError> {
    acquire_permit_within(MAX_WAIT)
}

/// Like [`acquire_permit`], but returns `None` instead of waiting.
pub fn try_acquire_permit() -> Result<Option<MemoryPermit>, MemoryGuardError> {
    match acquire_permit_within(Duration::ZERO) {
        Err(MemoryGuardError::Timeout(_) | MemoryGuardError::TooManyCommands(_)) => Ok(None),
        permit => permit.map(Some),
    }
}

fn acquire_permit_within(max_wait: Duration) -> Result<MemoryPermit, MemoryGuardError> {
    let cgroup = cgroup_shared_with_server().filter(|_| !HAS_PERMIT.load(Ordering::Relaxed));
    let Some(cgroup) = cgroup else {
        return Ok(MemoryPermit(None));
    };
    let lock = lock_limit_file(&cgroup, max_wait)?;
    HAS_PERMIT.store(true, Ordering::Relaxed);
    Ok(MemoryPermit(Some(lock)))
}

/// Queues this command and limits its memory if it shares a memory limit with a server. Later calls
/// to [`acquire_permit`] also use `on_progress`. `abort` must exit the process.
pub fn install_guard(
    usage: ExpectedMemoryUsage,
    on_progress: fn(KeepaliveMessage),
    abort: fn(OutOfMemory) -> !,
) -> Result<MemoryPermit, MemoryGuardError> {
    ON_PROGRESS.get_or_init(|| on_progress);
    let Some(cgroup) = cgroup_shared_with_server() else {
        return Ok(MemoryPermit(None));
    };
    // Best effort: if the kernel kills individual processes, it should pick this one.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    let permit = if usage == ExpectedMemoryUsage::Heavy {
        acquire_permit()?
    } else {
        let is_session = usage == ExpectedMemoryUsage::Session;
        check_command_limit(
            &cgroup,
            if is_session {
                MAX_COMMANDS / 2
            } else {
                MAX_COMMANDS
            },
        )?;
        MemoryPermit(None)
    };
    limit_allocations(&cgroup).map_err(MemoryGuardError::SetLimit)?;
    let watcher = std::thread::Builder::new().stack_size(WATCHER_STACK_BYTES);
    let spawned = watcher.spawn(move || watch(&cgroup, abort));
    spawned.map_err(MemoryGuardError::Monitor)?;
    Ok(permit)
}

fn check_command_limit(cgroup: &Cgroup, limit: usize) -> Result<(), MemoryGuardError> {
    let others = cgroup.other_processes();
    let commands = others.iter().filter(|process| process.is_command()).count();
    if commands >= limit {
        return Err(MemoryGuardError::TooManyCommands(commands));
    }
    Ok(())
}

/// Locks the cgroup's limit file, which exactly these processes share. This avoids the need for a
/// writable directory.
fn lock_limit_file(cgroup: &Cgroup, max_wait: Duration) -> Result<File, MemoryGuardError> {
    let failed = |source| MemoryGuardError::Lock {
        path: cgroup.limit_file.clone(),
        source,
    };
    let file = File::open(&cgroup.limit_file).map_err(failed)?;
    let start = Instant::now();
    let mut next_report = Duration::ZERO;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => {}
            Err(error) => return Err(failed(error.into())),
        }
        if next_report.is_zero() {
            check_command_limit(cgroup, MAX_COMMANDS)?;
        }
        let waited = start.elapsed();
        if waited >= max_wait {
            return Err(MemoryGuardError::Timeout(waited));
        }
        if waited >= next_report {
            report(KeepaliveMessage::Waiting);
            next_report = waited + REPORT_INTERVAL;
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

fn limit_allocations(cgroup: &Cgroup) -> io::Result<()> {
    // Other commands are short-lived, so `watch` accounts for them instead.
    let others = cgroup.other_processes();
    let resident = others.iter().filter(|process| !process.is_command());
    let used: u64 = resident.map(|process| process.anonymous_bytes).sum();
    let free = cgroup.limit_bytes.saturating_sub(used).max(RESERVE_BYTES);
    os::node::limit_allocations(free)
}

/// Returns whether memory is low and this is the largest command.
fn must_exit(this: Process, others: &[Process], limit_bytes: u64) -> bool {
    let all = others.iter().chain([&this]);
    let used: u64 = all.map(|process| process.anonymous_bytes).sum();
    let is_larger =
        |other: &Process| other.anonymous_bytes > this.anonymous_bytes && other.is_command();
    used + RESERVE_BYTES > limit_bytes && !others.iter().any(is_larger)
}

/// Monitors memory usage and reports progress until the process exits.
fn watch(cgroup: &Cgroup, abort: fn(OutOfMemory) -> !) {
    let pid = std::process::id();
    let (start, mut next_report) = (Instant::now(), REPORT_INTERVAL);
    let mut cpu_ticks = main_thread_cpu_ticks();
    loop {
        if let Some(this) = Process::new(pid)
            && must_exit(this, &cgroup.other_processes(), cgroup.limit_bytes)
        {
            abort(OutOfMemory {
                used_bytes: this.anonymous_bytes,
                limit_bytes: cgroup.limit_bytes,
            });
        }
        let elapsed = start.elapsed();
        if HAS_PERMIT.load(Ordering::Relaxed) && elapsed >= next_report {
            next_report = elapsed + REPORT_INTERVAL;
            // Stay silent when hung on a disk, so that `kubectl lifeboat` tries another node.
            let before = std::mem::replace(&mut cpu_ticks, main_thread_cpu_ticks());
            if cpu_ticks != before {
                report(KeepaliveMessage::Working(elapsed));
            }
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
}

/// Returns `utime`, field 14 in `proc_pid_stat(5)`. Field 2 is a parenthesized name that can
/// contain spaces.
fn main_thread_cpu_ticks() -> Option<u64> {
    let path = format!("/proc/self/task/{}/stat", std::process::id());
    let stat = std::fs::read_to_string(path).ok()?;
    let (_, fields) = stat.rsplit_once(')')?;
    fields.split_whitespace().nth(11)?.parse().ok()
}
