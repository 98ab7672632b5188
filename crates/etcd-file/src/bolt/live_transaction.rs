//! Reads one transaction of a file that another process is writing, without holding a lock.
//!
//! bbolt never overwrites a page of a transaction before it has written the next meta page
//! (etcd-io/bbolt: `Commit` in `tx.go`). Whatever is read between two identical reads of the meta
//! pages therefore belongs to the newest transaction. That is only enough time for a few pages, so
//! most of one large bucket is left in the file. The caller must show that it stays unchanged.

use super::cursor::BucketRoot;
use super::meta::MetaPage;
use super::open::{BoltFile, BoltOpenError};
use super::page::{FLAG_META, Page, PageError};
use super::page_bitmap::Bitmap;
use crate::file_access::{FileAccessError, ReadAt};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

const MAX_ATTEMPTS: usize = 100;
/// 30,000 leases take about a quarter of this.
const MAX_CAPTURED_BYTES: u64 = 8 << 20;
/// The largest memory page of any Linux architecture that etcd supports.
const MAX_PAGE_BYTES: u32 = 64 << 10;

/// The subtrees that are left in the file, each as its top page and the checksum of its first key.
pub(crate) type Links = BTreeSet<(u64, u32)>;

#[derive(Debug, thiserror::Error)]
pub enum CaptureError {
    #[error(transparent)]
    Failed(#[from] FileAccessError),
    #[error("{0}")]
    Unsupported(String),
    #[error("the file changed during each of {MAX_ATTEMPTS} attempts to read it")]
    Busy,
    #[error("the pages that can change at any time do not fit in memory")]
    TooLarge,
}

impl From<PageError> for CaptureError {
    fn from(error: PageError) -> Self {
        match error {
            PageError::Failed(failure) => failure.into(),
            PageError::Damaged(problem) => CaptureError::Unsupported(problem),
        }
    }
}

impl From<BoltOpenError> for CaptureError {
    fn from(error: BoltOpenError) -> Self {
        match error {
            BoltOpenError::Failed(failure) => failure.into(),
            error => CaptureError::Unsupported(error.to_string()),
        }
    }
}

/// All pages of a transaction, except for those below its links.
pub(crate) struct LiveTransaction {
    pub(crate) meta: MetaPage,
    pub(crate) links: Links,
    pages: BTreeMap<u64, Vec<u8>>,
}

impl LiveTransaction {
    /// Reads the pages of the newest transaction that [`walk`] visits.
    pub(crate) fn capture(
        file: &dyn ReadAt,
        large_bucket: &[u8],
        known: Option<&Links>,
    ) -> Result<Self, CaptureError> {
        let mut failure = CaptureError::Busy;
        for _ in 0..MAX_ATTEMPTS {
            // Opening fails if the file grows at that moment.
            let bolt = match BoltFile::open(file) {
                Ok(bolt) => bolt,
                Err(error) => {
                    failure = error.into();
                    continue;
                }
            };
            let captured = Self::read(&bolt, large_bucket, known);
            // After a commit, an error means as little as a result.
            if bolt.metas.iter().all(Result::is_ok)
                && BoltFile::open(file).is_ok_and(|after| after.metas == bolt.metas)
            {
                return captured;
            }
            failure = CaptureError::Busy;
        }
        Err(failure)
    }

    fn read(
        bolt: &BoltFile<'_>,
        large_bucket: &[u8],
        known: Option<&Links>,
    ) -> Result<Self, CaptureError> {
        let meta = bolt.meta;
        if meta.freelist.is_some() || meta.page_size > MAX_PAGE_BYTES {
            let problem = "the file has a stored free list or an unusual page size";
            return Err(CaptureError::Unsupported(problem.into()));
        }
        // Both meta pages describe the same tree, as in a snapshot (`WriteTo` in `tx.go`).
        let mut pages = BTreeMap::from([0, 1].map(|id| {
            let own = MetaPage {
                header_id: id,
                header_flags: FLAG_META,
                txid: meta.txid.saturating_sub(id),
                ..meta
            };
            let mut page = own.to_bytes();
            page.resize(meta.page_size as usize, 0);
            (id, page)
        }));
        let links = walk(bolt, large_bucket, known, &mut |ids| {
            for id in ids {
                if bolt.page_offset(pages.len() as u64) >= MAX_CAPTURED_BYTES {
                    return Err(CaptureError::TooLarge);
                }
                let mut page = vec![0; meta.page_size as usize];
                bolt.read_at(&mut page, bolt.page_offset(id))?;
                pages.insert(id, page);
            }
            Ok(())
        })?;
        Ok(LiveTransaction { meta, links, pages })
    }

    pub(crate) fn has_page(&self, id: u64) -> bool {
        self.pages.contains_key(&id)
    }

    pub(crate) fn page_bytes(&self) -> u64 {
        self.meta.page_size.into()
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.meta.high_water_mark * self.page_bytes()
    }

    pub(crate) fn view<'v>(&'v self, file: &'v dyn ReadAt) -> TransactionView<'v> {
        TransactionView {
            transaction: self,
            file,
        }
    }
}

/// The file, overlaid with the captured pages.
pub(crate) struct TransactionView<'v> {
    transaction: &'v LiveTransaction,
    file: &'v dyn ReadAt,
}

impl ReadAt for TransactionView<'_> {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buf, offset)?;
        let (page_bytes, end) = (self.transaction.page_bytes(), offset + buf.len() as u64);
        for (id, page) in self
            .transaction
            .pages
            .range(offset / page_bytes..end.div_ceil(page_bytes))
        {
            let start = id * page_bytes;
            let (from, to) = (start.max(offset), (start + page_bytes).min(end));
            let part = buf.get_mut((from - offset) as usize..(to - offset) as usize);
            page.read_exact_at(part.unwrap_or_default(), from - start)?;
        }
        Ok(())
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.transaction.size_bytes())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Tree {
    Root,
    LargeBucket,
    SmallBucket,
}

/// Visits all pages in use, except for some subtrees of `large_bucket`, which it returns. These are
/// the `known` ones if given, and otherwise all to the left of the bucket's rightmost path.
pub(crate) fn walk(
    bolt: &BoltFile<'_>,
    large_bucket: &[u8],
    known: Option<&Links>,
    visit: &mut dyn FnMut(Range<u64>) -> Result<(), CaptureError>,
) -> Result<Links, CaptureError> {
    let unsupported = |problem: &str| Err(CaptureError::Unsupported(problem.into()));
    let (mut links, mut page) = (Links::new(), Page::default());
    let mut seen = Bitmap::new(bolt.meta.high_water_mark);
    let mut pending = vec![(BucketRoot::Page(bolt.meta.root), Tree::Root, 0)];
    while let Some((root, tree, depth)) = pending.pop() {
        if let BucketRoot::Page(id) = root {
            bolt.check_reference(id, depth)?;
            if !seen.insert(id) {
                return unsupported("a page is referenced more than once");
            }
        }
        root.load(bolt, &mut page, 0)?;
        if !page.inline {
            visit(page.id..page.id + u64::from(page.overflow) + 1)?;
        }
        let (count, is_branch) = (page.count, page.is_branch);
        for index in 0..count {
            let element = page.element(bolt, index)?;
            if is_branch {
                let link = (
                    element.child,
                    crc32c::crc32c(page.key_and_value(bolt, &element)?.0),
                );
                if tree == Tree::LargeBucket
                    && known.map_or(index + 1 < count, |known| known.contains(&link))
                {
                    links.insert(link);
                } else {
                    pending.push((BucketRoot::Page(element.child), tree, depth + 1));
                }
            } else if element.is_bucket {
                if tree != Tree::Root {
                    return unsupported("the file has a nested bucket");
                }
                let (name, mut value) = page.key_and_value(bolt, &element)?;
                let tree = if name == large_bucket {
                    Tree::LargeBucket
                } else {
                    Tree::SmallBucket
                };
                pending.push((
                    BucketRoot::parse(bolt, &element, &mut value)?,
                    tree,
                    depth + 1,
                ));
            }
        }
    }
    Ok(links)
}
