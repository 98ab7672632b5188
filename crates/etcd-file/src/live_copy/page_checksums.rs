//! Remembers a checksum for each page of a file. They are spilled, because they take a MiB per GiB.

use crate::bolt::live_transaction::CaptureError;
use crate::file_access::{FileAccessError, ScratchStorage};
use std::collections::BTreeMap;
use std::io;

const CHECKSUM_BYTES: usize = 4;
/// Takes about 6 MiB, and covers a GiB of writes during the first pass over the file.
const MAX_UPDATES: usize = 1 << 18;

pub(super) struct PageChecksums<S> {
    page_bytes: usize,
    stored: S,
    stored_pages: u64,
    updates: BTreeMap<u64, u32>,
}

impl<S: ScratchStorage> PageChecksums<S> {
    pub(super) fn new(stored: S, page_bytes: usize) -> Self {
        PageChecksums {
            page_bytes,
            stored,
            stored_pages: 0,
            updates: BTreeMap::new(),
        }
    }

    /// Records consecutive pages, replacing what was known about them.
    pub(super) fn record(&mut self, first: u64, pages: &[u8]) -> Result<(), CaptureError> {
        let checksums = pages.chunks(self.page_bytes).map(crc32c::crc32c);
        if first == self.stored_pages && self.updates.is_empty() {
            self.stored_pages += checksums.len() as u64;
            let bytes: Vec<_> = checksums.flat_map(u32::to_le_bytes).collect();
            return Ok(self
                .stored
                .append(&bytes)
                .map_err(FileAccessError::scratch)?);
        }
        self.updates.extend((first..).zip(checksums));
        if self.updates.len() > MAX_UPDATES {
            return Err(CaptureError::TooLarge);
        }
        Ok(())
    }

    /// Returns those of the consecutive pages that differ from what was recorded, or are unknown.
    pub(super) fn differing(&self, first: u64, pages: &[u8]) -> io::Result<Vec<u64>> {
        let pages = pages.chunks(self.page_bytes);
        let count = self
            .stored_pages
            .saturating_sub(first)
            .min(pages.len() as u64);
        let mut stored = vec![0; count as usize * CHECKSUM_BYTES];
        if count > 0 {
            self.stored
                .read_exact_at(&mut stored, first * CHECKSUM_BYTES as u64)?;
        }
        let mut stored = stored
            .as_chunks()
            .0
            .iter()
            .map(|bytes| u32::from_le_bytes(*bytes));
        let differs = |(id, page): &(u64, &[u8])| {
            self.updates.get(id).copied().or(stored.next()) != Some(crc32c::crc32c(page))
        };
        Ok((first..)
            .zip(pages)
            .filter(differs)
            .map(|(id, _)| id)
            .collect())
    }
}
