//! Reads the log of a control-plane component to find out why it does not start.

use platform::control_plane::{ComponentLauncher, InstalledComponent};
use restore::etcd_fatal_log::EtcdFatalLogScanner;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The kubelet's default `podLogsDir`. It has `NAMESPACE_POD_UID/CONTAINER/RESTARTS.log`
/// (`BuildContainerLogsDirectory` in `pkg/kubelet/kuberuntime/helpers.go`).
const POD_LOGS: &str = "/var/log/pods";
/// Enough for the stack traces of all goroutines.
const TAIL_BYTES: u64 = 1 << 20;
const TAIL_LINES: &str = "--lines=3000";

/// Returns the last fatal error, or `None` if there is none or the log is unreadable.
pub(crate) fn last_fatal_error(component: &InstalledComponent) -> Option<String> {
    let log = match &component.started_by {
        ComponentLauncher::Unit(unit) => read_unit_journal(unit),
        ComponentLauncher::Manifest(_) => tail(&newest_pod_log(component.component.name())?),
    };
    EtcdFatalLogScanner::in_log(&String::from_utf8_lossy(&log?))
}

fn read_unit_journal(unit: &str) -> Option<Vec<u8>> {
    let mut journalctl = Command::new("journalctl");
    journalctl.args(["--no-pager", "--output=cat", TAIL_LINES, "--unit", unit]);
    Some(journalctl.stdin(Stdio::null()).output().ok()?.stdout)
}

fn newest_pod_log(container: &str) -> Option<PathBuf> {
    let entries = |dir: &Path| dir.read_dir().into_iter().flatten().flatten();
    let prefix = format!("kube-system_{container}-");
    let pods = entries(Path::new(POD_LOGS));
    let pods = pods.filter(|pod| pod.file_name().to_string_lossy().starts_with(&prefix));
    let logs = pods.flat_map(|pod| entries(&pod.path().join(container)));
    let logs = logs.map(|log| log.path());
    let logs = logs.filter(|log| log.extension().is_some_and(|end| end == "log"));
    logs.max_by_key(|log| log.metadata().and_then(|file| file.modified()).ok())
}

fn tail(path: &Path) -> Option<Vec<u8>> {
    let mut file = File::open(path).ok()?;
    let start = file.metadata().ok()?.len().saturating_sub(TAIL_BYTES);
    file.seek(SeekFrom::Start(start)).ok()?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}
