//! Classifies how a stored object can become unusable.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The reason why a backup is not restorable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Loss {
    Missing,
    Damaged,
    /// The object must first be restored from archive storage.
    Archived,
}

impl Loss {
    /// Returns whether a new upload must replace the backup. An archived one is recoverable, and
    /// its replacement would be archived too.
    pub(crate) fn needs_another(self) -> bool {
        self != Loss::Archived
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Loss::Missing => "is missing",
            Loss::Damaged => "is corrupt",
            Loss::Archived => "is in archive storage",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_rule_moves_to_an_archive_is_not_sent_after_it_again_and_again() {
        let needed = [Loss::Missing, Loss::Damaged, Loss::Archived].map(Loss::needs_another);
        assert_eq!(needed, [true, true, false]);
    }
}
