//! Decides which backups to retain.

pub mod rules;
pub mod tiers;
pub mod volume_copies;
