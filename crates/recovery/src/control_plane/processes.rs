//! Finds and signals processes by the exact command line in their manifest, so that a tenant's
//! control plane in a pod is not mistaken for the node's.
//!
//! containerd never restarts a container by itself, so stopping a pod needs no containerd client.

use std::io;
use std::path::Path;

pub(crate) fn find_by_command(command: &[String]) -> io::Result<Vec<i32>> {
    let mut pids = Vec::new();
    for entry in std::fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        if has_command(pid, command) {
            pids.push(pid);
        }
    }
    Ok(pids)
}

/// Returns whether a process has `path` open, which shows that it has access to the file.
pub(crate) fn has_file_open(pid: i32, path: &Path) -> bool {
    let Ok(target) = os::fs::file_id(path) else {
        return false;
    };
    let files = std::fs::read_dir(format!("/proc/{pid}/fd"));
    files
        .into_iter()
        .flatten()
        .flatten()
        .any(|file| os::fs::file_id(&file.path()).is_ok_and(|open| open == target))
}

/// Compares a process's command line, ignoring arguments that the kubelet expands.
fn has_command(pid: i32, command: &[String]) -> bool {
    // The process may have exited in the meantime.
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let line = line.strip_suffix(b"\0").unwrap_or_default();
    if line.is_empty() || command.is_empty() {
        return false;
    }
    let words: Vec<_> = line.split(|byte| *byte == 0).collect();
    words.len() == command.len()
        && words
            .iter()
            .zip(command)
            .all(|(word, expected)| *word == expected.as_bytes() || expected.contains("$("))
}

pub(crate) fn is_kubelet_running() -> bool {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.into_iter().any(|entry| {
        let read = |file: &str| std::fs::read(entry.path().join(file)).unwrap_or_default();
        // A zombie has an empty command line.
        read("comm") == b"kubelet\n" && !read("cmdline").is_empty()
    })
}

/// Sends SIGTERM to the matching processes, or SIGKILL if `force` is set.
pub(crate) fn terminate(command: &[String], force: bool) -> io::Result<()> {
    for pid in find_by_command(command)? {
        os::node::terminate_if(pid, force, || has_command(pid, command))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn finds_and_terminates_by_exact_command_line() {
        // This duration makes the command line unique.
        let time = format!("{}.25", 100_000 + std::process::id());
        let words = |words: &[&str]| words.iter().map(ToString::to_string).collect::<Vec<_>>();
        let command = words(&["sleep", &time]);
        assert_eq!(find_by_command(&command).unwrap(), Vec::<i32>::new());
        let mut sleeps = Command::new("sleep").arg(&time).spawn().unwrap();
        let pid = i32::try_from(sleeps.id()).unwrap();
        let open = loop {
            // Between fork and exec, the child has the command line of the test.
            match find_by_command(&command).unwrap() {
                open if open.is_empty() => std::thread::yield_now(),
                open => break open,
            }
        };
        assert_eq!(open, [pid]);
        let exe = std::fs::canonicalize("/proc/self/exe").unwrap();
        assert!(!has_file_open(pid, &exe));
        let own = i32::try_from(std::process::id()).unwrap();
        let held = std::fs::File::open(&exe).unwrap();
        assert!(has_file_open(own, &exe));
        drop(held);
        let unknown = find_by_command(&words(&["sleep", "$(TIME)"])).unwrap();
        assert!(unknown.contains(&pid));
        assert!(find_by_command(&words(&["sleep"])).unwrap().is_empty());
        terminate(&words(&["sleep", "1", &time]), true).unwrap();
        assert!(sleeps.try_wait().unwrap().is_none());
        terminate(&command, false).unwrap();
        assert!(!sleeps.wait().unwrap().success());
    }
}
