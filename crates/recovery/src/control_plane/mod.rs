//! Stops and starts a node's control-plane components, and moves its etcd directories.
//!
//! - `components`: controls a component through `manifests`, `units` and `processes`.
//! - `member_dirs`: swaps the old member for the new one.
//! - `journal_file`: stores the progress of an operation.

mod components;
mod error;
mod journal_file;
mod manifests;
mod member_dirs;
pub(crate) mod processes;
mod units;

pub(crate) use components::ComponentManager;
pub use error::NodeError;
pub use journal_file::JournalFile;
pub(crate) use journal_file::STATE_DIR;
pub(crate) use manifests::StaticPodManifests;
pub(crate) use member_dirs::MemberDirs;
