//! The restore of a node's control plane, step by step: looks at the node, checks, stops, moves, starts, and undoes. And [`space`], for an etcd that is full.
//!
//! It talks to nobody itself: a [`Console`] shows what happens, and asks.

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
pub mod space;

pub use console::{Console, Shown};
pub use control_plane::{JournalFile, NodeError};
pub use diagnose::diagnose;
pub use error::{HasOwnTools, NotConfirmed, RecoveryError};
pub use inspect::survey::peers_with_quorum;
pub use node::Node;
pub use operations::fence::stand_down;
pub use operations::restore::{RestoreFrom, RestoreOptions, restore};
pub use operations::resume::{go_on, join, resume};
pub use operations::rollback::{go_back, roll_back};
