//! Applies retention to the backups in a repository.

mod after_backup;
mod limits;

pub use after_backup::{disk_pressure, prune_after_backup};
pub use limits::{
    ManualPruneOutcome, ManualPruneRequest, PruneError, PruneOutcome, prune, prune_flawed,
};
