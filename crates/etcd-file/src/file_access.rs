//! Abstracts over positioned reads and over scratch files, which hold data that exceeds the memory
//! budget. Their errors abort an operation without implying anything about the file.
//!
//! Files are never memory-mapped, because truncating a mapped file kills the process.

use std::cell::RefCell;
use std::io;
use std::ops::ControlFlow;

/// A source of bytes that supports positioned reads.
///
/// The bytes should not change while being read. If they do, the result is a finding or an error,
/// never a panic.
pub trait ReadAt {
    /// Fills `buf` from `offset`, or fails with [`io::ErrorKind::UnexpectedEof`] if too few bytes
    /// remain.
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()>;

    fn size_bytes(&self) -> io::Result<u64>;
}

impl ReadAt for [u8] {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let bytes = usize::try_from(offset)
            .ok()
            .and_then(|start| self.get(start..start.checked_add(buf.len())?));
        buf.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.len() as u64)
    }
}

impl ReadAt for Vec<u8> {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.as_slice().read_exact_at(buf, offset)
    }

    fn size_bytes(&self) -> io::Result<u64> {
        self.as_slice().size_bytes()
    }
}

impl ReadAt for std::fs::File {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        os::fs::FileExt::read_exact_at(self, buf, offset)
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }
}

/// A prefix of another source, such as a snapshot without its trailer.
#[derive(Clone, Copy)]
pub struct LengthLimitedFile<'a> {
    inner: &'a dyn ReadAt,
    size_bytes: u64,
}

impl<'a> LengthLimitedFile<'a> {
    /// Limits `inner` to its first `size_bytes`.
    pub fn new(inner: &'a dyn ReadAt, size_bytes: u64) -> Self {
        LengthLimitedFile { inner, size_bytes }
    }
}

impl ReadAt for LengthLimitedFile<'_> {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        match offset.checked_add(buf.len() as u64) {
            Some(end) if end <= self.size_bytes => self.inner.read_exact_at(buf, offset),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.size_bytes)
    }
}

/// Reads ahead when reads are sequential, as for the leaf pages of a tree.
pub(crate) struct ReadAhead<'a> {
    file: &'a dyn ReadAt,
    size_bytes: u64,
    ahead: RefCell<ReadAheadBuffer>,
}

struct ReadAheadBuffer {
    /// Bytes of the file from `start` on.
    buf: Vec<u8>,
    start: u64,
    valid_bytes: usize,
    /// Where the last read ended.
    last_end: u64,
}

impl<'a> ReadAhead<'a> {
    const AHEAD_BYTES: usize = 128 * 1024;
    /// The largest gap that still counts as sequential. Skipped pages may be free or belong to
    /// another tree.
    const GAP_BYTES: u64 = 16 * 1024;

    pub(crate) fn new(file: &'a dyn ReadAt) -> io::Result<Self> {
        Ok(ReadAhead {
            size_bytes: file.size_bytes()?,
            file,
            ahead: RefCell::new(ReadAheadBuffer {
                buf: vec![0; Self::AHEAD_BYTES],
                start: 0,
                valid_bytes: 0,
                last_end: u64::MAX,
            }),
        })
    }
}

impl ReadAt for ReadAhead<'_> {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let ahead = &mut *self.ahead.borrow_mut();
        let end = offset.saturating_add(buf.len() as u64);
        let is_sequential = offset
            .checked_sub(ahead.last_end)
            .is_some_and(|gap| gap <= Self::GAP_BYTES);
        ahead.last_end = end;
        let buffered = ahead.start..ahead.start + ahead.valid_bytes as u64;
        if !(buffered.contains(&offset) && end <= buffered.end) {
            if !is_sequential || buf.len() >= Self::AHEAD_BYTES || end > self.size_bytes {
                return self.file.read_exact_at(buf, offset);
            }
            let rest = usize::try_from(self.size_bytes - offset).unwrap_or(usize::MAX);
            let len = Self::AHEAD_BYTES.min(rest);
            ahead.valid_bytes = 0;
            let dest = ahead.buf.get_mut(..len).unwrap_or_default();
            if self.file.read_exact_at(dest, offset).is_err() {
                // Retry without read-ahead, so that only the requested bytes can cause an error.
                return self.file.read_exact_at(buf, offset);
            }
            ahead.start = offset;
            ahead.valid_bytes = len;
        }
        let start = (offset - ahead.start) as usize;
        match ahead.buf.get(start..start + buf.len()) {
            Some(bytes) => {
                buf.copy_from_slice(bytes);
                Ok(())
            }
            None => self.file.read_exact_at(buf, offset),
        }
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.size_bytes)
    }
}

/// A temporary file that is removed on drop.
pub trait ScratchStorage: ReadAt {
    /// Appends `bytes` to the file.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;
}

impl ScratchStorage for Vec<u8> {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.extend_from_slice(bytes);
        Ok(())
    }
}

impl ScratchStorage for std::fs::File {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        io::Write::write_all(self, bytes)
    }
}

/// Creates scratch files when they are needed. Most databases need none.
pub trait ScratchFileFactory {
    /// Creates an empty scratch file.
    fn create(&self) -> io::Result<Box<dyn ScratchStorage>>;
}

impl<F: Fn() -> io::Result<Box<dyn ScratchStorage>>> ScratchFileFactory for F {
    fn create(&self) -> io::Result<Box<dyn ScratchStorage>> {
        self()
    }
}

/// An I/O error or cancellation. The file may be either intact or corrupt.
#[derive(Debug, thiserror::Error)]
pub enum FileAccessError {
    #[error("cannot read at offset {offset_bytes}: {source}")]
    Read {
        offset_bytes: u64,
        source: io::Error,
    },
    #[error("cannot use the temporary file: {source}")]
    Scratch { source: io::Error },
    /// The [`ProgressCallback`] callback canceled the operation.
    #[error("cancelled")]
    Cancelled,
}

impl FileAccessError {
    pub(crate) fn read(offset_bytes: u64) -> impl FnOnce(io::Error) -> FileAccessError {
        move |source| FileAccessError::Read {
            offset_bytes,
            source,
        }
    }

    pub(crate) fn scratch(source: io::Error) -> FileAccessError {
        FileAccessError::Scratch { source }
    }
}

/// Receives the number of bytes processed since the last call, and returns whether to continue.
pub type ProgressCallback<'a> = &'a mut dyn FnMut(u64) -> ControlFlow<()>;

pub(crate) fn report_progress(
    progress: &mut dyn FnMut(u64) -> ControlFlow<()>,
    bytes: u64,
) -> Result<(), FileAccessError> {
    match progress(bytes) {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(()) => Err(FileAccessError::Cancelled),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_ahead_matches_direct_reads() {
        let file: Vec<u8> = (0..1_000_000u64).map(|n| ((n * 7919) >> 3) as u8).collect();
        let ahead = ReadAhead::new(&file).unwrap();
        let mut offset = 0;
        for step in 0..5000usize {
            // Mostly read forward, with occasional jumps and reads of the last byte.
            offset = match step % 17 {
                0 => step * 7919 % file.len(),
                1 => file.len() - 100,
                _ => offset + step % 5 * 1000,
            };
            let len = (step * 31 % 9000).min(file.len().saturating_sub(offset));
            let mut buf = vec![0; len];
            ahead.read_exact_at(&mut buf, offset as u64).unwrap();
            assert_eq!(buf, file[offset..offset + len]);
            offset = (offset + len) % (file.len() - 10_000);
        }
        assert!(ahead.read_exact_at(&mut [0; 10], 999_995).is_err());
    }
}
