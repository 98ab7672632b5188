//! Finds the parts of a file that hold only free pages, which bbolt keeps for later reuse.

use super::cursor::BucketRoot;
use super::meta::PAGE_HEADER_BYTES;
use super::page::{ELEMENT_BYTES, FLAG_LEAF, Page, PageError, PageHeader};
use super::page_bitmap::Bitmap;
use super::{BoltFile, ByteOrder, CursorError, MAX_DEPTH};
use crate::FileAccessError;
use std::ops::Range;

const READ_BYTES: u64 = 1 << 20;

/// Returns the byte ranges of blocks of size `block_bytes` that hold no page in use. Adjacent
/// blocks are merged, and anything past the high-water mark is excluded.
pub fn unused_blocks(
    bolt: &BoltFile<'_>,
    block_bytes: u64,
) -> Result<Vec<Range<u64>>, CursorError> {
    find_unused(bolt, block_bytes, LeafIndex::default())
}

/// Like [`unused_blocks`], for reads that bypass the page cache: scans the file sequentially and
/// rereads only a few pages.
///
/// Reading page by page takes over 100,000 requests per GiB, while a cloud disk allows a few
/// thousand per second, shared with etcd.
pub fn unused_blocks_sequential(
    bolt: &BoltFile<'_>,
    block_bytes: u64,
) -> Result<Vec<Range<u64>>, CursorError> {
    find_unused(bolt, block_bytes, LeafIndex::scan(bolt)?)
}

fn find_unused(
    bolt: &BoltFile<'_>,
    block_bytes: u64,
    leaves: LeafIndex,
) -> Result<Vec<Range<u64>>, CursorError> {
    let page_size = u64::from(bolt.meta.page_size);
    let end = bolt.logical_bytes();
    let block_bytes = block_bytes.max(page_size);
    let mut used = UsedBlocks {
        bolt,
        blocks: Bitmap::new(end.div_ceil(block_bytes)),
        block_bytes,
        visited: Bitmap::new(bolt.meta.high_water_mark),
        leaves,
    };
    used.mark(0, 2 * page_size);
    if let Some(id) = bolt.meta.freelist {
        let start = bolt.page_offset(id);
        let mut header = [0; PAGE_HEADER_BYTES];
        bolt.read_at(&mut header, start)?;
        let header = PageHeader::parse(bolt.meta.byte_order, &header);
        let pages = header.map_or(0, |header| u64::from(header.overflow)) + 1;
        used.mark(start, start.saturating_add(pages * page_size).min(end));
    }
    used.walk()?;
    let mut unused: Vec<Range<u64>> = Vec::new();
    // The last block may be shorter.
    for block in (0..end.div_ceil(block_bytes)).filter(|block| !used.blocks.contains(*block)) {
        let range = block * block_bytes..((block + 1) * block_bytes).min(end);
        match unused.last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            _ => unused.push(range),
        }
    }
    Ok(unused)
}

struct UsedBlocks<'b, 'f> {
    bolt: &'b BoltFile<'f>,
    blocks: Bitmap,
    block_bytes: u64,
    visited: Bitmap,
    leaves: LeafIndex,
}

impl UsedBlocks<'_, '_> {
    fn mark(&mut self, start: u64, end: u64) {
        for block in start / self.block_bytes..end.div_ceil(self.block_bytes) {
            self.blocks.insert(block);
        }
    }

    /// Walks the trees of all buckets.
    fn walk(&mut self) -> Result<(), CursorError> {
        let bolt = self.bolt;
        // Each page on the path, with a stack of its unvisited children.
        let mut stack = vec![(0, vec![BucketRoot::Page(bolt.meta.root)])];
        let mut page = Page::default();
        while let Some((host, children)) = stack.last_mut() {
            let (host, Some(child)) = (*host, children.pop()) else {
                stack.pop();
                continue;
            };
            let id = child.page_id(host);
            let on_page = |error| CursorError::from_page_error(id, bolt.page_offset(id), error);
            let damaged = |problem: &str| on_page(PageError::Damaged(problem.into()));
            if stack.len() > MAX_DEPTH {
                return Err(damaged("tree is too deep"));
            }
            if let BucketRoot::Page(id) = child {
                if !(2..bolt.meta.high_water_mark).contains(&id) || !self.visited.insert(id) {
                    return Err(damaged(
                        "page is out of range or is referenced more than once",
                    ));
                }
                if let Some(pages) = self.leaves.pages(id) {
                    self.mark(bolt.page_offset(id), bolt.page_offset(id + pages));
                    continue;
                }
            }
            child.load(bolt, &mut page, host).map_err(on_page)?;
            self.mark(page.start, page.end);
            let mut subtrees = Vec::new();
            for index in 0..page.count {
                let element = page.element(bolt, index).map_err(on_page)?;
                if page.is_branch {
                    subtrees.push(BucketRoot::Page(element.child));
                } else if element.is_bucket {
                    let (_, mut value) = page.key_and_value(bolt, &element).map_err(on_page)?;
                    subtrees.push(BucketRoot::parse(bolt, &element, &mut value).map_err(on_page)?);
                }
            }
            if !subtrees.is_empty() {
                subtrees.reverse();
                stack.push((id, subtrees));
            }
        }
        Ok(())
    }
}

/// Indexes the leaves without nested buckets (nearly all pages) in one sequential pass.
///
/// For each page, the length in pages of the bucket-free leaf that starts there, or 0 if there is
/// none or the first page is not enough to tell.
///
/// A free page or part of a value can look like a leaf, so an entry is meaningful only for pages
/// that a tree references.
#[derive(Default)]
struct LeafIndex(Vec<u8>);

impl LeafIndex {
    fn scan(bolt: &BoltFile<'_>) -> Result<Self, FileAccessError> {
        let (page_bytes, total) = (u64::from(bolt.meta.page_size), bolt.meta.high_water_mark);
        let batch = (READ_BYTES / page_bytes).max(1);
        let (mut lengths, mut buffer) = (Vec::new(), Vec::new());
        for first in (0..total).step_by(batch as usize) {
            let start = bolt.page_offset(first);
            buffer.resize((batch.min(total - first) * page_bytes) as usize, 0);
            bolt.read_at(&mut buffer, start)?;
            for (id, page) in (first..).zip(buffer.chunks(page_bytes as usize)) {
                let pages = plain_leaf_pages(bolt.meta.byte_order, id, page);
                let pages = pages.filter(|pages| id + u64::from(*pages) <= total);
                lengths.push(pages.unwrap_or(0));
            }
        }
        Ok(LeafIndex(lengths))
    }

    fn pages(&self, id: u64) -> Option<u64> {
        let pages = *self.0.get(usize::try_from(id).ok()?)?;
        (pages > 0).then_some(pages.into())
    }
}

fn plain_leaf_pages(order: ByteOrder, id: u64, page: &[u8]) -> Option<u8> {
    let header = PageHeader::parse(order, page)?;
    if header.id != id || header.flags != FLAG_LEAF {
        return None;
    }
    // Each element starts with its flags, which are nonzero only for a bucket.
    let flags = |index| order.u32_at(page, PAGE_HEADER_BYTES + index * ELEMENT_BYTES as usize);
    let has_only_values = (0..usize::from(header.count)).all(|index| flags(index) == Some(0));
    let pages = u8::try_from(header.overflow).ok()?.checked_add(1)?;
    has_only_values.then_some(pages)
}
