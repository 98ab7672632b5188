//! Decides which off-site backup `latest` refers to.

mod candidates;
pub mod latest;
pub mod stale_members;
pub mod succession;
