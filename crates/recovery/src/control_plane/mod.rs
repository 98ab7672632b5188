//! The parts of a node's control plane, and the directories of its etcd: what a restore stops, moves and starts.

mod components;
mod error;
mod journal_file;
mod manifests;
mod member_dirs;
pub(crate) mod processes;
mod units;

pub(crate) use components::Parts;
pub use error::NodeError;
pub use journal_file::JournalFile;
pub(crate) use journal_file::STATE_DIR;
pub(crate) use manifests::Manifests;
pub(crate) use member_dirs::MemberDirs;
