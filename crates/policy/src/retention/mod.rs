//! Decides which backups to retain.

pub mod disk_budget;
pub mod rules;
pub mod thinning;
pub mod tiers;
pub mod volume_copies;
