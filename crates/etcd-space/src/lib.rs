//! Recovers from a NOSPACE alarm: takes a backup, compacts, defragments one member at a time and
//! clears the alarm.
//!
//! No progress is stored. The cluster is inspected before each step, so rerunning the command
//! resumes after a crash.
//!
//! - `plan`: decides on the steps and checks their preconditions.
//! - `target`, `inspect`: locate the members and query their space usage.
//! - `safety_backup`: takes a backup first, and measures its live data.
//! - `reclaim`: runs the steps interactively.
//! - `auto_defrag`: defragments the local member unattended, in its time slot.
//! - `member_ops`: defragments a member or transfers leadership.
//! - `wait`: waits for members that are busy or restarting.
//! - `delete_objects`, `local_api_server`: delete objects in bulk through the API server.
//! - `remote`: runs `etcd-lifeboat space` in a backup server's pod.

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

pub use auto_defrag::{AutoDefragOutcome, auto_defragment};
pub use error::SpaceError;
pub use inspect::inspect_cluster;
pub use member_ops::DefragOutcome;
pub use reclaim::{ReclaimOptions, reclaim_space};
pub use safety_backup::{back_up_before_deletion, measure_live_data, newest_cluster_backup};
pub use target::SpaceTarget;
pub use wait::inspect_when_running;
