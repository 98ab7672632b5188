//! Defines the ways in which restored data can differ from what the user asked for.

use serde::Serialize;
use std::fmt;

/// Scripts depend on these names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum CaveatKind {
    /// Users, roles and whether authentication is enabled.
    Authentication,
    Leases,
    UnloggedKeys,
    EncryptionKey,
    UnwatchedPeriod,
    OmittedChanges,
    PreviousHistory,
    UncommittedWrites,
}

impl CaveatKind {
    pub fn with(self, message: impl ToString) -> Caveat {
        Caveat {
            kind: self,
            message: message.to_string(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Caveat {
    pub kind: CaveatKind,
    pub message: String,
}

impl Caveat {
    /// Returns whether the keys themselves may not be the requested ones.
    pub fn affects_keys(&self) -> bool {
        !matches!(
            self.kind,
            CaveatKind::Authentication | CaveatKind::Leases | CaveatKind::UncommittedWrites
        )
    }

    /// Returns the caveat as a row of a plan.
    pub fn row(&self) -> [String; 2] {
        let severity = if self.affects_keys() {
            "warning"
        } else {
            "note"
        };
        [severity.into(), text::escape::one_line(&self.message)]
    }
}

impl fmt::Display for Caveat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.row().join(": "))
    }
}
