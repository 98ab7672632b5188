//! Opens a bbolt file, determining its page size, byte order and active meta, and defines the
//! limits that it must stay within.

use super::meta::META_END;
use super::{MetaPage, MetaPageError};
use crate::finding::Finding;
use crate::{FileAccessError, ReadAt};

/// Longest key that bbolt accepts, in bytes.
pub const MAX_KEY_BYTES: u32 = 32768;

/// The maximum tree depth, including nested buckets. Real etcd trees have at most five levels.
pub const MAX_DEPTH: usize = 64;

/// The maximum number of pages that can be checked, which needs an 8 MiB bitmap. With 4 KiB pages
/// this is 256 GiB, 32 times the largest database that etcd recommends.
pub(super) const MAX_PAGES: u64 = 1 << 26;

type ParsedMeta = Result<MetaPage, MetaPageError>;

/// A bbolt file whose tree can be walked.
pub struct BoltFile<'a> {
    pub(crate) file: &'a dyn ReadAt,
    pub(crate) size_bytes: u64,
    /// The valid meta with the higher transaction ID.
    pub(crate) meta: MetaPage,
    /// The results of parsing pages 0 and 1.
    pub(crate) metas: [ParsedMeta; 2],
}

#[derive(Debug, thiserror::Error)]
pub enum BoltOpenError {
    #[error(transparent)]
    Failed(#[from] FileAccessError),
    #[error("the file is empty")]
    Empty,
    /// Not a bbolt file, or both metas are corrupt.
    #[error("no valid meta page: page 0: {first}; page 1: {second}")]
    NoMeta {
        first: MetaPageError,
        /// The problem with page 1. If its offset is unknown, the most specific problem at any
        /// candidate offset.
        second: MetaPageError,
    },
    #[error(
        "the file is truncated: found {size_bytes} bytes, expected at least \
         {expected_bytes} ({high_water_mark} pages of {page_size} bytes)"
    )]
    Truncated {
        size_bytes: u64,
        /// Size that the meta page requires, in bytes: pages × page size.
        expected_bytes: u128,
        high_water_mark: u64,
        page_size: u32,
    },
    #[error(
        "meta page of transaction {txid}: {field} page {found} is out of range: must be at \
         least 2 and below the high-water mark {high_water_mark}"
    )]
    OutOfRange {
        txid: u64,
        /// The field: `root` or `free list`.
        field: &'static str,
        found: u64,
        high_water_mark: u64,
    },
    /// More pages than `MAX_PAGES`, the limit that keeps the memory bounded.
    #[error("the file is too large to check: {high_water_mark} pages, limit {MAX_PAGES}")]
    TooManyPages { high_water_mark: u64 },
}

impl<'a> BoltFile<'a> {
    /// Reads both metas and uses the valid one with the higher transaction ID, as bbolt does.
    pub fn open(file: &'a dyn ReadAt) -> Result<Self, BoltOpenError> {
        let size_bytes = file.size_bytes().map_err(FileAccessError::read(0))?;
        if size_bytes == 0 {
            return Err(BoltOpenError::Empty);
        }
        let first = read_meta(file, size_bytes, 0)?;
        let second = match first {
            Ok(meta) => read_second_meta(file, size_bytes, meta.page_size.into())?,
            Err(_) => find_second_meta(file, size_bytes)?,
        };
        let second = match (first, second) {
            (Ok(first), Ok(second)) if first.byte_order != second.byte_order => {
                Err(MetaPageError::MixedByteOrder)
            }
            (_, second) => second,
        };
        let meta = match (first, second) {
            (Ok(first), Ok(second)) if second.txid > first.txid => second,
            (Ok(first), _) => first,
            (Err(_), Ok(second)) => second,
            (Err(first), Err(second)) => return Err(BoltOpenError::NoMeta { first, second }),
        };
        let bolt = BoltFile {
            file,
            size_bytes,
            meta,
            metas: [first, second],
        };
        bolt.validate_meta()?;
        Ok(bolt)
    }

    /// Returns the valid meta with the higher transaction ID.
    pub fn meta(&self) -> &MetaPage {
        &self.meta
    }

    /// Returns the high-water mark times the page size, which is the exact size of a snapshot
    /// without its trailer.
    pub fn logical_bytes(&self) -> u64 {
        // Cannot overflow: `open` has checked that this is at most the size of the file.
        self.meta.high_water_mark * u64::from(self.meta.page_size)
    }

    pub(crate) fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<(), FileAccessError> {
        let read = self.file.read_exact_at(buf, offset);
        read.map_err(FileAccessError::read(offset))
    }

    pub(crate) fn page_offset(&self, page: u64) -> u64 {
        page.saturating_mul(u64::from(self.meta.page_size))
    }

    /// Creates an error finding at the start of a page.
    pub(crate) fn damage(&self, page: u64, problem: impl std::fmt::Display) -> Finding {
        Finding::error(problem).on_page(page, self.page_offset(page))
    }

    fn validate_meta(&self) -> Result<(), BoltOpenError> {
        let MetaPage {
            high_water_mark,
            page_size,
            txid,
            root,
            freelist,
            ..
        } = self.meta;
        let expected_bytes = u128::from(high_water_mark) * u128::from(page_size);
        if expected_bytes > u128::from(self.size_bytes) {
            return Err(BoltOpenError::Truncated {
                size_bytes: self.size_bytes,
                expected_bytes,
                high_water_mark,
                page_size,
            });
        }
        if high_water_mark > MAX_PAGES {
            return Err(BoltOpenError::TooManyPages { high_water_mark });
        }
        for (field, page) in [("root", Some(root)), ("free list", freelist)] {
            if let Some(found) = page
                && !(2..high_water_mark).contains(&found)
            {
                return Err(BoltOpenError::OutOfRange {
                    txid,
                    field,
                    found,
                    high_water_mark,
                });
            }
        }
        Ok(())
    }
}

fn read_meta(
    file: &dyn ReadAt,
    size_bytes: u64,
    offset_bytes: u64,
) -> Result<ParsedMeta, BoltOpenError> {
    if offset_bytes + META_END as u64 > size_bytes {
        return Ok(Err(MetaPageError::Truncated));
    }
    let mut page = [0; META_END];
    file.read_exact_at(&mut page, offset_bytes)
        .map_err(FileAccessError::read(offset_bytes))?;
    Ok(MetaPage::parse(&page))
}

/// Reads page 1, rejecting a meta whose offset does not match its page size. Such a copy is part of
/// a value or stale data.
fn read_second_meta(
    file: &dyn ReadAt,
    size_bytes: u64,
    expected: u64,
) -> Result<ParsedMeta, BoltOpenError> {
    Ok(match read_meta(file, size_bytes, expected)? {
        Ok(meta) if u64::from(meta.page_size) != expected => {
            let found = meta.page_size;
            Err(MetaPageError::PageSizeMismatch { expected, found })
        }
        other => other,
    })
}

/// Searches every possible offset for page 1, since the page size is unknown without page 0.
fn find_second_meta(file: &dyn ReadAt, size_bytes: u64) -> Result<ParsedMeta, BoltOpenError> {
    let mut reported = MetaPageError::Truncated;
    for page_size in (10..=24).map(|bits| 1u64 << bits) {
        match read_second_meta(file, size_bytes, page_size)? {
            Ok(meta) => return Ok(Ok(meta)),
            // A corrupt meta is a more specific problem than an offset without any meta.
            Err(problem @ (MetaPageError::Checksum { .. } | MetaPageError::Version { .. })) => {
                reported = problem;
            }
            Err(problem) if reported == MetaPageError::Truncated => reported = problem,
            Err(_) => {}
        }
    }
    Ok(Err(reported))
}
