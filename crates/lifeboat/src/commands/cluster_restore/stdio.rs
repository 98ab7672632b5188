//! Serves a `recover` command on standard input and output, as JSON lines.
//!
//! If the connection is lost, the current operation runs to its end before the process exits and
//! releases the node's lock. Other threads do all reading and writing, so that a dead connection
//! can never block the operation.

use super::terminal::{format_attachments, format_concerns};
use crate::cli::exit_code;
use crate::cli::process_setup::runtime;
use anyhow::Context;
use disk::progress::{NoopMonitor, ProgressMonitor};
use etcd_client::EtcdCredentials;
use recovery::coordinator::protocol::{Event, Reply};
use recovery::{Console, ConsoleMessage, LockHolder, NotConfirmed, Session, SessionSettings};
use serde::{Deserialize, Serialize};
use std::io::{BufRead, Read, Write};
use std::sync::mpsc::{Receiver, Sender, channel, sync_channel};
use std::time::Duration;

/// The workstation sends an empty line this often.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(60);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_LINE_BYTES: u64 = 4 << 20;

/// The first line of a session. It is not on the command line, where other users could read it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Greeting {
    pub(crate) backup_dir: String,
    /// etcd's user name and password.
    pub(crate) user: Option<(String, String)>,
}

/// Reads lines on a new thread, until the input ends. An overlong line arrives in pieces.
pub(crate) fn read_lines(input: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, lines) = sync_channel(16);
    std::thread::spawn(move || {
        let mut input = std::io::BufReader::new(input);
        loop {
            let mut line = Vec::new();
            let read = (&mut input)
                .take(MAX_LINE_BYTES)
                .read_until(b'\n', &mut line);
            let line = String::from_utf8_lossy(&line).trim_end().to_string();
            if !matches!(read, Ok(1..)) || sender.send(line).is_err() {
                return;
            }
        }
    });
    lines
}

pub(super) fn run() -> anyhow::Result<u8> {
    let (events, flushed) = start_writer();
    let holder = LockHolder::default();
    let served = serve(&SessionConsole(events), &holder);
    holder.withdraw();
    let _ = flushed.recv_timeout(FLUSH_TIMEOUT);
    served.map(|()| exit_code::SUCCESS)
}

fn serve(console: &SessionConsole, holder: &LockHolder) -> anyhow::Result<()> {
    let (runtime, requests) = (runtime()?, watch_connection(holder.clone()));
    console.send(Event::Reply(Reply::Done));
    let greeting = requests.recv().context("the connection was closed")?;
    let greeting: Greeting = serde_json::from_str(&greeting).context("invalid greeting")?;
    let settings = SessionSettings {
        backup_path: greeting.backup_dir.into(),
        user: (greeting.user).map(|(name, password)| EtcdCredentials { name, password }),
    };
    let mut session = Session::new(settings, holder.clone(), console);
    for request in requests {
        let command = serde_json::from_str(&request).context("invalid command")?;
        console.send(Event::Reply(runtime.block_on(session.run(command))));
    }
    Ok(())
}

/// Passes on all lines but heartbeats, until the connection ends or falls silent.
fn watch_connection(holder: LockHolder) -> Receiver<String> {
    let (lines, (sender, requests)) = (read_lines(std::io::stdin()), sync_channel(1));
    std::thread::spawn(move || {
        while let Ok(line) = lines.recv_timeout(HEARTBEAT_TIMEOUT) {
            if !line.is_empty() && sender.send(line).is_err() {
                break;
            }
        }
        holder.withdraw();
    });
    requests
}

/// The second result is disconnected once all events are written and their sender is dropped.
fn start_writer() -> (Sender<Event>, Receiver<()>) {
    let ((sender, events), (writing, flushed)) = (channel::<Event>(), channel());
    std::thread::spawn(move || {
        let _writing = writing;
        for event in events {
            let line = serde_json::to_string(&event).unwrap_or_default();
            let mut output = std::io::stdout();
            let _ = writeln!(output, "{line}").and_then(|()| output.flush());
        }
    });
    (sender, flushed)
}

struct SessionConsole(Sender<Event>);

impl SessionConsole {
    fn send(&self, event: Event) {
        let _ = self.0.send(event);
    }
}

impl Console for SessionConsole {
    fn show(&self, message: ConsoleMessage<'_>) {
        self.send(match message {
            ConsoleMessage::Step(text) => Event::Progress(text.into()),
            ConsoleMessage::Warning(text) => Event::Warning(text.into()),
            ConsoleMessage::Concerns(all) => Event::Review(format_concerns(all)),
            ConsoleMessage::Attachments(all) => Event::Review(format_attachments(all)),
            // The workstation shows one plan and one result for all nodes.
            ConsoleMessage::Reason(_)
            | ConsoleMessage::Result(_)
            | ConsoleMessage::Plan(_)
            | ConsoleMessage::Options(_) => return,
        });
    }

    /// The workstation sends only commands that the administrator has confirmed.
    fn confirm(&self, _member: &str, _prompt: &str) -> Result<(), NotConfirmed> {
        Ok(())
    }

    fn choose<'o>(
        &self,
        question: &str,
        _options: &[(&'o str, String)],
    ) -> Result<&'o str, NotConfirmed> {
        Err(NotConfirmed(question.into()))
    }

    fn progress(&self) -> Box<dyn ProgressMonitor + Send + Sync> {
        Box::new(NoopMonitor)
    }
}
