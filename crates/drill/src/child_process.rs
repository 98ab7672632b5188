//! Starts programs that the kernel kills when the drill ends, however it ends.

use crate::report::StepError;
use restore::etcd_fatal_log::EtcdFatalLogScanner;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Returns a command that dies with this thread. It does not inherit the environment, which may
/// hold bucket credentials or `ETCD_*` settings.
pub(crate) fn tied_command(program: impl AsRef<OsStr>, dir: &Path) -> Command {
    let mut command = Command::new("setpriv");
    command
        .args(["--pdeathsig", "KILL", "--"])
        .arg(program)
        .current_dir(dir)
        .stdin(Stdio::null());
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    // cron's PATH lacks the directory of `ip` on some distributions.
    path.push(":/usr/bin:/usr/sbin:/sbin");
    command.env_clear().env("PATH", path);
    command
}

pub(crate) struct LoggedProcess {
    child: Child,
    name: &'static str,
    log: PathBuf,
}

impl LoggedProcess {
    pub(crate) fn start(
        name: &'static str,
        program: &Path,
        args: &[impl AsRef<OsStr>],
        dir: &Path,
    ) -> Result<Self, StepError> {
        let log = dir.join(format!("{name}.log"));
        let child = tied_command(program, dir)
            .args(args)
            .stdout(Stdio::null())
            .stderr(File::create(&log)?)
            .spawn();
        let child = child.map_err(|error| {
            StepError::Failed(format!(
                "cannot run setpriv, which is part of util-linux: {error}"
            ))
        })?;
        Ok(LoggedProcess { child, name, log })
    }

    pub(crate) fn check_is_running(&mut self) -> Result<(), StepError> {
        let Some(status) = self.child.try_wait()? else {
            return Ok(());
        };
        let (fatal, last) = read_log(&self.log);
        Err(StepError::Failed(format!(
            "{} exited ({status}): {}",
            self.name,
            fatal.unwrap_or(last)
        )))
    }

    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for LoggedProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns the last fatal error in a log, and its last line.
pub(crate) fn read_log(path: &Path) -> (Option<String>, String) {
    let (mut scanner, mut last) = (EtcdFatalLogScanner::default(), String::new());
    let lines = File::open(path)
        .into_iter()
        .flat_map(|log| BufReader::new(log).lines());
    for line in lines.map_while(Result::ok).filter(|line| !line.is_empty()) {
        scanner.read(&line);
        last = line;
    }
    (scanner.finish(), last)
}
