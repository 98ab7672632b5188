//! Abstracts over temporary files for data that exceeds the memory budget.

use crate::ReadAt;
use std::io;

/// A temporary file that is removed on drop.
pub trait ScratchStorage: ReadAt {
    /// Appends `bytes` to the file.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;
}

impl ScratchStorage for Vec<u8> {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.extend_from_slice(bytes);
        Ok(())
    }
}

/// Creates scratch files when they are needed. Most databases need none.
pub trait ScratchFileFactory {
    /// Creates an empty scratch file.
    fn create(&self) -> io::Result<Box<dyn ScratchStorage>>;
}

impl<F: Fn() -> io::Result<Box<dyn ScratchStorage>>> ScratchFileFactory for F {
    fn create(&self) -> io::Result<Box<dyn ScratchStorage>> {
        self()
    }
}
