//! Sends the requests of the web UI to a backup server's pod, over a single `pods/exec` connection.

use super::backup_server_client::{
    IDLE_TIMEOUT, MAX_LINE_BYTES, MAX_STDERR_BYTES, NodeQueryError, StderrParser,
};
use crate::browse::{BrowseReply, BrowseRequest};
use cluster_client::pods::exec::{self, ExecError, ExitStatusFuture, OldServerRejection};
use cluster_client::pods::remote_process::RemoteProcess;
use kube::Client;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, ReadHalf, SimplexStream};

/// A session with one node. It cannot be used again after an error.
pub struct RemoteSession {
    process: RemoteProcess,
    stdout: BufReader<ReadHalf<SimplexStream>>,
    stderr: ReadHalf<SimplexStream>,
    exit: ExitStatusFuture,
}

impl RemoteSession {
    pub async fn connect(client: &Client, node: &str) -> Result<Self, NodeQueryError> {
        let pod = exec::find(client, node).await?;
        let mut process = exec::start_interactive(client, &pod, &["ui-session"]).await?;
        Ok(RemoteSession {
            stdout: BufReader::new(process.stdout().ok_or(ExecError::NoStream)?),
            stderr: process.stderr().ok_or(ExecError::NoStream)?,
            exit: exec::ending(&mut process),
            process,
        })
    }

    /// Returns the replies to a request, including the final one.
    pub async fn ask(
        &mut self,
        request: &BrowseRequest,
    ) -> Result<Vec<BrowseReply>, NodeQueryError> {
        let request = serde_json::to_string(request).map_err(NodeQueryError::Parse)? + "\n";
        self.process.send(request.as_bytes());
        let (mut replies, mut line, mut chunk) =
            (Vec::new(), Vec::new(), vec![0; MAX_STDERR_BYTES]);
        let mut messages = StderrParser::default();
        let (mut has_output, mut has_exited) = (true, false);
        loop {
            let mut stdout = (&mut self.stdout).take((MAX_LINE_BYTES - line.len()) as u64);
            tokio::select! {
                biased;
                count = stdout.read_until(b'\n', &mut line), if has_output => {
                    has_output = count.map_err(NodeQueryError::Read)? > 0;
                }
                count = self.stderr.read(&mut chunk) => match count.map_err(NodeQueryError::Read)? {
                    0 => return Err(exit_error(messages)),
                    count => drop(messages.feed(chunk.get(..count).unwrap_or_default())),
                },
                status = self.exit.clone(), if !has_exited => {
                    status.ok_or(ExecError::ConnectionLost)?;
                    has_exited = true;
                }
                () = tokio::time::sleep(IDLE_TIMEOUT) => return Err(NodeQueryError::Timeout),
            }
            if line.ends_with(b"\n") {
                replies.push(serde_json::from_slice(&line).map_err(NodeQueryError::Parse)?);
                line.clear();
            } else if line.len() >= MAX_LINE_BYTES {
                return Err(NodeQueryError::LineTooLong);
            }
            if matches!(
                replies.last(),
                Some(BrowseReply::Done | BrowseReply::Failed(_))
            ) {
                return Ok(replies);
            }
        }
    }
}

fn exit_error(messages: StderrParser) -> NodeQueryError {
    match messages.into_error_message() {
        Some(message) if OldServerRejection::detect(&message).is_some() => {
            NodeQueryError::UnsupportedCommand
        }
        Some(message) => NodeQueryError::Failed(message),
        None => NodeQueryError::Failed("the backup server ended the session".into()),
    }
}
