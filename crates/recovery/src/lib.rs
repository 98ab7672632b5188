//! Restores a node's control plane step by step, and coordinates those steps across a cluster.
//!
//! The crate prints nothing. A [`Console`] shows progress and asks for confirmation.
//!
//! Each recovery option is validated by the code that performs the restore, so advice never rests
//! on metadata alone. The administrator must list each unreachable member, because it could still
//! be running with the old data. On platforms that have their own restore tools, the commands for
//! those tools are shown instead.

pub mod backup_compatibility;
mod console;
mod control_plane;
pub mod coordinator;
mod data_history;
pub mod decision;
pub mod diagnosis;
mod error;
mod gather_diagnosis_inputs;
mod inspect;
pub mod instructions;
pub mod journal;
mod local_node;
mod new_machine;
mod new_machine_instructions;
mod operations;
mod peer_probe;
mod platform_restore_advice;
mod preflight;
mod restore_request;
#[cfg(feature = "kubernetes")]
pub mod runbook;
mod session;

pub use console::{Console, ConsoleMessage};
pub use control_plane::{ControlPlaneError, JournalFile};
pub use error::{NotConfirmed, PlatformRestoreAdvice, RecoveryError, error_context};
pub use gather_diagnosis_inputs::diagnose;
pub use inspect::etcd_binary::{
    binary_version as etcd_binary_version, locate_or_extract as local_etcd_binary,
};
pub use inspect::node_and_peers::peers_with_quorum;
pub use local_node::LocalNode;
pub use operations::fence::fence_node;
pub use operations::join_and_resume::{JoinPolicy, continue_operation, join, resume};
pub use operations::restore::restore;
pub use operations::restore_new_machine::NewMachine;
pub use operations::rollback::{force_roll_back, roll_back};
pub use restore_request::{ClusterRestoreOptions, RestoreFrom};
pub use session::{LockHolder, Session, SessionSettings};
