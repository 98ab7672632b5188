//! Parses and encodes meta pages, which point to a transaction's root page and reveal the byte
//! order of the file.

pub(crate) const PAGE_HEADER_BYTES: usize = 16;
/// The combined size of the page header and the meta.
pub(crate) const META_END: usize = PAGE_HEADER_BYTES + 64;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
const CHECKSUMMED_BYTES: usize = 56;
/// The `freelist` value when no free list is stored, as is always the case for etcd on Linux.
const NO_FREELIST: u64 = u64::MAX;
const MIN_PAGE_SIZE: u32 = 1 << 10;
const MAX_PAGE_SIZE: u32 = 1 << 24;

/// A meta with a valid magic number, version and checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetaPage {
    pub byte_order: ByteOrder,
    pub page_size: u32,
    /// The root page of the tree of buckets.
    pub root: u64,
    /// The first page of the free list, if one is stored.
    pub freelist: Option<u64>,
    /// The first page number that was never allocated.
    pub high_water_mark: u64,
    /// The transaction that wrote this meta.
    pub txid: u64,
    /// The page ID in the page header, which bbolt itself ignores.
    pub(crate) header_id: u64,
    /// The page type in the page header.
    pub(crate) header_flags: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MetaPageError {
    #[error("meta page is truncated")]
    Truncated,
    /// Not a bbolt file, or a meta that was overwritten.
    #[error("magic number is {found:08x}, expected {MAGIC:08x} in either byte order")]
    Magic {
        /// The magic in the file, read as little-endian.
        found: u32,
    },
    #[error("file format version is {found}, expected {VERSION}")]
    Version { found: u32 },
    /// A torn or corrupt meta.
    #[error("checksum is {found:016x}, expected {expected:016x}")]
    Checksum { expected: u64, found: u64 },
    #[error(
        "page size is {found}, expected a power of two from {MIN_PAGE_SIZE} to {MAX_PAGE_SIZE}"
    )]
    PageSize { found: u32 },
    #[error("page size is {found}, but the offset of the meta page implies {expected}")]
    PageSizeMismatch { expected: u64, found: u32 },
    #[error("the two meta pages have different byte orders")]
    MixedByteOrder,
}

impl MetaPage {
    /// Parses a meta from the first 80 bytes of its page.
    pub fn parse(page: &[u8]) -> Result<MetaPage, MetaPageError> {
        use MetaPageError::Truncated;
        let meta = page.get(PAGE_HEADER_BYTES..META_END).ok_or(Truncated)?;
        let found = ByteOrder::Little.u32_at(meta, 0).ok_or(Truncated)?;
        let byte_order = match found {
            MAGIC => ByteOrder::Little,
            _ if found == MAGIC.swap_bytes() => ByteOrder::Big,
            _ => return Err(MetaPageError::Magic { found }),
        };
        let u32_at = |at| byte_order.u32_at(meta, at).ok_or(Truncated);
        let u64_at = |at| byte_order.u64_at(meta, at).ok_or(Truncated);

        let version = u32_at(4)?;
        if version != VERSION {
            return Err(MetaPageError::Version { found: version });
        }
        let found = u64_at(CHECKSUMMED_BYTES)?;
        let expected = fnv1a_64(meta.get(..CHECKSUMMED_BYTES).ok_or(Truncated)?);
        if found != expected {
            return Err(MetaPageError::Checksum { expected, found });
        }
        let page_size = u32_at(8)?;
        if !page_size.is_power_of_two() || !(MIN_PAGE_SIZE..=MAX_PAGE_SIZE).contains(&page_size) {
            return Err(MetaPageError::PageSize { found: page_size });
        }
        let freelist = u64_at(32)?;
        Ok(MetaPage {
            byte_order,
            page_size,
            root: u64_at(16)?,
            freelist: (freelist != NO_FREELIST).then_some(freelist),
            high_water_mark: u64_at(40)?,
            txid: u64_at(48)?,
            header_id: byte_order.u64_at(page, 0).ok_or(Truncated)?,
            header_flags: byte_order.u16_at(page, 8).ok_or(Truncated)?,
        })
    }

    /// Encodes the page header and the meta, including its checksum.
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let order = self.byte_order;
        let mut page = Vec::with_capacity(META_END);
        order.put_u64(&mut page, self.header_id);
        order.put_u16(&mut page, self.header_flags);
        order.put_u16(&mut page, 0);
        order.put_u32(&mut page, 0);
        for number in [MAGIC, VERSION, self.page_size, 0] {
            order.put_u32(&mut page, number);
        }
        let freelist = self.freelist.unwrap_or(NO_FREELIST);
        // The sequence number of the root bucket is 0: etcd and bbolt never set it.
        for number in [self.root, 0, freelist, self.high_water_mark, self.txid] {
            order.put_u64(&mut page, number);
        }
        let checksum = fnv1a_64(page.get(PAGE_HEADER_BYTES..).unwrap_or_default());
        order.put_u64(&mut page, checksum);
        page
    }
}

/// Computes 64-bit FNV-1a, the checksum of meta pages.
fn fnv1a_64(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
    })
}

/// The byte order of a file: little-endian from x86-64, arm64 and ppc64le, big-endian from s390x.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ByteOrder {
    Little,
    Big,
}

impl ByteOrder {
    pub(crate) fn put_u16(self, bytes: &mut Vec<u8>, number: u16) {
        bytes.extend(match self {
            ByteOrder::Little => number.to_le_bytes(),
            ByteOrder::Big => number.to_be_bytes(),
        });
    }

    pub(crate) fn put_u32(self, bytes: &mut Vec<u8>, number: u32) {
        bytes.extend(match self {
            ByteOrder::Little => number.to_le_bytes(),
            ByteOrder::Big => number.to_be_bytes(),
        });
    }

    pub(crate) fn put_u64(self, bytes: &mut Vec<u8>, number: u64) {
        bytes.extend(match self {
            ByteOrder::Little => number.to_le_bytes(),
            ByteOrder::Big => number.to_be_bytes(),
        });
    }

    pub(crate) fn u16_at(self, bytes: &[u8], at: usize) -> Option<u16> {
        let raw = *bytes.get(at..)?.first_chunk()?;
        Some(match self {
            ByteOrder::Little => u16::from_le_bytes(raw),
            ByteOrder::Big => u16::from_be_bytes(raw),
        })
    }

    pub(crate) fn u32_at(self, bytes: &[u8], at: usize) -> Option<u32> {
        let raw = *bytes.get(at..)?.first_chunk()?;
        Some(match self {
            ByteOrder::Little => u32::from_le_bytes(raw),
            ByteOrder::Big => u32::from_be_bytes(raw),
        })
    }

    pub(crate) fn u64_at(self, bytes: &[u8], at: usize) -> Option<u64> {
        let raw = *bytes.get(at..)?.first_chunk()?;
        Some(match self {
            ByteOrder::Little => u64::from_le_bytes(raw),
            ByteOrder::Big => u64::from_be_bytes(raw),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fnv1a_gives_the_published_values() {
        assert_eq!(fnv1a_64(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv1a_64(b"a"), 0xaf63_dc4c_8601_ec8c);
    }

    #[test]
    fn rejects_zeroed_and_short_pages() {
        assert_eq!(
            MetaPage::parse(&[0; 4096]),
            Err(MetaPageError::Magic { found: 0 })
        );
        assert_eq!(MetaPage::parse(&[0; 79]), Err(MetaPageError::Truncated));
    }
}
