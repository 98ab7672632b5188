//! Runs commands next to one etcd member, as an administrator of its node would.

use super::transcript::Transcript;
use anyhow::{Context, Result, ensure};
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use test_support::etcd_server::TestEtcd;

pub(super) struct Node<'a> {
    name: String,
    member: &'a TestEtcd,
    program: &'a Path,
    transcript: &'a Transcript,
}

impl<'a> Node<'a> {
    pub(super) fn new(
        number: usize,
        member: &'a TestEtcd,
        program: &'a Path,
        transcript: &'a Transcript,
    ) -> Self {
        let name = format!("node-{number}");
        Node {
            name,
            member,
            program,
            transcript,
        }
    }

    /// The working directory of every command.
    pub(super) fn dir(&self) -> &Path {
        self.member.dir()
    }

    /// The complete backups, oldest first.
    pub(super) fn backups(&self) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.dir().join("backups"));
        let entries = entries.into_iter().flatten().flatten();
        let mut backups: Vec<_> = entries
            .filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'))
            .map(|entry| entry.path())
            .collect();
        backups.sort();
        backups
    }

    pub(super) fn command(&self, line: &str) -> Command {
        // setpriv ends the command if the demo is killed.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).arg(self.program);
        command.args(line.split(' ')).current_dir(self.dir());
        command.env("ETCDCTL_ENDPOINTS", &self.member.endpoint);
        command.env("CLICOLOR_FORCE", "1").env_remove("NO_COLOR");
        command
    }

    pub(super) fn start_backup_server(&self) -> Result<BackupServer> {
        let line = "backup-server --backup-dir backups";
        let shown = format!("etcd-lifeboat {line} --schedule '@every 10s' &");
        self.transcript.command(&self.name, &shown);
        let mut command = self.command(line);
        // The three nodes share the ports and the disk of this machine.
        command.args([
            "--schedule=@every 10s",
            "--listen=127.0.0.1:0",
            "--min-free=1",
        ]);
        let mut child = command.stderr(Stdio::piped()).spawn().context(NO_SETPRIV)?;
        let log = BufReader::new(child.stderr.take().context("no log")?);
        let (name, is_verbose) = (self.name.clone(), self.transcript.is_verbose);
        std::thread::spawn(move || {
            for line in log.lines().map_while(Result::ok).filter(|_| is_verbose) {
                anstream::println!("{name} | {line}");
            }
        });
        Ok(BackupServer(child))
    }

    /// Whether the command succeeded, and its interleaved standard output and standard error.
    fn capture(&self, line: &str, more: &[String]) -> Result<(bool, String)> {
        let (mut reader, writer) = std::io::pipe()?;
        let mut command = self.command(line);
        command
            .args(more)
            .stdout(writer.try_clone()?)
            .stderr(writer);
        let mut child = command.spawn().context(NO_SETPRIV)?;
        // It holds the write end of the pipe.
        drop(command);
        let mut output = String::new();
        reader.read_to_string(&mut output)?;
        Ok((child.wait()?.success(), output))
    }

    /// Runs a command that only `--verbose` shows.
    pub(super) fn run(&self, line: &str) -> Result<()> {
        if self.transcript.is_verbose {
            return self.show(line);
        }
        let (succeeded, output) = self.capture(line, &[])?;
        ensure!(succeeded, "etcd-lifeboat {line} failed: {output}");
        Ok(())
    }

    pub(super) fn show(&self, line: &str) -> Result<()> {
        self.show_with(line, &[])
    }

    /// Only `--verbose` shows the additional flags.
    pub(super) fn show_with(&self, line: &str, more: &[String]) -> Result<()> {
        ensure!(self.print(line, more)?, "etcd-lifeboat {line} failed");
        Ok(())
    }

    pub(super) fn show_failure(&self, line: &str) -> Result<()> {
        ensure!(
            !self.print(line, &[])?,
            "etcd-lifeboat {line} should have failed"
        );
        Ok(())
    }

    fn print(&self, line: &str, more: &[String]) -> Result<bool> {
        let rest = match more {
            [] => String::new(),
            _ if self.transcript.is_verbose => format!(" {}", more.join(" ")),
            _ => " ...".into(),
        };
        self.transcript
            .command(&self.name, &format!("etcd-lifeboat {line}{rest}"));
        let (succeeded, output) = self.capture(line, more)?;
        self.transcript.output(&output);
        Ok(succeeded)
    }

    pub(super) fn show_etcdctl(&self, args: &[&str]) -> String {
        self.transcript
            .command(&self.name, &format!("etcdctl {}", args.join(" ")));
        let output = self.member.etcdctl_ok(args);
        self.transcript.output(&output);
        output.trim().into()
    }
}

const NO_SETPRIV: &str = "cannot start setpriv; install the util-linux package";

pub(super) struct BackupServer(Child);

impl Drop for BackupServer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Turns Ctrl-C into an error, so that processes and directories are still cleaned up.
#[derive(Default)]
pub(super) struct Stop(Arc<AtomicBool>);

impl Stop {
    pub(super) fn on_ctrl_c() -> Stop {
        let stop = Stop::default();
        let flag = stop.0.clone();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            if runtime.is_ok_and(|runtime| runtime.block_on(tokio::signal::ctrl_c()).is_ok()) {
                flag.store(true, Ordering::Relaxed);
            }
        });
        stop
    }

    pub(super) fn wait_for(&self, what: &str, mut is_done: impl FnMut() -> bool) -> Result<()> {
        let deadline = Instant::now() + Duration::from_secs(300);
        loop {
            ensure!(!self.0.load(Ordering::Relaxed), "interrupted");
            if is_done() {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "timed out waiting for {what}; try --verbose"
            );
            std::thread::sleep(Duration::from_millis(500));
        }
    }
}
