//! Appends elements to a bucket. Full pages can be written as they complete, so memory stays
//! bounded even for millions of elements.

use super::error::RewriteError;
use super::leaf_packing::pack_leaves;
use super::page_encoder::{BranchElement, LeafElement};
use super::tree_right_edge::reusable_edge;
use crate::bolt::meta::PAGE_HEADER_BYTES;
use crate::bolt::rewrite::replace_buckets::BoltRewrite;

/// How much data is divided among leaves at a time.
const PACKED_BYTES: usize = 2 << 20;

/// Appends to a top-level bucket of any size. Only the branches from the root to the last leaf are
/// rewritten; the leaf itself is reused.
pub struct BucketAppender<'r, 'b, 'f> {
    rewrite: &'r mut BoltRewrite<'b, 'f>,
    bucket: Vec<u8>,
    last: Option<Vec<u8>>,
    /// The elements of the next leaves.
    leaf: Vec<LeafElement>,
    leaf_bytes: usize,
    /// The unwritten children of the rightmost branches, lowest level first.
    levels: Vec<Vec<BranchElement>>,
    is_changed: bool,
}

/// Completed pages and their position in the file.
pub struct PagesToWrite {
    /// The file offset in bytes.
    pub offset: u64,
    pub bytes: Vec<u8>,
}

impl<'b, 'f> BoltRewrite<'b, 'f> {
    /// Starts appending to a bucket. Nothing takes effect until [`BucketAppender::finish`].
    pub fn start_append<'r>(
        &'r mut self,
        bucket: &[u8],
    ) -> Result<BucketAppender<'r, 'b, 'f>, RewriteError> {
        let (mut leaf, mut levels) = (Vec::new(), Vec::new());
        let last;
        match self.root_page(bucket) {
            Some(root) => (levels, last) = reusable_edge(self.bolt, root)?,
            None => {
                let entries = self.read(bucket)?;
                last = entries.last_key_value().map(|(key, _)| key.clone());
                leaf.extend(entries.into_iter().map(LeafElement::from_entry));
            }
        }
        Ok(BucketAppender {
            rewrite: self,
            bucket: bucket.into(),
            last,
            leaf_bytes: PAGE_HEADER_BYTES + leaf.iter().map(LeafElement::bytes).sum::<usize>(),
            leaf,
            levels,
            is_changed: false,
        })
    }

    /// Starts replacing the contents of a bucket of any size.
    pub(crate) fn start_empty<'r>(&'r mut self, bucket: &[u8]) -> BucketAppender<'r, 'b, 'f> {
        BucketAppender {
            rewrite: self,
            bucket: bucket.into(),
            last: None,
            leaf_bytes: PAGE_HEADER_BYTES,
            leaf: Vec::new(),
            levels: Vec::new(),
            is_changed: true,
        }
    }

    /// Appends one element to a bucket. Its key must sort after all existing keys.
    pub fn append(&mut self, bucket: &[u8], key: &[u8], value: &[u8]) -> Result<(), RewriteError> {
        let mut appender = self.start_append(bucket)?;
        appender.push(key, value)?;
        appender.finish()?;
        Ok(())
    }
}

impl<'r, 'b, 'f> BucketAppender<'r, 'b, 'f> {
    /// Appends an element. Its key must sort after all existing keys.
    pub fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), RewriteError> {
        self.push_owned(key, value.into())
    }

    pub(crate) fn push_owned(&mut self, key: &[u8], value: Vec<u8>) -> Result<(), RewriteError> {
        if self.last.as_deref().is_some_and(|last| last >= key) {
            return Err(RewriteError::NotLast {
                bucket: crate::finding::printable(&self.bucket),
            });
        }
        let element = LeafElement::from_entry((key.into(), value));
        self.leaf_bytes += element.bytes();
        self.leaf.push(element);
        self.last = Some(key.into());
        self.is_changed = true;
        if self.leaf_bytes >= PACKED_BYTES {
            self.write_leaves(false)?;
        }
        Ok(())
    }

    fn write_leaves(&mut self, is_end: bool) -> Result<(), RewriteError> {
        let mut elements = std::mem::take(&mut self.leaf);
        let mut leaves = pack_leaves(&elements, self.rewrite.new.page_size());
        let bytes = |leaf: &[LeafElement]| leaf.iter().map(LeafElement::bytes).sum::<usize>();
        // Later elements may fill up the last leaf.
        let kept = leaves.pop_if(|last| !is_end && bytes(last) < PACKED_BYTES / 2);
        let written = elements.len() - kept.unwrap_or_default().len();
        for leaf in leaves {
            let child = self.rewrite.new.leaf(leaf)?;
            self.add_leaf(child)?;
        }
        elements.drain(..written);
        self.leaf_bytes = PAGE_HEADER_BYTES + bytes(&elements);
        self.leaf = elements;
        Ok(())
    }

    fn add_leaf(&mut self, mut child: BranchElement) -> Result<(), RewriteError> {
        for level in 0.. {
            if level == self.levels.len() {
                self.levels.push(Vec::new());
            }
            let Some(children) = self.levels.get_mut(level) else {
                break;
            };
            children.push(child);
            match self.rewrite.new.first_branch(children)? {
                Some(branch) => child = branch,
                None => break,
            }
        }
        Ok(())
    }

    /// Takes the completed pages once there are enough for a write. The caller must write them
    /// before the rest of the change.
    pub fn take_completed_pages(&mut self) -> Option<PagesToWrite> {
        const ENOUGH_BYTES: usize = 1 << 20;
        let (offset, bytes) = self.rewrite.new.take(ENOUGH_BYTES)?;
        Some(PagesToWrite { offset, bytes })
    }

    /// Finishes the bucket and returns the enclosing rewrite.
    pub fn finish(mut self) -> Result<&'r mut BoltRewrite<'b, 'f>, RewriteError> {
        if !self.is_changed {
            return Ok(self.rewrite);
        }
        let sequence = self.rewrite.sequence(&self.bucket);
        if self.levels.is_empty() && self.leaf_bytes <= self.rewrite.new.page_size() {
            let value = self.rewrite.new.bucket(&self.leaf, sequence)?;
            self.rewrite.set(&self.bucket, value);
            return Ok(self.rewrite);
        }
        self.write_leaves(true)?;
        let mut children = Vec::new();
        let mut levels = std::mem::take(&mut self.levels).into_iter().peekable();
        while let Some(mut before) = levels.next() {
            before.append(&mut children);
            children = match levels.peek() {
                Some(_) => self.rewrite.new.branch_level(&before)?,
                None => before,
            };
        }
        let root = self.rewrite.new.branches(children)?;
        let header = self.rewrite.new.header(root, sequence);
        self.rewrite.set(&self.bucket, header);
        Ok(self.rewrite)
    }
}
