//! Defines the output and errors of a rewrite.

use crate::FileAccessError;
use crate::bolt::{CursorError, MAX_KEY_BYTES};

/// The size limit for the bucket list and for replaced buckets, which are read into memory. In etcd
/// they take a few hundred bytes.
pub(super) const MAX_IN_MEMORY_BYTES: u64 = 16 << 20;

#[derive(Debug, thiserror::Error)]
pub enum RewriteError {
    #[error(transparent)]
    Failed(#[from] FileAccessError),
    #[error(transparent)]
    Damaged(CursorError),
    /// A bucket or page is larger than etcd would ever make it.
    #[error("not an etcd database: {what} is larger than {MAX_IN_MEMORY_BYTES} bytes")]
    TooLarge { what: String },
    #[error(
        "cannot append to bucket {bucket:?}: the new key does not sort after the existing keys"
    )]
    NotLast { bucket: String },
    #[error("the database's {what} is too high: {found}")]
    Overflow {
        /// `transaction ID` or `page count`.
        what: &'static str,
        found: u64,
    },
    #[error("key is {found} bytes, expected 1 to {MAX_KEY_BYTES}")]
    KeyLength { found: usize },
}

impl From<CursorError> for RewriteError {
    fn from(error: CursorError) -> Self {
        match error {
            CursorError::Failed(failure) => RewriteError::Failed(failure),
            damaged => RewriteError::Damaged(damaged),
        }
    }
}

/// The writes that apply a rewrite. Truncate the file to `old_bytes`, write and sync the pages, and
/// only then write the metas.
pub struct BoltRewriteOutput {
    /// The offset of the new pages, after all pages in use or already written. The file may be
    /// longer.
    pub old_bytes: u64,
    pub pages: Vec<u8>,
    /// Pages 0 and 1, to be written together at offset 0. Both point to the same tree, as in a
    /// snapshot.
    pub metas: Vec<u8>,
    pub new_bytes: u64,
    /// The number of pages to write, including the two metas.
    pub written_pages: u64,
}
