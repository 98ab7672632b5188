//! What can happen to an object in a store.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Why a copy cannot come back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Loss {
    Missing,
    Damaged,
    /// It can come back after somebody has restored it from there.
    Archived,
}

impl Loss {
    /// Whether a new copy must take the place of this one. What is in an archive can come back, and each new copy would follow it there.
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
