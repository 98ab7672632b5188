//! Lets a full etcd take writes again: looks at the cluster, backs it up, compacts, defragments member after member, and clears the alarm.
//!
//! `plan` decides. Nothing of a run is stored: each step begins with a look at the cluster, so the same command goes on after a crash.
//!
//! - `place`: the member on this node, the way to the others, and the backups. `look`: the facts. `backup`: the backup, and what is live in it.
//! - `free`: step after step, with a person. `own`: only the member of this node, when it is its turn. `work`: what both do to a member.
//! - `wait`: waits for members that are busy or restarting.

mod auto_defrag;
#[cfg(feature = "kubernetes")]
pub mod delete_objects;
mod error;
mod inspect;
#[cfg(feature = "kubernetes")]
pub mod local_api_server;
mod member_ops;
pub mod plan;
mod reclaim;
#[cfg(feature = "kubernetes")]
pub mod remote;
mod safety_backup;
mod target;
mod wait;

pub use auto_defrag::{OwnTurn, defragment_own};
pub use error::SpaceError;
pub use inspect::look;
pub use member_ops::Shrunk;
pub use reclaim::{Options, free};
pub use safety_backup::{back_up_before_deletion, live_in, newest_of};
pub use target::Place;
pub use wait::look_when_running;
