//! Modifies a database by appending new pages and writing two metas that point to them.
//!
//! As in a bbolt transaction, existing pages are never modified: every affected page up to the root
//! is rewritten past the high-water mark, so the database is unchanged until the metas are written.
//! No free list is stored, so bbolt finds the orphaned pages when it opens the file.
//! A rewrite that replaces every bucket can also produce a new file, which has no free pages.

mod bucket_appender;
mod error;
mod leaf_packing;
mod page_encoder;
mod replace_buckets;
mod tree_right_edge;

pub use bucket_appender::{BucketAppender, PagesToWrite};
pub use error::{BoltRewriteOutput, RewriteError};
pub use replace_buckets::{BoltRewrite, InMemoryBucket};
