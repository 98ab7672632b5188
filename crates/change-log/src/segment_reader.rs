//! Reads a segment's header and records.

use crate::SegmentName;
use crate::record::LogRecordKind;
use crate::record::{LogRecord, MAX_RECORD_BYTES, RecordLocation};
use crate::segment_header::{SegmentHeader, TimestampedRevision, VERSION};
use crate::segment_writer::{FOOTER_BYTES, FOOTER_HEAD, MAGIC};
use etcd_file::ReadAt;
use etcd_file::protobuf_wire::{length_prefixed, varint};
use std::collections::BTreeMap;
use std::io;

/// Limits the memory that a corrupt or malicious segment can demand.
const MAX_INDEX_BYTES: u64 = 32 << 20;
const MAX_BLOCK_BYTES: u64 = MAX_RECORD_BYTES as u64 + (4 << 20);
pub(crate) const UNREADABLE_RECORD: SegmentError = SegmentError::Damaged("unreadable record");

/// The location of one zstd frame in a segment.
#[derive(Debug, Clone)]
struct Block {
    offset: u64,
    packed_bytes: u64,
    /// The unpacked size or, for the index, its limit.
    bytes: u64,
    crc32c: u32,
    first_key: Box<[u8]>,
}

/// An open segment file of the change log.
pub struct Segment<'f> {
    file: Box<dyn ReadAt + 'f>,
    head: SegmentHeader,
    blocks: Vec<Block>,
}

impl Block {
    fn read_packed(&self, file: &dyn ReadAt) -> Result<Vec<u8>, SegmentError> {
        let mut packed = vec![0; self.packed_bytes as usize];
        file.read_exact_at(&mut packed, self.offset)?;
        if crc32c::crc32c(&packed) != self.crc32c {
            return Err(SegmentError::Damaged("checksum mismatch"));
        }
        Ok(packed)
    }

    fn unpack(&self, file: &dyn ReadAt) -> Result<Vec<u8>, SegmentError> {
        let packed = self.read_packed(file)?;
        // The whole capacity counts against `RLIMIT_DATA`, even if it is never touched.
        let declared = zstd::zstd_safe::get_frame_content_size(&packed).ok();
        let capacity = declared.flatten().unwrap_or(self.bytes).min(self.bytes);
        let unpacked = zstd::bulk::decompress(&packed, capacity as usize);
        unpacked.map_err(|_| SegmentError::Damaged("cannot decompress a block"))
    }
}

impl<'f> Segment<'f> {
    /// Reads the header and the block table. Fails if the header does not match `name`.
    pub fn open(name: &SegmentName, file: Box<dyn ReadAt + 'f>) -> Result<Self, SegmentError> {
        let (head, blocks) = Self::read_index(&*file)?;
        if head.name().as_ref() != Some(name) {
            return Err(SegmentError::Damaged(
                "the file name does not match the contents",
            ));
        }
        Ok(Segment { file, head, blocks })
    }

    fn read_index(file: &dyn ReadAt) -> Result<(SegmentHeader, Vec<Block>), SegmentError> {
        let damaged = |problem| move || SegmentError::Damaged(problem);
        let size_bytes = file.size_bytes()?;
        let footer_at = size_bytes.checked_sub(FOOTER_BYTES as u64);
        let footer_at = footer_at.ok_or_else(damaged("the file is truncated"))?;
        let mut footer = [0; FOOTER_BYTES];
        file.read_exact_at(&mut footer, footer_at)?;
        let ([head, lengths, magic], _) = footer.as_chunks::<8>() else {
            return Err(SegmentError::Damaged("the file is truncated"));
        };
        if let Some(found) = later_version(magic) {
            let known = VERSION;
            return Err(SegmentError::Newer { found, known });
        }
        if *head != FOOTER_HEAD || *magic != MAGIC {
            return Err(SegmentError::Damaged(
                "the file is truncated or is not a segment",
            ));
        }
        let [l0, l1, l2, l3, c0, c1, c2, c3] = *lengths;
        let packed_bytes = u64::from(u32::from_le_bytes([l0, l1, l2, l3]));
        let index_at = footer_at
            .checked_sub(packed_bytes)
            .filter(|_| packed_bytes <= MAX_INDEX_BYTES);
        let index_at = index_at.ok_or_else(damaged("the index is too large"))?;
        let frame = Block {
            offset: index_at,
            packed_bytes,
            bytes: MAX_INDEX_BYTES,
            crc32c: u32::from_le_bytes([c0, c1, c2, c3]),
            first_key: Box::default(),
        };
        let index = frame.unpack(file)?;
        let end = index.iter().position(|byte| *byte == b'\n');
        let (head, blocks) = index.split_at(end.ok_or_else(damaged("the header is missing"))?);
        let head = read_head(head)?;
        let blocks = read_blocks(blocks.get(1..).unwrap_or_default(), index_at)
            .ok_or_else(damaged("invalid block table"))?;
        Ok((head, blocks))
    }

    pub fn head(&self) -> &SegmentHeader {
        &self.head
    }

    /// Reduces the header to a constant size and returns all its marks. Drops the leases, and keeps
    /// only the first and last marks, which are part of the name.
    pub(crate) fn trim_head(&mut self) -> Vec<TimestampedRevision> {
        let marks = &mut self.head.marks;
        let ends = marks.first().into_iter().chain(marks.last()).copied();
        let ends = ends.collect();
        self.head.leases.clear();
        std::mem::replace(marks, ends)
    }

    /// Rereads the header's leases from the file.
    pub(crate) fn read_leases(&self) -> Result<BTreeMap<i64, i64>, SegmentError> {
        Ok(Self::read_index(&*self.file)?.0.leases)
    }

    pub(crate) fn block_count(&self) -> usize {
        self.blocks.len()
    }

    pub(crate) fn max_block_bytes(&self) -> usize {
        let sizes = self.blocks.iter().map(|block| block.bytes as usize);
        sizes.max().unwrap_or_default()
    }

    /// Returns the first block that can hold a key with this prefix, which is the one before the
    /// first block that starts with such a key.
    pub(crate) fn first_block_for(&self, prefix: &[u8]) -> usize {
        let is_before = |block: &Block| &*block.first_key < prefix;
        self.blocks.partition_point(is_before).saturating_sub(1)
    }

    /// Verifies the checksums of all blocks without decompressing them.
    pub fn verify(&self) -> Result<(), SegmentError> {
        let mut blocks = self.blocks.iter();
        blocks.try_for_each(|block| block.read_packed(&*self.file).map(drop))
    }

    /// Decodes every record, and returns whether none had a value too large to be recorded.
    /// `progress` is called for each.
    pub fn has_all_values(&self, progress: &dyn Fn()) -> Result<bool, SegmentError> {
        let mut records = self.records(b"")?;
        while let Some(record) = records.current() {
            if matches!(record.kind, LogRecordKind::PutWithoutValue) {
                return Ok(false);
            }
            records.advance()?;
            progress();
        }
        Ok(true)
    }

    /// Decompresses a block. Returns no bytes if `index` is past the end.
    pub(crate) fn read_block(&self, index: usize) -> Result<Vec<u8>, SegmentError> {
        let block = self.blocks.get(index);
        block.map_or(Ok(Vec::new()), |block| block.unpack(&*self.file))
    }

    /// Returns a cursor over the records whose key starts with `prefix`.
    pub fn records(&self, prefix: &[u8]) -> Result<SegmentCursor<'_, 'f>, SegmentError> {
        let mut records = SegmentCursor {
            segment: self,
            prefix: prefix.into(),
            next_block: self.first_block_for(prefix),
            block: Vec::new(),
            location: None,
        };
        records.advance()?;
        Ok(records)
    }
}

/// Returns the version of a newer format. The magic is all that formats have in common.
fn later_version(magic: &[u8; 8]) -> Option<u32> {
    let (digit, name) = magic.split_last()?;
    let is_other = MAGIC.starts_with(name) && *magic != MAGIC;
    char::from(*digit).to_digit(10).filter(|_| is_other)
}

fn read_head(json: &[u8]) -> Result<SegmentHeader, SegmentError> {
    #[derive(serde::Deserialize)]
    struct Versioned {
        version: u32,
    }
    let invalid = |_| SegmentError::Damaged("invalid JSON in the header");
    let Versioned { version } = serde_json::from_slice(json).map_err(invalid)?;
    if version > VERSION {
        return Err(SegmentError::Newer {
            found: version,
            known: VERSION,
        });
    }
    serde_json::from_slice(json).map_err(invalid)
}

fn read_blocks(mut table: &[u8], end: u64) -> Option<Vec<Block>> {
    let mut blocks = Vec::new();
    let mut offset = 0;
    while !table.is_empty() {
        let (packed_bytes, rest) = varint(table)?;
        let (bytes, rest) = varint(rest)?;
        let (crc32c, rest) = varint(rest)?;
        let (first_key, rest) = length_prefixed(rest)?;
        table = rest;
        if bytes > MAX_BLOCK_BYTES || packed_bytes > end - offset {
            return None;
        }
        blocks.push(Block {
            offset,
            packed_bytes,
            bytes,
            crc32c: u32::try_from(crc32c).ok()?,
            first_key: first_key.into(),
        });
        offset += packed_bytes;
    }
    blocks.shrink_to_fit();
    (offset == end).then_some(blocks)
}

/// A cursor over a segment's records. Holds one block in memory, and none once exhausted.
pub struct SegmentCursor<'s, 'f> {
    segment: &'s Segment<'f>,
    prefix: Box<[u8]>,
    next_block: usize,
    block: Vec<u8>,
    location: Option<RecordLocation>,
}

impl SegmentCursor<'_, '_> {
    /// Returns the current record, or `None` at the end.
    pub fn current(&self) -> Option<LogRecord<'_>> {
        self.location.as_ref()?.record(&self.block)
    }

    pub fn advance(&mut self) -> Result<(), SegmentError> {
        loop {
            self.step()?;
            match self.current() {
                Some(record) if record.key < &*self.prefix => continue,
                Some(record) if !record.key.starts_with(&self.prefix) => self.end(),
                _ => {}
            }
            return Ok(());
        }
    }

    fn end(&mut self) {
        self.next_block = self.segment.blocks.len();
        self.block = Vec::new();
        self.location = None;
    }

    fn step(&mut self) -> Result<(), SegmentError> {
        let mut at = self.location.take().map_or(0, |location| location.end());
        while at >= self.block.len() {
            // Freed first, so that two blocks are never in memory.
            self.block = Vec::new();
            if self.next_block >= self.segment.block_count() {
                return Ok(());
            }
            self.next_block += 1;
            self.block = self.segment.read_block(self.next_block - 1)?;
            at = 0;
        }
        let location = RecordLocation::at(&self.block, at);
        self.location = Some(location.ok_or(UNREADABLE_RECORD)?);
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
pub enum SegmentError {
    #[error("read failed: {0}")]
    Read(#[from] io::Error),
    #[error("the change log file is corrupt ({0})")]
    Damaged(&'static str),
    #[error(
        "unsupported segment format version {found} (this binary supports up to version \
         {known}); upgrade etcd-lifeboat"
    )]
    Newer { found: u32, known: u32 },
}
