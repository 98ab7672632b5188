//! Reads and replaces top-level buckets.

use super::error::{BoltRewriteOutput, MAX_IN_MEMORY_BYTES, RewriteError};
use super::page_encoder::{LeafElement, NewPages};
use super::tree_right_edge;
use crate::bolt::{BoltFile, MetaPage};
use std::collections::BTreeMap;

/// The contents of a bucket that is small enough to hold in memory.
pub type InMemoryBucket = BTreeMap<Vec<u8>, Vec<u8>>;

/// An element of the root bucket. A bucket's value is its header, plus its page if inline.
struct RootElement {
    value: Vec<u8>,
    is_bucket: bool,
}

/// A set of pending changes to a database.
pub struct BoltRewrite<'b, 'f> {
    pub(super) bolt: &'b BoltFile<'f>,
    root: BTreeMap<Vec<u8>, RootElement>,
    pub(super) new: NewPages,
}

impl<'b, 'f> BoltRewrite<'b, 'f> {
    /// Starts a rewrite by reading the list of buckets.
    pub fn new(bolt: &'b BoltFile<'f>) -> Result<Self, RewriteError> {
        let mut root = BTreeMap::new();
        let mut buckets = bolt.buckets()?;
        let mut read_bytes = 0;
        while let Some(mut item) = buckets.next()? {
            read_bytes += item.key.len() as u64 + item.value.len();
            if read_bytes > MAX_IN_MEMORY_BYTES {
                return Err(RewriteError::TooLarge {
                    what: "the bucket list".into(),
                });
            }
            let value = item.value.read_all()?;
            let element = RootElement {
                value,
                is_bucket: item.is_bucket,
            };
            root.insert(item.key.to_vec(), element);
        }
        Ok(BoltRewrite {
            bolt,
            root,
            new: NewPages::after(bolt.meta()),
        })
    }

    /// Starts a rewrite whose pages directly follow the metas of a new file. Also returns the names
    /// of the buckets, all of which the caller must replace.
    pub(crate) fn for_new_file(
        bolt: &'b BoltFile<'f>,
    ) -> Result<(Self, Vec<Vec<u8>>), RewriteError> {
        let mut rewrite = Self::new(bolt)?;
        rewrite.new = NewPages::after(&MetaPage {
            high_water_mark: 2,
            ..*bolt.meta()
        });
        let names = rewrite.root.keys().cloned().collect();
        Ok((rewrite, names))
    }

    /// Returns whether the top-level bucket `name` exists.
    pub fn has_bucket(&self, name: &[u8]) -> bool {
        self.root.get(name).is_some_and(|element| element.is_bucket)
    }

    /// Reads a small top-level bucket from the file, ignoring pending changes. A missing bucket
    /// reads as empty.
    pub fn read(&self, name: &[u8]) -> Result<InMemoryBucket, RewriteError> {
        let mut entries = InMemoryBucket::new();
        let Some(mut cursor) = self.bolt.cursor(name)? else {
            return Ok(entries);
        };
        let mut read_bytes = 0;
        while let Some(mut item) = cursor.next()? {
            read_bytes += item.key.len() as u64 + item.value.len();
            if read_bytes > MAX_IN_MEMORY_BYTES {
                return Err(RewriteError::TooLarge {
                    what: format!("bucket {}", crate::finding::printable(name)),
                });
            }
            let value = item.value.read_all()?;
            entries.insert(item.key.to_vec(), value);
        }
        Ok(entries)
    }

    /// Returns the last key of a top-level bucket of any size.
    pub fn last_key(&self, name: &[u8]) -> Result<Option<Vec<u8>>, RewriteError> {
        match self.root_page(name) {
            Some(root) => tree_right_edge::last_key(self.bolt, root),
            None => Ok(self.read(name)?.pop_last().map(|(key, _)| key)),
        }
    }

    /// Creates a top-level bucket or replaces its contents.
    pub fn replace(&mut self, name: &[u8], entries: InMemoryBucket) -> Result<(), RewriteError> {
        let leaves: Vec<_> = entries.into_iter().map(LeafElement::from_entry).collect();
        let sequence = self.sequence(name);
        let value = self.new.bucket(&leaves, sequence)?;
        self.set(name, value);
        Ok(())
    }

    /// Returns the pages and metas to write.
    pub fn finish(mut self) -> Result<BoltRewriteOutput, RewriteError> {
        let elements: Vec<_> = std::mem::take(&mut self.root)
            .into_iter()
            .map(|(key, element)| LeafElement {
                key,
                value: element.value,
                is_bucket: element.is_bucket,
            })
            .collect();
        let root = self.new.tree(&elements)?;
        self.new.finish(root, self.bolt.meta())
    }

    pub(super) fn set(&mut self, name: &[u8], value: Vec<u8>) {
        let element = RootElement {
            value,
            is_bucket: true,
        };
        self.root.insert(name.to_vec(), element);
    }

    /// Returns a bucket's sequence number, which etcd does not use.
    pub(super) fn sequence(&self, name: &[u8]) -> u64 {
        let order = self.bolt.meta().byte_order;
        self.root
            .get(name)
            .and_then(|element| order.u64_at(&element.value, 8))
            .unwrap_or_default()
    }

    /// Returns a bucket's root page, or `None` if it is missing or inline.
    pub(super) fn root_page(&self, name: &[u8]) -> Option<u64> {
        let order = self.bolt.meta().byte_order;
        let element = self.root.get(name).filter(|element| element.is_bucket);
        let page = element.and_then(|element| order.u64_at(&element.value, 0));
        page.filter(|page| *page != 0)
    }
}
