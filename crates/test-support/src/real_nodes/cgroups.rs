//! Manages the cgroups of nodes under cgroup v1 or v2.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The v1 controllers that a kubelet needs.
pub(super) const CONTROLLERS: [&str; 7] = [
    "cpu", "cpuacct", "cpuset", "devices", "freezer", "memory", "pids",
];

const TOP: &str = "/sys/fs/cgroup";

/// Returns whether the host uses only cgroup v2.
pub(super) fn is_version_2() -> bool {
    Path::new(TOP).join("cgroup.controllers").exists()
}

/// Enables the v2 controllers that a kubelet needs for children of the root cgroup.
pub(super) fn give_controllers() -> Result<(), String> {
    let file = Path::new(TOP).join("cgroup.subtree_control");
    std::fs::write(&file, "+cpu +cpuset +memory +pids").map_err(|error| {
        format!(
            "cgroups cannot have the controllers cpu, cpuset, memory and pids: {}: {error}. In a container, all processes must be in \
             cgroups below {TOP} first",
            file.display()
        )
    })
}

/// Returns the controllers and directory of each parent for node cgroups.
///
/// With v1, these are the cgroups of this process. With v2, it is the root, the only cgroup that
/// can both hold processes and delegate controllers.
pub(super) fn parents() -> Vec<(String, PathBuf)> {
    if is_version_2() {
        return vec![(String::new(), PathBuf::from(TOP))];
    }
    let own = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let mut all = Vec::new();
    for line in own.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let controllers = parts.next().unwrap_or_default().trim_start_matches("name=");
        let path = parts.next().unwrap_or_default().trim_start_matches('/');
        let top = match controllers {
            "" => Path::new(TOP).join("unified"),
            controllers => Path::new(TOP).join(controllers),
        };
        all.push((controllers.to_string(), top.join(path)));
    }
    all
}

/// Freezes or thaws all processes of a node and waits for that to take effect.
pub(super) fn freeze(groups: &[PathBuf], frozen: bool) -> Result<(), String> {
    let group = if is_version_2() {
        groups.first()
    } else {
        groups
            .iter()
            .find(|group| group.join("freezer.state").exists())
    };
    let group = group.ok_or("this machine has no freezer for cgroups")?;
    // The file and value to write, and the file and line that confirm the change.
    let (file, word, state, done) = match (is_version_2(), frozen) {
        (true, true) => ("cgroup.freeze", "1", "cgroup.events", "frozen 1"),
        (true, false) => ("cgroup.freeze", "0", "cgroup.events", "frozen 0"),
        (false, true) => ("freezer.state", "FROZEN", "freezer.state", "FROZEN"),
        (false, false) => ("freezer.state", "THAWED", "freezer.state", "THAWED"),
    };
    let failed = |error: std::io::Error| format!("{}: {error}", group.display());
    std::fs::write(group.join(file), word).map_err(failed)?;
    let state = group.join(state);
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        let lines = std::fs::read_to_string(&state).map_err(failed)?;
        if lines.lines().any(|line| line == done) {
            break;
        }
        if Instant::now() > deadline {
            return Err(format!("{} does not become {done}", state.display()));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Removes the cgroups with this prefix whose cluster was killed and has no directory left.
pub fn remove_stale(prefix: &str) {
    let is_left = |group: &PathBuf| {
        let name = group.file_name().unwrap_or_default().to_string_lossy();
        let folder = name.rsplit_once("-node").map(|(cluster, _)| cluster);
        let folder = folder.map(|folder| std::env::temp_dir().join(folder));
        // A running cluster may have its directory elsewhere.
        folder.is_some_and(|folder| !folder.exists()) && processes(group).is_empty()
    };
    let left = with_name(prefix).into_iter().filter(is_left).collect();
    remove(left);
}

/// Returns the processes in a cgroup and its descendants.
#[must_use]
pub fn processes(group: &Path) -> Vec<u32> {
    let file = group.join("cgroup.procs");
    let own = std::fs::read_to_string(file).unwrap_or_default();
    let mut all: Vec<u32> = own.lines().filter_map(|line| line.parse().ok()).collect();
    for entry in std::fs::read_dir(group).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            all.extend(processes(&entry.path()));
        }
    }
    all
}

/// Returns the node cgroups whose names contain `part`.
#[must_use]
pub fn with_name(part: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for (_, parent) in parents() {
        let groups = std::fs::read_dir(parent).into_iter().flatten().flatten();
        found.extend(groups.map(|entry| entry.path()).filter(|group| {
            let name = group.file_name().unwrap_or_default().to_string_lossy();
            name.contains(part)
        }));
    }
    found
}

/// Removes cgroups recursively as soon as they are empty.
pub(super) fn remove(mut groups: Vec<PathBuf>) {
    for _ in 0..50 {
        groups.retain(|group| group.is_dir());
        if groups.is_empty() {
            return;
        }
        for group in &groups {
            let _ = Command::new("find")
                .arg(group)
                .args(["-depth", "-type", "d", "-exec", "rmdir", "{}", "+"])
                .stderr(Stdio::null())
                .status();
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}
