//! Works out which cluster history each off-site backup belongs to. Every command that selects,
//! lists, verifies or prunes backups asks the [`Catalog`].
//!
//! The catalog is a pure function of a listing and of the labels that the nodes wrote. It has three
//! levels: a [`segment`] of a lineage, a [`node_history`] and a [`cluster_history`]. [`resolve`]
//! and [`prune_rules`] make their decisions from it. The remaining modules read the destination.
//!
//! The simulation in `tests/integration/simulation` checks these invariants:
//!
//! - What is unknown forms a history of its own. It is neither skipped nor joined to a known one.
//! - No row or fallback leaves a history, and a search for a revision does so only for the past that
//!   an origin record shows to be shared. Filters apply afterward.
//! - A question offers the last backup of each node, so a wrong grouping hides nothing.

pub mod backups;
pub mod cluster_history;
pub mod filter;
pub mod node_history;
pub mod prune_rules;
pub mod resolve;
pub mod restorability;
pub mod restorability_report;
pub mod segment;

pub use cluster_history::Catalog;
