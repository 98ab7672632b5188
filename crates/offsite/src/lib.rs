//! Copies of backups outside of the node: in an object store, or in a directory.
//!
//! Only pages that changed are sent. Each object is encrypted, written once, and says in its name until when it is needed: so nodes need no
//! right to delete or to change anything, and no index has to be kept.

pub mod bucket;
pub mod catalog;
pub mod download;
pub mod encryption;
pub mod format;
pub mod key_marker;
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

pub use upload_state::LastCopy;
