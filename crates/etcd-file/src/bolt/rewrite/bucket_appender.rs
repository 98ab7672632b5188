//! Appends elements to a bucket. Full pages can be written as they complete, so memory stays
//! bounded even for millions of elements.

use super::error::RewriteError;
use super::page_encoder::{BranchElement, LeafElement, MAX_ELEMENTS};
use super::tree_right_edge::{leaves_before, reusable_edge};
use crate::bolt::meta::PAGE_HEADER_BYTES;
use crate::bolt::rewrite::replace_buckets::BoltRewrite;

/// Appends to a top-level bucket of any size. Only the branches from the root to the last leaf are
/// rewritten; the leaf itself is reused.
pub struct BucketAppender<'r, 'b, 'f> {
    rewrite: &'r mut BoltRewrite<'b, 'f>,
    bucket: Vec<u8>,
    last: Option<Vec<u8>>,
    /// The elements of the next leaf.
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

    /// Removes a bucket's elements from `end` onward and starts appending to the rest. Leaves are
    /// reused, but all branches are rewritten because bbolt requires two children in each.
    pub fn truncate_and_append<'r>(
        &'r mut self,
        bucket: &[u8],
        end: &[u8],
    ) -> Result<BucketAppender<'r, 'b, 'f>, RewriteError> {
        let (bolt, root) = (self.bolt, self.root_page(bucket));
        let mut appender = BucketAppender {
            rewrite: self,
            bucket: bucket.into(),
            last: None,
            leaf_bytes: PAGE_HEADER_BYTES,
            leaf: Vec::new(),
            levels: Vec::new(),
            is_changed: true,
        };
        // The last leaf can have elements on both sides of `end`.
        let mut last_leaf: Option<BranchElement> = None;
        if let Some(root) = root {
            leaves_before(bolt, (root, 0), end, &mut |leaf| {
                let previous = last_leaf.replace(leaf);
                previous.map_or(Ok(()), |previous| appender.add_leaf(previous))
            })?;
        }
        if let Some(mut cursor) = bolt.cursor(bucket)? {
            if let Some(last_leaf) = last_leaf {
                cursor.seek(&last_leaf.key)?;
            }
            while let Some(mut item) = cursor.next()?.filter(|item| item.key < end) {
                appender.push(item.key, &item.value.read_all()?)?;
            }
        }
        Ok(appender)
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
        if self.last.as_deref().is_some_and(|last| last >= key) {
            return Err(RewriteError::NotLast {
                bucket: crate::finding::printable(&self.bucket),
            });
        }
        let leaf = LeafElement::from_entry((key.into(), value.into()));
        let is_full = self.leaf_bytes + leaf.bytes() > self.rewrite.new.page_size()
            || self.leaf.len() >= MAX_ELEMENTS;
        if is_full && !self.leaf.is_empty() {
            self.end_leaf()?;
        }
        self.leaf_bytes += leaf.bytes();
        self.leaf.push(leaf);
        self.last = Some(key.into());
        self.is_changed = true;
        Ok(())
    }

    fn end_leaf(&mut self) -> Result<(), RewriteError> {
        let leaf = self.rewrite.new.leaf(&self.leaf)?;
        self.leaf.clear();
        self.leaf_bytes = PAGE_HEADER_BYTES;
        self.add_leaf(leaf)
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
        if self.levels.is_empty() {
            let value = self.rewrite.new.bucket(&self.leaf, sequence)?;
            self.rewrite.set(&self.bucket, value);
            return Ok(self.rewrite);
        }
        self.end_leaf()?;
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
