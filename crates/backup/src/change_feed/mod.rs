//! Feeds the change log from a watch on the member, and fills gaps from temporary snapshots.

mod backlog;
mod catch_up;
pub mod follower;
pub mod settings;
