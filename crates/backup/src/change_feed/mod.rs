//! Feeds the change log from a watch on the member.
//!
//! [`follower`] writes the changes, `watch_buffer` buffers the watch, and `snapshot_catch_up` fills gaps from
//! temporary snapshots.

pub mod follower;
mod snapshot_catch_up;
mod watch_buffer;
