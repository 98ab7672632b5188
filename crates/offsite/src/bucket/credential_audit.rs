//! Assesses what an attacker with a node's credentials can do to off-site backups. Performs no I/O.

use crate::store::StoreError;

/// The outcome of attempting an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PermissionOutcome {
    Possible,
    Refused,
    /// The request failed for a reason other than permissions.
    Unknown(String),
}

impl PermissionOutcome {
    pub(crate) fn from_result<T>(result: &Result<T, StoreError>) -> Self {
        match result {
            Ok(_) => PermissionOutcome::Possible,
            Err(StoreError::Refused { .. }) => PermissionOutcome::Refused,
            Err(error) => PermissionOutcome::Unknown(error.to_string()),
        }
    }

    /// An unknown outcome counts as permitted.
    fn is_refused(&self) -> bool {
        *self == PermissionOutcome::Refused
    }
}

/// The destructive operations that the credentials permit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CredentialAudit {
    /// An overwrite without `If-None-Match`.
    pub overwrites: PermissionOutcome,
    pub removes: PermissionOutcome,
    /// `None` if the store is not versioned.
    pub removes_versions: Option<PermissionOutcome>,
    /// `None` if the store does not support or enforce object locks.
    pub ends_locks: Option<PermissionOutcome>,
}

/// The worst damage that stolen credentials can cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorstCaseDamage {
    /// Backups can only be added.
    None,
    /// Backups can be deleted or overwritten, but older versions remain recoverable.
    Hidden,
    Destroyed,
}

impl CredentialAudit {
    #[must_use]
    pub fn worst_case(&self) -> WorstCaseDamage {
        let removes_versions = self.removes_versions.as_ref();
        let can_only_add = self.overwrites.is_refused() && self.removes.is_refused();
        match removes_versions.map(PermissionOutcome::is_refused) {
            Some(false) => WorstCaseDamage::Destroyed,
            _ if can_only_add => WorstCaseDamage::None,
            Some(true) => WorstCaseDamage::Hidden,
            None => WorstCaseDamage::Destroyed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_are_safe_only_if_destruction_is_denied() {
        use PermissionOutcome::{Possible, Refused};
        let unknown = || PermissionOutcome::Unknown("no answer".into());
        let harm = |overwrites, removes, removes_versions| {
            let theft = CredentialAudit {
                overwrites,
                removes,
                removes_versions,
                ends_locks: None,
            };
            theft.worst_case()
        };
        assert_eq!(harm(Refused, Refused, None), WorstCaseDamage::None);
        assert_eq!(
            harm(Refused, Refused, Some(Possible)),
            WorstCaseDamage::Destroyed
        );
        assert_eq!(harm(Possible, Refused, None), WorstCaseDamage::Destroyed);
        assert_eq!(harm(Refused, unknown(), None), WorstCaseDamage::Destroyed);
        assert_eq!(
            harm(Possible, Possible, Some(Refused)),
            WorstCaseDamage::Hidden
        );
        assert_eq!(
            harm(Possible, Possible, Some(Possible)),
            WorstCaseDamage::Destroyed
        );
        assert_eq!(
            harm(Possible, Refused, Some(unknown())),
            WorstCaseDamage::Destroyed
        );
    }
}
