//! Reads what the pages show from a cluster or from local files. All functions block.

pub(crate) mod health;
pub(crate) mod indexer;
pub(crate) mod node;
pub(crate) mod restore_preview;
pub(crate) mod shared;
pub(crate) mod target;
