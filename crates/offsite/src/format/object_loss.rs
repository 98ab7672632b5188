//! Classifies how a stored object can become unusable.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The reason why a backup is not restorable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ObjectLossKind {
    Missing,
    Damaged,
    /// The object must first be restored from archive storage.
    Archived,
}

impl ObjectLossKind {
    /// Returns whether a new upload must replace the backup. An archived one is recoverable, and
    /// its replacement would be archived too.
    pub(crate) fn needs_replacement(self) -> bool {
        self != ObjectLossKind::Archived
    }
}

impl fmt::Display for ObjectLossKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ObjectLossKind::Missing => "is missing",
            ObjectLossKind::Damaged => "is corrupt",
            ObjectLossKind::Archived => "is in archive storage",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archived_objects_need_no_replacement() {
        let needed = [
            ObjectLossKind::Missing,
            ObjectLossKind::Damaged,
            ObjectLossKind::Archived,
        ]
        .map(ObjectLossKind::needs_replacement);
        assert_eq!(needed, [true, true, false]);
    }
}
