//! Runs the coordinator's commands on the connected hosts.

use super::bootstrap::{become_root, start_session};
use super::connection::Connection;
use super::node_binary::NodeBinary;
use crate::cli::output::{self, one_line, with_causes};
use crate::cli::prompt::report_step;
use crate::commands::cluster_restore::stdio::Greeting;
use anyhow::{Context, anyhow};
use recovery::coordinator::protocol::{Command, Event, Reply};
use recovery::coordinator::{Failure, Sessions};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use text::escape::printable;

/// A node's own progress is shown only this often, so that a quick operation adds no lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Hosts {
    connections: Vec<Connection>,
    /// The path of the binary on each connected host.
    pub(super) binaries: Vec<String>,
    /// The hosts on which no session could be started.
    pub(super) failed: Vec<(String, anyhow::Error)>,
}

impl Hosts {
    pub(super) fn connect(
        hosts: &[String],
        ssh_config: Option<&Path>,
        node_binaries: &[PathBuf],
        greeting: &Greeting,
    ) -> anyhow::Result<Self> {
        let (mut all, mut shells) = (Hosts::default(), Vec::new());
        let (mut password, mut binaries) = (None, BTreeMap::new());
        // One at a time, because each may prompt.
        for host in hosts {
            let mut connection = Connection::open(host, ssh_config)?;
            match become_root(&mut connection, &mut password) {
                Ok(machine) => {
                    if !binaries.contains_key(&machine) {
                        binaries
                            .insert(machine.clone(), NodeBinary::find(&machine, node_binaries)?);
                    }
                    shells.push((connection, machine));
                }
                Err(error) => all.failed.push((host.clone(), error)),
            }
        }
        let started = concurrently(shells.iter_mut(), |(connection, machine)| {
            let binary = binaries.get(machine).context("no binary")?;
            start_session(connection, binary, greeting)
        });
        for ((connection, _), started) in shells.into_iter().zip(started) {
            match started {
                Ok(path) => {
                    all.connections.push(connection);
                    all.binaries.push(path);
                }
                Err(error) => all.failed.push((connection.host.clone(), error)),
            }
        }
        Ok(all)
    }

    /// Returns the name that the user gave for a connected host.
    pub(super) fn name(&self, host: usize) -> String {
        one_line(self.connections.get(host).map_or("", |one| &one.host))
    }
}

impl Sessions for Hosts {
    fn count(&self) -> usize {
        self.connections.len()
    }

    fn run(&mut self, commands: Vec<(usize, Command)>) -> Result<Vec<Reply>, Failure> {
        let mut unused: Vec<_> = self.connections.iter_mut().map(Some).collect();
        let calls = commands
            .iter()
            .map(|(host, command)| (unused.get_mut(*host).and_then(Option::take), command));
        let replies = concurrently(calls, |(connection, command)| {
            call(connection.context("no such host")?, command)
        });
        let hosts = commands.iter().map(|(host, _)| *host);
        let failure = |host, error| Failure {
            host,
            problem: with_causes(&error),
        };
        hosts
            .zip(replies)
            .map(|(host, reply)| reply.map_err(|error| failure(host, error)))
            .collect()
    }
}

fn concurrently<I: Send, T: Send>(
    items: impl Iterator<Item = I>,
    work: impl Fn(I) -> anyhow::Result<T> + Sync,
) -> Vec<anyhow::Result<T>> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.map(|item| scope.spawn(|| work(item))).collect();
        let results = threads.into_iter().map(|thread| thread.join());
        results
            .map(|result| result.unwrap_or_else(|_| Err(anyhow!("internal error"))))
            .collect()
    })
}

/// Waits without a limit: the node bounds its own waits, and ssh detects a dead connection.
fn call(connection: &mut Connection, command: &Command) -> anyhow::Result<Reply> {
    connection.send(&serde_json::to_string(command)?);
    let (mut progress, mut shown_at) = (None, Instant::now());
    loop {
        let timeout = PROGRESS_INTERVAL.saturating_sub(shown_at.elapsed());
        match connection.receive(timeout, |line| serde_json::from_str(line).ok())? {
            Some(Event::Reply(reply)) => return Ok(reply),
            Some(Event::Progress(text)) => progress = Some(text),
            Some(Event::Warning(text)) => {
                report_step(&format!("{}: warning: {text}", connection.host))
            }
            Some(Event::Review(text)) => output::print(&printable(&text)),
            None => {
                if let Some(text) = progress.take() {
                    report_step(&format!("{}: {text}", connection.host));
                }
                shown_at = Instant::now();
            }
        }
    }
}
