//! Restores a node's control plane step by step.
//!
//! The crate prints nothing. A [`Console`] shows progress and asks for confirmation.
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

pub use console::{Console, Shown};
pub use control_plane::{JournalFile, NodeError};
pub use diagnose::diagnose;
pub use error::{HasOwnTools, NotConfirmed, RecoveryError, failed};
pub use inspect::survey::peers_with_quorum;
pub use node::Node;
pub use operations::fence::stand_down;
pub use operations::restore::{RestoreFrom, RestoreOptions, restore};
pub use operations::resume::{go_on, join, resume};
pub use operations::rollback::{go_back, roll_back};
