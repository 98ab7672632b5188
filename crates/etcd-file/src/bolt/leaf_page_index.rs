//! Indexes the leaves without nested buckets (nearly all pages) in one sequential pass.

use super::meta::PAGE_HEADER_BYTES;
use super::page::{ELEMENT_BYTES, FLAG_LEAF, PageHeader};
use super::{BoltFile, ByteOrder};
use crate::FileAccessError;

const READ_BYTES: u64 = 1 << 20;

/// For each page, the length in pages of the bucket-free leaf that starts there, or 0 if there is
/// none or the first page is not enough to tell.
///
/// A free page or part of a value can look like a leaf, so an entry is meaningful only for pages
/// that a tree references.
#[derive(Default)]
pub(super) struct LeafIndex(Vec<u8>);

impl LeafIndex {
    pub(super) fn scan(bolt: &BoltFile<'_>) -> Result<Self, FileAccessError> {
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

    pub(super) fn pages(&self, id: u64) -> Option<u64> {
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
