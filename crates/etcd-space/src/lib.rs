//! Recovers from a NOSPACE alarm: takes a backup, compacts, defragments one member at a time and
//! clears the alarm.
//!
//! No progress is stored. The cluster is inspected before each step, so rerunning the command
//! resumes after a crash.

mod auto_defrag;
mod defrag_member;
#[cfg(feature = "kubernetes")]
pub mod delete_objects;
mod error;
mod inspect;
#[cfg(feature = "kubernetes")]
pub mod local_api_client;
pub mod plan;
mod reclaim;
#[cfg(feature = "kubernetes")]
pub mod run_in_pod;
mod safety_backup;
mod wait_until_ready;

pub use auto_defrag::{AutoDefragOutcome, auto_defragment};
pub use defrag_member::DefragOutcome;
pub use error::SpaceError;
pub use inspect::{LocalEtcdSettings, inspect_cluster};
pub use reclaim::{ReclaimOptions, reclaim_space};
pub use safety_backup::{back_up_before_deletion, newest_cluster_backup};
pub use wait_until_ready::inspect_when_running;
