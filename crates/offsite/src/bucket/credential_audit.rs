//! Assesses what an attacker with a node's credentials can do to off-site backups. Performs no I/O.

use crate::store::StoreError;

/// The outcome of attempting an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PermissionTestResult {
    Allowed,
    Denied,
    /// The request failed for a reason other than permissions.
    Unknown(String),
}

impl PermissionTestResult {
    pub(crate) fn from_result<T>(result: &Result<T, StoreError>) -> Self {
        match result {
            Ok(_) => PermissionTestResult::Allowed,
            Err(StoreError::Refused { .. }) => PermissionTestResult::Denied,
            Err(error) => PermissionTestResult::Unknown(error.to_string()),
        }
    }

    /// An unknown outcome counts as permitted.
    fn is_refused(&self) -> bool {
        *self == PermissionTestResult::Denied
    }
}

/// The destructive operations that the credentials permit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CredentialAudit {
    /// An overwrite without `If-None-Match`.
    pub overwrites: PermissionTestResult,
    pub removes: PermissionTestResult,
    /// `None` if the store is not versioned.
    pub removes_versions: Option<PermissionTestResult>,
    /// `None` if the store does not support or enforce object locks.
    pub bypasses_locks: Option<PermissionTestResult>,
}

/// The worst damage that stolen credentials can cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StolenCredentialImpact {
    /// Backups can only be added.
    None,
    /// Backups can be deleted or overwritten, but older versions remain recoverable.
    Hidden,
    Destroyed,
}

impl CredentialAudit {
    #[must_use]
    pub fn worst_case(&self) -> StolenCredentialImpact {
        let removes_versions = self.removes_versions.as_ref();
        let can_only_add = self.overwrites.is_refused() && self.removes.is_refused();
        match removes_versions.map(PermissionTestResult::is_refused) {
            Some(false) => StolenCredentialImpact::Destroyed,
            _ if can_only_add => StolenCredentialImpact::None,
            Some(true) => StolenCredentialImpact::Hidden,
            None => StolenCredentialImpact::Destroyed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_are_safe_only_if_destruction_is_denied() {
        use PermissionTestResult::{Allowed, Denied};
        let unknown = || PermissionTestResult::Unknown("no answer".into());
        let harm = |overwrites, removes, removes_versions| {
            let audit = CredentialAudit {
                overwrites,
                removes,
                removes_versions,
                bypasses_locks: None,
            };
            audit.worst_case()
        };
        assert_eq!(harm(Denied, Denied, None), StolenCredentialImpact::None);
        assert_eq!(
            harm(Denied, Denied, Some(Allowed)),
            StolenCredentialImpact::Destroyed
        );
        assert_eq!(
            harm(Allowed, Denied, None),
            StolenCredentialImpact::Destroyed
        );
        assert_eq!(
            harm(Denied, unknown(), None),
            StolenCredentialImpact::Destroyed
        );
        assert_eq!(
            harm(Allowed, Allowed, Some(Denied)),
            StolenCredentialImpact::Hidden
        );
        assert_eq!(
            harm(Allowed, Allowed, Some(Allowed)),
            StolenCredentialImpact::Destroyed
        );
        assert_eq!(
            harm(Allowed, Denied, Some(unknown())),
            StolenCredentialImpact::Destroyed
        );
    }
}
