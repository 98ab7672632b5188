//! Defines the errors from reading a segment.

use std::io;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SegmentError {
    #[error("read failed: {0}")]
    Read(#[from] io::Error),
    #[error("the change log file is corrupt ({0})")]
    Damaged(&'static str),
    #[error(
        "unsupported segment format version {found} (this binary supports up to version \
         {known}); upgrade etcd-lifeboat"
    )]
    Newer { found: u32, known: u32 },
}
