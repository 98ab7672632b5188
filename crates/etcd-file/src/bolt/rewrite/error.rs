//! Why a database cannot be changed, and what is written if it can.

use crate::Failure;
use crate::bolt::{CursorError, MAX_KEY_BYTES};

/// The list of buckets, and a bucket that is replaced, are read into memory, so they must be small. etcd's have some hundred bytes.
pub(super) const MAX_BYTES: u64 = 16 << 20;

/// Why a database can't be changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RewriteError {
    /// The file could not be read.
    #[error(transparent)]
    Failed(#[from] Failure),
    /// The tree is damaged.
    #[error(transparent)]
    Damaged(CursorError),
    /// More data than etcd ever has in such a place.
    #[error("not an etcd database: {what} is larger than {MAX_BYTES} bytes")]
    TooLarge {
        /// The bucket, or the list of buckets.
        what: String,
    },
    /// A key that is not after all others.
    #[error(
        "cannot append to bucket {bucket:?}: the new key does not sort after the existing keys"
    )]
    NotLast {
        /// The bucket.
        bucket: String,
    },
    /// A number that cannot grow any more.
    #[error("the database's {what} is too high: {found}")]
    Overflow {
        /// `transaction ID` or `page count`.
        what: &'static str,
        /// The number in the file.
        found: u64,
    },
    /// A key that bbolt refuses.
    #[error("key is {found} bytes, expected 1 to {MAX_KEY_BYTES}")]
    KeyLength {
        /// Its length, in bytes.
        found: usize,
    },
}

impl From<CursorError> for RewriteError {
    fn from(error: CursorError) -> Self {
        match error {
            CursorError::Failed(failure) => RewriteError::Failed(failure),
            damaged => RewriteError::Damaged(damaged),
        }
    }
}

/// What must be written. First the file is cut to `old_bytes`, then the pages are written and synced, then the metas.
pub struct Rewritten {
    /// Where the new pages begin, in bytes: after all pages in use, and those that were written before. The file may be longer.
    pub old_bytes: u64,
    /// The new pages, one after the other from `old_bytes` on.
    pub pages: Vec<u8>,
    /// Page 0 and page 1, which are written at offset 0 in one piece. Both lead to the same tree, as in a snapshot.
    pub metas: Vec<u8>,
    /// The new size of the file, in bytes.
    pub new_bytes: u64,
    /// Number of pages that are written, with the two metas.
    pub written_pages: u64,
}
