//! Turns a shell on a node into a session: becomes root, provides the binary and starts it.
//!
//! A shell may read ahead, so nothing is sent until the previous input has been answered.

use super::connection::{Connection, LOCAL};
use super::node_binary::NodeBinary;
use crate::cli::output::one_line;
use crate::cli::prompt::is_interactive;
use crate::commands::cluster_restore::stdio::Greeting;
use anyhow::{Context, bail};
use recovery::coordinator::protocol::Event;
use std::time::Duration;
use text::shell::quote;

/// Marks the lines of our scripts among the output of login scripts.
const TAG: &str = "etcd-lifeboat-recover";
/// Includes the time in which the user answers ssh's questions.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(300);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);

const PROBE: &str = r#"exec 2>&1; printf '\n%s %s %s\n' "$tag" "$(id -u)" "$(uname -sm)""#;
/// sudo's prompt is a line of ours, so the password is sent only when sudo reads it.
const SUDO: &str = r#"exec sudo -S -p "
$tag password
" /bin/sh -c 'echo "$0 root"; exec /bin/sh' "$tag""#;
const LAUNCH: &str = include_str!("launch.sh");

/// Sends a script as one compound command, so that a truncated one does not run.
fn run_script(connection: &Connection, variables: &[(&str, &str)], script: &str) {
    let variables = [("tag", TAG)].into_iter().chain(variables.iter().copied());
    let lines = variables.map(|(name, value)| format!("{name}={}\n", quote(value)));
    let script = script.replace('\r', "");
    connection.send(&format!("{{ {}{script}\n}}", lines.collect::<String>()));
}

fn answer(connection: &mut Connection, timeout: Duration) -> anyhow::Result<String> {
    let parse = |line: &str| Some(line.strip_prefix(TAG)?.trim().to_string());
    let answer = connection.receive(timeout, parse)?;
    answer.ok_or_else(|| connection.error("the host does not respond"))
}

/// Becomes root, and returns the machine's architecture. `password` is the last one that the user
/// entered, which is tried first.
pub(super) fn become_root(
    connection: &mut Connection,
    password: &mut Option<String>,
) -> anyhow::Result<String> {
    run_script(connection, &[], PROBE);
    let probed = answer(connection, LOGIN_TIMEOUT)?;
    let [user, "Linux", machine] = probed.split(' ').collect::<Vec<_>>()[..] else {
        bail!("the host does not run Linux: {}", one_line(&probed));
    };
    if user == "0" {
        return Ok(machine.into());
    }
    if connection.host == LOCAL {
        bail!("run this command as root to use the host `{LOCAL}`");
    }
    run_script(connection, &[], SUDO);
    let failed = "cannot become root; log in as root, or as a user who may run /bin/sh with sudo \
                  and without `requiretty`";
    let mut is_retry = false;
    while answer(connection, ANSWER_TIMEOUT).context(failed)? != "root" {
        if is_retry || password.is_none() {
            *password = Some(ask_password(&connection.host)?);
        }
        connection.send(password.as_deref().unwrap_or_default());
        is_retry = true;
    }
    Ok(machine.into())
}

fn ask_password(host: &str) -> anyhow::Result<String> {
    if !is_interactive() {
        bail!("sudo asks for a password; run this command in a terminal, or log in as root");
    }
    eprint!("Password for sudo on {}: ", one_line(host));
    let password = console::Term::stderr().read_secure_line();
    password.context("cannot read the password")
}

/// Starts the session in a root shell. Returns the path of the binary on the node.
pub(super) fn start_session(
    connection: &mut Connection,
    binary: &NodeBinary,
    greeting: &Greeting,
) -> anyhow::Result<String> {
    let variables = [
        ("digest", binary.digest.as_str()),
        ("bytes", &binary.bytes.to_string()),
        ("backups", &greeting.backup_dir),
    ];
    run_script(connection, &variables, LAUNCH);
    let mut line = answer(connection, ANSWER_TIMEOUT).context("cannot provide the binary")?;
    if line == "upload" {
        let file = std::fs::File::open(&binary.path);
        let file = file.with_context(|| format!("cannot read {}", binary.path.display()))?;
        connection.send_all(std::io::Read::take(file, binary.bytes));
        line = answer(connection, ANSWER_TIMEOUT).context("cannot upload the binary")?;
    }
    let path = line.strip_prefix("binary ").unwrap_or(&line).to_string();
    let failed = "cannot start the binary on the node; pass the static binary of this release to \
                  --node-binary";
    let started = connection.receive(ANSWER_TIMEOUT, |line| {
        serde_json::from_str::<Event>(line).ok()
    });
    started.context(failed)?.context(failed)?;
    connection.send(&serde_json::to_string(greeting)?);
    connection.start_heartbeat();
    Ok(path)
}
