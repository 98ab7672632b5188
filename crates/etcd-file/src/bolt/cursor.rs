//! Finds a bucket's root page and iterates over its elements in key order.

use super::page::{Element, Page, PageError};
use super::{BoltFile, ElementValue};
use crate::FileAccessError;
use crate::finding::Finding;

#[derive(Debug, thiserror::Error)]
pub enum CursorError {
    #[error(transparent)]
    Failed(#[from] FileAccessError),
    /// The tree is corrupt. [`super::check`] reports all such problems.
    #[error("{0}")]
    Damaged(Finding),
}

impl CursorError {
    pub(super) fn from_page_error(page: u64, offset_bytes: u64, error: PageError) -> Self {
        match error {
            PageError::Failed(failure) => CursorError::Failed(failure),
            PageError::Damaged(problem) => {
                CursorError::Damaged(Finding::error(problem).on_page(page, offset_bytes))
            }
        }
    }
}

/// Iterates over a bucket in ascending key order, in bounded memory even if the tree is corrupt.
pub struct Cursor<'b, 'f> {
    bolt: &'b BoltFile<'f>,
    root: BucketRoot,
    /// The page that holds the bucket header.
    host: u64,
    stack: Vec<Level>,
    page_pool: Vec<Page>,
    /// Bounds the walk, which could be endless if pages are shared. An intact tree has no more
    /// pages than the file.
    pages_left: u64,
}

struct Level {
    page: Page,
    next: u64,
}

/// An element of a bucket.
pub struct CursorItem<'p> {
    pub key: &'p [u8],
    /// The value. For a nested bucket, its header, and its page if it is an inline bucket.
    pub value: ElementValue<'p>,
    pub is_bucket: bool,
    element: Element,
    page: u64,
}

impl<'f> BoltFile<'f> {
    /// Returns a cursor over the top-level buckets.
    pub(super) fn buckets<'b>(&'b self) -> Result<Cursor<'b, 'f>, CursorError> {
        let mut buckets = Cursor::new(self, BucketRoot::Page(self.meta.root), 0);
        buckets.seek(b"")?;
        Ok(buckets)
    }

    /// Returns a cursor at the start of the top-level bucket `name`, if it exists.
    pub fn cursor<'b>(&'b self, name: &[u8]) -> Result<Option<Cursor<'b, 'f>>, CursorError> {
        let mut buckets = Cursor::new(self, BucketRoot::Page(self.meta.root), 0);
        buckets.seek(name)?;
        let Some(mut item) = buckets.next()? else {
            return Ok(None);
        };
        if item.key != name || !item.is_bucket {
            return Ok(None);
        }
        let host = item.page;
        let root = BucketRoot::parse(self, &item.element, &mut item.value)
            .map_err(|error| CursorError::from_page_error(host, self.page_offset(host), error))?;
        let mut cursor = Cursor::new(self, root, host);
        cursor.seek(b"")?;
        Ok(Some(cursor))
    }
}

impl<'b, 'f: 'b> Cursor<'b, 'f> {
    fn new(bolt: &'b BoltFile<'f>, root: BucketRoot, host: u64) -> Self {
        Cursor {
            bolt,
            root,
            host,
            stack: Vec::new(),
            page_pool: Vec::new(),
            pages_left: 0,
        }
    }

    /// Moves to the first element whose key is at least `key`.
    pub fn seek(&mut self, key: &[u8]) -> Result<(), CursorError> {
        self.descend(key, false)
    }

    /// Returns the element with exactly this key, and moves past it.
    pub fn find(&mut self, key: &[u8]) -> Result<Option<CursorItem<'_>>, CursorError> {
        self.seek(key)?;
        Ok(self.next()?.filter(|item| item.key == key))
    }

    /// Moves to the last element whose key is less than `key`, or else to the first element.
    pub fn seek_before(&mut self, key: &[u8]) -> Result<(), CursorError> {
        self.descend(key, true)?;
        if let Some(leaf) = self.stack.last_mut() {
            leaf.next = leaf.next.saturating_sub(1);
        }
        Ok(())
    }

    /// Descends to the leaf that holds `key` or, with `is_before`, its predecessor.
    fn descend(&mut self, key: &[u8], is_before: bool) -> Result<(), CursorError> {
        self.page_pool
            .extend(self.stack.drain(..).map(|level| level.page));
        self.pages_left = self.bolt.meta.high_water_mark;
        let mut from = Some(self.root);
        while let Some(root) = from.take() {
            let mut page = self.load(root)?;
            let (id, start) = (page.id, page.start);
            let (next, child) = self
                .position(&mut page, key, is_before)
                .map_err(|error| CursorError::from_page_error(id, start, error))?;
            self.stack.push(Level { page, next });
            from = child.map(BucketRoot::Page);
        }
        Ok(())
    }

    /// Returns the next element, or `None` at the end of the bucket.
    // Not an iterator: the returned element borrows a page that the next call may replace.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Option<CursorItem<'_>>, CursorError> {
        loop {
            let Some(level) = self.stack.last_mut() else {
                return Ok(None);
            };
            if level.next >= level.page.count {
                self.page_pool
                    .extend(self.stack.pop().map(|level| level.page));
                continue;
            }
            if !level.page.is_branch {
                break;
            }
            let (id, start) = (level.page.id, level.page.start);
            let element = level
                .page
                .element(self.bolt, level.next)
                .map_err(|error| CursorError::from_page_error(id, start, error))?;
            level.next += 1;
            let page = self.load(BucketRoot::Page(element.child))?;
            self.stack.push(Level { page, next: 0 });
        }
        let bolt = self.bolt;
        let Some(Level { page, next }) = self.stack.last_mut() else {
            return Ok(None);
        };
        let (id, start, index) = (page.id, page.start, *next);
        *next += 1;
        let on_page = |error| CursorError::from_page_error(id, start, error);
        let element = page.element(bolt, index).map_err(on_page)?;
        let (key, value) = page.key_and_value(bolt, &element).map_err(on_page)?;
        Ok(Some(CursorItem {
            key,
            value,
            is_bucket: element.is_bucket,
            element,
            page: id,
        }))
    }

    fn load(&mut self, root: BucketRoot) -> Result<Page, CursorError> {
        let id = root.page_id(self.host);
        let offset_bytes = self.bolt.page_offset(id);
        let on_page = |error| CursorError::from_page_error(id, offset_bytes, error);
        let depth = self.stack.len();
        self.bolt.check_reference(id, depth).map_err(on_page)?;
        let Some(pages_left) = self.pages_left.checked_sub(1) else {
            let problem = "tree references more pages than the file contains";
            return Err(on_page(PageError::Damaged(problem.into())));
        };
        self.pages_left = pages_left;
        let mut page = self.page_pool.pop().unwrap_or_default();
        root.load(self.bolt, &mut page, self.host)
            .map_err(on_page)?;
        Ok(page)
    }

    /// Returns the index of the next element after a seek and, for a branch, the child to enter.
    fn position(
        &self,
        page: &mut Page,
        key: &[u8],
        is_before: bool,
    ) -> Result<(u64, Option<u64>), PageError> {
        // Find the first key that is at least `key` or, on a branch without `is_before`, greater
        // than `key`.
        let branch = page.is_branch;
        let (mut low, mut high) = (0, page.count);
        while low < high {
            let middle = low + (high - low) / 2;
            let element = page.element(self.bolt, middle)?;
            let (found, _) = page.key_and_value(self.bolt, &element)?;
            if found < key || branch && !is_before && found == key {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        if !branch {
            return Ok((low, None));
        }
        let index = low.saturating_sub(1);
        let child = page.element(self.bolt, index)?.child;
        Ok((index + 1, Some(child)))
    }
}

pub(crate) const BUCKET_HEADER_BYTES: u64 = 16;

/// The location of a bucket's root page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BucketRoot {
    Page(u64),
    /// Stored in the value itself, at these file offsets.
    Inline {
        start: u64,
        end: u64,
    },
}

impl BucketRoot {
    /// Parses a bucket header: the root page ID and sequence number, followed by the page itself if
    /// the bucket is inline.
    pub(crate) fn parse(
        bolt: &BoltFile<'_>,
        element: &Element,
        value: &mut ElementValue<'_>,
    ) -> Result<Self, PageError> {
        if element.value_bytes < BUCKET_HEADER_BYTES {
            return Err(PageError::Damaged(format!(
                "bucket header is {} bytes, expected {BUCKET_HEADER_BYTES}",
                element.value_bytes
            )));
        }
        let header = value.chunk(0, BUCKET_HEADER_BYTES)?;
        let order = bolt.meta.byte_order;
        match order.u64_at(header, 0).unwrap_or_default() {
            0 => Ok(BucketRoot::Inline {
                start: element.value_at() + BUCKET_HEADER_BYTES,
                end: element.end(),
            }),
            _ if element.value_bytes != BUCKET_HEADER_BYTES => Err(PageError::Damaged(format!(
                "header of a non-inline bucket is {} bytes, expected {BUCKET_HEADER_BYTES}",
                element.value_bytes
            ))),
            root => Ok(BucketRoot::Page(root)),
        }
    }

    /// Returns the root page, or `host` for an inline bucket.
    pub(crate) fn page_id(self, host: u64) -> u64 {
        match self {
            BucketRoot::Page(id) => id,
            BucketRoot::Inline { .. } => host,
        }
    }

    /// Loads the bucket's root page. `host` is the page that holds the bucket header.
    pub(crate) fn load(
        self,
        bolt: &BoltFile<'_>,
        page: &mut Page,
        host: u64,
    ) -> Result<(), PageError> {
        match self {
            BucketRoot::Page(id) => page.load(bolt, id),
            BucketRoot::Inline { start, end } => page.load_inline(bolt, host, start, end),
        }
    }
}
