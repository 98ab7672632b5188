//! Lets a full etcd take writes again: looks at the cluster, backs it up, compacts, defragments member after member, and clears the alarm.
//!
//! `backup_plan::space` decides. Nothing of a run is stored: each step begins with a look at the cluster, so the same command goes on after a crash.
//!
//! - `place`: the member on this node, the way to the others, and the backups. `look`: the facts. `backup`: the backup, and what is live in it.
//! - `free`: step after step, with a person. `own`: only the member of this node, when it is its turn. `work`: what both do to a member.
//! - `wait`: waits for members that are busy or restarting.

mod backup;
mod error;
mod free;
mod look;
mod own;
mod place;
mod wait;
mod work;

pub use backup::{back_up_before_deletion, live_in, newest_of};
pub use error::SpaceError;
pub use free::{Options, free};
pub use look::look;
pub use own::{OwnTurn, defragment_own};
pub use place::Place;
pub use wait::look_when_running;
pub use work::Shrunk;
