//! Stores backups off-site, in an object store or a directory.
//!
//! Only changed pages are uploaded. Each object is encrypted and written once, and its name says
//! how long it is needed. Nodes therefore need no permission to delete or modify anything, and
//! there is no index to maintain.

pub mod bucket;
pub mod catalog;
pub mod changes;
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

pub use upload_state::LastUpload;
