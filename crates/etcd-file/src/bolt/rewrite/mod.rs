//! Modifies a database by appending new pages and writing two metas that point to them.
//!
//! As in a bbolt transaction, existing pages are never modified: every affected page up to the root
//! is rewritten past the high-water mark, so the database is unchanged until the metas are written.
//! No free list is stored, so bbolt finds the orphaned pages when it opens the file.
//!
//! `bucket_rewrite` replaces small buckets, `bucket_appender` and `spine` extend large ones, and `pages` encodes
//! the result.

mod bucket_appender;
mod bucket_rewrite;
mod error;
mod pages;
mod spine;

pub use bucket_appender::{BucketAppender, CompletedPages};
pub use bucket_rewrite::{BoltRewrite, BucketEntries};
pub use error::{PendingWrites, RewriteError};
