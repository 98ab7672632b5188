//! The client's side of `pods/exec` over a WebSocket.
//!
//! kube-rs has its own, but it pings only every 60 s. Load balancers in front of API servers close
//! idle connections sooner, and a node is silent during a backup or a defragmentation. The pings
//! are answered by Kubernetes, so this works with every version of the backup server.

use futures::{SinkExt, StreamExt};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use kube::client::Connection;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, ReadHalf, SimplexStream, WriteHalf, simplex};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_tungstenite::tungstenite::Message;

/// As kubectl (client-go: `tools/remotecommand/websocket.go`).
const PING_AFTER: Duration = Duration::from_secs(5);
const STDOUT_BYTES: usize = 1 << 18;
/// Large enough that unread messages do not block the data.
const STDERR_BYTES: usize = 1 << 16;
// The first byte of each message (apimachinery: `pkg/util/remotecommand/constants.go`).
const STDIN_CHANNEL: u8 = 0;
const STDOUT_CHANNEL: u8 = 1;
const STDERR_CHANNEL: u8 = 2;
const STATUS_CHANNEL: u8 = 3;

/// A command that runs in a pod. Dropping it closes the connection.
///
/// Its streams end only after its status has arrived, so that a lost connection cannot be mistaken
/// for the end of the output.
pub struct RemoteProcess {
    stdin: mpsc::UnboundedSender<Vec<u8>>,
    stdout: Option<ReadHalf<SimplexStream>>,
    stderr: Option<ReadHalf<SimplexStream>>,
    status: Option<oneshot::Receiver<Status>>,
    task: JoinHandle<()>,
}

impl RemoteProcess {
    pub fn new(connection: Connection) -> Self {
        let (stdout, mut to_stdout) = simplex(STDOUT_BYTES);
        let (stderr, mut to_stderr) = simplex(STDERR_BYTES);
        let (to_status, status) = oneshot::channel();
        let (stdin, input) = mpsc::unbounded_channel();
        let task = tokio::spawn(async move {
            if let Some(status) = receive(connection, input, &mut to_stdout, &mut to_stderr).await {
                let _ = to_status.send(status);
                let _ = to_stdout.shutdown().await;
                let _ = to_stderr.shutdown().await;
            }
        });
        RemoteProcess {
            stdin,
            stdout: Some(stdout),
            stderr: Some(stderr),
            status: Some(status),
            task,
        }
    }

    /// Writes to the command's standard input. A lost connection shows in the status.
    pub fn send(&self, bytes: &[u8]) {
        let _ = self.stdin.send([&[STDIN_CHANNEL], bytes].concat());
    }

    pub fn stdout(&mut self) -> Option<ReadHalf<SimplexStream>> {
        self.stdout.take()
    }

    pub fn stderr(&mut self) -> Option<ReadHalf<SimplexStream>> {
        self.stderr.take()
    }

    /// Resolves to the command's status, or to `None` if the connection was lost.
    pub fn take_status(&mut self) -> impl Future<Output = Option<Status>> + use<> {
        let status = self.status.take();
        async { status?.await.ok() }
    }
}

impl Drop for RemoteProcess {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn receive(
    connection: Connection,
    mut input: mpsc::UnboundedReceiver<Vec<u8>>,
    stdout: &mut WriteHalf<SimplexStream>,
    stderr: &mut WriteHalf<SimplexStream>,
) -> Option<Status> {
    let mut socket = connection.into_stream();
    loop {
        let received = tokio::select! {
            received = tokio::time::timeout(PING_AFTER, socket.next()) => received,
            Some(bytes) = input.recv() => {
                // If the command has already exited, its error message is still to be read.
                let _ = socket.send(Message::Binary(bytes.into())).await;
                continue;
            }
        };
        // Ping only while nothing arrives. A server that has written everything and closed its
        // socket answers a ping with a reset, which discards the output that is still under way.
        let Ok(message) = received else {
            socket.send(Message::Ping(Vec::new().into())).await.ok()?;
            continue;
        };
        let Message::Binary(bytes) = message?.ok()? else {
            continue;
        };
        match bytes.split_first() {
            None | Some((_, [])) => {}
            Some((&STDOUT_CHANNEL, data)) => stdout.write_all(data).await.ok()?,
            Some((&STDERR_CHANNEL, data)) => stderr.write_all(data).await.ok()?,
            Some((&STATUS_CHANNEL, data)) => return serde_json::from_slice(data).ok(),
            Some(_) => {}
        }
    }
}
