//! The files in a zip archive, one after another, as they stand in it: k3s and RKE2 write compressed snapshots so. Layout: APPNOTE.TXT of PKWARE, chapter 4.3.

use flate2::bufread::DeflateDecoder;
use std::io::{self, BufRead, Read};

/// How a file in an archive begins.
pub(crate) const FILE: &[u8; 4] = b"PK\x03\x04";
const SIZES: &[u8; 4] = b"PK\x07\x08";

const ENCRYPTED: u16 = 1;
/// The sizes are behind the content, because the writer did not know them before.
const SIZES_FOLLOW: u16 = 1 << 3;
const STORED: u16 = 0;
const DEFLATED: u16 = 8;

/// Gives each file to `take`, which reads all of it.
pub(crate) fn read_files(
    source: &mut dyn BufRead,
    take: &mut dyn FnMut(&mut dyn Read) -> io::Result<()>,
) -> io::Result<()> {
    let mut next = bytes::<4>(source)?;
    while next == *FILE {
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
            _ if flags & ENCRYPTED != 0 => return Err(not_read("is encrypted")),
            DEFLATED => {
                let mut file = DeflateDecoder::new(&mut *source);
                take(&mut file)?;
            }
            STORED if is_known => {
                let mut file = (&mut *source).take(packed_bytes);
                take(&mut file)?;
            }
            _ => return Err(not_read("uses an unsupported compression format")),
        }
        next = bytes(source)?;
        if flags & SIZES_FOLLOW != 0 {
            if next == *SIZES {
                bytes::<4>(source)?;
            }
            bytes::<8>(source)?;
            next = bytes(source)?;
            // Those of a large file have 8 bytes each.
            if !next.starts_with(b"PK") {
                bytes::<4>(source)?;
                next = bytes(source)?;
            }
        }
    }
    Ok(())
}

fn not_read(problem: &str) -> io::Error {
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
