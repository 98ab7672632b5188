//! Places or releases a hold on a node's backup by running `hold` in its backup server's pod.

use crate::pods::exec::{self, BackupOnNode, ExecError, RESPONSE_TIMEOUT};
use kube::Client;
use tokio::io::AsyncReadExt;
use tokio::time::error::Elapsed;

const MAX_OUTPUT_BYTES: u64 = 4096;

#[derive(Debug, thiserror::Error)]
pub enum BackupHoldError {
    #[error(transparent)]
    Exec(#[from] ExecError),
    #[error("the node is not responding")]
    Timeout(#[from] Elapsed),
    #[error(
        "lost the connection to the API server; run `kubectl lifeboat list` to check whether the \
         backup is held"
    )]
    ConnectionLost,
    #[error("{node}: {message}")]
    Command { node: String, message: String },
    #[error("cannot read the node's response")]
    Read(#[from] std::io::Error),
}

/// Holds or releases the backup `name` in the directory of `backup`. Returns the command's output.
pub async fn set_hold(
    client: &Client,
    backup: &BackupOnNode,
    name: &str,
    release: bool,
) -> Result<String, BackupHoldError> {
    let mut command = vec!["hold"];
    if release {
        command.push("--release");
    }
    command.push(name);
    let pod = exec::find(client, &backup.node).await?;
    let mut process = exec::start(client, &pod, &backup.directory(), &command).await?;
    let status = tokio::time::timeout(RESPONSE_TIMEOUT, exec::ending(&mut process)).await?;
    if status.is_none() {
        return Err(BackupHoldError::ConnectionLost);
    }
    if let Some(message) = exec::error_message(&mut process, status, RESPONSE_TIMEOUT).await {
        let node = backup.node.clone();
        return Err(BackupHoldError::Command { node, message });
    }
    let mut output = String::new();
    if let Some(out) = process.stdout() {
        out.take(MAX_OUTPUT_BYTES)
            .read_to_string(&mut output)
            .await?;
    }
    Ok(output)
}
