//! Computes the SHA-256 of a stream.

use ring::digest::{Context, SHA256};
use std::io::{self, Write};
use text::hex::hex;

/// A writer that hashes and counts the bytes that pass through it.
pub struct HashingWriter<W> {
    pub out: W,
    digest: Context,
    pub bytes: u64,
}

impl<W: Write> HashingWriter<W> {
    pub fn new(out: W) -> Self {
        HashingWriter {
            out,
            digest: Context::new(&SHA256),
            bytes: 0,
        }
    }

    /// Returns the digest so far in hex.
    pub fn hex(&self) -> String {
        hex(self.digest.clone().finish().as_ref())
    }
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        let written = self.out.write(buf)?;
        self.digest.update(buf.get(..written).unwrap_or_default());
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
