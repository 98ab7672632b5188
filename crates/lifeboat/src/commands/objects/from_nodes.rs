//! Asks the backup servers of the cluster what they know about the past. They run the same command as on the node, so who can run commands in their
//! pods can read the past, and the audit log of the cluster shows it.

use super::line::{DID_NOT_EXIST, Line};
use crate::cli::flags::cluster::ClusterArgs;
use crate::cli::output;
use anyhow::{Context, bail, ensure};
use cluster_client::names::REPOSITORY;
use cluster_client::pods::exec;
use cluster_client::pods::exec::{ANSWER_WITHIN, CHUNK_BYTES};
use cluster_client::pods::servers;
use futures::future::join_all;
use host::memory::PROGRESS_PREFIX;
use kube::Client;
use std::time::Duration;
use tokio::io::AsyncReadExt;

/// If a node sends nothing for this time, the next one is asked. A large database takes some seconds.
const SILENT_AT_MOST: Duration = Duration::from_secs(120);
/// An object has at most 1.5 MiB, and some more as JSON.
const MAX_LINE_BYTES: usize = 64 << 20;
const MAX_COMPLAINT_BYTES: usize = 4096;

#[derive(Debug, clap::Args)]
pub(crate) struct NodesArgs {
    /// Query only this node [default: try each node until one returns complete results]
    #[arg(long, value_name = "NAME")]
    pub(crate) node: Option<String>,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

impl NodesArgs {
    /// The nodes to ask, those with the newest backups first.
    pub(crate) async fn nodes(&self, client: &Client) -> anyhow::Result<Vec<String>> {
        let nodes = match &self.node {
            Some(node) => vec![node.clone()],
            None => {
                let asking = servers::nodes(client);
                let found = tokio::time::timeout(ANSWER_WITHIN, asking).await;
                found
                    .context("the API server is not responding")?
                    .map_err(anyhow::Error::msg)?
            }
        };
        ensure!(
            !nodes.is_empty(),
            "no backups found on any node; run `kubectl lifeboat status` for details"
        );
        Ok(nodes)
    }

    /// Runs a command on all nodes at once. Returns the answers, and why other nodes gave none.
    pub(super) async fn ask_all(
        &self,
        client: &Client,
        command: &[String],
    ) -> anyhow::Result<(Vec<Vec<Line>>, Vec<String>)> {
        let nodes = self.nodes(client).await?;
        let asked = nodes.iter().map(|node| ask_one(client, node, command));
        let (mut answers, mut problems) = (Vec::new(), Vec::new());
        for answer in join_all(asked).await {
            match answer {
                Ok(lines) => answers.push(lines),
                Err(problem) => problems.push(problem),
            }
        }
        if answers.is_empty() {
            bail!(problems.join("\n"));
        }
        Ok((answers, problems))
    }

    /// Runs a command on the nodes, until one of them knows everything. Otherwise the best answer counts.
    pub(crate) async fn ask(
        &self,
        client: &Client,
        command: &[String],
    ) -> anyhow::Result<Vec<Line>> {
        let nodes = self.nodes(client).await?;
        let mut best: Option<(u64, Vec<Line>)> = None;
        let mut problems = Vec::new();
        for node in &nodes {
            match ask_one(client, node, command).await {
                Ok(lines) => {
                    let missing = lines.iter().map(Line::missing).sum();
                    if best.as_ref().is_none_or(|(least, _)| missing < *least) {
                        best = Some((missing, lines));
                    }
                    if missing == 0 {
                        break;
                    }
                }
                Err(problem) => problems.push(problem),
            }
        }
        let Some((_, lines)) = best else {
            bail!(problems.join("\n"));
        };
        if let Some(Line::AsOf {
            outdated: Some(warning),
            ..
        }) = lines.first()
        {
            output::note(&output::one_line(warning));
        }
        Ok(lines)
    }
}

/// Runs a command on a node. The error is a sentence that names the node.
async fn ask_one(client: &Client, node: &str, command: &[String]) -> Result<Vec<Line>, String> {
    let answer = answer_of(client, node, command).await;
    answer.map_err(|problem| format!("{node}: {}", output::with_causes(&problem)))
}

async fn answer_of(client: &Client, node: &str, command: &[String]) -> anyhow::Result<Vec<Line>> {
    let pod = exec::find(client, node).await?;
    let command: Vec<_> = command.iter().map(String::as_str).collect();
    let mut process = exec::start(client, &pod, REPOSITORY, &command).await?;
    let mut stdout = process
        .stdout()
        .context("the API server did not open a stdout stream")?;
    let mut stderr = process
        .stderr()
        .context("the API server did not open a stderr stream")?;
    let ending = exec::ending(&mut process);
    let mut status = None;
    let (mut lines, mut rest) = (Vec::new(), Vec::new());
    let (mut chunk, mut words) = (vec![0; CHUNK_BYTES], vec![0; MAX_COMPLAINT_BYTES]);
    let mut messages = Messages::default();
    let (mut has_output, mut has_messages) = (true, true);
    while has_output || has_messages {
        let count = tokio::select! {
            count = stdout.read(&mut chunk), if has_output => count.context("connection lost")?,
            count = stderr.read(&mut words), if has_messages => {
                let count = count.context("connection lost")?;
                has_messages = count > 0;
                for progress in messages.take(words.get(..count).unwrap_or_default()) {
                    output::note(&format!("{node}: {progress}"));
                }
                continue;
            }
            ended = ending.clone(), if status.is_none() => {
                ensure!(ended.is_some(), "lost the connection to the API server");
                status = ended;
                continue;
            }
            () = tokio::time::sleep(SILENT_AT_MOST) => bail!("the node is not responding"),
        };
        has_output = count > 0;
        rest.extend_from_slice(chunk.get(..count).unwrap_or_default());
        while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
            let line: Vec<_> = rest.drain(..=end).collect();
            lines.push(serde_json::from_slice(&line).context(
                "cannot parse the backup server's response (it may be running an incompatible \
                 version of etcd-lifeboat; try upgrading it)",
            )?);
        }
        ensure!(
            rest.len() <= MAX_LINE_BYTES,
            "invalid response from the backup server: line too long. Check the pod's logs, and \
             upgrade the server if it is older than this plugin"
        );
    }
    if status.is_none() {
        status = tokio::time::timeout(ANSWER_WITHIN, ending)
            .await
            .ok()
            .flatten();
    }
    let status = status.context("lost the connection to the API server")?;
    let complaint = messages.complaint();
    let is_answer = is_negative_answer(&lines, complaint.as_deref().unwrap_or_default());
    if status.status.as_deref() == Some("Success") || is_answer {
        return Ok(lines);
    }
    match complaint {
        Some(complaint) if complaint.contains("unrecognized subcommand") => {
            bail!("the backup server is too old to support this command; upgrade it")
        }
        Some(complaint) => bail!(complaint),
        None => bail!(status.message.unwrap_or_default()),
    }
}

/// Whether a command that exited with an error has answered in full: the object did not exist, or
/// something blocks the upgrade. Any other output of a failed command is only a part of the answer.
fn is_negative_answer(lines: &[Line], complaint: &str) -> bool {
    match lines {
        [Line::AsOf { .. }] => complaint.ends_with(DID_NOT_EXIST),
        [Line::UpgradeCheck(_)] => true,
        _ => false,
    }
}

/// What a command on a node writes to standard error.
#[derive(Default)]
struct Messages {
    unfinished_line: Vec<u8>,
    complaint: String,
}

impl Messages {
    /// Returns the lines that report progress.
    fn take(&mut self, bytes: &[u8]) -> Vec<String> {
        let mut progress = Vec::new();
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.unfinished_line.extend_from_slice(piece);
            if !piece.ends_with(b"\n") && self.unfinished_line.len() < MAX_COMPLAINT_BYTES {
                continue;
            }
            let line = String::from_utf8_lossy(&self.unfinished_line);
            if line.starts_with(PROGRESS_PREFIX) {
                progress.push(line.trim_end().into());
            } else if self.complaint.len() < MAX_COMPLAINT_BYTES {
                self.complaint += &line;
            }
            self.unfinished_line.clear();
        }
        progress
    }

    fn complaint(self) -> Option<String> {
        let text = self.complaint + &String::from_utf8_lossy(&self.unfinished_line);
        // Rust's runtime writes this when the limit on allocations refuses one.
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
    fn objects_from_a_command_that_failed_are_not_a_full_answer() {
        let as_of = Line::AsOf {
            revision: 7,
            at: None,
            life: None,
            unrecorded: None,
            outdated: None,
        };
        let object = Line::Object {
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
    fn progress_is_passed_on_and_is_no_part_of_the_error() {
        let mut messages = Messages::default();
        assert!(messages.take(b"still wai").is_empty());
        assert_eq!(messages.take(b"ting\nerror: no\nbackup"), ["still waiting"]);
        assert_eq!(messages.complaint().as_deref(), Some("no\nbackup"));
    }
}
