//! Feeds the change log from a watch on the member.
//!
//! [`follower`] writes the changes, `backlog` buffers the watch, and `catch_up` fills gaps from
//! temporary snapshots.

mod backlog;
mod catch_up;
pub mod follower;
pub mod settings;
