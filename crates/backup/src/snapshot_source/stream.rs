//! Writes a member's snapshot stream to disk. A separate thread does the writing, and the stream is
//! not read while that thread is behind.
//!
//! etcd 3.4 to 3.7 count a stream that the client cancels as `grpc_code="Unknown"` (`Snapshot` and
//! `togRPCError` in `etcdserver/api/v3rpc`). Snapshots are rare, so two such failures within five
//! minutes fire the critical alert `etcdHighNumberOfFailedGRPCRequests` of etcd's mixin. Therefore
//! the stream is read to its end even if the snapshot cannot be stored.
//!
//! One thread hashes and writes, because more would compete with etcd for CPU. Pages are checked
//! afterward: they do not arrive in tree order, so a streaming check would have to buffer most.

use super::CapturedSnapshot;
use super::defrag_detector::DefragmentationDetector;
use crate::error::{BackupRunError, check_not_stopped};
use crate::reclaim_space::SpaceGuard;
use crate::snapshot_writer::{InitialContent, SnapshotWriter};
use disk::progress::SharedMonitor;
use disk::watchdog::HANG_TIMEOUT;
use disk::{DiskHangError, DiskWatchdog};
use etcd_client::{MemberClient, SnapshotStream};
use etcd_file::snapshot_trailer::{SnapshotTrailer, TRAILER_BYTES};
use ring::digest::{Context, SHA256};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use text::display::hex;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tonic::codegen::Bytes;

/// Members send 32 or 64 KiB at a time. Waking the writer for each costs more than the write.
const BATCH_BYTES: usize = 512 << 10;
const MAX_QUEUED_BATCHES: usize = 4;
const WRITING: &str = "writing the snapshot";
/// How often to check for a stop request while no data arrives.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long to keep draining after a stop request. The run has 4 s in total to clean up and exit.
const DRAIN_AFTER_STOP: Duration = Duration::from_secs(2);

pub(crate) struct StreamSource<'m> {
    pub(crate) member: &'m MemberClient,
    /// The size of the member's database.
    pub(crate) expected_bytes: u64,
    /// Aborts the stream, because defragmentation would block on it.
    pub(crate) defragmentation: &'m DefragmentationDetector,
}

impl StreamSource<'_> {
    pub(crate) async fn take(
        &self,
        disk: &DiskWatchdog,
        path: &Path,
        initial: InitialContent,
        space: &SpaceGuard,
        monitor: &SharedMonitor,
    ) -> Result<CapturedSnapshot, BackupRunError> {
        monitor.step("stream", self.expected_bytes);
        let (sender, batches) = mpsc::channel(MAX_QUEUED_BATCHES);
        let (path, space) = (path.to_path_buf(), space.clone());
        let expected_bytes = self.expected_bytes;
        // Create the file first: once the stream has started, it must be read to its end.
        let create = move || SnapshotWriter::create(&path, expected_bytes, initial, space);
        let writer = disk.run(WRITING, create).await??;
        check_not_stopped(&**monitor)?;
        let writing = disk.start(WRITING, move || write(writer, batches))?;
        let received = tokio::select! {
            received = receive(self.member, sender, self.expected_bytes, monitor) => received,
            // The member would stall until the stream ends, which is worse than a failed request.
            () = self.defragmentation.wait_for_start() => Err(BackupRunError::Defragmentation),
        };
        if let Err(BackupRunError::DiskHang(_)) = received {
            return Err(disk.mark_hung(&writing, HANG_TIMEOUT).into());
        }
        // Wait even after a failure: the directory must not be removed while the writer uses it.
        let written = disk.join(writing).await?;
        received?;
        written
    }
}

/// Requests the stream and passes it to the writer. After a local failure, drains the rest.
async fn receive(
    member: &MemberClient,
    sender: Sender<Vec<Bytes>>,
    expected_bytes: u64,
    monitor: &SharedMonitor,
) -> Result<(), BackupRunError> {
    let mut stream = member.snapshot().await?;
    let mut timing = StreamTimeBudget {
        start: Instant::now(),
        allowed: stream_time_limit(expected_bytes),
        waited_for_disk: Duration::ZERO,
    };
    let forwarded = forward(&mut stream, sender, &mut timing, monitor).await;
    if !matches!(forwarded, Err(BackupRunError::Member(_))) {
        let _ = tokio::time::timeout(timing.left_for_member(), drain(&mut stream, monitor)).await;
    }
    forwarded
}

/// Returns how long a snapshot stream may stay open. Until it closes, the member cannot reuse
/// pages, so its database grows.
fn stream_time_limit(db_bytes: u64) -> Duration {
    const MIN_BYTES_PER_S: u64 = 4 << 20;
    const GRACE: Duration = Duration::from_secs(60);
    GRACE + Duration::from_secs(db_bytes / MIN_BYTES_PER_S)
}

/// The time limit of a stream, and how it was spent.
struct StreamTimeBudget {
    start: Instant,
    allowed: Duration,
    waited_for_disk: Duration,
}

impl StreamTimeBudget {
    /// Returns the remaining time, not counting the time spent waiting for the backup disk.
    fn left_for_member(&self) -> Duration {
        (self.allowed + self.waited_for_disk).saturating_sub(self.start.elapsed())
    }
}

/// Reads and discards the rest of the stream, so that etcd counts the request as successful.
async fn drain(stream: &mut SnapshotStream, monitor: &SharedMonitor) {
    let mut rest = pin!(async { while let Ok(Some(_)) = stream.next().await {} });
    let stopped = || monitor.advance(0).is_break();
    if stopped() || until_stopped(&mut rest, stopped).await.is_err() {
        let _ = tokio::time::timeout(DRAIN_AFTER_STOP, rest).await;
    }
}

/// Sends the stream to the writer in batches, until either of them ends.
async fn forward(
    stream: &mut SnapshotStream,
    sender: Sender<Vec<Bytes>>,
    timing: &mut StreamTimeBudget,
    monitor: &SharedMonitor,
) -> Result<(), BackupRunError> {
    let mut received_bytes = 0u64;
    let stopped = || monitor.advance(0).is_break();
    let mut batch = Vec::new();
    let mut batch_bytes = 0;
    let mut is_done = false;
    while !is_done {
        match until_stopped(stream.next(), stopped).await?? {
            Some(chunk) => {
                batch_bytes += chunk.len();
                batch.push(chunk);
            }
            None => is_done = true,
        }
        let took = timing.start.elapsed();
        if took > timing.allowed {
            return Err(BackupRunError::TooSlow {
                received_bytes: received_bytes + batch_bytes as u64,
                took,
                waited_for_disk: timing.waited_for_disk,
            });
        }
        if batch_bytes < BATCH_BYTES && !is_done {
            continue;
        }
        received_bytes += batch_bytes as u64;
        if monitor.advance(batch_bytes as u64).is_break() {
            return Err(BackupRunError::Stopped);
        }
        batch_bytes = 0;
        let waiting_since = Instant::now();
        let sending = tokio::time::timeout(HANG_TIMEOUT, sender.send(std::mem::take(&mut batch)));
        let sent = until_stopped(sending, stopped).await;
        timing.waited_for_disk += waiting_since.elapsed();
        match sent? {
            Ok(Ok(())) => {}
            // The writer has exited, and its own result has the error.
            Ok(Err(_)) => return Ok(()),
            Err(_) => {
                return Err(BackupRunError::DiskHang(DiskHangError {
                    operation: WRITING,
                    stalled_for: HANG_TIMEOUT,
                }));
            }
        }
    }
    Ok(())
}

/// Waits for `work`, and checks regularly whether the run should stop.
async fn until_stopped<T>(
    work: impl Future<Output = T>,
    stopped: impl Fn() -> bool,
) -> Result<T, BackupRunError> {
    let mut work = pin!(work);
    loop {
        match tokio::time::timeout(POLL_INTERVAL, &mut work).await {
            Ok(value) => return Ok(value),
            Err(_) if stopped() => return Err(BackupRunError::Stopped),
            Err(_) => {}
        }
    }
}

/// Writes batches until the stream ends, then checks the SHA-256 trailer.
fn write(
    mut writer: SnapshotWriter,
    mut batches: Receiver<Vec<Bytes>>,
) -> Result<CapturedSnapshot, BackupRunError> {
    let mut digest = Context::new(&SHA256);
    // The last 32 bytes so far: they may be the trailer.
    let mut tail: Vec<u8> = Vec::new();
    let mut received_bytes = 0u64;
    while let Some(batch) = batches.blocking_recv() {
        for chunk in batch {
            received_bytes += chunk.len() as u64;
            writer.write(&chunk)?;
            hash_except_trailer(&mut tail, &chunk, &mut digest);
        }
    }
    let SnapshotTrailer::Present { data_bytes } = SnapshotTrailer::from_file_size(received_bytes)
    else {
        return Err(BackupRunError::Truncated {
            received_bytes,
            problem: "the snapshot is truncated or has no SHA-256 trailer".into(),
        });
    };
    // The digest of the file also includes the trailer.
    let mut file_digest = digest.clone();
    file_digest.update(&tail);
    let computed = digest.finish();
    if computed.as_ref() != tail {
        return Err(BackupRunError::Trailer {
            expected: hex(&tail),
            found: hex(computed.as_ref()),
        });
    }
    let written = writer.finish()?;
    Ok(CapturedSnapshot {
        data_bytes,
        file_sha256: hex(file_digest.finish().as_ref()),
        written: Arc::new(written),
    })
}

/// Hashes everything except the last 32 bytes so far, which stay in `tail`.
fn hash_except_trailer(tail: &mut Vec<u8>, chunk: &[u8], digest: &mut Context) {
    const HELD: usize = TRAILER_BYTES as usize;
    match chunk
        .len()
        .checked_sub(HELD)
        .and_then(|cut| chunk.split_at_checked(cut))
    {
        Some((head, held)) => {
            digest.update(tail);
            digest.update(head);
            tail.clear();
            tail.extend_from_slice(held);
        }
        None => {
            tail.extend_from_slice(chunk);
            let excess = tail.len().saturating_sub(HELD);
            digest.update(tail.get(..excess).unwrap_or_default());
            tail.drain(..excess);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ring::digest::digest;

    #[test]
    fn trailer_is_excluded_for_any_chunk_size() {
        let data: Vec<u8> = (0..1000u32).map(|number| number as u8).collect();
        let wanted = digest(&SHA256, &data[..968]);
        for size in [1, 7, 31, 32, 33, 100, 999, 1000] {
            let (mut tail, mut digest) = (Vec::new(), Context::new(&SHA256));
            for chunk in data.chunks(size) {
                hash_except_trailer(&mut tail, chunk, &mut digest);
            }
            assert_eq!(tail, &data[968..], "{size}");
            assert_eq!(digest.finish().as_ref(), wanted.as_ref(), "{size}");
        }
    }
}
