//! Extracts snapshots from gzip, zstd, tar and zip files into an unnamed temporary file.
//!
//! Verification needs random access, so a stream is not enough. Formats are detected by content,
//! not by file name. Each layer is limited to the free space, so a small file cannot fill the disk.

use crate::directory::FilesystemSpace;
use crate::verify::zip;
use disk::regular_file::{FileOpenError, RegularFile};
use disk::scratch_file;
use etcd_file::ReadAt;
use etcd_file::snapshot_trailer::SnapshotTrailer;
use flate2::read::MultiGzDecoder;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;

/// Enough for the first meta page, and for the header of a tar archive.
const HEAD_BYTES: usize = 512;
/// Maximum nesting depth, as for a compressed snapshot in a compressed archive.
const MAX_LAYERS: u32 = 4;
const CHUNK_BYTES: usize = 1 << 18;
/// Anything that unpacks to more than this is not a database that can be verified.
const MAX_BYTES: u64 = 256 << 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FileFormat {
    /// A bbolt database, recognized by its first meta page.
    Database,
    Gzip,
    Zstd,
    Tar,
    Zip,
    /// An unsupported format, with a message that names it and says what to do.
    Other(&'static str),
    Unknown,
}

const TEXT_MODE_PROBLEM: &str = "appears to have been corrupted by a text-mode transfer, such as `kubectl \
    exec -t` or PowerShell redirection; copy it again in binary mode";
const TEXT_FILE_PROBLEM: &str = "is a text file, not a snapshot. It may be a server error message, a Git LFS \
    pointer, or base64-encoded data";

impl FileFormat {
    fn detect(head: &[u8]) -> FileFormat {
        const MAGIC: [u8; 4] = 0xED0C_DAEDu32.to_le_bytes();
        let at = |start: usize, bytes: &[u8]| {
            head.get(start..)
                .is_some_and(|rest| rest.starts_with(bytes))
        };
        let magic = at(16, &MAGIC) || at(16, &[MAGIC[3], MAGIC[2], MAGIC[1], MAGIC[0]]);
        if magic {
            return FileFormat::Database;
        }
        // A text-mode transfer turned the magic number's first byte into a replacement character.
        if at(16, "\u{fffd}".as_bytes()) {
            return FileFormat::Other(TEXT_MODE_PROBLEM);
        }
        if at(257, b"ustar") {
            return FileFormat::Tar;
        }
        // Some compressors start with a skippable frame.
        if at(0, &[0x28, 0xb5, 0x2f, 0xfd]) || at(1, &[0x2a, 0x4d, 0x18]) {
            return FileFormat::Zstd;
        }
        let others: [(&[u8], &str); 12] = [
            (
                b"\xfd7zXZ\0",
                "is compressed with xz; decompress it first with `xz -dk`",
            ),
            (
                b"BZh",
                "is compressed with bzip2; decompress it first with `bzip2 -dk`",
            ),
            (
                b"\x04\x22\x4d\x18",
                "is compressed with lz4; decompress it first with `lz4 -dk`",
            ),
            (
                b"7z\xbc\xaf\x27\x1c",
                "is a 7z archive; extract it first with `7z x`",
            ),
            (
                b"LZIP",
                "is compressed with lzip; decompress it first with `lzip -dk`",
            ),
            (
                b"\x1f\x9d",
                "is in Unix compress (.Z) format; decompress it first with `uncompress`",
            ),
            (
                b"age-encryption.org/",
                "is encrypted with age; decrypt it first with `age -d`",
            ),
            (
                b"-----BEGIN AGE",
                "is encrypted with age; decrypt it first with `age -d`",
            ),
            (
                b"-----BEGIN PGP",
                "is encrypted with PGP; decrypt it first with `gpg -d`",
            ),
            (
                b"Salted__",
                "is encrypted with OpenSSL; decrypt it first with `openssl enc -d`",
            ),
            (b"\xff\xfe", TEXT_MODE_PROBLEM),
            (b"\xef\xbb\xbf", TEXT_MODE_PROBLEM),
        ];
        if at(0, &[0x1f, 0x8b]) {
            return FileFormat::Gzip;
        }
        if at(0, zip::LOCAL_HEADER_SIGNATURE) {
            return FileFormat::Zip;
        }
        let found = others.iter().find(|(start, _)| at(0, start));
        let is_text = |byte: &u8| byte.is_ascii_graphic() || byte.is_ascii_whitespace();
        match found {
            Some((_, problem)) => FileFormat::Other(problem),
            None if !head.is_empty() && head.iter().all(is_text) => {
                FileFormat::Other(TEXT_FILE_PROBLEM)
            }
            None => FileFormat::Unknown,
        }
    }
}

/// Opens a snapshot, extracting it first if it is compressed or in an archive.
pub fn open_snapshot(path: &Path) -> Result<RegularFile, FileOpenError> {
    let file = RegularFile::open(path)?;
    let unusable = |problem: String| FileOpenError::Unusable {
        path: path.into(),
        problem,
    };
    let mut head = [0; HEAD_BYTES];
    let length = file.size_bytes().min(HEAD_BYTES as u64) as usize;
    let head = head.get_mut(..length).unwrap_or_default();
    // Leave read errors to the checks, which report the offset.
    if file.read_exact_at(head, 0).is_err() {
        return Ok(file);
    }
    match FileFormat::detect(head) {
        FileFormat::Database if has_crlf_corruption(&file) => {
            Err(unusable(TEXT_MODE_PROBLEM.into()))
        }
        FileFormat::Database | FileFormat::Unknown => Ok(file),
        FileFormat::Other(problem) => Err(unusable(problem.into())),
        FileFormat::Gzip | FileFormat::Zstd | FileFormat::Tar | FileFormat::Zip => {
            let unpacked = unpack(file);
            unpacked.map_err(|error| unusable(format!("cannot be extracted: {error}")))
        }
    }
}

/// Returns whether a file has the wrong length for a snapshot and only CRLF line endings, as if it
/// had passed through a terminal.
fn has_crlf_corruption(file: &RegularFile) -> bool {
    const MIN_LINES: usize = 4;
    if !matches!(
        SnapshotTrailer::from_file_size(file.size_bytes()),
        SnapshotTrailer::Misplaced { .. }
    ) {
        return false;
    }
    let mut start = vec![0; file.size_bytes().min(1 << 20) as usize];
    if file.read_exact_at(&mut start, 0).is_err() {
        return false;
    }
    let lines = start.windows(2).filter(|pair| pair.ends_with(b"\n"));
    let (with_return, bare): (Vec<_>, Vec<_>) = lines.partition(|pair| pair.starts_with(b"\r"));
    with_return.len() >= MIN_LINES && bare.is_empty()
}

fn unpack(mut packed: RegularFile) -> io::Result<RegularFile> {
    let dir = scratch_file::dir();
    let space = FilesystemSpace::measure(&dir).map_err(io::Error::other)?;
    // Most of the free space may be used, because the file is gone when the command exits.
    let free_bytes = space.free_bytes / 10 * 9;
    let mut extractor = SnapshotExtractor {
        dir: &dir,
        found: None,
        left_bytes: free_bytes.min(MAX_BYTES),
    };
    extractor.read(&mut packed, MAX_LAYERS)?;
    match extractor.found {
        Some(file) => RegularFile::from_file(file),
        None => Err(io::Error::other("no etcd snapshot found")),
    }
}

/// Finds and extracts the single snapshot in an archive.
struct SnapshotExtractor<'d> {
    dir: &'d Path,
    found: Option<File>,
    /// The remaining budget for extracted data, which guards against decompression bombs.
    left_bytes: u64,
}

impl SnapshotExtractor<'_> {
    fn read(&mut self, source: &mut dyn Read, layers: u32) -> io::Result<()> {
        let mut head = Vec::with_capacity(HEAD_BYTES);
        Read::take(&mut *source, HEAD_BYTES as u64).read_to_end(&mut head)?;
        let format = FileFormat::detect(&head);
        let mut stream = head.as_slice().chain(source);
        let read_inner = |this: &mut Self, inner: &mut dyn Read| this.read(inner, layers - 1);
        match format {
            FileFormat::Database if self.found.is_some() => Err(io::Error::other(
                "the archive contains more than one snapshot; extract it manually and \
                 specify the snapshot to use",
            )),
            FileFormat::Database => {
                self.found = Some(self.write(&mut stream)?);
                Ok(())
            }
            _ if layers == 0 => Ok(()),
            FileFormat::Gzip => self.limited(&mut MultiGzDecoder::new(stream), read_inner),
            FileFormat::Zstd => self.limited(&mut ZstdReader::new(&mut stream), read_inner),
            FileFormat::Tar => {
                // Raw entries: otherwise `tar` reads a long name into memory, whatever its length.
                let mut archive = tar::Archive::new(stream);
                for entry in archive.entries()?.raw(true) {
                    let mut entry = entry?;
                    if entry.header().entry_type().is_file() {
                        self.read(&mut entry, layers - 1)?;
                    }
                }
                Ok(())
            }
            FileFormat::Zip => zip::read_files(&mut BufReader::new(stream), &mut |file| {
                self.limited(file, |extractor, file| {
                    extractor.read(file, layers - 1)?;
                    // Drain the entry to reach the next one.
                    io::copy(file, &mut io::sink()).map(drop)
                })
            }),
            FileFormat::Other(_) | FileFormat::Unknown => Ok(()),
        }
    }

    /// Reads a decompressed stream within the budget. Skipped data counts too, because it takes
    /// time.
    fn limited(
        &mut self,
        source: &mut dyn Read,
        read: impl FnOnce(&mut Self, &mut dyn Read) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut limited = LimitedReader {
            source,
            left_bytes: self.left_bytes,
        };
        read(self, &mut limited)?;
        self.left_bytes = self.left_bytes.min(limited.left_bytes);
        Ok(())
    }

    fn write(&mut self, source: &mut dyn Read) -> io::Result<File> {
        let mut file = scratch_file::create_in_temp_dir(self.dir)?;
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let length = source.read(&mut chunk)?;
            if length == 0 {
                return Ok(file);
            }
            spend(&mut self.left_bytes, length)?;
            file.write_all(chunk.get(..length).unwrap_or_default())?;
        }
    }
}

fn spend(left_bytes: &mut u64, bytes: usize) -> io::Result<()> {
    *left_bytes = left_bytes.checked_sub(bytes as u64).ok_or_else(too_large)?;
    Ok(())
}

fn too_large() -> io::Error {
    io::Error::other(format!(
        "not enough free space in {}; free up space or set TMPDIR to a directory on another disk",
        scratch_file::dir().display()
    ))
}

struct LimitedReader<'r> {
    source: &'r mut dyn Read,
    left_bytes: u64,
}

impl Read for LimitedReader<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let length = self.source.read(buf)?;
        spend(&mut self.left_bytes, length)?;
        Ok(length)
    }
}

/// Decodes concatenated zstd frames, which some compressors write.
struct ZstdReader<'r> {
    source: BufReader<&'r mut dyn Read>,
    decoder: FrameDecoder,
}

impl<'r> ZstdReader<'r> {
    fn new(source: &'r mut dyn Read) -> Self {
        ZstdReader {
            source: BufReader::new(source),
            decoder: FrameDecoder::new(),
        }
    }

    /// Starts the next frame. Returns `false` at the end of the input.
    fn begin(&mut self) -> io::Result<bool> {
        while !self.source.fill_buf()?.is_empty() {
            match self.decoder.reset(&mut self.source) {
                Ok(()) => return Ok(true),
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                    length,
                    ..
                })) => {
                    let mut skipped = (&mut self.source).take(length.into());
                    io::copy(&mut skipped, &mut io::sink())?;
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        Ok(false)
    }
}

impl Read for ZstdReader<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while !buf.is_empty() && self.decoder.can_collect() == 0 {
            if self.decoder.is_finished() {
                if !self.begin()? {
                    return Ok(0);
                }
                continue;
            }
            let strategy = BlockDecodingStrategy::UptoBytes(buf.len());
            let decoded = self.decoder.decode_blocks(&mut self.source, strategy);
            decoded.map_err(io::Error::other)?;
        }
        self.decoder.read(buf)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::write::{DeflateEncoder, GzEncoder};
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};
    use tempfile::TempDir;

    /// Returns 3 MB of data with the bbolt magic number.
    fn database(fill: u8) -> Vec<u8> {
        let mut database = vec![fill; 3_000_000];
        database[16..20].copy_from_slice(&0xED0C_DAEDu32.to_le_bytes());
        database
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    fn zstd(bytes: &[u8]) -> Vec<u8> {
        compress_to_vec(bytes, CompressionLevel::Fastest)
    }

    fn tar(files: &[&[u8]]) -> Vec<u8> {
        let mut archive = tar::Builder::new(Vec::new());
        for (number, bytes) in files.iter().enumerate() {
            let mut header = tar::Header::new_gnu();
            header.set_size(bytes.len() as u64);
            archive
                .append_data(&mut header, number.to_string(), *bytes)
                .unwrap();
        }
        archive.into_inner().unwrap()
    }

    /// The position and encoding of a zip entry's sizes.
    #[derive(Clone, Copy, PartialEq)]
    enum Sizes {
        Before,
        Behind,
        /// Zip64, with 8 bytes per size.
        BehindLarge,
        /// Without the data descriptor signature.
        BehindUnnamed,
    }

    fn zip(files: &[&[u8]], sizes: Sizes) -> Vec<u8> {
        let mut archive = Vec::new();
        for bytes in files {
            let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(bytes).unwrap();
            let packed = encoder.finish().unwrap();
            let both = [packed.len() as u32, bytes.len() as u32].map(u32::to_le_bytes);
            let is_before = sizes == Sizes::Before;
            let flags = if is_before { 0 } else { 8 };
            archive.extend(b"PK\x03\x04\x14\0");
            archive.extend([flags, 0, 8, 0, 1, 2, 3, 4, 5, 6, 7, 8]);
            archive.extend(if is_before { both.concat() } else { vec![0; 8] });
            archive.extend(b"\x04\0\x02\0s.dbxx");
            archive.extend(packed);
            if !matches!(sizes, Sizes::Before | Sizes::BehindUnnamed) {
                archive.extend(b"PK\x07\x08");
            }
            match sizes {
                Sizes::Before => {}
                Sizes::Behind | Sizes::BehindUnnamed => {
                    archive.extend([&b"\x05\x06\x07\x08"[..], &both.concat()].concat());
                }
                Sizes::BehindLarge => {
                    let both = both.map(|size| [size, [0; 4]].concat());
                    archive.extend([&b"\x05\x06\x07\x08"[..], &both.concat()].concat());
                }
            }
        }
        archive.extend(b"PK\x01\x02");
        archive
    }

    fn open(bytes: &[u8]) -> Result<Vec<u8>, String> {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("s.db");
        std::fs::write(&path, bytes).unwrap();
        let file = open_snapshot(&path).map_err(|error| error.to_string())?;
        let mut read = vec![0; file.size_bytes() as usize];
        file.read_exact_at(&mut read, 0).unwrap();
        Ok(read)
    }

    #[test]
    fn opens_compressed_and_archived_snapshots() {
        let plain = database(7);
        let two_frames = [zstd(&plain[..1000]), zstd(&plain[1000..])].concat();
        let two_members = [gzip(&plain[..1000]), gzip(&plain[1000..])].concat();
        for (number, packed) in [
            plain.clone(),
            gzip(&plain),
            two_members,
            zstd(&plain),
            two_frames,
            tar(&[b"{}", &plain, &gzip(b"other")]),
            gzip(&tar(&[&plain])),
            zstd(&tar(&[&gzip(&plain)])),
            zip(&[b"", &plain, b"other"], Sizes::Before),
            zip(&[&plain], Sizes::Behind),
            zip(&[b"other", &plain, b"other"], Sizes::BehindLarge),
            zip(&[&gzip(&plain)], Sizes::BehindUnnamed),
        ]
        .iter()
        .enumerate()
        {
            assert!(open(packed) == Ok(plain.clone()), "{number}");
        }
        // Files that are merely corrupt are left to the checks.
        assert_eq!(open(b"\0\xd3"), Ok(b"\0\xd3".to_vec()));
        assert_eq!(open(b""), Ok(Vec::new()));
    }

    #[test]
    fn unsupported_files_get_actionable_errors() {
        let plain = database(7);
        let as_text = String::from_utf8_lossy(&plain).into_owned();
        let mut encrypted = zip(&[&plain], Sizes::Before);
        encrypted[6] = 1;
        let lines = [&plain[..8192], &b"\r\n".repeat(1000)].concat();
        for (bytes, problem) in [
            (
                b"\xfd7zXZ\0....".to_vec(),
                "is compressed with xz; decompress it first",
            ),
            (
                b"PK\x03\x04\x14\0\x01\0\x08\0....".to_vec(),
                "cannot be extracted",
            ),
            (encrypted, "is encrypted; extract the archive first"),
            (b"<?xml version=".to_vec(), "a server error message"),
            (as_text.into_bytes(), "corrupted by a text-mode transfer"),
            (lines, "such as `kubectl exec -t`"),
            (tar(&[&plain, &database(8)]), "more than one snapshot"),
            (gzip(b"nothing"), "no etcd snapshot found"),
            (gzip(&plain)[..5000].to_vec(), "cannot be extracted"),
            (zstd(&plain)[..50].to_vec(), "cannot be extracted"),
        ] {
            let error = open(&bytes).unwrap_err();
            assert!(error.contains(problem), "{error}");
        }
    }

    #[test]
    fn decompression_bomb_does_not_fill_disk() {
        let dir = scratch_file::dir();
        for packed in [gzip(&database(0)), gzip(&tar(&[&vec![0; 3_000_000]]))] {
            let mut extractor = SnapshotExtractor {
                dir: &dir,
                found: None,
                left_bytes: 2_000_000,
            };
            let error = extractor.read(&mut &*packed, MAX_LAYERS).unwrap_err();
            assert!(
                error.to_string().contains("not enough free space"),
                "{error}"
            );
        }
    }
}
