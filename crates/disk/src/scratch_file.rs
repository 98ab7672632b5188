//! Creates unnamed temporary files, which disappear when closed, even after a crash.

use etcd_file::{ReadAt, ScratchFileFactory, ScratchStorage};
use os::path::large_temp_dir;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

struct ScratchFile(File);

/// Creates temporary files in `$TMPDIR`, or else in the given directory.
#[derive(Debug, Clone)]
pub struct ScratchDir(PathBuf);

impl ScratchDir {
    #[must_use]
    pub fn new(dir: &Path) -> Self {
        ScratchDir(dir.into())
    }
}

impl ScratchFileFactory for ScratchDir {
    fn create(&self) -> io::Result<Box<dyn ScratchStorage>> {
        create_with_fallback_dir(&self.0)
    }
}

/// Creates a temporary file in `$TMPDIR`, or else in [`large_temp_dir`].
pub fn create() -> io::Result<Box<dyn ScratchStorage>> {
    create_with_fallback_dir(&large_temp_dir())
}

/// Creates a temporary file in `$TMPDIR`, or else in `dir`.
pub fn create_with_fallback_dir(dir: &Path) -> io::Result<Box<dyn ScratchStorage>> {
    let dir = std::env::var_os("TMPDIR").unwrap_or_else(|| dir.into());
    Ok(Box::new(ScratchFile(create_in_temp_dir(Path::new(&dir))?)))
}

/// Returns `$TMPDIR`, or else [`large_temp_dir`].
pub fn dir() -> PathBuf {
    std::env::var_os("TMPDIR").map_or_else(large_temp_dir, PathBuf::from)
}

/// Creates a temporary file in `dir`, which is `$TMPDIR` or its fallback.
pub fn create_in_temp_dir(dir: &Path) -> io::Result<File> {
    create_file(dir).map_err(|error| {
        let message = format!("{error}; set TMPDIR to another directory");
        io::Error::new(error.kind(), message)
    })
}

/// Creates a temporary file in `dir`, ignoring `$TMPDIR`.
pub fn create_file(dir: &Path) -> io::Result<File> {
    tempfile::tempfile_in(dir)
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", dir.display())))
}

impl ReadAt for ScratchFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buf, offset)
    }

    fn size_bytes(&self) -> io::Result<u64> {
        self.0.size_bytes()
    }
}

impl ScratchStorage for ScratchFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes)
    }
}
