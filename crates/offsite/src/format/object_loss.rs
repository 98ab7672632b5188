//! Classifies how a stored object can become unusable.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The reason why a backup is not restorable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ObjectLoss {
    Missing,
    Damaged,
    /// The object must first be restored from archive storage.
    Archived,
}

impl ObjectLoss {
    /// Returns whether a new upload must replace the backup. An archived one is recoverable, and
    /// its replacement would be archived too.
    pub(crate) fn needs_replacement(self) -> bool {
        self != ObjectLoss::Archived
    }
}

impl fmt::Display for ObjectLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ObjectLoss::Missing => "is missing",
            ObjectLoss::Damaged => "is corrupt",
            ObjectLoss::Archived => "is in archive storage",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archived_objects_need_no_replacement() {
        let needed = [
            ObjectLoss::Missing,
            ObjectLoss::Damaged,
            ObjectLoss::Archived,
        ]
        .map(ObjectLoss::needs_replacement);
        assert_eq!(needed, [true, true, false]);
    }
}
