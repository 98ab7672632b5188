//! Opens a shell on a host through the system's `ssh`, and exchanges lines with it.
//!
//! The remote command is always `/bin/sh`, which every login shell can start. Everything else
//! travels on standard input.

use crate::cli::output::one_line;
use crate::commands::cluster_restore::stdio::{HEARTBEAT_INTERVAL, read_lines};
use anyhow::{Context, anyhow};
use std::collections::VecDeque;
use std::io::{Read, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The host name that stands for this machine.
pub(super) const LOCAL: &str = "local";
const SHELL: &str = "/bin/sh";
/// How many lines of other output are kept to explain a failure.
const MAX_NOISE_LINES: usize = 3;
const MAX_NOISE_CHARS: usize = 300;
/// How long a session gets to release its lock, so that the next command finds it free.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Connection {
    pub(super) host: String,
    child: Child,
    /// `None` only while the connection is dropped.
    input: Option<Arc<Mutex<ChildStdin>>>,
    lines: Receiver<String>,
    noise: VecDeque<String>,
}

impl Connection {
    /// `ssh` asks its own questions on the terminal, and prints its own errors.
    pub(super) fn open(host: &str, ssh_config: Option<&Path>) -> anyhow::Result<Self> {
        let mut command = match host {
            LOCAL => Command::new(SHELL),
            _ => ssh_command(host, ssh_config)?,
        };
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.context("cannot start the shell")?;
        let pipes = child.stdin.take().zip(child.stdout.take());
        let (input, output) = pipes.context("cannot attach to the shell")?;
        Ok(Connection {
            host: host.into(),
            child,
            input: Some(Arc::new(Mutex::new(input))),
            lines: read_lines(output),
            noise: VecDeque::new(),
        })
    }

    /// A write error is not reported, because the next read explains it better.
    pub(super) fn send_all(&self, mut bytes: impl Read) {
        if let Some(input) = &self.input {
            let mut input = input.lock().unwrap_or_else(PoisonError::into_inner);
            let _ = std::io::copy(&mut bytes, &mut *input);
        }
    }

    pub(super) fn send(&self, line: &str) {
        self.send_all(format!("{line}\n").as_bytes());
    }

    /// Returns the next line that `parse` accepts, or `None` after `timeout`. Other lines, such as
    /// the output of login scripts, are only quoted if the connection ends.
    pub(super) fn receive<T>(
        &mut self,
        timeout: Duration,
        parse: impl Fn(&str) -> Option<T>,
    ) -> anyhow::Result<Option<T>> {
        let deadline = Instant::now() + timeout;
        while let Some(timeout) = deadline.checked_duration_since(Instant::now()) {
            let line = match self.lines.recv_timeout(timeout) {
                Ok(line) => line,
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(self.error("the connection was closed"));
                }
            };
            if let Some(parsed) = parse(&line) {
                self.noise.clear();
                return Ok(Some(parsed));
            }
            if !line.is_empty() {
                self.noise
                    .push_back(line.chars().take(MAX_NOISE_CHARS).collect());
            }
            if self.noise.len() > MAX_NOISE_LINES {
                self.noise.pop_front();
            }
        }
        Ok(None)
    }

    /// Adds the host's last output to `problem`.
    pub(super) fn error(&self, problem: &str) -> anyhow::Error {
        let noise = self
            .noise
            .iter()
            .map(|line| format!("\n  {}", one_line(line)));
        anyhow!("{problem}{}", noise.collect::<String>())
    }

    /// Sends heartbeats until the connection is dropped.
    pub(super) fn start_heartbeat(&self) {
        let Some(input) = self.input.as_ref().map(Arc::downgrade) else {
            return;
        };
        std::thread::spawn(move || {
            while let Some(input) = {
                std::thread::sleep(HEARTBEAT_INTERVAL);
                input.upgrade()
            } {
                let mut input = input.lock().unwrap_or_else(PoisonError::into_inner);
                let _ = input.write_all(b"\n");
            }
        });
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.input = None;
        let _ = self.receive(CLOSE_TIMEOUT, |_| None::<()>);
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn ssh_command(host: &str, config: Option<&Path>) -> anyhow::Result<Command> {
    let ssh = || {
        let mut ssh = Command::new("ssh");
        if let Some(config) = config {
            ssh.arg("-F").arg(config);
        }
        ssh
    };
    let settings = ssh().args(["-G", "--", host]).stdin(Stdio::null()).output();
    let settings = settings.context("cannot run ssh; install an OpenSSH client")?;
    let settings = String::from_utf8_lossy(&settings.stdout);
    let mut ssh = ssh();
    for option in overrides(&settings) {
        ssh.args(["-o", option]);
    }
    ssh.args(["-T", "-a", "-x", "--", host, SHELL]);
    Ok(ssh)
}

/// Returns the options to add to the effective `settings`, as `ssh -G` prints them.
fn overrides(settings: &str) -> Vec<&'static str> {
    let value = |name: &str| {
        let mut lines = settings.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ').map(str::trim))
    };
    let mut options = vec![
        "ClearAllForwardings=yes",
        "ServerAliveInterval=10",
        "ServerAliveCountMax=3",
    ];
    if matches!(value("connecttimeout"), None | Some("none")) {
        options.push("ConnectTimeout=15");
    }
    if value("remotecommand").is_some() {
        options.push("RemoteCommand=none");
    }
    // With "no", ssh connects even if the key has changed. Stricter settings are kept.
    if !matches!(
        value("stricthostkeychecking"),
        Some("true" | "yes" | "ask" | "accept-new")
    ) {
        options.push("StrictHostKeyChecking=ask");
    }
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_key_checking_is_tightened_but_never_relaxed() {
        for (setting, is_overridden) in [("false", true), ("true", false), ("accept-new", false)] {
            let options = overrides(&format!("port 22\r\nstricthostkeychecking {setting}\r\n"));
            assert_eq!(
                options.contains(&"StrictHostKeyChecking=ask"),
                is_overridden
            );
        }
        assert!(overrides("").contains(&"StrictHostKeyChecking=ask"));
    }
}
