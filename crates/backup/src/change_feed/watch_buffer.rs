//! Buffers changes that the watch has delivered but the change log has not processed yet.
//!
//! A slow watcher is expensive for etcd, which repeatedly reloads all pending revisions while
//! holding the lock that writes need (`syncWatchers` in `server/storage/mvcc/watchable_store.go`).
//! A separate task therefore reads the watch without ever waiting for the disk or for a lookup.
//! Bursts overflow into a temporary file, and the watch is canceled as soon as that is full too.

use change_log::{TimestampedRevision, WatchedChange};
use disk::{DiskWatchdog, scratch_file};
use etcd_client::watch::{Watch, WatchError};
use etcd_file::mvcc::Revision;
use jiff::Timestamp;
use os::fs::FileExt;
use prost::Message;
use repository::change_log::ChangeLogError;
use repository::directory::FilesystemSpace;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

/// etcd sends a lagging watcher this many revisions at once, and reloads the entire remaining
/// backlog for each batch (`watchBatchMaxRevs` in `server/storage/mvcc/watcher_group.go`).
pub(super) const MAX_REPLAYED_REVISIONS: i64 = 1000;
/// Changes move to the temporary file in chunks of at least this size.
const CHUNK_BYTES: usize = 512 << 10;
/// If this much is waiting in memory, the disk cannot keep up.
const MAX_MEMORY_BYTES: usize = 6 << 20;
const MAX_FILE_BYTES: u64 = 512 << 20;
/// The temporary file is limited to the free disk space divided by this.
const FREE_SPACE_DIVISOR: u64 = 4;
const HEARTBEAT: Duration = Duration::from_secs(1);
/// If this process is paused for longer, the times of pending changes are unknown, and etcd may
/// already consider the watcher slow.
const MAX_PAUSE: Duration = Duration::from_secs(3);

#[derive(Message)]
struct EncodedChange {
    #[prost(int64, tag = 1)]
    revision: i64,
    #[prost(int64, tag = 2)]
    sub: i64,
    #[prost(bool, tag = 3)]
    ends_revision: bool,
    #[prost(bool, tag = 4)]
    is_deletion: bool,
    #[prost(bytes, tag = 5)]
    stored: Vec<u8>,
    #[prost(int64, tag = 6)]
    seen_revision: i64,
    #[prost(int64, tag = 7)]
    seen_at_s: i64,
    #[prost(bool, tag = 8)]
    is_live: bool,
}

impl From<WatchedChange> for EncodedChange {
    fn from(change: WatchedChange) -> Self {
        EncodedChange {
            revision: change.revision.main,
            sub: change.revision.sub,
            ends_revision: change.ends_revision,
            is_deletion: change.is_deletion,
            stored: change.stored,
            seen_revision: change.seen.revision,
            seen_at_s: change.seen.at.as_second(),
            is_live: change.is_live,
        }
    }
}

impl From<EncodedChange> for WatchedChange {
    fn from(entry: EncodedChange) -> Self {
        WatchedChange {
            revision: Revision {
                main: entry.revision,
                sub: entry.sub,
            },
            ends_revision: entry.ends_revision,
            is_deletion: entry.is_deletion,
            stored: entry.stored,
            seen: TimestampedRevision {
                revision: entry.seen_revision,
                at: Timestamp::from_second(entry.seen_at_s).unwrap_or_default(),
            },
            is_live: entry.is_live,
        }
    }
}

/// Encoded changes, and when the first of them was received.
struct Chunk<T> {
    content: T,
    received_at: Instant,
}

struct SpilledRange {
    file: Arc<File>,
    range: Range<u64>,
    crc32c: u32,
}

/// The order of the changes is `spilled`, then the chunk that is being spilled, then `newest`.
#[derive(Default)]
struct Queue {
    spilled: VecDeque<Chunk<SpilledRange>>,
    is_spilling: bool,
    newest: Option<Chunk<Vec<u8>>>,
    end: Option<ChangeLogError>,
}

#[derive(Default)]
struct BacklogState {
    queue: Mutex<Queue>,
    readable: Notify,
    spillable: Notify,
}

impl BacklogState {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The changes of a watch, in order. Dropping it cancels the watch.
pub(super) struct Backlog {
    shared: Arc<BacklogState>,
    task: JoinHandle<()>,
    disk: DiskWatchdog,
    dir: PathBuf,
    current: Chunk<Vec<u8>>,
    read_bytes: usize,
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.cancel();
    }
}

impl Backlog {
    /// Starts reading the watch. Overflow goes to a temporary file in `dir`.
    pub(super) fn start(
        watch: Watch,
        dir: &Path,
        disk: &DiskWatchdog,
        now: fn() -> Timestamp,
    ) -> Self {
        let shared = Arc::<BacklogState>::default();
        let task = {
            let (shared, dir, disk) = (shared.clone(), dir.to_path_buf(), disk.clone());
            tokio::spawn(async move {
                let end = tokio::select! {
                    end = receive(watch, &shared, now) => end,
                    end = spill(&shared, &dir, &disk) => end,
                };
                let mut queue = shared.queue();
                if matches!(end, ChangeLogError::FellBehind) {
                    // After an overflow, a snapshot is faster.
                    *queue = Queue::default();
                } else if std::mem::take(&mut queue.is_spilling) {
                    // Changes after a lost chunk are unusable.
                    queue.newest = None;
                }
                queue.end = Some(end);
                shared.readable.notify_one();
            })
        };
        Backlog {
            shared,
            task,
            disk: disk.clone(),
            dir: dir.into(),
            current: Chunk {
                content: Vec::new(),
                received_at: Instant::now(),
            },
            read_bytes: 0,
        }
    }

    pub(super) fn cancel(&self) {
        self.task.abort();
    }

    /// Returns whether the watch has ended. Changes may still be queued.
    pub(super) fn has_ended(&self) -> bool {
        self.shared.queue().end.is_some()
    }

    /// Returns when the last change from [`Self::next`] was received, or slightly earlier.
    pub(super) fn received_at(&self) -> Instant {
        self.current.received_at
    }

    /// Returns the next change, or `None` at the deadline. Once the watch has ended and the queue
    /// is empty, returns the error that ended it.
    pub(super) async fn next(
        &mut self,
        deadline: Instant,
    ) -> Result<Option<WatchedChange>, ChangeLogError> {
        while self.read_bytes == self.current.content.len() {
            if let Some(chunk) = self.next_chunk().await? {
                (self.current, self.read_bytes) = (chunk, 0);
                continue;
            }
            let readable = self.shared.readable.notified();
            let waited = tokio::time::timeout_at(deadline.into(), readable).await;
            if waited.is_err() {
                return Ok(None);
            }
        }
        let content = &self.current.content;
        let mut rest = content.get(self.read_bytes..).unwrap_or_default();
        let entry = EncodedChange::decode_length_delimited(&mut rest).map_err(io::Error::other);
        let entry = entry.map_err(ChangeLogError::io("read a temporary file in", &self.dir))?;
        self.read_bytes = content.len() - rest.len();
        Ok(Some(entry.into()))
    }

    async fn next_chunk(&self) -> Result<Option<Chunk<Vec<u8>>>, ChangeLogError> {
        let chunk = {
            let mut queue = self.shared.queue();
            match queue.spilled.pop_front() {
                Some(chunk) => chunk,
                None if queue.is_spilling => return Ok(None),
                None if queue.newest.is_some() => return Ok(queue.newest.take()),
                None => return queue.end.take().map_or(Ok(None), Err),
            }
        };
        let SpilledRange {
            file,
            range,
            crc32c,
        } = chunk.content;
        let read = move || {
            let mut bytes = vec![0; (range.end - range.start) as usize];
            file.read_exact_at(&mut bytes, range.start)?;
            if crc32c::crc32c(&bytes) != crc32c {
                return Err(io::Error::other("checksum mismatch"));
            }
            Ok(bytes)
        };
        let content = self.disk.run("reading buffered changes", read).await?;
        Ok(Some(Chunk {
            content: content.map_err(ChangeLogError::io("read a temporary file in", &self.dir))?,
            received_at: chunk.received_at,
        }))
    }
}

/// Queues the changes of the watch, and returns why it has ended.
async fn receive(
    mut watch: Watch,
    shared: &BacklogState,
    now: fn() -> Timestamp,
) -> ChangeLogError {
    let mut ran_at = Instant::now();
    loop {
        let response = tokio::time::timeout(HEARTBEAT, watch.next()).await;
        if std::mem::replace(&mut ran_at, Instant::now()).elapsed() > MAX_PAUSE {
            return ChangeLogError::Paused;
        }
        let events = match response {
            Ok(Ok(events)) => events,
            Ok(Err(error)) => return error.into(),
            Err(_) => continue,
        };
        let mut lag = 0;
        let mut queue = shared.queue();
        let chunk = queue.newest.get_or_insert_with(|| Chunk {
            content: Vec::new(),
            received_at: ran_at,
        });
        if chunk.content.len() > MAX_MEMORY_BYTES {
            return ChangeLogError::FellBehind;
        }
        let decoded = events.decode(now(), &mut |change| {
            lag = change.seen.revision - change.revision.main;
            // Encoding into a `Vec` cannot fail.
            let _ = EncodedChange::from(change).encode_length_delimited(&mut chunk.content);
        });
        if let Err(error) = decoded {
            return WatchError::from(error).into();
        }
        // This happens when the member has installed a Raft snapshot.
        if lag >= MAX_REPLAYED_REVISIONS {
            return ChangeLogError::FellBehind;
        }
        if chunk.content.len() >= CHUNK_BYTES {
            shared.spillable.notify_one();
        }
        shared.readable.notify_one();
    }
}

/// Moves full chunks to a temporary file, and returns why it cannot continue.
async fn spill(shared: &BacklogState, dir: &Path, disk: &DiskWatchdog) -> ChangeLogError {
    loop {
        shared.spillable.notified().await;
        let (chunk, last) = {
            let mut queue = shared.queue();
            let is_full = |chunk: &mut Chunk<Vec<u8>>| chunk.content.len() >= CHUNK_BYTES;
            let Some(chunk) = queue.newest.take_if(is_full) else {
                continue;
            };
            queue.is_spilling = true;
            // Once all chunks have been read, the file is closed and its space is freed.
            let last = queue.spilled.back().map(|last| &last.content);
            (chunk, last.map(|last| (last.file.clone(), last.range.end)))
        };
        let dir = dir.to_path_buf();
        let write = move || append(&dir, last, &chunk.content);
        let content = match disk.run("buffering changes", write).await {
            Ok(Ok(content)) => content,
            Ok(Err(error)) => return error,
            Err(hang) => return hang.into(),
        };
        let mut queue = shared.queue();
        queue.is_spilling = false;
        queue.spilled.push_back(Chunk {
            content,
            received_at: chunk.received_at,
        });
        shared.readable.notify_one();
    }
}

/// Writes a chunk after the `last` one, or to a new file.
fn append(
    dir: &Path,
    last: Option<(Arc<File>, u64)>,
    bytes: &[u8],
) -> Result<SpilledRange, ChangeLogError> {
    let io_error = || ChangeLogError::io("write a temporary file in", dir);
    let (file, start) = match last {
        Some(last) => last,
        None => (
            scratch_file::create_file(dir).map_err(io_error())?.into(),
            0,
        ),
    };
    let range = start..start + bytes.len() as u64;
    let space = FilesystemSpace::measure(dir)
        .map_err(io::Error::other)
        .map_err(io_error())?;
    if range.end > MAX_FILE_BYTES.min(space.free_bytes / FREE_SPACE_DIVISOR) {
        return Err(ChangeLogError::FellBehind);
    }
    file.write_all_at(bytes, start).map_err(io_error())?;
    Ok(SpilledRange {
        file,
        range,
        crc32c: crc32c::crc32c(bytes),
    })
}
