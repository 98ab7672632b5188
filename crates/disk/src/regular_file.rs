//! Opens regular files for reading and rejects all other file types.

use etcd_file::ReadAt;
use std::fs::{File, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

#[derive(Debug, thiserror::Error)]
pub enum FileOpenError {
    #[error("cannot open {path}: {source}")]
    Open { path: PathBuf, source: io::Error },
    #[error("{path} is {found}, not a regular file")]
    NotAFile { path: PathBuf, found: &'static str },
    #[error("{path} {problem}")]
    Unusable { path: PathBuf, problem: String },
}

impl FileOpenError {
    /// Converts the error, preserving the error code if the system call failed.
    pub fn into_io_error(self) -> io::Error {
        match self {
            FileOpenError::Open { source, .. } => source,
            error => io::Error::other(error),
        }
    }
}

/// A regular file, open for reading.
pub struct RegularFile {
    file: File,
    stamp: FileStamp,
}

/// Reads a whole file. Fails if it is larger than `max_bytes`.
pub fn read_small(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    let file = RegularFile::open(path).map_err(FileOpenError::into_io_error)?;
    let size_bytes = file.size_bytes();
    if size_bytes > max_bytes {
        return Err(io::Error::other(format!(
            "the file is too large: {size_bytes} bytes (limit {max_bytes})"
        )));
    }
    let mut bytes = vec![0; size_bytes as usize];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, falling back to Latin-1. The byte order mark is
/// kept, because not every program skips it.
#[must_use]
pub fn decode_text(bytes: Vec<u8>) -> String {
    let read_as: fn([u8; 2]) -> u16 = match bytes.get(..2) {
        Some([0xff, 0xfe]) => u16::from_le_bytes,
        Some([0xfe, 0xff]) => u16::from_be_bytes,
        _ => {
            return String::from_utf8(bytes)
                .unwrap_or_else(|error| error.into_bytes().into_iter().map(char::from).collect());
        }
    };
    let (units, _) = bytes.as_chunks::<2>();
    let units = units.iter().map(|unit| read_as(*unit));
    let chars = char::decode_utf16(units);
    chars
        .map(|char| char.unwrap_or(char::REPLACEMENT_CHARACTER))
        .collect()
}

/// The size and modification time, used to detect writes to the file.
#[derive(PartialEq, Eq)]
struct FileStamp {
    size_bytes: u64,
    modified: Option<SystemTime>,
}

impl FileStamp {
    fn from_metadata(metadata: &Metadata) -> Self {
        FileStamp {
            size_bytes: metadata.len(),
            modified: metadata.modified().ok(),
        }
    }
}

impl io::Read for RegularFile {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.file.read(buf)
    }
}

impl RegularFile {
    /// Opens a regular file. Rejects directories, devices and pipes, and never blocks on a pipe.
    pub fn open(path: &Path) -> Result<Self, FileOpenError> {
        let open_error = |source| FileOpenError::Open {
            path: path.into(),
            source,
        };
        let file = os::fs::nonblocking()
            .read(true)
            .open(path)
            .map_err(open_error)?;
        let metadata = file.metadata().map_err(open_error)?;
        let kind = metadata.file_type();
        if !kind.is_file() {
            let found = if kind.is_dir() {
                "a directory"
            } else {
                os::fs::describe_special(kind)
            };
            return Err(FileOpenError::NotAFile {
                path: path.into(),
                found,
            });
        }
        Ok(RegularFile {
            stamp: FileStamp::from_metadata(&metadata),
            file,
        })
    }

    pub fn from_file(file: File) -> io::Result<Self> {
        Ok(RegularFile {
            stamp: FileStamp::from_metadata(&file.metadata()?),
            file,
        })
    }

    pub fn as_file(&self) -> &File {
        &self.file
    }

    pub fn into_file(self) -> File {
        self.file
    }

    /// Returns the size that the file had when it was opened.
    pub fn size_bytes(&self) -> u64 {
        self.stamp.size_bytes
    }

    /// Returns true if the file was modified since it was opened.
    pub fn was_modified(&self) -> bool {
        self.file
            .metadata()
            .map_or(true, |now| FileStamp::from_metadata(&now) != self.stamp)
    }
}

impl ReadAt for RegularFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buf, offset)
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.stamp.size_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_utf8_utf16_and_latin1() {
        let utf16 =
            |bytes: fn(u16) -> [u8; 2]| "\u{feff}ü=1".encode_utf16().flat_map(bytes).collect();
        for (bytes, text) in [
            ("ü=1".into(), "ü=1"),
            ("\u{feff}ü=1".into(), "\u{feff}ü=1"),
            (vec![0xfc, b'=', b'1'], "ü=1"),
            (utf16(u16::to_le_bytes), "\u{feff}ü=1"),
            (utf16(u16::to_be_bytes), "\u{feff}ü=1"),
            (vec![], ""),
        ] {
            assert_eq!(decode_text(bytes), text);
        }
        // A truncated code unit at the end is dropped.
        assert_eq!(decode_text(vec![0xff, 0xfe, b'a', 0, b'b']), "\u{feff}a");
    }
}
