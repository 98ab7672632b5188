//! Runs `etcd-lifeboat space` in the pod of a backup server. No pod can start under the NOSPACE
//! alarm, but running pods keep working.

use cluster_client::object_names::HOST_BACKUP_DIR;
use cluster_client::pods::exec::{self, ExecError, ExecOutput};
use kube::Client;
use serde::de::DeserializeOwned;
use std::time::Duration;
use text::display::with_causes;

/// Allows time to read a large backup.
const INSPECT_IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Steps report only when they start, and backing up or defragmenting a large etcd takes minutes.
const STEP_IDLE_TIMEOUT: Duration = Duration::from_secs(1800);

#[derive(Debug, thiserror::Error)]
pub enum PodExecError {
    #[error(transparent)]
    Exec(#[from] ExecError),
    #[error("cannot determine whether the operation completed; rerun the command to resume it")]
    OutcomeUnknown(#[source] ExecError),
    #[error("{node}: {}", message.as_deref().unwrap_or("the command failed without an error message"))]
    Backup {
        node: String,
        message: Option<String>,
    },
    #[error(
        "the backup server is too old to support this command; upgrade it to the same version as \
         this plugin"
    )]
    TooOld,
    /// The command's own error message.
    #[error("{0}")]
    Command(String),
    #[error(
        "cannot parse the backup server's response (the server may be running a different version \
         of etcd-lifeboat than this plugin)"
    )]
    Parse(#[source] serde_json::Error),
    #[error("{}", .0.join("\n"))]
    NoServer(Vec<String>),
}

/// The backup server of one node.
pub struct PodExecClient<'c> {
    pub node: String,
    client: &'c Client,
    /// Receives the command's progress messages.
    progress: &'c dyn Fn(&str),
}

impl<'c> PodExecClient<'c> {
    /// Returns the first server on which [`Self::inspect`] succeeds, and its report.
    pub async fn first_available<R: DeserializeOwned>(
        client: &'c Client,
        nodes: Vec<String>,
        command: &[String],
        progress: &'c dyn Fn(&str),
    ) -> Result<(Self, R), PodExecError> {
        let mut problems = Vec::new();
        for node in nodes {
            let server = PodExecClient {
                node,
                client,
                progress,
            };
            match server.inspect(command).await {
                Ok(report) => return Ok((server, report)),
                Err(error) => problems.push(format!("{}: {}", server.node, with_causes(&error))),
            }
        }
        Err(PodExecError::NoServer(problems))
    }

    async fn run(
        &self,
        command: &[String],
        idle_timeout: Duration,
    ) -> Result<ExecOutput, ExecError> {
        let pod = exec::find(self.client, &self.node).await?;
        let command: Vec<_> = command.iter().map(String::as_str).collect();
        let mut process = exec::start(self.client, &pod, HOST_BACKUP_DIR, &command).await?;
        exec::watch(&mut process, idle_timeout, self.progress).await
    }

    /// Takes the verified backup that precedes a deletion.
    pub async fn back_up(&self) -> Result<(), PodExecError> {
        let command = ["space".to_string(), "--only-back-up".into()];
        let output = self.run(&command, STEP_IDLE_TIMEOUT).await?;
        if output.has_succeeded {
            Ok(())
        } else {
            Err(PodExecError::Backup {
                node: self.node.clone(),
                message: output.error_text,
            })
        }
    }

    /// Runs a read-only command and parses its JSON report.
    pub async fn inspect<R: DeserializeOwned>(
        &self,
        command: &[String],
    ) -> Result<R, PodExecError> {
        parse_report(self.run(command, INSPECT_IDLE_TIMEOUT).await?)
    }

    /// Runs a command that frees space and parses its JSON report.
    pub async fn reclaim<R: DeserializeOwned>(
        &self,
        command: &[String],
    ) -> Result<R, PodExecError> {
        let output = self.run(command, STEP_IDLE_TIMEOUT).await;
        parse_report(output.map_err(PodExecError::OutcomeUnknown)?)
    }
}

/// Ignores the exit code if there is a report, because it also signals that space must be freed.
fn parse_report<R: DeserializeOwned>(output: ExecOutput) -> Result<R, PodExecError> {
    let report = serde_json::from_slice(&output.stdout);
    report.map_err(|error| match output.error_text {
        Some(message)
            if exec::OldServerRejection::detect(&message)
                == Some(exec::OldServerRejection::Command) =>
        {
            PodExecError::TooOld
        }
        Some(message) => PodExecError::Command(message),
        None => PodExecError::Parse(error),
    })
}
