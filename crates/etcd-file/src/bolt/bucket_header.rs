//! Parses bucket headers, the leaf values that point to a nested tree.

use super::BoltFile;
use super::page::{Element, ElementValue, Page, PageError};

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
