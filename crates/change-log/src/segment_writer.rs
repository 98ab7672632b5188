//! Writes a segment in the format described in `docs/reference/backup-format.md`.

use crate::record::{LogRecord, LogRecordKind};
use crate::segment_header::SegmentHeader;
use etcd_file::protobuf_wire::write_varint;
use std::collections::BTreeSet;
use std::io::{self, Write};
use zstd::bulk::Compressor;

/// A block ends with the record that reaches this size.
const BLOCK_BYTES: usize = 512 << 10;
/// The footer is a zstd skippable frame, so standard tools ignore it.
pub(crate) const FOOTER_BYTES: usize = 24;
pub(crate) const FOOTER_HEAD: [u8; 8] = [0x50, 0x2a, 0x4d, 0x18, 16, 0, 0, 0];
pub(crate) const MAGIC: [u8; 8] = *b"LBchang1";

/// Writes a segment. Records must be pushed in order of key and then revision.
pub struct SegmentWriter<'w> {
    out: &'w mut dyn Write,
    zstd: Compressor<'static>,
    block: Vec<u8>,
    first_key: Vec<u8>,
    /// The encoded block table.
    blocks: Vec<u8>,
    packed_bytes: u64,
    records: u64,
    leases: BTreeSet<i64>,
}

impl<'w> SegmentWriter<'w> {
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

    pub fn push(&mut self, record: &LogRecord<'_>) -> io::Result<()> {
        if self.block.is_empty() {
            self.first_key.clear();
            self.first_key.extend_from_slice(record.key);
        }
        record.write(&mut self.block);
        self.records += 1;
        let lease = record.key_value().lease;
        if lease != 0 && record.kind != LogRecordKind::Deletion {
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
        // Release the memory that a large record needed.
        self.block.shrink_to(2 * BLOCK_BYTES);
        Ok(())
    }

    /// Returns the leases of the records pushed so far.
    pub fn leases(&self) -> &BTreeSet<i64> {
        &self.leases
    }

    /// Writes the last block, the index and the footer. Returns the segment's size in bytes.
    pub fn finish(mut self, header: &mut SegmentHeader) -> io::Result<u64> {
        self.end_block()?;
        header.records = self.records;
        let mut index = serde_json::to_vec(header)?;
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
