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
//! - [`bucket`], [`lifecycle`]: test a bucket, and generate its protection and lifecycle rules.

pub mod bucket;
pub mod catalog;
pub mod decryption_marker;
pub mod download;
pub mod encryption;
pub mod format;
pub mod lifecycle;
mod mount_check;
mod pack_state;
pub mod prune;
pub mod remote_packs;
mod rule_name;
pub mod select;
pub mod signing;
pub mod store;
pub mod upload;
pub mod upload_error;
mod upload_state;

pub use upload_state::LastUpload;
