//! Opens a bbolt file, determining its page size, byte order and active meta.

use super::meta::META_END;
use super::{MAX_PAGES, Meta, MetaProblem};
use crate::{Failure, ReadAt};

/// A bbolt file whose tree can be walked.
pub struct Bolt<'a> {
    pub(crate) file: &'a dyn ReadAt,
    pub(crate) size_bytes: u64,
    /// The valid meta with the higher transaction ID.
    pub(crate) meta: Meta,
    /// The results of parsing pages 0 and 1.
    pub(crate) metas: [Result<Meta, MetaProblem>; 2],
}

/// An error opening a bbolt file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The file could not be read.
    #[error(transparent)]
    Failed(#[from] Failure),
    /// The file is empty.
    #[error("the file is empty")]
    Empty,
    /// Not a bbolt file, or both metas are corrupt.
    #[error("no valid meta page: page 0: {first}; page 1: {second}")]
    NoMeta {
        /// The problem with page 0.
        first: MetaProblem,
        /// The problem with page 1. If its offset is unknown, the most specific problem at any
        /// candidate offset.
        second: MetaProblem,
    },
    /// The file is truncated: pages are missing.
    #[error(
        "the file is truncated: found {size_bytes} bytes, expected at least \
         {expected_bytes} ({high_water_mark} pages of {page_size} bytes)"
    )]
    Cut {
        /// Size of the file, in bytes.
        size_bytes: u64,
        /// Size that the meta page requires, in bytes: pages × page size.
        expected_bytes: u128,
        /// Number of pages according to the meta page.
        high_water_mark: u64,
        /// Page size, in bytes.
        page_size: u32,
    },
    /// The meta refers to a page that cannot exist in the file.
    #[error(
        "meta page of transaction {txid}: {field} page {found} is out of range: must be at \
         least 2 and below the high-water mark {high_water_mark}"
    )]
    OutOfRange {
        /// The transaction that wrote the meta.
        txid: u64,
        /// The field: `root` or `free list`.
        field: &'static str,
        /// The page number in this field.
        found: u64,
        /// Number of pages according to the meta page.
        high_water_mark: u64,
    },
    /// More pages than [`MAX_PAGES`], the limit that keeps the memory bounded.
    #[error("the file is too large to check: {high_water_mark} pages, limit {MAX_PAGES}")]
    TooManyPages {
        /// Number of pages according to the meta page.
        high_water_mark: u64,
    },
}

impl<'a> Bolt<'a> {
    /// Reads both metas and uses the valid one with the higher transaction ID, as bbolt does.
    pub fn open(file: &'a dyn ReadAt) -> Result<Self, OpenError> {
        let size_bytes = file.size_bytes().map_err(Failure::read(0))?;
        if size_bytes == 0 {
            return Err(OpenError::Empty);
        }
        let first = read_meta(file, size_bytes, 0)?;
        let second = match first {
            Ok(meta) => at_own_place(
                read_meta(file, size_bytes, u64::from(meta.page_size))?,
                u64::from(meta.page_size),
            ),
            Err(_) => find_second_meta(file, size_bytes)?,
        };
        let second = match (first, second) {
            (Ok(first), Ok(second)) if first.byte_order != second.byte_order => {
                Err(MetaProblem::MixedByteOrder)
            }
            (_, second) => second,
        };
        let meta = match (first, second) {
            (Ok(first), Ok(second)) if second.txid > first.txid => second,
            (Ok(first), _) => first,
            (Err(_), Ok(second)) => second,
            (Err(first), Err(second)) => return Err(OpenError::NoMeta { first, second }),
        };
        let bolt = Bolt {
            file,
            size_bytes,
            meta,
            metas: [first, second],
        };
        bolt.refuse_impossible()?;
        Ok(bolt)
    }

    /// Returns the valid meta with the higher transaction ID.
    #[must_use]
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Returns the high-water mark times the page size, which is the exact size of a snapshot
    /// without its trailer.
    #[must_use]
    pub fn logical_bytes(&self) -> u64 {
        // Cannot overflow: `open` has checked that this is at most the size of the file.
        self.meta.high_water_mark * u64::from(self.meta.page_size)
    }

    pub(crate) fn offset_of(&self, page: u64) -> u64 {
        page.saturating_mul(u64::from(self.meta.page_size))
    }

    fn refuse_impossible(&self) -> Result<(), OpenError> {
        let Meta {
            high_water_mark,
            page_size,
            txid,
            root,
            freelist,
            ..
        } = self.meta;
        let expected_bytes = u128::from(high_water_mark) * u128::from(page_size);
        if expected_bytes > u128::from(self.size_bytes) {
            return Err(OpenError::Cut {
                size_bytes: self.size_bytes,
                expected_bytes,
                high_water_mark,
                page_size,
            });
        }
        if high_water_mark > MAX_PAGES {
            return Err(OpenError::TooManyPages { high_water_mark });
        }
        for (field, page) in [("root", Some(root)), ("free list", freelist)] {
            if let Some(found) = page
                && !(2..high_water_mark).contains(&found)
            {
                return Err(OpenError::OutOfRange {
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
) -> Result<Result<Meta, MetaProblem>, OpenError> {
    if offset_bytes + META_END as u64 > size_bytes {
        return Ok(Err(MetaProblem::Cut));
    }
    let mut page = [0; META_END];
    file.read_exact_at(&mut page, offset_bytes)
        .map_err(Failure::read(offset_bytes))?;
    Ok(Meta::parse(&page))
}

/// Rejects a meta whose offset does not match its page size. Such a copy is part of a value or
/// stale data.
fn at_own_place(meta: Result<Meta, MetaProblem>, page_size: u64) -> Result<Meta, MetaProblem> {
    match meta {
        Ok(meta) if u64::from(meta.page_size) != page_size => Err(MetaProblem::Place {
            expected: page_size,
            found: meta.page_size,
        }),
        other => other,
    }
}

/// Searches every possible offset for page 1, since the page size is unknown without page 0.
fn find_second_meta(
    file: &dyn ReadAt,
    size_bytes: u64,
) -> Result<Result<Meta, MetaProblem>, OpenError> {
    let mut reported = MetaProblem::Cut;
    for page_size in (10..=24).map(|bits| 1u64 << bits) {
        match at_own_place(read_meta(file, size_bytes, page_size)?, page_size) {
            Ok(meta) => return Ok(Ok(meta)),
            // A corrupt meta is a more specific problem than an offset without any meta.
            Err(problem @ (MetaProblem::Checksum { .. } | MetaProblem::Version { .. })) => {
                reported = problem;
            }
            Err(problem) if reported == MetaProblem::Cut => reported = problem,
            Err(_) => {}
        }
    }
    Ok(Err(reported))
}
