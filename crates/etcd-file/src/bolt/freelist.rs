//! Reads and checks the free list, if the file stores one.

use super::BoltFile;
use super::page::{FLAG_FREELIST, PageError, PageHeader, flags_name};
use super::page_bitmap::Bitmap;
use crate::finding::Findings;

/// The header count that means that the real count is too large and precedes the IDs instead.
const EXTENDED_COUNT: u16 = 0xFFFF;
const HEADER_BYTES: u64 = 16;
const ID_BYTES: u64 = 8;

/// The free pages of a file, and the number of pages that hold the list itself.
pub(crate) struct Freelist {
    pub(crate) free: Bitmap,
    pub(crate) pages: u64,
}

/// Reads the free list at `page`, reporting out-of-range, unsorted and duplicate IDs.
pub(crate) fn read(
    bolt: &BoltFile<'_>,
    page: u64,
    findings: &mut Findings,
) -> Result<Freelist, PageError> {
    let meta = bolt.meta;
    let page_size = u64::from(meta.page_size);
    let start = bolt.page_offset(page);
    let mut bytes = [0; HEADER_BYTES as usize + ID_BYTES as usize];
    bolt.read_at(&mut bytes, start)?;
    let truncated = || PageError::Damaged("page header is truncated".into());
    let header = PageHeader::parse(meta.byte_order, &bytes).ok_or_else(truncated)?;
    if header.id != page || header.flags != FLAG_FREELIST {
        return Err(PageError::Damaged(format!(
            "page header has ID {} and type {}, expected a free list page",
            header.id,
            flags_name(header.flags)
        )));
    }
    let pages = header.pages(bolt)?;
    let (count, ids_at) = match header.count {
        EXTENDED_COUNT => (
            meta.byte_order
                .u64_at(&bytes, HEADER_BYTES as usize)
                .ok_or_else(truncated)?,
            start + HEADER_BYTES + ID_BYTES,
        ),
        count => (u64::from(count), start + HEADER_BYTES),
    };
    let capacity = (start + pages * page_size - ids_at) / ID_BYTES;
    if count > capacity {
        return Err(PageError::Damaged(format!(
            "free list claims {count} page IDs but only has room for {capacity}"
        )));
    }

    let mut free = Bitmap::new(meta.high_water_mark);
    let mut previous = 0;
    let mut chunk = [0; 4096];
    let mut done = 0;
    while done < count {
        let ids = (count - done).min(chunk.len() as u64 / ID_BYTES);
        let bytes = chunk
            .get_mut(..(ids * ID_BYTES) as usize)
            .unwrap_or_default();
        bolt.read_at(bytes, ids_at + done * ID_BYTES)?;
        for raw in bytes.chunks_exact(ID_BYTES as usize) {
            let id = meta.byte_order.u64_at(raw, 0).ok_or_else(truncated)?;
            let mut report = |problem: String| findings.push(bolt.damage(id, problem));
            if !(2..meta.high_water_mark).contains(&id) {
                report(format!(
                    "free list entry is out of range: must be at least 2 and below the \
                     high-water mark {}",
                    meta.high_water_mark
                ));
            } else if !free.insert(id) {
                report("page appears twice in the free list".into());
            } else if id < previous {
                report(format!(
                    "free list is not sorted: this page is listed after page {previous}"
                ));
            }
            previous = id;
        }
        done += ids;
    }
    Ok(Freelist { free, pages })
}
