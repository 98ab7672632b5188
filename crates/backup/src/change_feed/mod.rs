//! Feeds the change log from a watch on the member.

pub mod auth_changes;
pub mod follower;
mod snapshot_catch_up;
mod watch_buffer;
