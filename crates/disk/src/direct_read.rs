//! Reads a file from the disk, bypassing the page cache.
//!
//! etcd syncs its WAL to the same disk, so large files are read one chunk at a time. Kernel
//! readahead requests several megabytes at once, which raised the median put latency from 1.5 ms to
//! 17 ms on a VM-like disk. Pausing between chunks lowered the p99 from 7.8 to 4.6 ms, but more
//! than doubled the duration of a backup, during which the member cannot reuse pages.

use crate::regular_file::{FileOpenError, RegularFile};
use etcd_file::ReadAt;
use os::fs::FileExt;
use os::storage::is_always_direct;
use policy::metadata::ReadBack;
use std::cell::RefCell;
use std::fs::File;
use std::io::{self, BufReader};
use std::path::Path;

/// O_DIRECT requires aligned addresses, offsets and lengths. This value suits all filesystems.
const ALIGNMENT: usize = 4096;
/// The maximum size of a single read.
pub const BUFFER_BYTES: usize = 1 << 20;

/// A file that is read from the disk instead of the page cache.
pub struct UncachedFile {
    file: File,
    pub size_bytes: u64,
    pub mode: ReadBack,
    buffer: RefCell<Vec<u8>>,
}

impl UncachedFile {
    /// Opens a synced file with O_DIRECT or, if that is unsupported, evicts it from the page cache.
    pub fn open(path: &Path) -> Result<Self, FileOpenError> {
        let cached = RegularFile::open(path)?;
        let size_bytes = cached.size_bytes();
        let direct = os::storage::open_direct(path);
        let mut opened = UncachedFile {
            file: cached.into_file(),
            size_bytes,
            mode: ReadBack::Uncached,
            // Leave room to align the buffer and both ends of a chunk.
            buffer: RefCell::new(vec![0; BUFFER_BYTES + 3 * ALIGNMENT]),
        };
        if let Ok(direct) = direct {
            let buffered = std::mem::replace(&mut opened.file, direct);
            opened.mode = ReadBack::Direct;
            // Some filesystems accept O_DIRECT on open but fail on read.
            if opened.read_exact_at(&mut [0], 0).is_err() && size_bytes > 0 {
                opened.file = buffered;
                opened.mode = ReadBack::Uncached;
            }
        }
        if opened.mode == ReadBack::Uncached || !is_always_direct(&opened.file) {
            // The file was synced, so no data is lost.
            os::storage::evict_from_cache(&opened.file);
        }
        Ok(opened)
    }

    /// Opens a file that is still being written. The kernel writes a range to the disk before it
    /// serves a direct read of it. Returns `None` if reads might come from the page cache.
    #[must_use]
    pub fn open_unsynced(path: &Path) -> Option<Self> {
        if !is_always_direct(&RegularFile::open(path).ok()?.into_file()) {
            return None;
        }
        Self::open(path)
            .ok()
            .filter(|file| file.mode == ReadBack::Direct)
    }

    /// Returns a buffered sequential reader.
    #[must_use]
    pub fn into_reader(self) -> impl io::Read {
        BufReader::with_capacity(BUFFER_BYTES, SequentialReader { file: self, at: 0 })
    }

    /// Reads up to `BUFFER_BYTES` and passes the bytes to `visit` without copying.
    pub fn with_chunk<T>(
        &self,
        bytes: usize,
        offset: u64,
        visit: impl FnOnce(&mut [u8]) -> T,
    ) -> io::Result<T> {
        let too_short = || io::Error::from(io::ErrorKind::UnexpectedEof);
        let skipped = (offset % ALIGNMENT as u64) as usize;
        let needed = skipped + bytes;
        let mut buffer = self.buffer.borrow_mut();
        let start = buffer.as_ptr().align_offset(ALIGNMENT);
        let aligned = buffer
            .get_mut(start..start + needed.next_multiple_of(ALIGNMENT))
            .ok_or_else(too_short)?;
        let mut read = 0;
        // A short direct read stops at EOF or at a multiple of ALIGNMENT, so the next read is
        // aligned.
        while read < needed {
            let at = offset - skipped as u64 + read as u64;
            let rest = aligned.get_mut(read..).unwrap_or_default();
            match self.file.read_at(rest, at) {
                Ok(0) => return Err(too_short()),
                Ok(count) => read += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(visit(aligned.get_mut(skipped..needed).unwrap_or_default()))
    }
}

struct SequentialReader {
    file: UncachedFile,
    at: u64,
}

impl Drop for SequentialReader {
    fn drop(&mut self) {
        // Without O_DIRECT, reading has filled the page cache.
        os::storage::evict_from_cache(&self.file.file);
    }
}

impl io::Read for SequentialReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let rest = self.file.size_bytes.saturating_sub(self.at);
        let bytes = buf
            .len()
            .min(usize::try_from(rest).unwrap_or(usize::MAX))
            .min(BUFFER_BYTES);
        let (buf, at) = (buf.get_mut(..bytes).unwrap_or_default(), self.at);
        self.file
            .with_chunk(bytes, at, |chunk| buf.copy_from_slice(chunk))?;
        self.at += bytes as u64;
        Ok(bytes)
    }
}

impl ReadAt for UncachedFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let mut at = offset;
        for chunk in buf.chunks_mut(BUFFER_BYTES) {
            self.with_chunk(chunk.len(), at, |read| chunk.copy_from_slice(read))?;
            at += chunk.len() as u64;
        }
        Ok(())
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.size_bytes)
    }
}
