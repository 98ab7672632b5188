//! Reconstructs the past state of keys from a node's backups and its change log.

pub mod state_view;
