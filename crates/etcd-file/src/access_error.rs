//! Defines errors that abort an operation without implying anything about the file.

use std::io;
use std::ops::ControlFlow;

/// An I/O error or cancellation. The file may be either intact or corrupt.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FileAccessError {
    #[error("cannot read at offset {offset_bytes}: {source}")]
    Read {
        offset_bytes: u64,
        source: io::Error,
    },
    #[error("cannot use the temporary file: {source}")]
    Scratch { source: io::Error },
    /// The [`ProgressCallback`] callback canceled the operation.
    #[error("cancelled")]
    Cancelled,
}

impl FileAccessError {
    pub(crate) fn read(offset_bytes: u64) -> impl FnOnce(io::Error) -> FileAccessError {
        move |source| FileAccessError::Read {
            offset_bytes,
            source,
        }
    }

    pub(crate) fn scratch(source: io::Error) -> FileAccessError {
        FileAccessError::Scratch { source }
    }
}

/// Receives the number of bytes processed since the last call, and returns whether to continue.
pub type ProgressCallback<'a> = &'a mut dyn FnMut(u64) -> ControlFlow<()>;

pub(crate) fn report_progress(
    progress: &mut dyn FnMut(u64) -> ControlFlow<()>,
    bytes: u64,
) -> Result<(), FileAccessError> {
    match progress(bytes) {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(()) => Err(FileAccessError::Cancelled),
    }
}
