//! Runs a command in the pod of a node's backup server, as `kubectl exec` does. So nothing on the node listens on the network, and
//! the cluster's RBAC decides who can run it.

use crate::error::{ApiError, api_error_message};
use crate::names::HOST_BACKUP_DIR;
use crate::pods::remote_process::RemoteProcess;
use crate::pods::servers;
use crate::pods::servers::ServerPod;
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

pub const ANSWER_WITHIN: Duration = Duration::from_secs(30);
pub const CHUNK_BYTES: usize = 1 << 18;
const MAX_COMPLAINT_BYTES: u64 = 4096;
const MAX_WORD_BYTES: usize = 4096;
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

/// What a backup server rejected because it is older than the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unsupported {
    Command,
    Argument,
}

impl Unsupported {
    /// Recognizes the usage errors of an older server in a command's error message.
    pub fn detect(message: &str) -> Option<Self> {
        if message.contains("unrecognized subcommand") {
            return Some(Unsupported::Command);
        }
        message
            .contains("unexpected argument")
            .then_some(Unsupported::Argument)
    }
}

/// Finds the pod of the node's backup server.
pub async fn find(client: &Client, node: &str) -> Result<ServerPod, ExecError> {
    let looking = servers::find_server_pod(client, node);
    let found = tokio::time::timeout(ANSWER_WITHIN, looking)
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
    let path = format!("--backup-path={directory}");
    let mut whole = vec!["/etcd-lifeboat"];
    whole.extend(command);
    whole.insert(2, &path);
    let pods = Request::new(format!("/api/v1/namespaces/{}/pods", pod.namespace));
    let params = AttachParams::default().container(pod.container);
    let request = pods.exec(&pod.name, whole, &params)?;
    tokio::time::timeout(ANSWER_WITHIN, client.connect(request))
        .await
        .map_err(|_| ExecError::ApiServerTimeout)?
        .map(RemoteProcess::new)
        .map_err(|error| ExecError::Refused(Box::new(error)))
}

/// The status of the command, or `None` if the connection was lost.
pub type Ending = Shared<BoxFuture<'static, Option<Status>>>;

/// Waits for the end of the command. If the connection is lost, its streams do not end; only this future does.
pub fn ending(process: &mut RemoteProcess) -> Ending {
    process.take_status().boxed().shared()
}

/// What a command has printed in the end.
pub struct Said {
    pub stdout: Vec<u8>,
    /// Whether its exit code is 0.
    pub has_succeeded: bool,
    /// Its error message, if it has one.
    pub complaint: Option<String>,
}

/// Waits for the end of a command that a person watches: `hear` gets each line of its standard error at once.
pub async fn watch(
    process: &mut RemoteProcess,
    silent_at_most: Duration,
    hear: &dyn Fn(&str),
) -> Result<Said, ExecError> {
    let mut stdout = process.stdout().ok_or(ExecError::NoStream)?;
    let mut stderr = process.stderr().ok_or(ExecError::NoStream)?;
    let ending = ending(process);
    let (mut results, mut words) = (vec![0; CHUNK_BYTES], vec![0; MAX_WORD_BYTES]);
    let (mut said, mut rest, mut complaint) = (Vec::new(), Vec::new(), None);
    let (mut has_results, mut has_words, mut status) = (true, true, None);
    while has_results || has_words {
        tokio::select! {
            count = stdout.read(&mut results), if has_results => {
                let count = count.map_err(|_| ExecError::ConnectionLost)?;
                has_results = count > 0;
                said.extend_from_slice(results.get(..count).unwrap_or_default());
                if said.len() > MAX_RESULT_BYTES {
                    return Err(ExecError::ResponseTooLarge);
                }
            }
            count = stderr.read(&mut words), if has_words => {
                let count = count.map_err(|_| ExecError::ConnectionLost)?;
                has_words = count > 0;
                rest.extend_from_slice(words.get(..count).unwrap_or_default());
                // One without an end is taken as it is.
                while let Some(end) = rest.iter().position(|byte| *byte == b'\n').or_else(|| {
                    let is_last = !has_words || rest.len() > MAX_WORD_BYTES;
                    (is_last && !rest.is_empty()).then(|| rest.len() - 1)
                }) {
                    let line: Vec<_> = rest.drain(..=end).collect();
                    take_line(String::from_utf8_lossy(&line).trim_end(), &mut complaint, hear);
                }
            }
            ended = ending.clone(), if status.is_none() => {
                status = Some(ended.ok_or(ExecError::ConnectionLost)?);
            }
            () = tokio::time::sleep(silent_at_most) => return Err(ExecError::NodeTimeout),
        }
    }
    if status.is_none() {
        let ended = tokio::time::timeout(ANSWER_WITHIN, ending).await;
        status = ended.ok().flatten();
    }
    let status = status.ok_or(ExecError::ConnectionLost)?;
    Ok(Said {
        stdout: said,
        has_succeeded: status.status.as_deref() == Some("Success"),
        complaint,
    })
}

/// An error is the end of what a command says, and can have several lines.
fn take_line(line: &str, complaint: &mut Option<String>, hear: &dyn Fn(&str)) {
    match (complaint, line.strip_prefix("error: ")) {
        (Some(known), _) if known.len() < MAX_WORD_BYTES => {
            known.push('\n');
            known.push_str(line);
        }
        (Some(_), _) => {}
        (complaint, Some(error)) => *complaint = Some(error.into()),
        (_, None) => hear(line),
    }
}

/// The error message of the command, if it failed.
pub async fn complaint(
    process: &mut RemoteProcess,
    status: Option<Status>,
    within: Duration,
) -> Option<String> {
    let status = status?;
    if status.status.as_deref() == Some("Success") {
        return None;
    }
    let mut words = String::new();
    if let Some(errors) = process.stderr() {
        let mut errors = errors.take(MAX_COMPLAINT_BYTES);
        let reading = errors.read_to_string(&mut words);
        let _ = tokio::time::timeout(within, reading).await;
    }
    let words = words.trim();
    let words = words.strip_prefix("error: ").unwrap_or(words);
    Some(if words.is_empty() {
        status.message.unwrap_or_default()
    } else {
        words.into()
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
