//! Writes a segment. `docs/reference/backup-format.md` has the format.

use crate::record::{Kind, Record};
use crate::segment_header::Head;
use etcd_file::wire::write_varint;
use std::collections::BTreeSet;
use std::io::{self, Write};
use zstd::bulk::Compressor;

/// A block ends with the record that reaches this size.
const BLOCK_BYTES: usize = 512 << 10;
/// The end of a segment: a frame that every program for zstd skips.
pub(crate) const FOOTER_BYTES: usize = 24;
pub(crate) const FOOTER_HEAD: [u8; 8] = [0x50, 0x2a, 0x4d, 0x18, 16, 0, 0, 0];
pub(crate) const MAGIC: [u8; 8] = *b"LBchang1";

/// Writes records, which come ordered by key and then by revision.
pub struct SegmentWriter<'w> {
    out: &'w mut dyn Write,
    zstd: Compressor<'static>,
    block: Vec<u8>,
    first_key: Vec<u8>,
    /// The table of blocks.
    blocks: Vec<u8>,
    packed_bytes: u64,
    records: u64,
    leases: BTreeSet<i64>,
}

impl<'w> SegmentWriter<'w> {
    /// # Errors
    /// There is not enough memory.
    pub fn new(out: &'w mut dyn Write, level: i32) -> io::Result<Self> {
        Ok(SegmentWriter {
            out,
            zstd: Compressor::new(level)?,
            block: Vec::new(),
            first_key: Vec::new(),
            blocks: Vec::new(),
            packed_bytes: 0,
            records: 0,
            leases: BTreeSet::new(),
        })
    }

    /// Adds a record.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn push(&mut self, record: &Record<'_>) -> io::Result<()> {
        if self.block.is_empty() {
            self.first_key.clear();
            self.first_key.extend_from_slice(record.key);
        }
        record.write(&mut self.block);
        self.records += 1;
        let lease = record.content().lease;
        if lease != 0 && record.kind != Kind::Deletion {
            self.leases.insert(lease);
        }
        if self.block.len() >= BLOCK_BYTES {
            self.end_block()?;
        }
        Ok(())
    }

    fn end_block(&mut self) -> io::Result<()> {
        if self.block.is_empty() {
            return Ok(());
        }
        let packed = self.zstd.compress(&self.block)?;
        self.out.write_all(&packed)?;
        self.packed_bytes += packed.len() as u64;
        write_varint(&mut self.blocks, packed.len() as u64);
        write_varint(&mut self.blocks, self.block.len() as u64);
        write_varint(&mut self.blocks, u64::from(crc32c::crc32c(&packed)));
        write_varint(&mut self.blocks, self.first_key.len() as u64);
        self.blocks.extend_from_slice(&self.first_key);
        self.block.clear();
        // A long record must not take its memory until the end.
        self.block.shrink_to(2 * BLOCK_BYTES);
        Ok(())
    }

    /// The leases of the records so far.
    #[must_use]
    pub fn leases(&self) -> &BTreeSet<i64> {
        &self.leases
    }

    /// Writes the rest. Returns the size of the segment in bytes.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn finish(mut self, head: &mut Head) -> io::Result<u64> {
        self.end_block()?;
        head.records = self.records;
        let mut index = serde_json::to_vec(head)?;
        index.push(b'\n');
        index.append(&mut self.blocks);
        let packed = self.zstd.compress(&index)?;
        self.out.write_all(&packed)?;
        let mut footer = FOOTER_HEAD.to_vec();
        footer.extend((packed.len() as u32).to_le_bytes());
        footer.extend(crc32c::crc32c(&packed).to_le_bytes());
        footer.extend(MAGIC);
        self.out.write_all(&footer)?;
        Ok(self.packed_bytes + (packed.len() + footer.len()) as u64)
    }
}
