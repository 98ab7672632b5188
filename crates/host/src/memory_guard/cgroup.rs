//! Reads the memory limit of this process's cgroup and lists the processes that share it.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

const MOUNT: &str = "/sys/fs/cgroup";
/// The limit files of cgroup v2 and v1 (Linux: `Documentation/admin-guide/cgroup-v2.rst` and
/// `cgroup-v1/memory.rst`).
const LIMIT_FILES: [&str; 2] = ["memory.max", "memory.limit_in_bytes"];
/// cgroup v1 shows "no limit" as the largest multiple of the page size below 2^63.
const UNLIMITED_BYTES: u64 = 1 << 62;
const SERVER_COMMANDS: [&[u8]; 2] = [b"backup-server", b"volume-server"];

pub(super) struct Cgroup {
    dir: PathBuf,
    pub(super) limit_file: PathBuf,
    pub(super) limit_bytes: u64,
}

impl Cgroup {
    /// Returns this process's cgroup, or `None` if it has no memory limit.
    pub(super) fn current() -> Option<Self> {
        #[cfg(debug_assertions)]
        if let Some(dir) = std::env::var_os("LIFEBOAT_TEST_CGROUP_DIR") {
            return Self::open(dir.into());
        }
        let membership = read_to_string("/proc/self/cgroup").ok()?;
        let pid = std::process::id();
        let mut cgroups = candidate_dirs(&membership)
            .into_iter()
            .filter_map(Self::open);
        cgroups.find(|cgroup| cgroup.pids().contains(&pid))
    }

    fn open(dir: PathBuf) -> Option<Self> {
        let (limit_file, limit_bytes) = LIMIT_FILES.iter().find_map(|name| {
            let file = dir.join(name);
            let bytes: u64 = read_to_string(&file).ok()?.trim().parse().ok()?;
            (bytes < UNLIMITED_BYTES).then_some((file, bytes))
        })?;
        Some(Cgroup {
            dir,
            limit_file,
            limit_bytes,
        })
    }

    fn pids(&self) -> Vec<u32> {
        let text = read_to_string(self.dir.join("cgroup.procs")).unwrap_or_default();
        text.lines().filter_map(|pid| pid.parse().ok()).collect()
    }

    /// Returns the other processes, except those that have exited or are in another PID namespace.
    pub(super) fn other_processes(&self) -> Vec<Process> {
        let mut pids = self.pids();
        // cgroup v1 can list a process twice.
        pids.sort_unstable();
        pids.dedup();
        pids.retain(|pid| *pid != std::process::id());
        pids.into_iter().filter_map(Process::new).collect()
    }
}

/// Returns candidate directories for the memory cgroup, given `/proc/self/cgroup`. A container
/// usually has its cgroup mounted as the root, although that file may show the host's path.
fn candidate_dirs(membership: &str) -> Vec<PathBuf> {
    let line_dirs = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let mount = if controllers.is_empty() {
            PathBuf::from(MOUNT)
        } else {
            let has_memory = controllers.split(',').any(|name| name == "memory");
            has_memory.then(|| Path::new(MOUNT).join("memory"))?
        };
        Some([mount.join(path.trim_start_matches('/')), mount])
    };
    membership.lines().filter_map(line_dirs).flatten().collect()
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Process {
    pub(super) pid: u32,
    /// Resident anonymous memory, which the kernel cannot reclaim without swap.
    pub(super) anonymous_bytes: u64,
}

impl Process {
    pub(super) fn new(pid: u32) -> Option<Self> {
        let status = read_to_string(format!("/proc/{pid}/status")).ok()?;
        let value = status
            .lines()
            .find_map(|line| line.strip_prefix("RssAnon:"))?;
        let kib: u64 = value.split_whitespace().next()?.parse().ok()?;
        Some(Process {
            pid,
            anonymous_bytes: kib << 10,
        })
    }

    /// Returns whether the process has the same binary name as this one and is not a server.
    pub(super) fn is_command(&self) -> bool {
        let name = |pid: u32| std::fs::read(format!("/proc/{pid}/comm")).ok();
        name(self.pid) == name(std::process::id()) && !self.is_server()
    }

    pub(super) fn is_server(&self) -> bool {
        let cmdline = std::fs::read(format!("/proc/{}/cmdline", self.pid)).unwrap_or_default();
        let command = cmdline.split(|byte| *byte == 0).nth(1);
        command.is_some_and(|command| SERVER_COMMANDS.contains(&command))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_v1_and_v2_cgroup_dirs() {
        let paths = |paths: &[&str]| paths.iter().map(PathBuf::from).collect::<Vec<_>>();
        assert_eq!(candidate_dirs("0::/\n"), paths(&[MOUNT, MOUNT]));
        assert_eq!(
            candidate_dirs("0::/kubepods.slice/a:b\n"),
            paths(&["/sys/fs/cgroup/kubepods.slice/a:b", MOUNT])
        );
        assert_eq!(
            candidate_dirs("9:name=systemd:/x\n4:memory:/kubepods/a\n2:cpu,cpuacct:/x\n"),
            paths(&["/sys/fs/cgroup/memory/kubepods/a", "/sys/fs/cgroup/memory"])
        );
    }

    #[test]
    fn ignores_unlimited_cgroups() {
        for (file, content, limit) in [
            ("memory.max", "max\n", None),
            ("memory.max", "134217728\n", Some(128 << 20)),
            ("memory.limit_in_bytes", "9223372036854771712\n", None),
            ("memory.limit_in_bytes", "134217728\n", Some(128 << 20)),
        ] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join(file), content).unwrap();
            let found = Cgroup::open(dir.path().into());
            assert_eq!(found.map(|cgroup| cgroup.limit_bytes), limit, "{content}");
        }
    }
}
