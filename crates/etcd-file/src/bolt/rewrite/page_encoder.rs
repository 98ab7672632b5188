//! Encodes new leaf, branch and meta pages in the file's byte order.

use super::error::{BoltRewriteOutput, RewriteError};
use crate::bolt::meta::{META_END, PAGE_HEADER_BYTES};
use crate::bolt::open::MAX_PAGES;
use crate::bolt::page::{ELEMENT_BYTES, FLAG_BRANCH, FLAG_LEAF, FLAG_META, LEAF_FLAG_BUCKET};
use crate::bolt::{ByteOrder, MAX_KEY_BYTES, MetaPage};

/// bbolt's limit for the number of elements of a page.
pub(super) const MAX_ELEMENTS: usize = 0xFFFE;

/// An element of a new leaf.
pub(super) struct LeafElement {
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) is_bucket: bool,
}

/// A branch element: a child page and its first key.
#[derive(Clone)]
pub(super) struct BranchElement {
    pub(super) key: Vec<u8>,
    pub(super) page: u64,
}

/// Pages after the high-water mark.
pub(super) struct NewPages {
    order: ByteOrder,
    page_size: usize,
    first: u64,
    bytes: Vec<u8>,
}

impl NewPages {
    pub(super) fn after(meta: &MetaPage) -> Self {
        NewPages {
            order: meta.byte_order,
            page_size: meta.page_size as usize,
            first: meta.high_water_mark,
            bytes: Vec::new(),
        }
    }

    pub(super) fn page_size(&self) -> usize {
        self.page_size
    }

    /// Takes the completed pages and their file offset, if they total at least `min_bytes`.
    pub(super) fn take(&mut self, min_bytes: usize) -> Option<(u64, Vec<u8>)> {
        if self.bytes.len() < min_bytes {
            return None;
        }
        let offset = self.first * self.page_size as u64;
        self.first = self.next_page();
        Some((offset, std::mem::take(&mut self.bytes)))
    }

    /// Builds a bucket and returns its value. Small buckets are inlined, as in bbolt.
    pub(super) fn bucket(
        &mut self,
        elements: &[LeafElement],
        sequence: u64,
    ) -> Result<Vec<u8>, RewriteError> {
        check_keys(elements)?;
        let bytes = elements.iter().map(LeafElement::bytes).sum::<usize>() + PAGE_HEADER_BYTES;
        if bytes <= self.page_size / 4 {
            let mut value = self.header(0, sequence);
            value.extend(self.leaf_bytes(0, 0, elements));
            return Ok(value);
        }
        let root = self.tree(elements)?;
        Ok(self.header(root, sequence))
    }

    pub(super) fn header(&self, root: u64, sequence: u64) -> Vec<u8> {
        let mut header = Vec::new();
        self.order.put_u64(&mut header, root);
        self.order.put_u64(&mut header, sequence);
        header
    }

    /// Builds a tree from sorted elements and returns its root page.
    pub(super) fn tree(&mut self, elements: &[LeafElement]) -> Result<u64, RewriteError> {
        check_keys(elements)?;
        let mut children = Vec::new();
        for group in split_into_pages(elements, LeafElement::bytes, self.page_size, 1) {
            children.push(self.leaf(group)?);
        }
        if children.is_empty() {
            children.push(self.leaf(&[])?);
        }
        self.branches(children)
    }

    pub(super) fn leaf(&mut self, elements: &[LeafElement]) -> Result<BranchElement, RewriteError> {
        check_keys(elements)?;
        let bytes = elements.iter().map(LeafElement::bytes).sum::<usize>() + PAGE_HEADER_BYTES;
        let id = self.next_page();
        let page = self.leaf_bytes(id, self.overflow(bytes), elements);
        self.add(page, elements.first().map(|leaf| &leaf.key))
    }

    /// Adds branch levels above `children` until a single root remains, and returns it.
    pub(super) fn branches(
        &mut self,
        mut children: Vec<BranchElement>,
    ) -> Result<u64, RewriteError> {
        while children.len() > 1 {
            children = self.branch_level(&children)?;
        }
        Ok(children.first().map_or(0, |root| root.page))
    }

    /// Adds one level of branches.
    pub(super) fn branch_level(
        &mut self,
        children: &[BranchElement],
    ) -> Result<Vec<BranchElement>, RewriteError> {
        let groups = split_into_pages(children, BranchElement::bytes, self.page_size, 2);
        groups.into_iter().map(|group| self.branch(group)).collect()
    }

    /// Moves the leading children into a new branch, if enough remain to fill another.
    pub(super) fn first_branch(
        &mut self,
        children: &mut Vec<BranchElement>,
    ) -> Result<Option<BranchElement>, RewriteError> {
        let bytes = children.iter().map(BranchElement::bytes).sum::<usize>();
        if bytes <= 2 * self.page_size || children.len() < 4 {
            return Ok(None);
        }
        let groups = split_into_pages(children, BranchElement::bytes, self.page_size, 2);
        let first = groups.first().copied().unwrap_or_default();
        let branch = self.branch(first)?;
        children.drain(..first.len());
        Ok(Some(branch))
    }

    fn branch(&mut self, children: &[BranchElement]) -> Result<BranchElement, RewriteError> {
        let bytes = children.iter().map(BranchElement::bytes).sum::<usize>() + PAGE_HEADER_BYTES;
        let id = self.next_page();
        let mut page = self.page_header(id, FLAG_BRANCH, children.len(), self.overflow(bytes));
        let mut key_at = PAGE_HEADER_BYTES + children.len() * ELEMENT_BYTES as usize;
        for child in children {
            // An offset is relative to its own element.
            let pos = key_at - page.len();
            self.order.put_u32(&mut page, pos as u32);
            self.order.put_u32(&mut page, child.key.len() as u32);
            self.order.put_u64(&mut page, child.page);
            key_at += child.key.len();
        }
        children.iter().for_each(|child| page.extend(&child.key));
        self.add(page, children.first().map(|child| &child.key))
    }

    fn leaf_bytes(&self, id: u64, overflow: u32, elements: &[LeafElement]) -> Vec<u8> {
        let mut page = self.page_header(id, FLAG_LEAF, elements.len(), overflow);
        let mut key_at = PAGE_HEADER_BYTES + elements.len() * ELEMENT_BYTES as usize;
        for leaf in elements {
            let pos = key_at - page.len();
            let flags = if leaf.is_bucket { LEAF_FLAG_BUCKET } else { 0 };
            self.order.put_u32(&mut page, flags);
            self.order.put_u32(&mut page, pos as u32);
            self.order.put_u32(&mut page, leaf.key.len() as u32);
            self.order.put_u32(&mut page, leaf.value.len() as u32);
            key_at += leaf.key.len() + leaf.value.len();
        }
        for leaf in elements {
            page.extend(&leaf.key);
            page.extend(&leaf.value);
        }
        page
    }

    fn page_header(&self, id: u64, flags: u16, count: usize, overflow: u32) -> Vec<u8> {
        let mut page = Vec::new();
        self.order.put_u64(&mut page, id);
        self.order.put_u16(&mut page, flags);
        self.order.put_u16(&mut page, count as u16);
        self.order.put_u32(&mut page, overflow);
        page
    }

    fn overflow(&self, bytes: usize) -> u32 {
        (bytes.div_ceil(self.page_size) - 1) as u32
    }

    fn next_page(&self) -> u64 {
        self.first + (self.bytes.len() / self.page_size) as u64
    }

    /// Appends a page, and returns the element that points to it.
    fn add(
        &mut self,
        page: Vec<u8>,
        first_key: Option<&Vec<u8>>,
    ) -> Result<BranchElement, RewriteError> {
        let id = self.next_page();
        let end = self.bytes.len() + page.len().next_multiple_of(self.page_size);
        self.bytes.extend(page);
        self.bytes.resize(end, 0);
        let found = self.next_page();
        if found > MAX_PAGES {
            return Err(RewriteError::Overflow {
                what: "page count",
                found,
            });
        }
        let key = first_key.cloned().unwrap_or_default();
        Ok(BranchElement { key, page: id })
    }

    /// Builds both metas for the tree at `root`. Page 0 gets the newer transaction ID, which is
    /// even, as in bbolt.
    pub(super) fn finish(
        self,
        root: u64,
        old_meta: &MetaPage,
    ) -> Result<BoltRewriteOutput, RewriteError> {
        let overflow = RewriteError::Overflow {
            what: "transaction ID",
            found: old_meta.txid,
        };
        // Advance by at least two, so that both metas are newer than any in the file.
        let txid = old_meta.txid.checked_add(3).map(|txid| txid & !1);
        let txid = txid.filter(|txid| *txid < 1 << 62).ok_or(overflow)?;
        let mut metas = vec![0; 2 * self.page_size];
        for (page, id) in (0u64..).zip([txid, txid - 1]) {
            let bytes = MetaPage {
                root,
                freelist: None,
                high_water_mark: self.next_page(),
                txid: id,
                header_id: page,
                header_flags: FLAG_META,
                ..*old_meta
            }
            .to_bytes();
            let at = page as usize * self.page_size;
            if let Some(dest) = metas.get_mut(at..at + META_END) {
                dest.copy_from_slice(&bytes);
            }
        }
        let page_size = self.page_size as u64;
        let old_bytes = self.first * page_size;
        Ok(BoltRewriteOutput {
            old_bytes,
            new_bytes: old_bytes + self.bytes.len() as u64,
            written_pages: self.bytes.len() as u64 / page_size + 2,
            pages: self.bytes,
            metas,
        })
    }
}

impl LeafElement {
    pub(super) fn from_entry((key, value): (Vec<u8>, Vec<u8>)) -> Self {
        LeafElement {
            key,
            value,
            is_bucket: false,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        ELEMENT_BYTES as usize + self.key.len() + self.value.len()
    }
}

impl BranchElement {
    fn bytes(&self) -> usize {
        ELEMENT_BYTES as usize + self.key.len()
    }
}

fn check_keys(elements: &[LeafElement]) -> Result<(), RewriteError> {
    for found in elements.iter().map(|leaf| leaf.key.len()) {
        if !(1..=MAX_KEY_BYTES as usize).contains(&found) {
            return Err(RewriteError::KeyLength { found });
        }
    }
    Ok(())
}

/// Splits elements into groups that each fit in a page where possible. Every group has at least
/// `min` elements, unless it is the only one.
fn split_into_pages<T>(
    elements: &[T],
    bytes_of: impl Fn(&T) -> usize,
    page_size: usize,
    min: usize,
) -> Vec<&[T]> {
    let mut groups = Vec::new();
    let mut rest = elements;
    while !rest.is_empty() {
        let mut bytes = PAGE_HEADER_BYTES;
        let mut fitting = 0;
        for element in rest.iter().take(MAX_ELEMENTS) {
            bytes += bytes_of(element);
            if bytes > page_size && fitting >= min {
                break;
            }
            fitting += 1;
        }
        // Avoid leaving fewer than `min` elements for the last group.
        let left = rest.len() - fitting;
        if (1..min).contains(&left) && fitting > min {
            fitting -= min - left;
        } else if (1..min).contains(&left) {
            fitting = rest.len();
        }
        let (group, later) = rest.split_at(fitting.min(rest.len()));
        groups.push(group);
        rest = later;
    }
    groups
}
