//! Stops and starts a node's control-plane components, and moves its etcd directories.

mod component_manager;
mod data_dir_swap;
mod error;
mod journal_file;
pub(crate) mod processes;
pub(crate) mod programs;
pub(crate) mod systemd_units;

pub(crate) use component_manager::ComponentManager;
pub(crate) use data_dir_swap::MemberDirs;
pub use error::ControlPlaneError;
pub use journal_file::JournalFile;
pub(crate) use journal_file::{JournalLock, STATE_DIR};
