//! Streams a backup from a node's disk or volume to this machine.
//!
//! The received backup must match the entry in the node's `NodeBackup`.
//!
//! A broken connection can look like the end of the data, so a short file is treated as an
//! interrupted transfer and retried once, not reported as a checksum mismatch.

use super::error::{ExportError, ExportEvent};
use super::volume_pod::VolumePod;
use cluster_client::object_names::VOLUME_MOUNT;
use cluster_client::pods::exec::{
    self, BackupOnNode, CHUNK_BYTES, ExitStatusFuture, RESPONSE_TIMEOUT,
};
use cluster_client::pods::server_lookup;
use disk::progress::SharedMonitor;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use kube::Client;
use repository::transfer::{IncomingBackup, TransferError, receive_backup};
use std::io::{self, Read};
use std::path::Path;
use std::pin::pin;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;
use text::escape::one_line;
use tokio::io::{AsyncRead, AsyncReadExt};

/// The export fails if a node sends nothing for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_QUEUED_CHUNKS: usize = 8;
/// How long to wait for the sender's error message after receiving has failed.
const SENDER_ERROR_TIMEOUT: Duration = Duration::from_secs(2);

pub struct ExportOptions<'o> {
    pub backup: &'o BackupOnNode,
    /// The directory that receives the backup.
    pub to: &'o Path,
    /// Skips the check against the node's `NodeBackup`.
    pub unlisted: bool,
    /// Reads the node's backup volume instead of its local disk.
    pub from_volume: bool,
}

/// The entry of a backup in the node's `NodeBackup`. The received backup must match it.
struct ExpectedBackup {
    name: String,
    sequence: i64,
    revision: i64,
    sha256: String,
}

impl ExpectedBackup {
    /// Reads the entry of `name`, or of the newest backup.
    async fn read(
        client: &Client,
        backup: &BackupOnNode,
        on_volume: bool,
    ) -> Result<ExpectedBackup, ExportError> {
        let (node, name) = (&backup.node, backup.name.as_deref());
        let lookup = server_lookup::node_backup(client, node);
        let report = tokio::time::timeout(RESPONSE_TIMEOUT, lookup)
            .await
            .map_err(ExportError::ApiServerTimeout)?
            .map_err(ExportError::Lookup)?;
        let status = report.and_then(|report| report.status).unwrap_or_default();
        let backups = match &backup.etcd {
            _ if on_volume => status.volume.unwrap_or_default().backups,
            None => status.backups,
            Some(etcd) => {
                let mut others = status.other_etcds.into_iter();
                let other = others.find(|other| format!("etcd-{}", other.name) == *etcd);
                other
                    .and_then(|other| other.last_verified)
                    .into_iter()
                    .collect()
            }
        };
        let entry = match name {
            Some(name) => backups.iter().find(|entry| entry.name == name),
            None => backups.first(),
        };
        let description = name.unwrap_or("any verified backup");
        let Some(entry) = entry else {
            let listed: Vec<_> = backups.iter().map(|entry| one_line(&entry.name)).collect();
            return Err(ExportError::NotListed {
                node: node.clone(),
                backup: description.into(),
                listed,
            });
        };
        let Some(sha256) = entry.sha256.clone() else {
            return Err(ExportError::NoChecksum {
                node: node.clone(),
                backup: entry.name.clone(),
            });
        };
        Ok(ExpectedBackup {
            name: entry.name.clone(),
            sequence: entry.sequence,
            revision: entry.revision,
            sha256,
        })
    }

    fn check(&self, received: &IncomingBackup, node: &str) -> Result<(), ExportError> {
        let record = &received.record;
        let snapshot = format!("snapshot_{}.db", received.name());
        let sha256 = record.sha256.get(&snapshot).map_or("", String::as_str);
        let sequence = i64::try_from(record.sequence).unwrap_or(i64::MAX);
        let (sequence, revision) = (sequence.to_string(), record.snapshot.revision.to_string());
        for (field, expected, found) in [
            ("name", self.name.as_str(), received.name()),
            ("sequence", &self.sequence.to_string(), &sequence),
            ("revision", &self.revision.to_string(), &revision),
            ("SHA-256", &self.sha256, sha256),
        ] {
            if expected != found {
                return Err(ExportError::Mismatch {
                    node: node.into(),
                    field,
                    expected: expected.into(),
                    found: found.into(),
                });
            }
        }
        Ok(())
    }
}

/// Receives the backup under a temporary name. If the connection is lost, tries once more.
///
/// The caller verifies the result. The download is canceled when `stop` completes.
pub async fn download(
    client: &Client,
    options: &ExportOptions<'_>,
    monitor: &SharedMonitor,
    notify: &dyn Fn(ExportEvent<'_>),
    stop: impl Future<Output = ()>,
) -> Result<IncomingBackup, ExportError> {
    let export = Export {
        client,
        options,
        monitor,
        notify,
    };
    let mut stop = pin!(stop);
    let (expected, volume) = tokio::select! {
        prepared = export.prepare() => prepared?,
        () = &mut stop => return Err(ExportError::Interrupted),
    };
    let fetched = tokio::select! {
        fetched = export.fetch_with_retry(volume.as_ref(), expected.as_ref()) => fetched,
        () = stop => Err(ExportError::Interrupted),
    };
    if let Some(volume) = volume {
        volume.clean_up().await;
    }
    let received = fetched?;
    if let Some(expected) = expected {
        expected.check(&received, &options.backup.node)?;
    }
    Ok(received)
}

struct Export<'e> {
    client: &'e Client,
    options: &'e ExportOptions<'e>,
    monitor: &'e SharedMonitor,
    notify: &'e dyn Fn(ExportEvent<'_>),
}

impl Export<'_> {
    /// Returns the entry that the backup must match, and the pod that mounts the volume.
    async fn prepare(&self) -> Result<(Option<ExpectedBackup>, Option<VolumePod>), ExportError> {
        let backup = self.options.backup;
        let volume = if self.options.from_volume {
            // Look for the volume first, which gives the clearer error if the node has none.
            Some(VolumePod::find_or_create(self.client, &backup.node, self.notify).await?)
        } else {
            // Report a missing backup server before any other problem.
            exec::find(self.client, &backup.node).await?;
            None
        };
        if self.options.unlisted {
            return Ok((None, volume));
        }
        let expected = ExpectedBackup::read(self.client, backup, self.options.from_volume).await;
        if let (Err(_), Some(volume)) = (&expected, &volume) {
            volume.clean_up().await;
        }
        Ok((Some(expected?), volume))
    }

    async fn fetch_with_retry(
        &self,
        volume: Option<&VolumePod>,
        expected: Option<&ExpectedBackup>,
    ) -> Result<IncomingBackup, ExportError> {
        if let Some(volume) = volume {
            volume.wait_until_running().await?;
        }
        let listed = expected.map(|expected| expected.name.as_str());
        let name = listed.or(self.options.backup.name.as_deref());
        match self.fetch_once(volume, name).await {
            Err(error) if is_connection_lost(&error) => {
                (self.notify)(ExportEvent::Retrying(&error));
                self.fetch_once(volume, name).await
            }
            fetched => fetched,
        }
    }

    async fn fetch_once(
        &self,
        volume: Option<&VolumePod>,
        name: Option<&str>,
    ) -> Result<IncomingBackup, ExportError> {
        let backup = self.options.backup;
        let node = &backup.node;
        let mut command = vec!["send-backup"];
        command.extend(name);
        let (pod, directory) = match volume {
            Some(volume) => (volume.pod.clone(), VOLUME_MOUNT.to_string()),
            None => (exec::find(self.client, node).await?, backup.directory()),
        };
        let mut sender = exec::start(self.client, &pod, &directory, &command).await?;
        let stream = sender.stdout().ok_or(ExportError::NoStream)?;
        let ending = exec::ending(&mut sender);
        let (received, mut status) = self.receive(stream, &ending).await;
        if status.is_none() {
            // Prefer the sender's error message to a generic "stream ended" error.
            let timeout = if received.is_ok() {
                RESPONSE_TIMEOUT
            } else {
                SENDER_ERROR_TIMEOUT
            };
            status = tokio::time::timeout(timeout, ending).await.ok().flatten();
        }
        let complaint = exec::error_message(&mut sender, status, SENDER_ERROR_TIMEOUT).await;
        match complaint {
            Some(message) => Err(ExportError::Command {
                node: node.clone(),
                message,
            }),
            None => received,
        }
    }

    /// Receives the stream. A separate thread writes to the disk.
    async fn receive(
        &self,
        mut stream: impl AsyncRead + Unpin,
        ending: &ExitStatusFuture,
    ) -> (Result<IncomingBackup, ExportError>, Option<Status>) {
        let (to, monitor) = (self.options.to.to_path_buf(), self.monitor.clone());
        let (sender, chunks) = sync_channel(MAX_QUEUED_CHUNKS);
        let receiving = tokio::task::spawn_blocking(move || {
            let chunk = io::Cursor::default();
            receive_backup(ChunkReader { chunks, chunk }, &to, &*monitor)
        });
        let mut status = None;
        let forwarded = forward_chunks(&mut stream, ending, &mut status, sender).await;
        let received = match (receiving.await, forwarded) {
            (Err(error), _) => Err(error.into()),
            (Ok(_), Err(error)) => Err(error),
            (Ok(result), Ok(())) => result.map_err(Into::into),
        };
        (received, status)
    }
}

fn is_connection_lost(error: &ExportError) -> bool {
    matches!(
        error,
        ExportError::Transfer(TransferError::Truncated(_)) | ExportError::ConnectionLost(_)
    )
}

/// Passes chunks to the writing thread until the stream ends or the thread stops.
async fn forward_chunks(
    stream: &mut (impl AsyncRead + Unpin),
    ending: &ExitStatusFuture,
    status: &mut Option<Status>,
    sender: SyncSender<Vec<u8>>,
) -> Result<(), ExportError> {
    loop {
        let mut chunk = vec![0; CHUNK_BYTES];
        let count = tokio::select! {
            count = tokio::time::timeout(STALL_TIMEOUT, stream.read(&mut chunk)) => count
                .map_err(|source| ExportError::Stalled { after: STALL_TIMEOUT, source })?
                .map_err(ExportError::ConnectionLost)?,
            exit = ending.clone(), if status.is_none() => match exit {
                Some(exit) => {
                    // Data that is in flight may still arrive.
                    *status = Some(exit);
                    continue;
                }
                None => return Err(ExportError::ConnectionLost(io::ErrorKind::ConnectionAborted.into())),
            },
        };
        if count == 0 {
            return Ok(());
        }
        chunk.truncate(count);
        let sender = sender.clone();
        let sent = tokio::task::spawn_blocking(move || sender.send(chunk).is_ok());
        if !sent.await.unwrap_or(false) {
            return Ok(());
        }
    }
}

/// Reads the received chunks as one stream.
struct ChunkReader {
    chunks: Receiver<Vec<u8>>,
    chunk: io::Cursor<Vec<u8>>,
}

impl Read for ChunkReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.chunk.position() == self.chunk.get_ref().len() as u64 {
            self.chunk = io::Cursor::new(self.chunks.recv().unwrap_or_default());
        }
        Read::read(&mut self.chunk, buf)
    }
}
