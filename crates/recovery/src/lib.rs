//! The restore of a node's control plane, step by step: looks at the node, checks, stops, moves, starts, and undoes. And [`space`], for an etcd that is full.
//!
//! It talks to nobody itself: a [`Console`] shows what happens, and asks.

mod attachments;
mod backups;
mod begin;
mod changes;
mod checks;
mod console;
mod control_plane;
mod diagnosis;
mod error;
mod etcd_log;
mod etcd_program;
mod joining;
mod logged;
mod loss;
mod new_machine;
mod node;
mod options;
mod peers;
mod plan;
mod platform_tools;
mod restore;
mod signs;
pub mod space;
mod stand_down;
mod steps;
mod survey;
mod undo;
mod what_next;

pub use begin::{go_on, join, resume};
pub use console::{Console, Shown};
pub use control_plane::{JournalFile, NodeError};
pub use diagnosis::diagnose;
pub use error::{HasOwnTools, NotConfirmed, RecoveryError};
pub use node::Node;
pub use restore::{RestoreFrom, RestoreOptions, restore};
pub use stand_down::stand_down;
pub use survey::peers_with_quorum;
pub use undo::{go_back, roll_back};
