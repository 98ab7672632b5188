//! Copies one transaction from the database of a running etcd, without a read transaction in etcd.
//!
//! Between compactions, etcd only appends to its `key` bucket (etcd-io/etcd: `put` and `delete` in
//! `server/storage/mvcc/kvstore_txn.go`), which replaces only the pages on the bucket's rightmost
//! path. Those and the other buckets are captured in memory, and the rest is read from the file.
//! Three independent checks show that the rest has not changed since the transaction:
//!
//! - **Markers.** etcd commits `scheduledCompactRev` before it deletes anything, and
//!   `finishedCompactRev` with or after the last deletion (`updateCompactRev` in `kvstore.go`,
//!   `scheduleCompaction` in `kvstore_compaction.go`). Both must be equal and unchanged.
//! - **Links.** After the copy, every subtree that was read from the file is still in etcd's tree.
//! - **Checksums.** Each page in use has the same checksum in the copy as it had before the
//!   transaction was captured. This assumes nothing about how etcd writes. It misses only a page
//!   that changes and then reverts exactly, or one whose CRC-32C collides.
//!
//! Defragmentation and snapshots from the leader replace the file by renaming, so they do not affect
//! a file that is already open. Pages keep their offsets, as in a streamed snapshot.

mod page_checksums;

pub use crate::bolt::live_transaction::CaptureError;
use crate::bolt::live_transaction::{LiveTransaction, walk};
use crate::bolt::{Bitmap, BoltFile, BoltRewrite};
use crate::file_access::{
    FileAccessError, ProgressCallback, ReadAt, ScratchStorage, report_progress,
};
use crate::mvcc::RevisionKey;
use crate::mvcc::bucket_names::{
    FINISHED_COMPACTION, KEY_BUCKET, META_BUCKET, SCHEDULED_COMPACTION,
};
use page_checksums::PageChecksums;
use serde::{Deserialize, Serialize};
use std::io;
use std::ops::Range;

/// Reads are kept short, because on some filesystems they block etcd's writes.
const READ_BYTES: u64 = 512 << 10;
/// A pass over the file looks for a compaction this often, so that it can give up early.
const POLL_INTERVAL_BYTES: u64 = 64 << 20;

/// The revisions of the last compaction that etcd has started, and of the last that it has finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactionMarkers {
    scheduled: Option<i64>,
    finished: Option<i64>,
}

impl CompactionMarkers {
    /// Reads the markers of the newest transaction.
    pub fn read(file: &dyn ReadAt) -> Result<Self, CaptureError> {
        Self::parse(&LiveTransaction::capture(file, KEY_BUCKET, None)?.view(file))
    }

    fn parse(view: &dyn ReadAt) -> Result<Self, CaptureError> {
        let parse = || -> Result<_, Box<dyn std::error::Error>> {
            let meta = BoltRewrite::new(&BoltFile::open(view)?)?.read(META_BUCKET)?;
            let marker = |name| {
                meta.get(name)
                    .map(|value| RevisionKey::parse(value).map(|key| key.revision.main))
                    .transpose()
            };
            Ok(CompactionMarkers {
                scheduled: marker(SCHEDULED_COMPACTION)?,
                finished: marker(FINISHED_COMPACTION)?,
            })
        };
        parse().map_err(|error| CaptureError::Unsupported(error.to_string()))
    }

    pub fn is_compacting(self) -> bool {
        self.scheduled != self.finished
    }
}

#[derive(Debug, thiserror::Error)]
pub enum LiveCopyError {
    #[error(transparent)]
    Capture(#[from] CaptureError),
    #[error("the compaction markers have changed")]
    Compacted,
    #[error("older pages were replaced without a compaction")]
    Relinked,
    #[error("a page in use does not have its earlier checksum")]
    PageChanged,
}

impl From<FileAccessError> for LiveCopyError {
    fn from(error: FileAccessError) -> Self {
        CaptureError::from(error).into()
    }
}

/// The pages of a copy that are not known to be from its transaction. None of them may be in use.
pub struct UnprovenPages(Bitmap);

impl UnprovenPages {
    /// Completes the checksum check, given the pages that a check of the copy found in use.
    pub fn ensure_unused(&self, used_pages: &Bitmap) -> Result<(), LiveCopyError> {
        if self.0.intersects(used_pages) {
            return Err(LiveCopyError::PageChanged);
        }
        Ok(())
    }
}

/// A database whose pages have been checksummed, which must precede the capture.
pub struct PreparedCopy<F, S>(LiveCopy<F, S>);

impl<F: ReadAt, S: ScratchStorage> PreparedCopy<F, S> {
    /// Reads the whole file. `scratch` must be empty.
    pub fn new(file: F, scratch: S, progress: ProgressCallback<'_>) -> Result<Self, LiveCopyError> {
        let transaction = LiveTransaction::capture(&file, KEY_BUCKET, None)?;
        let markers = CompactionMarkers::parse(&transaction.view(&file))?;
        if markers.is_compacting() {
            return Err(LiveCopyError::Compacted);
        }
        let mut checksums = PageChecksums::new(scratch, transaction.page_bytes() as usize);
        let file = LiveFile { file, markers };
        file.read_all(&transaction, |first, pages| {
            checksums.record(first, pages)?;
            Ok::<_, LiveCopyError>(report_progress(progress, pages.len() as u64)?)
        })?;
        let mut prepared = PreparedCopy(LiveCopy {
            live: file,
            transaction,
            checksums,
        });
        prepared.catch_up()?;
        Ok(prepared)
    }

    pub fn file(&self) -> &F {
        self.0.file()
    }

    /// Checksums the pages that etcd has written since the last call.
    fn catch_up(&mut self) -> Result<(), LiveCopyError> {
        let LiveCopy {
            live,
            transaction,
            checksums,
        } = &mut self.0;
        let mut buffer = Vec::new();
        *transaction = live.visit_new_pages(transaction, &mut |newest, ids| {
            chunks(newest, ids).try_for_each(|ids| {
                read_chunk(&live.file, newest, &ids, &mut buffer)?;
                checksums.record(ids.start, &buffer)
            })
        })?;
        Ok(())
    }

    /// Selects the newest transaction for the copy.
    pub fn capture(mut self) -> Result<LiveCopy<F, S>, LiveCopyError> {
        self.catch_up()?;
        let LiveCopy {
            live, transaction, ..
        } = &mut self.0;
        // Pages that are newer than their checksums are captured too.
        let captured = LiveTransaction::capture(&live.file, KEY_BUCKET, Some(&transaction.links));
        live.check_markers()?;
        let captured = captured?;
        if captured.page_bytes() != transaction.page_bytes() {
            return Err(LiveCopyError::Relinked);
        }
        *transaction = captured;
        Ok(self.0)
    }
}

/// A captured transaction. Its copy is valid only if [`Self::confirm`] and
/// [`UnprovenPages::ensure_unused`] succeed afterward.
pub struct LiveCopy<F, S> {
    live: LiveFile<F>,
    transaction: LiveTransaction,
    checksums: PageChecksums<S>,
}

impl<F: ReadAt, S: ScratchStorage> LiveCopy<F, S> {
    pub fn file(&self) -> &F {
        &self.live.file
    }

    pub fn size_bytes(&self) -> u64 {
        self.transaction.size_bytes()
    }

    /// Returns the database. Only its small buckets and its last record are safe to read unchecked.
    pub fn view(&self) -> impl ReadAt + '_ {
        self.transaction.view(self.file())
    }

    /// Passes the whole database to `write`, in order.
    pub fn copy<E: From<LiveCopyError>>(
        &self,
        mut write: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<UnprovenPages, E> {
        let mut unproven = Bitmap::new(self.transaction.meta.high_water_mark);
        self.live.read_all(&self.transaction, |first, pages| {
            let differing = self
                .checksums
                .differing(first, pages)
                .map_err(FileAccessError::scratch);
            for id in differing.map_err(LiveCopyError::from)? {
                if !self.transaction.has_page(id) {
                    unproven.insert(id);
                }
            }
            write(pages)
        })?;
        Ok(UnprovenPages(unproven))
    }

    /// Checks the markers and the links.
    pub fn confirm(&self) -> Result<(), LiveCopyError> {
        self.live
            .visit_new_pages(&self.transaction, &mut |_, _| Ok(()))
            .map(drop)
    }

    /// Returns the contents of `copy`, but reads the pages that are still identical from etcd's file.
    /// That file is in the page cache, while a tree walk over the copy needs a disk request per page.
    pub fn as_cache_of<'c>(
        &'c self,
        copy: &'c dyn ReadAt,
        unproven: &'c UnprovenPages,
    ) -> impl ReadAt + 'c {
        CachedCopy {
            source: self,
            copy,
            unproven,
        }
    }
}

/// etcd's file, and the markers that it must keep.
struct LiveFile<F> {
    file: F,
    markers: CompactionMarkers,
}

type PageVisitor<'v> = &'v mut dyn FnMut(&LiveTransaction, Range<u64>) -> Result<(), CaptureError>;

impl<F: ReadAt> LiveFile<F> {
    fn check_markers(&self) -> Result<(), LiveCopyError> {
        if CompactionMarkers::read(&self.file)? != self.markers {
            return Err(LiveCopyError::Compacted);
        }
        Ok(())
    }

    fn read_all<E: From<LiveCopyError>>(
        &self,
        transaction: &LiveTransaction,
        mut each: impl FnMut(u64, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut buffer = Vec::new();
        for ids in chunks(transaction, 0..transaction.meta.high_water_mark) {
            if ids.start > 0
                && (ids.start * transaction.page_bytes()).is_multiple_of(POLL_INTERVAL_BYTES)
            {
                self.check_markers()?;
            }
            read_chunk(&self.file, transaction, &ids, &mut buffer).map_err(LiveCopyError::from)?;
            each(ids.start, &buffer)?;
        }
        Ok(())
    }

    /// Visits the pages of the newest transaction that are not below the links of an earlier one, and
    /// returns that newest transaction. Fails unless etcd has only appended since.
    fn visit_new_pages(
        &self,
        earlier: &LiveTransaction,
        visit: PageVisitor<'_>,
    ) -> Result<LiveTransaction, LiveCopyError> {
        let newest = LiveTransaction::capture(&self.file, KEY_BUCKET, None)?;
        let view = newest.view(&self.file);
        let bolt = BoltFile::open(&view).map_err(CaptureError::from)?;
        let links = walk(&bolt, KEY_BUCKET, Some(&earlier.links), &mut |ids| {
            visit(&newest, ids)
        });
        // A compaction explains any error of the walk.
        self.check_markers()?;
        if links? != earlier.links
            || newest.meta.txid < earlier.meta.txid
            || newest.page_bytes() != earlier.page_bytes()
        {
            return Err(LiveCopyError::Relinked);
        }
        Ok(newest)
    }
}

/// Splits a range of pages into those that are read at once.
fn chunks(transaction: &LiveTransaction, ids: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let (count, end) = (READ_BYTES / transaction.page_bytes(), ids.end);
    ids.step_by(count as usize)
        .map(move |first| first..end.min(first + count))
}

fn read_chunk(
    file: &dyn ReadAt,
    transaction: &LiveTransaction,
    ids: &Range<u64>,
    buffer: &mut Vec<u8>,
) -> Result<(), FileAccessError> {
    let offset = ids.start * transaction.page_bytes();
    buffer.resize(
        ((ids.end - ids.start) * transaction.page_bytes()) as usize,
        0,
    );
    transaction
        .view(file)
        .read_exact_at(buffer, offset)
        .map_err(FileAccessError::read(offset))
}

struct CachedCopy<'c, F, S> {
    source: &'c LiveCopy<F, S>,
    copy: &'c dyn ReadAt,
    unproven: &'c UnprovenPages,
}

impl<F: ReadAt, S: ScratchStorage> CachedCopy<'_, F, S> {
    fn read_pages(&self, pages: &mut [u8], first: u64) -> io::Result<()> {
        let LiveCopy {
            transaction,
            checksums,
            ..
        } = self.source;
        let page_bytes = transaction.page_bytes();
        self.source
            .view()
            .read_exact_at(pages, first * page_bytes)?;
        let differing = checksums.differing(first, pages)?;
        for (id, page) in (first..).zip(pages.chunks_mut(page_bytes as usize)) {
            if self.unproven.0.contains(id)
                || differing.binary_search(&id).is_ok() && !transaction.has_page(id)
            {
                self.copy.read_exact_at(page, id * page_bytes)?;
            }
        }
        Ok(())
    }
}

impl<F: ReadAt, S: ScratchStorage> ReadAt for CachedCopy<'_, F, S> {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let page_bytes = self.source.transaction.page_bytes();
        let (first, skipped) = (offset / page_bytes, offset % page_bytes);
        let aligned_bytes = (skipped + buf.len() as u64).next_multiple_of(page_bytes) as usize;
        if aligned_bytes == buf.len() {
            return self.read_pages(buf, first);
        }
        let mut pages = vec![0; aligned_bytes];
        self.read_pages(&mut pages, first)?;
        pages.read_exact_at(buf, skipped)
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.source.size_bytes())
    }
}
