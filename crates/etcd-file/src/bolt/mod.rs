//! Reads, checks and modifies bbolt files (format version 2), etcd's database format.
//!
//! A file is an array of equally sized pages. Two meta pages point to the root of a copy-on-write
//! B+tree of buckets; a transaction writes its modified pages to free space and then writes one
//! meta. Integers use the byte order of the machine that wrote the file (etcd-io/bbolt:
//! `internal/common/{page,meta,bucket,inode}.go`, `db.go`, `tx_check.go`).

pub(crate) mod check;
mod cursor;
mod free_page_ranges;
mod freelist;
pub(crate) mod live_transaction;
mod meta;
mod open;
mod page;
pub(crate) mod page_bitmap;
mod rewrite;

pub use check::{BucketEntry, BucketVisitor, check};
pub use cursor::{Cursor, CursorError};
pub use free_page_ranges::{unused_blocks, unused_blocks_sequential};
pub use meta::{ByteOrder, MetaPage, MetaPageError};
pub use open::{BoltFile, BoltOpenError, MAX_DEPTH, MAX_KEY_BYTES};
pub use page::ElementValue;
pub use page_bitmap::Bitmap;
pub use rewrite::{
    BoltRewrite, BoltRewriteOutput, BucketAppender, InMemoryBucket, PagesToWrite, RewriteError,
};
