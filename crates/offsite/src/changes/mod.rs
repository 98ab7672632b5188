//! Implements continuous off-site backup, which uploads the change log between backups.
//!
//! A *bundle* is one uploaded segment, and a *chain* is the bundles of one server process. The
//! pure modules make the decisions: [`schedule`] for nodes, and [`selection`] and [`retention`] for
//! readers. They maintain these invariants:
//!
//! - A restore uses one backup and one chain, so it never mixes histories or signers.
//! - Changes never decide which cluster history is selected. Only the catalog does.
//! - A node reports a recovery point only if its own chain leads there from its own backup.
//!
//! The simulation in `tests/integration/simulation` checks the pure modules. It has no data, so only
//! the tests with a real etcd check that [`download`] rejects a chain that does not match a backup.

pub mod chain;
pub mod download;
mod inspect;
mod listing;
pub mod overview;
pub mod recovery_point;
pub mod retention;
pub mod schedule;
pub mod selection;
pub mod upload;
pub mod verify;

pub use listing::list_bundles;
pub(crate) use listing::list_parts;
