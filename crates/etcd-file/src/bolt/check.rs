//! Checks a file's structure: everything that `bbolt check` covers, plus corruption that a
//! malicious file could hide from it.
//!
//! The check iteratively walks the tree of the newest valid meta. A page bitmap detects cycles,
//! shared pages and overlapping overflow pages before they are followed, so the high-water mark
//! bounds the work. The other meta's tree is never walked, because it may be partly overwritten in
//! a file cloned from a running member.
//!
//! Buckets nested in inline buckets are rejected, because the work per page would be unbounded.
//! bbolt never writes them.

use super::cursor::BucketRoot;
use super::freelist::{self, Freelist};
use super::page::{Element, FLAG_META, Page, PageError};
use super::page_bitmap::Bitmap;
use super::{BoltFile, ElementValue, MAX_DEPTH, MAX_KEY_BYTES};
use crate::file_access::report_progress;
use crate::finding::{Finding, Findings};
use crate::{FileAccessError, ProgressCallback};

/// Receives every element of every top-level bucket during the structural check.
///
/// Elements arrive in tree order, which is key order in an intact file. After the first error
/// finding, some may be skipped.
pub trait BucketVisitor {
    /// Starts a top-level bucket.
    fn bucket(&mut self, name: &[u8]);

    /// Visits the next element of the current bucket. An error aborts the walk.
    fn entry(&mut self, entry: BucketEntry<'_>) -> Result<(), FileAccessError>;
}

/// An element of a top-level bucket.
pub struct BucketEntry<'a> {
    /// The raw key. Never empty, and at most twice [`MAX_KEY_BYTES`].
    pub key: &'a [u8],
    pub is_bucket: bool,
    /// The value. Empty for a nested bucket, as in bbolt's own cursor.
    pub value: ElementValue<'a>,
    /// The page that holds the element or, for an inline bucket, the bucket.
    pub page: u64,
    /// Offset of the key in the file, in bytes.
    pub offset_bytes: u64,
}

/// Checks the structure of `bolt` and passes its elements to `visitor`. Corruption is reported in
/// `findings`, not as an error. Returns the number of pages that the trees use, including overflow
/// pages, and the set of all pages in use.
pub fn check(
    bolt: &BoltFile<'_>,
    visitor: &mut dyn BucketVisitor,
    findings: &mut Findings,
    progress: ProgressCallback<'_>,
) -> Result<(u64, Bitmap), FileAccessError> {
    let mut walk = StructureWalker {
        bolt,
        findings,
        visited: Bitmap::new(bolt.meta.high_water_mark),
        freelist: None,
        stack: Vec::new(),
        buckets: Vec::new(),
        page_pool: Vec::new(),
        tree_pages: 0,
    };
    walk.check_meta_headers();
    walk.read_freelist()?;
    walk.enter_bucket(b"", BucketRoot::Page(bolt.meta.root), 0)?;
    while !walk.stack.is_empty() {
        let before = walk.tree_pages;
        walk.step(visitor)?;
        let pages = walk.tree_pages - before;
        if pages > 0 {
            report_progress(progress, pages * u64::from(bolt.meta.page_size))?;
        }
    }
    walk.check_all_accounted_for();
    Ok((walk.tree_pages, walk.visited))
}

struct StructureWalker<'w, 'f> {
    bolt: &'w BoltFile<'f>,
    findings: &'w mut Findings,
    visited: Bitmap,
    freelist: Option<Freelist>,
    stack: Vec<Level>,
    buckets: Vec<OpenBucket>,
    page_pool: Vec<Page>,
    tree_pages: u64,
}

/// A page on the path from the root to the current element.
struct Level {
    page: Page,
    next: u64,
    /// Whether this is its bucket's root page.
    starts_bucket: bool,
    /// The end of the element data so far. bbolt leaves no gaps between elements.
    data_end: u64,
    packed: bool,
}

/// A bucket on the path from the root to the current element.
struct OpenBucket {
    name: Vec<u8>,
    /// The previous key, a lower bound for the next.
    bound: Vec<u8>,
    /// Whether the next key may equal `bound`, as a child page's first key does.
    may_equal: bool,
    /// The depth of the bucket's first leaf page.
    leaf_depth: Option<usize>,
    /// The stack index of the bucket's root page.
    base: usize,
}

impl StructureWalker<'_, '_> {
    fn check_meta_headers(&mut self) {
        for (page, meta) in (0..).zip(self.bolt.metas) {
            let Ok(meta) = meta else { continue };
            if meta.header_id != page || meta.header_flags != FLAG_META {
                let problem = format!(
                    "page header has ID {} and type {:#06x}, expected ID {page} and \
                     type {FLAG_META:#06x} (meta)",
                    meta.header_id, meta.header_flags
                );
                self.report_damage(page, problem);
            }
        }
    }

    fn read_freelist(&mut self) -> Result<(), FileAccessError> {
        self.visited.insert(0);
        self.visited.insert(1);
        let Some(page) = self.bolt.meta.freelist else {
            return Ok(());
        };
        let read = freelist::read(self.bolt, page, self.findings);
        let Some(list) = self.reported(page, read)? else {
            return Ok(());
        };
        for id in page..page + list.pages {
            self.visited.insert(id);
            if list.free.contains(id) {
                self.report_damage(id, "free list page is itself listed as free");
            }
        }
        self.freelist = Some(list);
        Ok(())
    }

    fn report_damage(&mut self, page: u64, problem: impl std::fmt::Display) {
        self.push(self.bolt.damage(page, problem));
    }

    /// Returns `None` after recording corruption as a finding, and propagates I/O failures.
    fn reported<T>(
        &mut self,
        page: u64,
        result: Result<T, PageError>,
    ) -> Result<Option<T>, FileAccessError> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(PageError::Failed(failure)) => Err(failure),
            Err(PageError::Damaged(problem)) => {
                self.report_damage(page, problem);
                Ok(None)
            }
        }
    }

    fn push(&mut self, finding: Finding) {
        // The root bucket has no name.
        let finding = match self.buckets.last() {
            Some(bucket) if !bucket.name.is_empty() => finding.in_bucket(&bucket.name),
            _ => finding,
        };
        self.findings.push(finding);
    }

    fn enter_bucket(
        &mut self,
        name: &[u8],
        root: BucketRoot,
        host: u64,
    ) -> Result<(), FileAccessError> {
        self.buckets.push(OpenBucket {
            name: name.to_vec(),
            bound: Vec::new(),
            may_equal: false,
            leaf_depth: None,
            base: self.stack.len(),
        });
        if !self.enter_page(root, host, true)? {
            self.buckets.pop();
        }
        Ok(())
    }

    /// Pushes a page onto the stack. Returns false if it is unreadable or already visited.
    fn enter_page(
        &mut self,
        root: BucketRoot,
        host: u64,
        starts_bucket: bool,
    ) -> Result<bool, FileAccessError> {
        let id = root.page_id(host);
        if self.stack.len() >= MAX_DEPTH {
            self.report_damage(id, format!("tree is more than {MAX_DEPTH} levels deep"));
            return Ok(false);
        }
        if let BucketRoot::Page(_) = root
            && !self.may_visit(id)?
        {
            return Ok(false);
        }
        let mut page = self.page_pool.pop().unwrap_or_default();
        let loaded = root.load(self.bolt, &mut page, host);
        if self.reported(id, loaded)?.is_none() {
            self.page_pool.push(page);
            return Ok(false);
        }
        if let BucketRoot::Page(_) = root {
            self.mark(id, page.overflow);
        }
        self.stack.push(Level {
            next: 0,
            starts_bucket,
            data_end: page.data_start(),
            packed: true,
            page,
        });
        self.check_depth(id);
        Ok(true)
    }

    fn may_visit(&mut self, id: u64) -> Result<bool, FileAccessError> {
        let checked = self.bolt.check_reference(id, self.stack.len());
        if self.reported(id, checked)?.is_none() {
            return Ok(false);
        }
        if self.visited.contains(id) {
            self.report_damage(id, "page is referenced more than once");
            return Ok(false);
        }
        Ok(true)
    }

    /// Marks a page and its overflow pages as used.
    fn mark(&mut self, id: u64, overflow: u32) {
        for used in id..=id + u64::from(overflow) {
            self.tree_pages += 1;
            if !self.visited.insert(used) {
                let problem =
                    format!("overflow page belonging to page {id} is also used elsewhere");
                self.report_damage(used, problem);
            }
            if let Some(list) = &self.freelist
                && list.free.contains(used)
            {
                self.report_damage(used, "page is in use but is also listed as free");
            }
        }
    }

    fn check_depth(&mut self, id: u64) {
        let depth = self.stack.len();
        let (Some(level), Some(bucket)) = (self.stack.last(), self.buckets.last_mut()) else {
            return;
        };
        if level.page.is_branch {
            return;
        }
        let depth = depth - bucket.base;
        let expected = *bucket.leaf_depth.get_or_insert(depth);
        if depth != expected {
            let problem = format!(
                "leaf page is at depth {depth}, but the other leaves are at depth {expected}"
            );
            self.push(self.bolt.damage(id, problem).as_warning());
        }
    }

    /// Advances the walk by one element.
    fn step(&mut self, visitor: &mut dyn BucketVisitor) -> Result<(), FileAccessError> {
        let Some(mut level) = self.stack.pop() else {
            return Ok(());
        };
        if level.next >= level.page.count {
            if level.starts_bucket {
                self.buckets.pop();
            }
            self.page_pool.push(level.page);
            return Ok(());
        }
        if level.page.is_branch {
            return self.step_branch(level);
        }
        // A leaf page without nested buckets is checked in one step.
        while level.next < level.page.count {
            if let Some((name, root)) = self.leaf_element(&mut level, visitor)? {
                let host = level.page.id;
                self.stack.push(level);
                return self.enter_bucket(&name, root, host);
            }
        }
        self.stack.push(level);
        Ok(())
    }

    fn step_branch(&mut self, mut level: Level) -> Result<(), FileAccessError> {
        let (id, index) = (level.page.id, level.next);
        level.next += 1;
        let mut child = None;
        if let Some(element) = self.reported(id, level.page.element(self.bolt, index))?
            && let Some((key, _)) =
                self.reported(id, level.page.key_and_value(self.bolt, &element))?
        {
            self.check_order(id, element.key_at, index, key);
            if let Some(bucket) = self.buckets.last_mut() {
                bucket.may_equal = true;
            }
            self.check_packed(&mut level, &element);
            child = Some(element.child);
        }
        self.stack.push(level);
        if let Some(child) = child {
            self.enter_page(BucketRoot::Page(child), id, false)?;
        }
        Ok(())
    }

    /// Checks a leaf element and passes it to the visitor. Returns the bucket to enter, if any.
    fn leaf_element(
        &mut self,
        level: &mut Level,
        visitor: &mut dyn BucketVisitor,
    ) -> Result<Option<(Vec<u8>, BucketRoot)>, FileAccessError> {
        let (id, index) = (level.page.id, level.next);
        level.next += 1;
        let Some(element) = self.reported(id, level.page.element(self.bolt, index))? else {
            return Ok(None);
        };
        if !self.check_packed(level, &element) {
            return Ok(None);
        }
        if element.is_bucket && level.page.inline {
            let problem = format!("element {index}: bucket is nested inside an inline bucket");
            self.report_damage(id, problem);
            return Ok(None);
        }
        let read = level.page.key_and_value(self.bolt, &element);
        let Some((key, mut value)) = self.reported(id, read)? else {
            return Ok(None);
        };
        self.check_order(id, element.key_at, index, key);
        let bucket_depth = self.buckets.len();
        let root = if element.is_bucket {
            let root = BucketRoot::parse(self.bolt, &element, &mut value);
            let Some(root) = self.reported(id, root)? else {
                return Ok(None);
            };
            Some((key.to_vec(), root))
        } else {
            None
        };
        match (bucket_depth, &root) {
            (1, Some(_)) => visitor.bucket(key),
            (1, None) => {
                let problem = format!("element {index}: expected a bucket, found a value");
                self.push(Finding::error(problem).on_page(id, element.key_at));
            }
            (2, _) => {
                if element.is_bucket {
                    value = ElementValue::from_slice(b"");
                }
                visitor.entry(BucketEntry {
                    key,
                    is_bucket: element.is_bucket,
                    value,
                    page: id,
                    offset_bytes: element.key_at,
                })?;
            }
            _ => {}
        }
        Ok(root)
    }

    /// Reports gaps and overlaps in the element data. Returns false for an overlap, because
    /// following overlaps would make the work per page unbounded.
    fn check_packed(&mut self, level: &mut Level, element: &Element) -> bool {
        let overlaps = element.key_at < level.data_end;
        if element.key_at != level.data_end && (overlaps || level.packed) {
            level.packed = false;
            let finding = Finding::error(format!(
                "element {}: data starts at offset {}, but the previous element ends at {}",
                level.next - 1,
                element.key_at,
                level.data_end
            ));
            let finding = if overlaps {
                finding
            } else {
                finding.as_warning()
            };
            self.push(finding.on_page(level.page.id, level.page.start));
        }
        level.data_end = level.data_end.max(element.end());
        !overlaps
    }

    fn check_order(&mut self, page: u64, key_at: u64, index: u64, key: &[u8]) {
        let Some(bucket) = self.buckets.last_mut() else {
            return;
        };
        // The first key of a page may equal its key in the parent page.
        let may_equal = bucket.may_equal && index == 0;
        let order = key.cmp(bucket.bound.as_slice());
        let unordered = order.is_lt() || order.is_eq() && !may_equal;
        // bbolt keeps the two keys equal, and relies on that to locate a modified page.
        let differs_from_parent = may_equal && order.is_gt();
        bucket.may_equal = false;
        if !unordered {
            bucket.bound.clear();
            bucket.bound.extend_from_slice(key);
        }
        let finding = if unordered {
            Finding::error(format!(
                "element {index}: key is not greater than the previous key"
            ))
        } else if differs_from_parent {
            Finding::error(format!(
                "element {index}: key is greater than the corresponding key in the parent page"
            ))
        } else if key.len() > MAX_KEY_BYTES as usize {
            Finding::warning(format!(
                "element {index}: key is {} bytes, expected at most {MAX_KEY_BYTES}",
                key.len()
            ))
        } else {
            return;
        };
        self.push(finding.on_page(page, key_at));
    }

    /// Checks that every page is used or free. Without a stored free list, all unused pages are
    /// implicitly free.
    fn check_all_accounted_for(&mut self) {
        let Some(list) = &self.freelist else {
            return;
        };
        for page in 2..self.bolt.meta.high_water_mark {
            if !self.visited.contains(page) && !list.free.contains(page) {
                let problem = "page is unreachable but is not listed as free";
                self.findings.push(self.bolt.damage(page, problem));
            }
        }
    }
}
