//! Runs a command in the pods of backup servers and parses the lines that it prints. Access is
//! controlled by the permission to exec into those pods, and appears in the cluster's audit log.

use crate::query::{QueryWarning, WarningHandler};
use crate::result_line::{DID_NOT_EXIST, ResultLine};
use cluster_client::object_names::HOST_BACKUP_DIR;
use cluster_client::pods::exec::{CHUNK_BYTES, ExecError, OldServerRejection, RESPONSE_TIMEOUT};
use cluster_client::pods::{exec, server_lookup};
use futures::future::join_all;
use host::memory_guard::PROGRESS_PREFIX;
use kube::Client;
use std::time::Duration;
use text::display::with_causes;
use tokio::io::AsyncReadExt;

/// How long a node may send nothing before it is skipped. A large database takes several seconds.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// An object is at most 1.5 MiB in etcd, but larger as JSON.
pub(super) const MAX_LINE_BYTES: usize = 64 << 20;
pub(super) const MAX_STDERR_BYTES: usize = 4096;

/// An error that prevented every node from answering a query.
#[derive(Debug, thiserror::Error)]
pub enum RemoteQueryError {
    #[error("the API server is not responding")]
    ApiServerTimeout(#[source] tokio::time::error::Elapsed),
    #[error("{0}")]
    ListNodes(cluster_client::ApiError),
    #[error("no backups found on any node; run `kubectl lifeboat status` for details")]
    NoBackups,
    #[error("{}", Vec::from_iter(.0.iter().map(ToString::to_string)).join("\n"))]
    AllNodesFailed(Vec<FailedNodeQuery>),
    #[error("the node returned no space usage data")]
    NoUsageData,
    #[error("no node returned an upgrade check result")]
    NoUpgradeData,
}

#[derive(Debug, thiserror::Error)]
#[error("{node}: {}", with_causes(.error))]
pub struct FailedNodeQuery {
    pub node: String,
    pub error: NodeQueryError,
}

#[derive(Debug, thiserror::Error)]
pub enum NodeQueryError {
    #[error(transparent)]
    Exec(#[from] ExecError),
    #[error("the API server did not open a {0} stream")]
    NoStream(&'static str),
    #[error("connection lost")]
    Read(#[source] std::io::Error),
    #[error("the node is not responding")]
    Timeout,
    #[error(
        "cannot parse the backup server's response (it may be running an incompatible version of \
         etcd-lifeboat; try upgrading it)"
    )]
    Parse(#[source] serde_json::Error),
    #[error(
        "invalid response from the backup server: line too long. Check the pod's logs, and \
         upgrade the server if it is older than this plugin"
    )]
    LineTooLong,
    #[error("the backup server is too old to support this command; upgrade it")]
    UnsupportedCommand,
    /// The server is too old for one of the flags. Contains its message.
    #[error("{0}")]
    UnsupportedArgument(String),
    #[error("{0}")]
    Failed(String),
}

pub struct BackupServerClient {
    pub client: Client,
    pub node: Option<String>,
    pub warn: WarningHandler,
}

impl BackupServerClient {
    /// Returns the nodes to query, starting with those that have the newest backups.
    pub async fn nodes(&self) -> Result<Vec<String>, RemoteQueryError> {
        let nodes = match &self.node {
            Some(node) => vec![node.clone()],
            None => tokio::time::timeout(
                RESPONSE_TIMEOUT,
                server_lookup::list_backup_nodes(&self.client),
            )
            .await
            .map_err(RemoteQueryError::ApiServerTimeout)?
            .map_err(RemoteQueryError::ListNodes)?,
        };
        if nodes.is_empty() {
            return Err(RemoteQueryError::NoBackups);
        }
        Ok(nodes)
    }

    /// Runs a command on all nodes concurrently. Returns the answers and the failures.
    pub(super) async fn ask_all(
        &self,
        command: &[String],
    ) -> Result<(Vec<Vec<ResultLine>>, Vec<FailedNodeQuery>), RemoteQueryError> {
        let nodes = self.nodes().await?;
        let requests = nodes.iter().map(|node| self.ask_one(node, command));
        let (mut answers, mut failures) = (Vec::new(), Vec::new());
        for answer in join_all(requests).await {
            match answer {
                Ok(lines) => answers.push(lines),
                Err(failure) => failures.push(failure),
            }
        }
        if answers.is_empty() {
            return Err(RemoteQueryError::AllNodesFailed(failures));
        }
        Ok((answers, failures))
    }

    /// Runs a command on each node until one answers completely. Otherwise returns the most
    /// complete answer.
    pub async fn ask(&self, command: &[String]) -> Result<Vec<ResultLine>, RemoteQueryError> {
        let nodes = self.nodes().await?;
        let mut best: Option<(u64, Vec<ResultLine>)> = None;
        let mut failures = Vec::new();
        for node in &nodes {
            match self.ask_one(node, command).await {
                Ok(lines) => {
                    let missing = lines.iter().map(ResultLine::missing_score).sum();
                    if best.as_ref().is_none_or(|(least, _)| missing < *least) {
                        best = Some((missing, lines));
                    }
                    if missing == 0 {
                        break;
                    }
                }
                Err(failure) => failures.push(failure),
            }
        }
        let Some((_, lines)) = best else {
            return Err(RemoteQueryError::AllNodesFailed(failures));
        };
        if let Some(ResultLine::AsOf {
            outdated: Some(warning),
            ..
        }) = lines.first()
        {
            (self.warn)(QueryWarning::Outdated(text::escape::one_line(warning)));
        }
        Ok(lines)
    }

    async fn ask_one(
        &self,
        node: &str,
        command: &[String],
    ) -> Result<Vec<ResultLine>, FailedNodeQuery> {
        let answer = run(&self.client, node, command, &self.warn).await;
        answer.map_err(|error| FailedNodeQuery {
            node: node.into(),
            error,
        })
    }
}

async fn run(
    client: &Client,
    node: &str,
    command: &[String],
    warn: &WarningHandler,
) -> Result<Vec<ResultLine>, NodeQueryError> {
    let pod = exec::find(client, node).await?;
    let command: Vec<_> = command.iter().map(String::as_str).collect();
    let mut process = exec::start(client, &pod, HOST_BACKUP_DIR, &command).await?;
    let mut stdout = process.stdout().ok_or(NodeQueryError::NoStream("stdout"))?;
    let mut stderr = process.stderr().ok_or(NodeQueryError::NoStream("stderr"))?;
    let exit = exec::ending(&mut process);
    let mut status = None;
    let (mut lines, mut rest) = (Vec::new(), Vec::new());
    let (mut chunk, mut stderr_chunk) = (vec![0; CHUNK_BYTES], vec![0; MAX_STDERR_BYTES]);
    let mut messages = StderrParser::default();
    let (mut has_output, mut has_messages) = (true, true);
    while has_output || has_messages {
        let count = tokio::select! {
            count = stdout.read(&mut chunk), if has_output => count.map_err(NodeQueryError::Read)?,
            count = stderr.read(&mut stderr_chunk), if has_messages => {
                let count = count.map_err(NodeQueryError::Read)?;
                has_messages = count > 0;
                for message in messages.feed(stderr_chunk.get(..count).unwrap_or_default()) {
                    warn(QueryWarning::Progress { node: node.into(), message });
                }
                continue;
            }
            ended = exit.clone(), if status.is_none() => {
                status = Some(ended.ok_or(ExecError::ConnectionLost)?);
                continue;
            }
            () = tokio::time::sleep(IDLE_TIMEOUT) => return Err(NodeQueryError::Timeout),
        };
        has_output = count > 0;
        rest.extend_from_slice(chunk.get(..count).unwrap_or_default());
        while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
            let line: Vec<_> = rest.drain(..=end).collect();
            lines.push(serde_json::from_slice(&line).map_err(NodeQueryError::Parse)?);
        }
        if rest.len() > MAX_LINE_BYTES {
            return Err(NodeQueryError::LineTooLong);
        }
    }
    if status.is_none() {
        status = tokio::time::timeout(RESPONSE_TIMEOUT, exit)
            .await
            .ok()
            .flatten();
    }
    let status = status.ok_or(ExecError::ConnectionLost)?;
    let error_text = messages.into_error_message();
    let is_answer = is_negative_answer(&lines, error_text.as_deref().unwrap_or_default());
    if status.status.as_deref() == Some("Success") || is_answer {
        return Ok(lines);
    }
    let Some(error_text) = error_text else {
        return Err(NodeQueryError::Failed(status.message.unwrap_or_default()));
    };
    Err(match OldServerRejection::detect(&error_text) {
        Some(OldServerRejection::Command) => NodeQueryError::UnsupportedCommand,
        Some(OldServerRejection::Argument) => NodeQueryError::UnsupportedArgument(error_text),
        None => NodeQueryError::Failed(error_text),
    })
}

/// Returns whether a failed command still answered in full: the object did not exist, or something
/// blocks the upgrade. Any other output of a failed command is incomplete.
fn is_negative_answer(lines: &[ResultLine], error_text: &str) -> bool {
    match lines {
        [ResultLine::AsOf { .. }] => error_text.ends_with(DID_NOT_EXIST),
        [ResultLine::UpgradeCheck(_)] => true,
        _ => false,
    }
}

/// Splits a remote command's stderr into progress lines and an error message.
#[derive(Default)]
pub(super) struct StderrParser {
    unfinished_line: Vec<u8>,
    error_text: String,
}

impl StderrParser {
    /// Consumes a chunk and returns the progress lines that it completes.
    pub(super) fn feed(&mut self, bytes: &[u8]) -> Vec<String> {
        let mut progress = Vec::new();
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.unfinished_line.extend_from_slice(piece);
            if !piece.ends_with(b"\n") && self.unfinished_line.len() < MAX_STDERR_BYTES {
                continue;
            }
            let line = String::from_utf8_lossy(&self.unfinished_line);
            if line.starts_with(PROGRESS_PREFIX) {
                progress.push(line.trim_end().into());
            } else if self.error_text.len() < MAX_STDERR_BYTES {
                self.error_text += &line;
            }
            self.unfinished_line.clear();
        }
        progress
    }

    pub(super) fn into_error_message(self) -> Option<String> {
        let text = self.error_text + &String::from_utf8_lossy(&self.unfinished_line);
        // The Rust runtime prints this when an allocation exceeds the memory limit.
        if text.contains("memory allocation of") {
            return Some(
                "the command ran out of memory in the backup server's pod; select fewer objects, \
                 or run the command directly on the node"
                    .into(),
            );
        }
        let text = text.trim();
        let text = text.strip_prefix("error: ").unwrap_or(text);
        (!text.is_empty()).then(|| text.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_of_failed_command_is_incomplete() {
        let as_of = ResultLine::AsOf {
            revision: 7,
            at: None,
            incarnation: None,
            unrecorded: None,
            outdated: None,
            warnings: Vec::new(),
        };
        let object = ResultLine::Object {
            revision: 5,
            object: serde_json::Value::Null,
            unknown: Vec::new(),
        };
        let no_objects = std::slice::from_ref(&as_of);
        assert!(is_negative_answer(no_objects, "pod/web did not exist then"));
        assert!(!is_negative_answer(no_objects, "out of memory"));
        assert!(!is_negative_answer(&[as_of, object], ""));
        assert!(!is_negative_answer(&[], ""));
    }

    #[test]
    fn progress_is_separated_from_error() {
        let mut messages = StderrParser::default();
        assert!(messages.feed(b"still wai").is_empty());
        assert_eq!(messages.feed(b"ting\nerror: no\nbackup"), ["still waiting"]);
        assert_eq!(messages.into_error_message().as_deref(), Some("no\nbackup"));
    }
}
