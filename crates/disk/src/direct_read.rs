//! Reads a file from the disk and not from the page cache.
//!
//! etcd waits for the same disk when it syncs its log, so large files are read in pieces, one after another. With the kernel's own reading
//! ahead, several megabytes are requested at once: on a disk like that of a virtual machine, a put then took 17 ms instead of 1.5 ms in the
//! median. Pauses between the pieces lowered the p99 of a put from 7.8 to 4.6 ms, but a backup took more than twice as long, and meanwhile
//! the member cannot reuse pages.

use crate::regular_file::{LocalFile, OpenError};
use etcd_file::ReadAt;
use policy::metadata::ReadBack;
use rustix::fs::{Advice, AtFlags, OFlags, StatxFlags};
use std::cell::RefCell;
use std::fs::{File, OpenOptions};
use std::io::{self, BufReader};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

/// With O_DIRECT, addresses, offsets and lengths must be multiples of this. It is sufficient on all filesystems.
const ALIGNMENT: usize = 4096;
/// At most this many bytes are read at once.
pub(crate) const BUFFER_BYTES: usize = 1 << 20;
/// What `statfs` says of btrfs.
pub const BTRFS: i64 = 0x9123_683e;

/// A file that is read from its disk and not from the page cache. It must be synced.
pub struct DeviceFile {
    file: File,
    /// Its size, in bytes.
    pub size_bytes: u64,
    pub how: ReadBack,
    buffer: RefCell<Vec<u8>>,
}

impl DeviceFile {
    /// Opens the file with O_DIRECT if the filesystem supports it. Otherwise drops it from the page cache.
    ///
    /// # Errors
    /// It cannot be opened, or is not a file.
    pub fn open(path: &Path) -> Result<Self, OpenError> {
        let cached = LocalFile::open(path)?;
        let size_bytes = cached.size_bytes();
        let direct = OpenOptions::new()
            .read(true)
            .custom_flags(OFlags::DIRECT.bits().cast_signed())
            .open(path);
        let mut opened = DeviceFile {
            file: cached.into_file(),
            size_bytes,
            how: ReadBack::Uncached,
            // A piece can begin and end within a unit.
            buffer: RefCell::new(vec![0; BUFFER_BYTES + 3 * ALIGNMENT]),
        };
        if let Ok(direct) = direct {
            let buffered = std::mem::replace(&mut opened.file, direct);
            opened.how = ReadBack::Direct;
            // Some filesystems open a file with O_DIRECT, but cannot read it.
            if opened.read_exact_at(&mut [0], 0).is_err() && size_bytes > 0 {
                opened.file = buffered;
                opened.how = ReadBack::Uncached;
            }
        }
        if opened.how == ReadBack::Uncached || !is_always_direct(&opened.file) {
            // The file was synced, so no data is lost.
            let _ = rustix::fs::fadvise(&opened.file, 0, None, Advice::DontNeed);
        }
        Ok(opened)
    }

    /// Reads it from its beginning to its end, in pieces of a buffer.
    #[must_use]
    pub fn into_reader(self) -> impl io::Read {
        BufReader::with_capacity(BUFFER_BYTES, Reader { file: self, at: 0 })
    }

    /// Reads at most one buffer, and shows it without a copy.
    ///
    /// # Errors
    /// As [`ReadAt::read_exact_at`].
    pub(crate) fn read_piece<T>(
        &self,
        bytes: usize,
        offset: u64,
        show: impl FnOnce(&mut [u8]) -> T,
    ) -> io::Result<T> {
        let too_short = || io::Error::from(io::ErrorKind::UnexpectedEof);
        let skipped = (offset % ALIGNMENT as u64) as usize;
        let wanted = skipped + bytes;
        let mut buffer = self.buffer.borrow_mut();
        let start = buffer.as_ptr().align_offset(ALIGNMENT);
        let aligned = buffer
            .get_mut(start..start + wanted.next_multiple_of(ALIGNMENT))
            .ok_or_else(too_short)?;
        let mut read = 0;
        // A direct read ends at the end of the file or at a multiple of ALIGNMENT, so the next one is aligned.
        while read < wanted {
            let at = offset - skipped as u64 + read as u64;
            let rest = aligned.get_mut(read..).unwrap_or_default();
            match self.file.read_at(rest, at) {
                Ok(0) => return Err(too_short()),
                Ok(count) => read += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(show(aligned.get_mut(skipped..wanted).unwrap_or_default()))
    }
}

/// Reads a file from its beginning to its end.
struct Reader {
    file: DeviceFile,
    at: u64,
}

impl Drop for Reader {
    fn drop(&mut self) {
        // Where O_DIRECT is not possible, the file is in the page cache now.
        let _ = rustix::fs::fadvise(&self.file.file, 0, None, Advice::DontNeed);
    }
}

impl io::Read for Reader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let rest = self.file.size_bytes.saturating_sub(self.at);
        let bytes = buf
            .len()
            .min(usize::try_from(rest).unwrap_or(usize::MAX))
            .min(BUFFER_BYTES);
        let (buf, at) = (buf.get_mut(..bytes).unwrap_or_default(), self.at);
        self.file
            .read_piece(bytes, at, |piece| buf.copy_from_slice(piece))?;
        self.at += bytes as u64;
        Ok(bytes)
    }
}

/// Whether O_DIRECT never reads this file through the page cache. btrfs does that for compressed files, and ext4 if the data is in its
/// journal. `false` if the kernel does not say it (before Linux 6.1).
fn is_always_direct(file: &File) -> bool {
    let wanted = StatxFlags::DIOALIGN;
    let is_btrfs = rustix::fs::fstatfs(file).is_ok_and(|found| found.f_type == BTRFS);
    let found = rustix::fs::statx(file, c"", AtFlags::EMPTY_PATH, wanted);
    let says_so =
        found.is_ok_and(|found| found.stx_mask & wanted.bits() != 0 && found.stx_dio_mem_align > 0);
    says_so && !is_btrfs
}

impl ReadAt for DeviceFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let mut at = offset;
        for piece in buf.chunks_mut(BUFFER_BYTES) {
            self.read_piece(piece.len(), at, |read| piece.copy_from_slice(read))?;
            at += piece.len() as u64;
        }
        Ok(())
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.size_bytes)
    }
}
