//! Recovers from a NOSPACE alarm: takes a backup, compacts, defragments one member at a time and
//! clears the alarm.
//!
//! No progress is stored. The cluster is inspected before each step, so rerunning the command
//! resumes after a crash.
//!
//! - `plan`: decides on the steps and checks their preconditions.
//! - `local_etcd`, `inspect`: locate the members and query their space usage.
//! - `safety_backup`: takes a backup first, and measures its live data.
//! - `reclaim`: runs the steps interactively.
//! - `auto_defrag`: defragments the local member unattended, in its time slot.
//! - `defrag_member`: defragments a member or transfers leadership.
//! - `wait_until_ready`: waits for members that are busy or restarting.
//! - `delete_objects`, `local_api_client`: delete objects in bulk through the API server.
//! - `run_in_pod`: runs `etcd-lifeboat space` in a backup server's pod.

mod auto_defrag;
mod defrag_member;
#[cfg(feature = "kubernetes")]
pub mod delete_objects;
mod error;
mod inspect;
#[cfg(feature = "kubernetes")]
pub mod local_api_client;
mod local_etcd;
pub mod plan;
mod reclaim;
#[cfg(feature = "kubernetes")]
pub mod run_in_pod;
mod safety_backup;
mod wait_until_ready;

pub use auto_defrag::{AutoDefragOutcome, auto_defragment};
pub use defrag_member::DefragOutcome;
pub use error::SpaceError;
pub use inspect::inspect_cluster;
pub use local_etcd::LocalEtcdSettings;
pub use reclaim::{ReclaimOptions, reclaim_space};
pub use safety_backup::{back_up_before_deletion, measure_live_data, newest_cluster_backup};
pub use wait_until_ready::inspect_when_running;
