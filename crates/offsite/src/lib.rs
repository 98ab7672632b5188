//! Stores backups off-site, in an object store or a directory.
//!
//! Only changed pages are uploaded. Each object is encrypted and written once, and its name says
//! how long it is needed. Nodes therefore need no permission to delete or modify anything, and
//! there is no index to maintain.
//!
//! - [`mod@format`]: object names, manifests and retention (`docs/reference/offsite-format.md`).
//! - [`store`], [`encryption`], [`signing`]: storage backends, encryption and signatures.
//! - [`upload`], [`download`], [`prune`]: transfer and remove backups.
//! - [`catalog`], [`select`]: list backups, and resolve `latest` across cluster histories.
//! - [`bucket`], [`lifecycle_rules`]: test a bucket, and generate its policies and rules.

pub mod bucket;
pub mod catalog;
pub mod decryption_test_record;
pub mod download;
pub mod encryption;
pub mod format;
pub mod lifecycle_rules;
mod mount_check;
pub mod pack_listing;
pub mod prune;
pub mod select;
pub mod signing;
pub mod store;
pub mod upload;
pub mod upload_error;
mod upload_state;
mod uploaded_pack;

pub use upload_state::LastUpload;
