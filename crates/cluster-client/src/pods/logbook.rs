//! Reads a node's logbook by running `logbook` in its backup server's pod.

use crate::object_names::HOST_BACKUP_DIR;
use crate::pods::exec::{self, ExecError, RESPONSE_TIMEOUT};
use kube::Client;
use std::cell::RefCell;

#[derive(Debug, thiserror::Error)]
pub enum ReadLogbookError {
    #[error(transparent)]
    Exec(#[from] ExecError),
    #[error("{0}")]
    Command(String),
}

/// Returns the logbook's lines, and the command's warnings about unreadable ones.
pub async fn read_logbook(
    client: &Client,
    node: &str,
) -> Result<(Vec<u8>, Vec<String>), ReadLogbookError> {
    let pod = exec::find(client, node).await?;
    let mut process =
        exec::start(client, &pod, HOST_BACKUP_DIR, &["logbook", "--output=json"]).await?;
    let warnings = RefCell::new(Vec::new());
    let output = exec::watch(&mut process, RESPONSE_TIMEOUT, &|line| {
        warnings.borrow_mut().push(line.into())
    })
    .await?;
    if output.has_succeeded {
        Ok((output.stdout, warnings.into_inner()))
    } else {
        Err(ReadLogbookError::Command(
            output
                .error_text
                .unwrap_or_else(|| "the command failed".into()),
        ))
    }
}
