//! Hands restored data from a backup server to a Job, and the results back.
//!
//! The Job's pod runs etcd as a sidecar next to a worker, both as an unprivileged user. The server
//! has no capabilities, so it can neither give files to that user nor connect to its sockets. The
//! two sides therefore exchange files, in a world-writable directory whose parent is private.

use crate::child_process::read_log;
use crate::etcd_checks::{
    self, CLIENT_SOCKET, ETCD_FLAGS, EtcdSupervisor, ExpectedState, remove_socket, runtime,
};
use crate::report::{DrillReport, DrillStep, StepError, StepName, StepResult};
use disk::durable_file;
use disk::progress::ProgressMonitor;
use disk::regular_file::read_small;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

/// The directory that the Job mounts, relative to the backup directory.
pub const SHARED_DIR: &str = ".drill/work";
/// The Job's deadline, which includes pulling the etcd image.
pub const DEADLINE: Duration = Duration::from_secs(900);
pub const WORKER_ARGS: [&str; 2] = ["drill-worker", "etcd"];
const EXPECTED_FILE: &str = "expected.json";
const RESULT_FILE: &str = "result.json";
const LOG_FILE: &str = "etcd.log";
const MAX_FILE_BYTES: u64 = 64 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the command of the etcd container.
pub fn etcd_command() -> Vec<String> {
    let words = ["etcd"].into_iter().chain(ETCD_FLAGS).map(String::from);
    words
        .chain([format!("--log-outputs=stderr,{LOG_FILE}")])
        .collect()
}

/// Shares `dir`, calls `request_job`, and adds the steps of the Job to the report.
pub(crate) fn delegate(
    dir: &Path,
    expected: ExpectedState,
    request_job: &dyn Fn(),
    monitor: &dyn ProgressMonitor,
    report: &mut DrillReport,
) {
    let exchange = || -> Result<Vec<DrillStep>, StepError> {
        durable_file::write(&dir.join(EXPECTED_FILE), &serde_json::to_vec(&expected)?)?;
        share(dir)?;
        request_job();
        let started = Instant::now();
        while !dir.join(RESULT_FILE).exists() {
            if started.elapsed() > DEADLINE || monitor.advance(0).is_break() {
                return Err(StepError::Failed(format!(
                    "the drill Job did not report within {} minutes; check the operator's log, and \
                     that this node can pull the etcd image",
                    DEADLINE.as_secs() / 60
                )));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(serde_json::from_slice(&read_small(
            &dir.join(RESULT_FILE),
            MAX_FILE_BYTES,
        )?)?)
    };
    match exchange() {
        Ok(steps) => {
            for mut step in steps {
                if (step.name, step.result) == (StepName::Start, StepResult::Failed)
                    && let Some(version) = &report.etcd_version
                {
                    step.detail = format!(
                        "check that the drill image matches etcd {version}; {}",
                        step.detail
                    );
                }
                report.push(step);
            }
        }
        Err(error) => drop(report.step::<()>(StepName::Start, || Err(error))),
    }
}

fn share(path: &Path) -> io::Result<()> {
    if !path.is_dir() {
        return durable_file::set_mode(path, 0o666);
    }
    path.read_dir()?
        .try_for_each(|entry| share(&entry?.path()))?;
    durable_file::set_mode(path, 0o777)
}

/// Runs in the Job's pod, in the shared directory. A failed step is the server's to report.
pub fn run_worker() -> io::Result<Vec<DrillStep>> {
    let expected = serde_json::from_slice(&read_small(Path::new(EXPECTED_FILE), MAX_FILE_BYTES)?)?;
    // etcd has a head start. It creates its socket before it loads the database.
    let socket = Path::new(CLIENT_SOCKET)
        .metadata()
        .and_then(|socket| socket.modified());
    let head_start = socket
        .ok()
        .and_then(|at| at.elapsed().ok())
        .unwrap_or_default();
    let mut report = DrillReport::new("");
    etcd_checks::run(&mut report, Path::new("."), expected, None, || {
        Ok(SidecarEtcd)
    });
    if let Some(start) = report.steps.first_mut() {
        start.took_ms += head_start.as_millis() as u64;
    }
    let partial = Path::new("./result.partial");
    durable_file::write(partial, &serde_json::to_vec(&report.steps)?)?;
    share(partial)?;
    durable_file::rename(partial, Path::new(RESULT_FILE))?;
    Ok(report.steps)
}

/// An etcd that shares this process's user and PID namespace, and that the kubelet restarts.
struct SidecarEtcd;

impl EtcdSupervisor for SidecarEtcd {
    fn check_is_running(&mut self) -> Result<(), StepError> {
        let fatal = read_log(Path::new(LOG_FILE)).0;
        fatal.map_or(Ok(()), |cause| {
            Err(StepError::Failed(format!("etcd exited: {cause}")))
        })
    }

    fn restart(&mut self) -> Result<(), StepError> {
        let pid = runtime()?.block_on(os::node::listener_pid(CLIENT_SOCKET.as_ref()))?;
        let pid = pid.ok_or_else(|| StepError::Failed("etcd's process is not visible".into()))?;
        remove_socket(Path::new("."))?;
        os::node::kill(pid, || std::thread::sleep(POLL_INTERVAL))?;
        Ok(())
    }
}
