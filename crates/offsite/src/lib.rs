//! Copies of backups outside of the node: in an object store, or in a directory.
//!
//! Only pages that changed are sent. Each object is encrypted, written once, and says in its name until when it is needed: so nodes need no
//! right to delete or to change anything, and no index has to be kept.

pub mod backups;
pub mod behind;
mod candidates;
pub mod condition;
pub mod copy;
pub mod copy_error;
pub mod fetch;
pub mod fetch_error;
pub mod foreign;
pub mod format;
mod former;
pub mod health;
mod incoming;
pub mod latest;
mod left_behind;
pub mod lifecycle;
mod made;
mod mount;
pub mod newest;
mod own_name;
mod packs;
pub mod probe;
mod proof;
pub mod protection;
pub mod proven_key;
pub mod prune;
mod read_back;
mod resume;
pub mod sealed;
pub mod signer;
mod state;
pub mod store;
pub mod stored;
mod stored_pack;
pub mod theft;
pub mod turns;
pub mod verify;
pub mod whose;

pub use state::LastCopy;
