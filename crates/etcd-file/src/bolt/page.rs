//! Reads branch and leaf pages in bounded memory.
//!
//! A logical page includes its `overflow` pages and can be arbitrarily large, so it is read through
//! 64 KiB windows. Most pages fit in the first window.

use super::meta::PAGE_HEADER_BYTES;
use super::{BoltFile, ByteOrder, MAX_DEPTH, MAX_KEY_BYTES};
use crate::{FileAccessError, ReadAt};
use std::ops::Range;

pub(crate) const FLAG_BRANCH: u16 = 0x01;
pub(crate) const FLAG_LEAF: u16 = 0x02;
pub(crate) const FLAG_META: u16 = 0x04;
pub(crate) const FLAG_FREELIST: u16 = 0x10;
pub(crate) const ELEMENT_BYTES: u64 = 16;
pub(crate) const LEAF_FLAG_BUCKET: u32 = 0x01;
const WINDOW_BYTES: u64 = 64 * 1024;
/// Keys up to this length are read, so that the walk can report an oversized key and continue.
const READABLE_KEY_BYTES: u32 = 2 * MAX_KEY_BYTES;

#[derive(Debug, thiserror::Error)]
pub(crate) enum PageError {
    #[error(transparent)]
    Failed(#[from] FileAccessError),
    #[error("{0}")]
    Damaged(String),
}

impl BoltFile<'_> {
    /// Checks that a tree may refer to page `id` at this depth.
    pub(super) fn check_reference(&self, id: u64, depth: usize) -> Result<(), PageError> {
        let high_water_mark = self.meta.high_water_mark;
        let problem = if depth >= MAX_DEPTH {
            format!("tree is more than {MAX_DEPTH} levels deep")
        } else if !(2..high_water_mark).contains(&id) {
            format!(
                "page reference is out of range: must be at least 2 and below the \
                 high-water mark {high_water_mark}"
            )
        } else {
            return Ok(());
        };
        Err(PageError::Damaged(problem))
    }
}

/// A buffered range of the file.
#[derive(Default)]
pub(crate) struct Window {
    start: u64,
    valid_bytes: u64,
    /// Never shrinks, to avoid zeroing it for each page.
    buf: Vec<u8>,
}

impl Window {
    fn holds(&self, at: u64, len: u64) -> bool {
        at >= self.start && at + len <= self.start + self.valid_bytes
    }

    /// Reads at least `len` bytes, and up to one window ahead but not past `end`.
    fn fill(
        &mut self,
        file: &dyn ReadAt,
        at: u64,
        len: u64,
        end: u64,
    ) -> Result<(), FileAccessError> {
        let bytes = len.max(WINDOW_BYTES.min(end.saturating_sub(at)));
        self.start = at;
        self.valid_bytes = 0;
        if self.buf.len() < bytes as usize {
            self.buf.resize(bytes as usize, 0);
        }
        let dest = self.buf.get_mut(..bytes as usize).unwrap_or_default();
        file.read_exact_at(dest, at)
            .map_err(FileAccessError::read(at))?;
        self.valid_bytes = bytes;
        Ok(())
    }

    fn slice(&self, at: u64, len: u64) -> &[u8] {
        let start = at.saturating_sub(self.start) as usize;
        self.buf
            .get(start..start.saturating_add(len as usize))
            .unwrap_or_default()
    }

    fn get(
        &mut self,
        file: &dyn ReadAt,
        at: u64,
        len: u64,
        end: u64,
    ) -> Result<&[u8], FileAccessError> {
        if !self.holds(at, len) {
            self.fill(file, at, len, end)?;
        }
        Ok(self.slice(at, len))
    }
}

/// The header in front of each logical page.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PageHeader {
    pub(crate) id: u64,
    pub(crate) flags: u16,
    pub(crate) count: u16,
    pub(crate) overflow: u32,
}

impl PageHeader {
    pub(crate) fn parse(order: ByteOrder, bytes: &[u8]) -> Option<Self> {
        Some(PageHeader {
            id: order.u64_at(bytes, 0)?,
            flags: order.u16_at(bytes, 8)?,
            count: order.u16_at(bytes, 10)?,
            overflow: order.u32_at(bytes, 12)?,
        })
    }

    /// Returns the length in pages. The caller must have checked the page ID.
    pub(crate) fn pages(self, bolt: &BoltFile<'_>) -> Result<u64, PageError> {
        let pages = u64::from(self.overflow) + 1;
        if self.id + pages > bolt.meta.high_water_mark {
            return Err(PageError::Damaged(format!(
                "overflow pages (count {}) extend past the high-water mark {}",
                self.overflow, bolt.meta.high_water_mark
            )));
        }
        Ok(pages)
    }
}

/// Returns the name of a page type, for messages.
pub(crate) fn flags_name(flags: u16) -> String {
    match flags {
        FLAG_BRANCH => "branch".into(),
        FLAG_LEAF => "leaf".into(),
        FLAG_META => "meta".into(),
        FLAG_FREELIST => "free list".into(),
        other => format!("{other:#06x} (unknown)"),
    }
}

/// The location of an element's data, as file offsets within its page.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Element {
    pub(crate) key_at: u64,
    pub(crate) key_bytes: u64,
    pub(crate) value_bytes: u64,
    /// The child of a branch element.
    pub(crate) child: u64,
    /// Whether a leaf element's value is a bucket.
    pub(crate) is_bucket: bool,
}

impl Element {
    pub(crate) fn value_at(&self) -> u64 {
        self.key_at + self.key_bytes
    }

    pub(crate) fn end(&self) -> u64 {
        self.value_at() + self.value_bytes
    }
}

/// A branch or leaf page.
#[derive(Default)]
pub(crate) struct Page {
    pub(crate) id: u64,
    /// Offset in the file.
    pub(crate) start: u64,
    /// Offset in the file where the last overflow page ends.
    pub(crate) end: u64,
    pub(crate) is_branch: bool,
    pub(crate) count: u64,
    pub(crate) overflow: u32,
    /// Whether this is the page of an inline bucket, which is inside a value of another page.
    pub(crate) inline: bool,
    /// The start of the page: all of a small page, or the element array of a large one.
    head: Window,
    key: Window,
    value: Window,
}

impl Page {
    /// Reads page `id` of a tree and checks its header.
    pub(crate) fn load(&mut self, bolt: &BoltFile<'_>, id: u64) -> Result<(), PageError> {
        let page_size = u64::from(bolt.meta.page_size);
        let start = bolt.page_offset(id);
        let header = self.read_header(bolt, start, start + page_size)?;
        if header.id != id {
            return Err(PageError::Damaged(format!(
                "page header has the wrong page ID ({})",
                header.id
            )));
        }
        let pages = header.pages(bolt)?;
        self.id = id;
        self.inline = false;
        self.apply_header(header, start + pages * page_size)
    }

    /// Reads an inline bucket's page, which occupies `start..end` within page `host`.
    pub(crate) fn load_inline(
        &mut self,
        bolt: &BoltFile<'_>,
        host: u64,
        start: u64,
        end: u64,
    ) -> Result<(), PageError> {
        if end - start < PAGE_HEADER_BYTES as u64 {
            return Err(PageError::Damaged(format!(
                "inline bucket is {} bytes, expected at least {PAGE_HEADER_BYTES} for the \
                 page header",
                end - start
            )));
        }
        let header = self.read_header(bolt, start, end)?;
        if header.id != 0 || header.flags != FLAG_LEAF || header.overflow != 0 {
            return Err(PageError::Damaged(format!(
                "inline bucket page has ID {}, type {} and overflow {}, expected a leaf \
                 page with ID 0 and no overflow",
                header.id,
                flags_name(header.flags),
                header.overflow
            )));
        }
        self.id = host;
        self.inline = true;
        self.apply_header(header, end)
    }

    fn read_header(
        &mut self,
        bolt: &BoltFile<'_>,
        start: u64,
        end: u64,
    ) -> Result<PageHeader, PageError> {
        self.start = start;
        for window in [&mut self.head, &mut self.key, &mut self.value] {
            window.valid_bytes = 0;
        }
        let bytes = self
            .head
            .get(bolt.file, start, PAGE_HEADER_BYTES as u64, end)?;
        PageHeader::parse(bolt.meta.byte_order, bytes)
            .ok_or_else(|| PageError::Damaged("page header is truncated".into()))
    }

    fn apply_header(&mut self, header: PageHeader, end: u64) -> Result<(), PageError> {
        if !matches!(header.flags, FLAG_BRANCH | FLAG_LEAF) {
            return Err(PageError::Damaged(format!(
                "page type is {}, expected branch or leaf",
                flags_name(header.flags)
            )));
        }
        self.is_branch = header.flags == FLAG_BRANCH;
        self.end = end;
        self.count = u64::from(header.count);
        self.overflow = header.overflow;
        if self.data_start() > end {
            return Err(PageError::Damaged(format!(
                "{} elements of {ELEMENT_BYTES} bytes do not fit in {} bytes",
                self.count,
                end - self.start
            )));
        }
        if self.is_branch && self.count == 0 {
            return Err(PageError::Damaged("branch page has no children".into()));
        }
        Ok(())
    }

    /// Returns the file offset after the element array, where keys and values start.
    pub(crate) fn data_start(&self) -> u64 {
        self.start + PAGE_HEADER_BYTES as u64 + self.count * ELEMENT_BYTES
    }

    /// Returns element `index` after checking its bounds.
    pub(crate) fn element(
        &mut self,
        bolt: &BoltFile<'_>,
        index: u64,
    ) -> Result<Element, PageError> {
        let order = bolt.meta.byte_order;
        let at = self.start + PAGE_HEADER_BYTES as u64 + index * ELEMENT_BYTES;
        let raw = self.head.get(bolt.file, at, ELEMENT_BYTES, self.end)?;
        let u32_at = |offset| order.u32_at(raw, offset).unwrap_or_default();
        let (flags, pos, key_bytes, value_bytes, child) = if self.is_branch {
            let child = order.u64_at(raw, 8).unwrap_or_default();
            (0, u32_at(0), u32_at(4), 0, child)
        } else {
            (u32_at(0), u32_at(4), u32_at(8), u32_at(12), 0)
        };
        let element = Element {
            key_at: at + u64::from(pos),
            key_bytes: u64::from(key_bytes),
            value_bytes: u64::from(value_bytes),
            child,
            is_bucket: flags & LEAF_FLAG_BUCKET != 0,
        };
        let damaged =
            |problem: String| Err(PageError::Damaged(format!("element {index}: {problem}")));
        if flags & !LEAF_FLAG_BUCKET != 0 {
            return damaged(format!("flags are {flags:#x}, expected 0 or 1"));
        }
        if element.key_at < self.data_start() {
            return damaged(format!(
                "key starts at offset {}, inside the element array, which ends at {}",
                element.key_at,
                self.data_start()
            ));
        }
        if element.end() > self.end {
            return damaged(format!(
                "key ({key_bytes} bytes) and value ({value_bytes} bytes) end at offset {}, \
                 past the end of the page at {}",
                element.end(),
                self.end
            ));
        }
        if key_bytes == 0 {
            return damaged("key is empty".into());
        }
        if key_bytes > READABLE_KEY_BYTES {
            return damaged(format!(
                "key is {key_bytes} bytes, expected at most {MAX_KEY_BYTES}"
            ));
        }
        Ok(element)
    }

    /// Returns an element's key and value. A value over 64 KiB is read lazily unless it is already
    /// buffered.
    pub(crate) fn key_and_value<'p>(
        &'p mut self,
        bolt: &BoltFile<'p>,
        element: &Element,
    ) -> Result<(&'p [u8], ElementValue<'p>), PageError> {
        let (head, key, value) = (&mut self.head, &mut self.key, &mut self.value);
        let key = if head.holds(element.key_at, element.key_bytes) {
            head.slice(element.key_at, element.key_bytes)
        } else {
            key.get(bolt.file, element.key_at, element.key_bytes, self.end)?
        };
        let (at, len) = (element.value_at(), element.value_bytes);
        let value = if head.holds(at, len) {
            ElementValue(Inner::Whole(head.slice(at, len)))
        } else if len <= WINDOW_BYTES {
            ElementValue(Inner::Whole(value.get(bolt.file, at, len, self.end)?))
        } else {
            ElementValue(Inner::Long {
                file: bolt.file,
                start: at,
                len,
                window: value,
            })
        };
        Ok((key, value))
    }
}

/// The value of a leaf element. Large values are read in chunks.
pub struct ElementValue<'a>(Inner<'a>);

enum Inner<'a> {
    Whole(&'a [u8]),
    Long {
        file: &'a dyn ReadAt,
        start: u64,
        len: u64,
        window: &'a mut Window,
    },
}

impl<'a> ElementValue<'a> {
    /// Wraps a value that is already in memory.
    #[must_use]
    pub fn from_slice(bytes: &'a [u8]) -> Self {
        ElementValue(Inner::Whole(bytes))
    }

    pub fn len(&self) -> u64 {
        match &self.0 {
            Inner::Whole(bytes) => bytes.len() as u64,
            Inner::Long { len, .. } => *len,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the bytes if they are all in memory, which is always true up to 64 KiB.
    pub fn in_memory(&self) -> Option<&[u8]> {
        match &self.0 {
            Inner::Whole(bytes) => Some(bytes),
            Inner::Long { .. } => None,
        }
    }

    /// Returns up to `at_most` bytes from offset `at`, limited to 64 KiB unless the value is in
    /// memory.
    pub fn chunk(&mut self, at: u64, at_most: u64) -> Result<&[u8], FileAccessError> {
        match &mut self.0 {
            Inner::Whole(bytes) => {
                let start = (at as usize).min(bytes.len());
                let rest = bytes.get(start..).unwrap_or_default();
                let end = usize::try_from(at_most).unwrap_or(usize::MAX);
                Ok(rest.get(..end).unwrap_or(rest))
            }
            Inner::Long {
                file,
                start,
                len,
                window,
            } => {
                let at = at.min(*len);
                let size = at_most.min(*len - at).min(WINDOW_BYTES);
                window.get(*file, *start + at, size, *start + *len)
            }
        }
    }

    /// Copies a range of the value. The caller must limit its length.
    pub fn read_range(&mut self, range: Range<u64>) -> Result<Vec<u8>, FileAccessError> {
        let mut bytes = Vec::with_capacity(range.end.saturating_sub(range.start) as usize);
        self.append_to(&mut bytes, range)?;
        Ok(bytes)
    }

    /// Appends a range of the value to `out`. The caller must limit its length.
    pub fn append_to(
        &mut self,
        out: &mut Vec<u8>,
        range: Range<u64>,
    ) -> Result<(), FileAccessError> {
        self.for_each_chunk(range.start, range.end, |chunk| out.extend_from_slice(chunk))
    }

    /// Copies the whole value. The caller must limit its length.
    pub fn read_all(&mut self) -> Result<Vec<u8>, FileAccessError> {
        self.read_range(0..self.len())
    }

    /// Passes the bytes in `at..end` to `each`, in as few chunks as possible.
    pub fn for_each_chunk(
        &mut self,
        mut at: u64,
        end: u64,
        mut each: impl FnMut(&[u8]),
    ) -> Result<(), FileAccessError> {
        while at < end {
            let chunk = self.chunk(at, end - at)?;
            if chunk.is_empty() {
                break;
            }
            each(chunk);
            at += chunk.len() as u64;
        }
        Ok(())
    }
}
