//! Derives the members, token and starting revision of a restored cluster. Performs no I/O.

pub mod initial_cluster;
pub(crate) mod origin;
pub mod revision_bump;
pub mod token;
