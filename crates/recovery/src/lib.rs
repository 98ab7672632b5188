//! Restores a node's control plane step by step.
//!
//! The crate prints nothing. A [`Console`] shows progress and asks for confirmation.
//!
//! Each recovery option is validated by the code that performs the restore, so advice never rests
//! on metadata alone. The administrator must list each unreachable member, because it could still
//! be running with the old data. On platforms that have their own restore tools, the commands for
//! those tools are shown instead.
//!
//! - `inspect`, [`diagnosis`]: examine the node, its peers and its backups, and propose a command.
//! - `preflight`, [`compatibility`]: check a restore before it changes anything.
//! - `operations`, [`journal`]: start, resume and roll back journaled operations.
//! - `control_plane`: stops and starts components, and moves manifests and member directories.
//! - [`instructions`]: the recovery steps that are shown to the user.
//! - `runbook`: those steps as a printable document.

pub mod compatibility;
mod console;
mod control_plane;
mod diagnose;
pub mod diagnosis;
mod error;
mod inspect;
pub mod instructions;
pub mod journal;
mod local_backups;
mod new_machine;
mod node;
mod operations;
mod peers;
mod platform_tools;
mod preflight;
#[cfg(feature = "kubernetes")]
pub mod runbook;

pub use console::{Console, ConsoleMessage};
pub use control_plane::{JournalFile, NodeError};
pub use diagnose::diagnose;
pub use error::{NotConfirmed, PlatformManagedRestore, RecoveryError, error_context};
pub use inspect::survey::peers_with_quorum;
pub use node::LocalNode;
pub use operations::fence::fence_node;
pub use operations::restore::{ClusterRestoreOptions, RestoreFrom, restore};
pub use operations::resume::{continue_operation, join, resume};
pub use operations::rollback::{force_roll_back, roll_back};
