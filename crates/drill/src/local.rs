//! Runs a drill from the command line, with etcd as a child process.

use crate::api_server;
use crate::child_process::LoggedProcess;
use crate::etcd_checks::{self, ETCD_FLAGS, EtcdSupervisor, WAL_BYTES, remove_socket};
use crate::report::{DrillReport, StepError, StepName};
use crate::restored_data::ScratchRestore;
use disk::durable_file;
use disk::progress::ProgressMonitor;
use disk::staging_dir::HiddenStagingDir;
use etcd_client::EtcdCredentials;
use host::host_root::HostRoot;
use recovery::{LocalNode, etcd_binary_version, local_etcd_binary};
use repository::directory::FilesystemSpace;
use restore::{PointInTimeRevision, RestoreSource};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use text::escape::size;

/// Waits for the end of its input, which comes when the drill exits. The second attempt catches
/// files that etcd created while it was being killed.
const CLEANUP_SCRIPT: &str = r#"trap '' HUP INT TERM; read -r _; rm -rf -- "$SCRATCH" || { sleep 1; rm -rf -- "$SCRATCH"; }"#;

/// A private directory that is removed even if this process is killed. After a power failure, the
/// next drill removes it.
pub struct ScratchSpace {
    dir: HiddenStagingDir,
    /// `None` in a container without a shell.
    cleaner: Option<Child>,
}

impl ScratchSpace {
    pub fn create(parent: &Path) -> io::Result<Self> {
        let dir = HiddenStagingDir::create(
            &std::path::absolute(parent)?,
            "",
            "etcd-lifeboat-drill-",
            str::is_empty,
        )?;
        // Passing the path in the environment keeps `pkill -f etcd-lifeboat` from matching.
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", CLEANUP_SCRIPT])
            .env_clear()
            .env("SCRATCH", &dir.path);
        shell
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        Ok(ScratchSpace {
            cleaner: os::node::spawn_in_new_group(&mut shell).ok(),
            dir,
        })
    }

    pub fn path(&self) -> &Path {
        &self.dir.path
    }
}

impl Drop for ScratchSpace {
    fn drop(&mut self) {
        let _ = durable_file::remove_recursive(&self.dir.path);
        // Waiting closes the cleaner's input.
        let _ = self.cleaner.as_mut().map(Child::wait);
    }
}

#[derive(Debug, Clone, Default)]
pub struct LocalDrill {
    /// An absolute path. Defaults to this node's own etcd, or else the one in `PATH`.
    pub etcd: Option<PathBuf>,
    /// An absolute path.
    pub api_server: Option<PathBuf>,
    pub user: Option<EtcdCredentials>,
}

impl LocalDrill {
    pub fn run(
        &self,
        backup: &Path,
        point: Option<PointInTimeRevision>,
        scratch: &ScratchSpace,
        monitor: &dyn ProgressMonitor,
        report: &mut DrillReport,
    ) {
        let scratch = scratch.path();
        if let Some(problem) = endangers_etcd(backup, scratch) {
            report.step::<()>(StepName::Restore, || Err(StepError::Failed(problem)));
            return report.skip_remaining("an earlier step failed");
        }
        let etcd = self.etcd.clone().or_else(|| find_etcd(scratch));
        let etcd_version = etcd.as_deref().and_then(etcd_binary_version);
        let restored = ScratchRestore {
            backup,
            point,
            scratch,
            etcd_version,
            monitor,
        }
        .run(report);
        match (restored, etcd) {
            (Some(restored), Some(program)) => {
                let start = || ChildEtcd::start(program, scratch);
                if let Some(_running) = etcd_checks::run(
                    report,
                    scratch,
                    restored.expected,
                    self.user.as_ref(),
                    start,
                ) {
                    report.step(StepName::ApiServer, || match &self.api_server {
                        Some(program) => api_server::check(program, scratch, &restored),
                        None => Err(StepError::NotChecked("--api-server was not given".into())),
                    });
                }
            }
            (Some(_), None) if self.api_server.is_some() => {
                let problem = "--api-server needs an etcd binary; specify one with --etcd";
                report.step::<()>(StepName::Start, || Err(StepError::Failed(problem.into())));
            }
            (Some(_), None) => {
                report.skip_remaining("no etcd binary found; specify one with --etcd")
            }
            (None, _) => {}
        }
        report.skip_remaining("an earlier step failed");
    }
}

/// Returns the absolute path of a program. A name without a slash is looked up in `PATH`.
pub fn find_program(name: &Path) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).filter(|_| name.components().count() == 1);
    let mut candidates = dirs
        .map(|dir| dir.join(name))
        .chain((name.components().count() > 1).then(|| name.into()));
    std::path::absolute(candidates.find(|path| path.is_file())?).ok()
}

/// Returns a problem if the drill would use the reserve of the filesystem that this node's etcd is on.
fn endangers_etcd(backup: &Path, scratch: &Path) -> Option<String> {
    let data_dir = platform::locate_etcd(&HostRoot(Path::new("/")))
        .ok()?
        .data_dir?;
    let is_shared = os::fs::device(data_dir.as_ref()).ok()? == os::fs::device(scratch).ok()?;
    let space = FilesystemSpace::measure(scratch).ok()?;
    let needed = RestoreSource::open(backup)
        .ok()?
        .data_bytes
        .saturating_add(WAL_BYTES);
    (is_shared && !space.has_space_for(needed, None)).then(|| {
        format!(
            "the scratch directory shares a filesystem with {data_dir}, which has only {} free; \
             choose another one with --scratch-dir",
            size(space.free_bytes)
        )
    })
}

fn find_etcd(scratch: &Path) -> Option<PathBuf> {
    let own = LocalNode::from_files()
        .and_then(|node| local_etcd_binary(&node, &scratch.join("etcd")).ok());
    own.or_else(|| find_program(Path::new("etcd")))
}

struct ChildEtcd<'d> {
    program: PathBuf,
    dir: &'d Path,
    process: LoggedProcess,
}

impl<'d> ChildEtcd<'d> {
    fn start(program: PathBuf, dir: &'d Path) -> Result<Self, StepError> {
        let process = LoggedProcess::start("etcd", &program, &ETCD_FLAGS, dir)?;
        Ok(ChildEtcd {
            program,
            dir,
            process,
        })
    }
}

impl EtcdSupervisor for ChildEtcd<'_> {
    fn check_is_running(&mut self) -> Result<(), StepError> {
        self.process.check_is_running()
    }

    fn restart(&mut self) -> Result<(), StepError> {
        self.process.kill();
        remove_socket(self.dir)?;
        *self = Self::start(self.program.clone(), self.dir)?;
        Ok(())
    }
}
