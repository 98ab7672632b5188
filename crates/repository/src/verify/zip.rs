//! Reads the entries of a zip archive sequentially. k3s and RKE2 compress snapshots as zip.
//!
//! See PKWARE's APPNOTE.TXT, section 4.3, for the layout.

use flate2::bufread::DeflateDecoder;
use std::io::{self, BufRead, Read};

/// The signature of a local file header.
pub(crate) const LOCAL_HEADER_SIGNATURE: &[u8; 4] = b"PK\x03\x04";
const DATA_DESCRIPTOR_SIGNATURE: &[u8; 4] = b"PK\x07\x08";

const ENCRYPTED: u16 = 1;
/// The sizes are in a data descriptor after the content.
const SIZES_FOLLOW: u16 = 1 << 3;
const STORED: u16 = 0;
const DEFLATED: u16 = 8;

/// Passes each entry to `take`, which must read it to the end.
pub(crate) fn read_files(
    source: &mut dyn BufRead,
    take: &mut dyn FnMut(&mut dyn Read) -> io::Result<()>,
) -> io::Result<()> {
    let mut next = bytes::<4>(source)?;
    while next == *LOCAL_HEADER_SIGNATURE {
        let header = bytes::<26>(source)?;
        let at = |start: usize| {
            let two = header.get(start..start + 2).unwrap_or_default();
            two.iter().rfold(0, |all, byte| all << 8 | u64::from(*byte))
        };
        let (flags, method) = (at(2) as u16, at(4) as u16);
        let packed_bytes = at(14) | at(16) << 16;
        skip(source, at(22) + at(24))?;
        let is_known = flags & SIZES_FOLLOW == 0 && packed_bytes < u64::from(u32::MAX);
        match method {
            _ if flags & ENCRYPTED != 0 => return Err(unsupported_entry("is encrypted")),
            DEFLATED => {
                let mut file = DeflateDecoder::new(&mut *source);
                take(&mut file)?;
            }
            STORED if is_known => {
                let mut file = (&mut *source).take(packed_bytes);
                take(&mut file)?;
            }
            _ => return Err(unsupported_entry("uses an unsupported compression format")),
        }
        next = bytes(source)?;
        if flags & SIZES_FOLLOW != 0 {
            if next == *DATA_DESCRIPTOR_SIGNATURE {
                bytes::<4>(source)?;
            }
            bytes::<8>(source)?;
            next = bytes(source)?;
            // Zip64 sizes have 8 bytes each.
            if !next.starts_with(b"PK") {
                bytes::<4>(source)?;
                next = bytes(source)?;
            }
        }
    }
    Ok(())
}

fn unsupported_entry(problem: &str) -> io::Error {
    io::Error::other(format!(
        "a file in the zip archive {problem}; extract the archive first with `unzip`"
    ))
}

fn bytes<const N: usize>(source: &mut dyn BufRead) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    source.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn skip(source: &mut dyn BufRead, length: u64) -> io::Result<()> {
    io::copy(&mut source.take(length), &mut io::sink())?;
    Ok(())
}
