//! Stops and starts a node's control-plane components, and moves its etcd directories.
//!
//! - `component_manager`: controls a component through `static_pods`, `systemd_units` and
//!   `processes`.
//! - `data_dir_swap`: swaps the old member for the new one.
//! - `journal_file`: stores the progress of an operation.

mod component_manager;
mod data_dir_swap;
mod error;
mod journal_file;
pub(crate) mod processes;
mod static_pods;
mod systemd_units;

pub(crate) use component_manager::ComponentManager;
pub(crate) use data_dir_swap::MemberDirs;
pub use error::ControlPlaneError;
pub use journal_file::JournalFile;
pub(crate) use journal_file::STATE_DIR;
pub(crate) use static_pods::StaticPodManifests;
