//! Writes reproducible archives, without owners, timestamps or host names.

use anyhow::Result;
use flate2::write::GzEncoder;
use flate2::{Compression, GzBuilder};
use std::io::Write;

/// A tar archive in memory or in a file.
pub(crate) struct Archive<W: Write>(tar::Builder<W>);

impl<W: Write> Archive<W> {
    pub(crate) fn new(to: W) -> Self {
        Archive(tar::Builder::new(to))
    }

    pub(crate) fn file(&mut self, name: &str, mode: u32, bytes: &[u8]) -> Result<()> {
        let mut header = header(mode, tar::EntryType::Regular, bytes.len() as u64);
        Ok(self.0.append_data(&mut header, name, bytes)?)
    }

    pub(crate) fn dir(&mut self, name: &str, mode: u32) -> Result<()> {
        let mut header = header(mode, tar::EntryType::Directory, 0);
        Ok(self.0.append_data(&mut header, name, &[][..])?)
    }

    pub(crate) fn finish(self) -> Result<W> {
        Ok(self.0.into_inner()?)
    }
}

fn header(mode: u32, kind: tar::EntryType, size: u64) -> tar::Header {
    let mut header = tar::Header::new_ustar();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_size(size);
    header
}

pub(crate) fn gzip(bytes: &[u8]) -> Result<Vec<u8>> {
    let mut packed: GzEncoder<Vec<u8>> = GzBuilder::new()
        .mtime(0)
        .write(Vec::new(), Compression::best());
    packed.write_all(bytes)?;
    Ok(packed.finish()?)
}
