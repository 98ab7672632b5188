//! Runs a command in the pod of a node's backup server, as `kubectl exec` does. So nothing on the node listens on the network, and
//! the cluster's RBAC decides who can run it.

use crate::error::{ApiError, api_error_message};
use crate::object_names::HOST_BACKUP_DIR;
use crate::pods::remote_process::RemoteProcess;
use crate::pods::server_lookup::{self, ServerPod};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use kube::Client;
use kube::api::AttachParams;
use kube::core::Request;
use std::time::Duration;
use tokio::io::AsyncReadExt;

/// A backup on a node, as people write it: `NODE/NAME`, or `NODE/etcd-events/NAME` for another etcd of the node.
#[derive(Debug, PartialEq, Eq)]
pub struct BackupOnNode {
    pub node: String,
    /// The directory of another etcd, such as `etcd-events`.
    pub etcd: Option<String>,
    /// `None` for the newest.
    pub name: Option<String>,
}

impl BackupOnNode {
    /// Returns `None` if this cannot be a backup on a node.
    pub fn parse(text: &str) -> Option<Self> {
        let is_name = |name: &&str| !name.is_empty() && !name.starts_with('.');
        let parts: Vec<_> = text.split('/').collect();
        if !parts.iter().all(is_name) {
            return None;
        }
        let (node, etcd, name) = match parts.as_slice() {
            [node] => (node, None, None),
            [node, etcd] if etcd.starts_with("etcd-") => (node, Some(etcd), None),
            [node, name] => (node, None, Some(name)),
            [node, etcd, name] if etcd.starts_with("etcd-") => (node, Some(etcd), Some(name)),
            _ => return None,
        };
        let own = |text: &&str| (*text).to_string();
        Some(BackupOnNode {
            node: own(node),
            etcd: etcd.map(own),
            name: name.map(own),
        })
    }

    /// The directory in the pod of the node's backup server.
    pub fn directory(&self) -> String {
        match &self.etcd {
            Some(etcd) => format!("{HOST_BACKUP_DIR}/{etcd}"),
            None => HOST_BACKUP_DIR.into(),
        }
    }
}

pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
pub const CHUNK_BYTES: usize = 1 << 18;
const MAX_STDERR_BYTES: u64 = 4096;
const MAX_MESSAGE_BYTES: usize = 4096;
const MAX_RESULT_BYTES: usize = 16 << 20;

#[derive(Debug, thiserror::Error)]
pub enum ExecError {
    #[error("the API server is not responding")]
    ApiServerTimeout,
    #[error("{0}")]
    PodLookup(ApiError),
    #[error(
        "no backup server is running on node {0}; to access its backups, log in to the node and \
         look in {HOST_BACKUP_DIR}"
    )]
    NoServer(String),
    #[error(transparent)]
    InvalidRequest(#[from] kube::core::request::Error),
    #[error("cannot run a command in the backup server pod: {}", api_error_message(.0))]
    Refused(Box<kube::Error>),
    #[error("the API server did not open an output stream")]
    NoStream,
    #[error("lost the connection to the API server")]
    ConnectionLost,
    #[error("the response from the node is too large")]
    ResponseTooLarge,
    #[error("the node stopped responding")]
    NodeTimeout,
}

impl ExecError {
    /// Returns whether the user may not find the pod or run commands in it.
    pub fn is_forbidden(&self) -> bool {
        match self {
            ExecError::PodLookup(error) => error.is_forbidden,
            ExecError::Refused(error) => crate::error::is_forbidden(error),
            _ => false,
        }
    }
}

/// What a backup server rejected because it is older than the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OldServerRejection {
    Command,
    Argument,
}

impl OldServerRejection {
    /// Recognizes the usage errors of an older server in a command's error message.
    pub fn detect(message: &str) -> Option<Self> {
        if message.contains("unrecognized subcommand") {
            return Some(OldServerRejection::Command);
        }
        message
            .contains("unexpected argument")
            .then_some(OldServerRejection::Argument)
    }
}

/// Finds the pod of the node's backup server.
pub async fn find(client: &Client, node: &str) -> Result<ServerPod, ExecError> {
    let lookup = server_lookup::find_server_pod(client, node);
    let found = tokio::time::timeout(RESPONSE_TIMEOUT, lookup)
        .await
        .map_err(|_| ExecError::ApiServerTimeout)?
        .map_err(ExecError::PodLookup)?;
    found.ok_or_else(|| ExecError::NoServer(node.into()))
}

/// Starts a subcommand of `etcd-lifeboat` in the pod.
pub async fn start(
    client: &Client,
    pod: &ServerPod,
    directory: &str,
    command: &[&str],
) -> Result<RemoteProcess, ExecError> {
    start_with(client, pod, directory, command, AttachParams::default()).await
}

/// Like [`start`], for a command that reads what [`RemoteProcess::send`] writes.
pub async fn start_interactive(
    client: &Client,
    pod: &ServerPod,
    command: &[&str],
) -> Result<RemoteProcess, ExecError> {
    start_with(
        client,
        pod,
        HOST_BACKUP_DIR,
        command,
        AttachParams::default().stdin(true),
    )
    .await
}

async fn start_with(
    client: &Client,
    pod: &ServerPod,
    directory: &str,
    command: &[&str],
    params: AttachParams,
) -> Result<RemoteProcess, ExecError> {
    let path = format!("--backup-path={directory}");
    let mut argv = vec!["/etcd-lifeboat"];
    argv.extend(command);
    argv.insert(2, &path);
    let pods = Request::new(format!("/api/v1/namespaces/{}/pods", pod.namespace));
    let params = params.container(pod.container);
    let request = pods.exec(&pod.name, argv, &params)?;
    tokio::time::timeout(RESPONSE_TIMEOUT, client.connect(request))
        .await
        .map_err(|_| ExecError::ApiServerTimeout)?
        .map(RemoteProcess::new)
        .map_err(|error| ExecError::Refused(Box::new(error)))
}

/// The status of the command, or `None` if the connection was lost.
pub type ExitStatusFuture = Shared<BoxFuture<'static, Option<Status>>>;

/// Waits for the end of the command. If the connection is lost, its streams do not end; only this future does.
pub fn ending(process: &mut RemoteProcess) -> ExitStatusFuture {
    process.take_status().boxed().shared()
}

/// What a command has printed in the end.
pub struct ExecOutput {
    pub stdout: Vec<u8>,
    /// Whether its exit code is 0.
    pub has_succeeded: bool,
    /// Its error message, if it has one.
    pub error_text: Option<String>,
}

/// Waits for a remote command to exit, passing each line of its stderr to `on_progress`.
pub async fn watch(
    process: &mut RemoteProcess,
    idle_timeout: Duration,
    on_progress: &dyn Fn(&str),
) -> Result<ExecOutput, ExecError> {
    let mut stdout = process.stdout().ok_or(ExecError::NoStream)?;
    let mut stderr = process.stderr().ok_or(ExecError::NoStream)?;
    let ending = ending(process);
    let (mut stdout_buf, mut stderr_buf) = (vec![0; CHUNK_BYTES], vec![0; MAX_MESSAGE_BYTES]);
    let (mut output, mut partial_line, mut error_text) = (Vec::new(), Vec::new(), None);
    let (mut stdout_open, mut stderr_open, mut status) = (true, true, None);
    while stdout_open || stderr_open {
        tokio::select! {
            count = stdout.read(&mut stdout_buf), if stdout_open => {
                let count = count.map_err(|_| ExecError::ConnectionLost)?;
                stdout_open = count > 0;
                output.extend_from_slice(stdout_buf.get(..count).unwrap_or_default());
                if output.len() > MAX_RESULT_BYTES {
                    return Err(ExecError::ResponseTooLarge);
                }
            }
            count = stderr.read(&mut stderr_buf), if stderr_open => {
                let count = count.map_err(|_| ExecError::ConnectionLost)?;
                stderr_open = count > 0;
                partial_line.extend_from_slice(stderr_buf.get(..count).unwrap_or_default());
                // One without an end is taken as it is.
                while let Some(end) = partial_line.iter().position(|byte| *byte == b'\n').or_else(|| {
                    let is_last = !stderr_open || partial_line.len() > MAX_MESSAGE_BYTES;
                    (is_last && !partial_line.is_empty()).then(|| partial_line.len() - 1)
                }) {
                    let line: Vec<_> = partial_line.drain(..=end).collect();
                    take_line(String::from_utf8_lossy(&line).trim_end(), &mut error_text, on_progress);
                }
            }
            exit = ending.clone(), if status.is_none() => {
                status = Some(exit.ok_or(ExecError::ConnectionLost)?);
            }
            () = tokio::time::sleep(idle_timeout) => return Err(ExecError::NodeTimeout),
        }
    }
    if status.is_none() {
        let exit = tokio::time::timeout(RESPONSE_TIMEOUT, ending).await;
        status = exit.ok().flatten();
    }
    let status = status.ok_or(ExecError::ConnectionLost)?;
    Ok(ExecOutput {
        stdout: output,
        has_succeeded: status.status.as_deref() == Some("Success"),
        error_text,
    })
}

/// An error is the end of what a command says, and can have several lines.
fn take_line(line: &str, error_text: &mut Option<String>, on_progress: &dyn Fn(&str)) {
    match (error_text, line.strip_prefix("error: ")) {
        (Some(message), _) if message.len() < MAX_MESSAGE_BYTES => {
            message.push('\n');
            message.push_str(line);
        }
        (Some(_), _) => {}
        (error_text, Some(error)) => *error_text = Some(error.into()),
        (_, None) => on_progress(line),
    }
}

/// The error message of the command, if it failed.
pub async fn error_message(
    process: &mut RemoteProcess,
    status: Option<Status>,
    timeout: Duration,
) -> Option<String> {
    let status = status?;
    if status.status.as_deref() == Some("Success") {
        return None;
    }
    let mut message = String::new();
    if let Some(errors) = process.stderr() {
        let mut errors = errors.take(MAX_STDERR_BYTES);
        let reading = errors.read_to_string(&mut message);
        let _ = tokio::time::timeout(timeout, reading).await;
    }
    let message = message.trim();
    let message = message.strip_prefix("error: ").unwrap_or(message);
    Some(if message.is_empty() {
        status.message.unwrap_or_default()
    } else {
        message.into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_on_a_node_is_read_as_it_is_listed() {
        let parsed = |text: &str| {
            let backup = BackupOnNode::parse(text)?;
            let or_dash = |part: &Option<String>| part.clone().unwrap_or_else(|| "-".into());
            Some(format!(
                "{} {} {} {}",
                backup.node,
                or_dash(&backup.etcd),
                or_dash(&backup.name),
                backup.directory()
            ))
        };
        for (text, expected) in [
            ("a", "a - - /var/lib/etcd-auto-backup"),
            ("a/b", "a - b /var/lib/etcd-auto-backup"),
            (
                "a/etcd-events",
                "a etcd-events - /var/lib/etcd-auto-backup/etcd-events",
            ),
            (
                "a/etcd-events/b",
                "a etcd-events b /var/lib/etcd-auto-backup/etcd-events",
            ),
        ] {
            assert_eq!(parsed(text).as_deref(), Some(expected), "{text}");
        }
        for text in [
            "",
            "/",
            "a/",
            "/b",
            "a/../b",
            "a/b/c",
            "a/.lock",
            "a/etcd-x/../..",
        ] {
            assert_eq!(parsed(text), None, "{text}");
        }
    }
}
