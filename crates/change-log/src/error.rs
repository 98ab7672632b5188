//! Why a part of the log cannot be read or written.

use std::io;

/// Why a segment cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SegmentError {
    #[error("read failed: {0}")]
    Read(#[from] io::Error),
    #[error("corrupt segment: {0}")]
    Damaged(&'static str),
    #[error(
        "unsupported segment format version {found} (this binary supports up to version \
         {known}); upgrade etcd-lifeboat"
    )]
    Newer { found: u32, known: u32 },
}
