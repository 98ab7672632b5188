//! Assesses what an attacker with a node's credentials can do to off-site backups. Performs no I/O.

use crate::store::StoreError;

/// The outcome of attempting an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tried {
    Possible,
    Refused,
    /// The request failed for a reason other than permissions.
    Unknown(String),
}

impl Tried {
    pub(crate) fn of<T>(result: &Result<T, StoreError>) -> Self {
        match result {
            Ok(_) => Tried::Possible,
            Err(StoreError::Refused { .. }) => Tried::Refused,
            Err(error) => Tried::Unknown(error.to_string()),
        }
    }

    /// An unknown outcome counts as permitted.
    fn is_refused(&self) -> bool {
        *self == Tried::Refused
    }
}

/// The destructive operations that the credentials permit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Theft {
    /// An overwrite without `If-None-Match`.
    pub overwrites: Tried,
    pub removes: Tried,
    /// `None` if the store is not versioned.
    pub removes_versions: Option<Tried>,
    /// `None` if the store does not support or enforce object locks.
    pub ends_locks: Option<Tried>,
}

/// The worst damage that stolen credentials can cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    /// Backups can only be added.
    None,
    /// Backups can be deleted or overwritten, but older versions remain recoverable.
    Hidden,
    Destroyed,
}

impl Theft {
    #[must_use]
    pub fn harm(&self) -> Harm {
        let removes_versions = self.removes_versions.as_ref();
        let can_only_add = self.overwrites.is_refused() && self.removes.is_refused();
        match removes_versions.map(Tried::is_refused) {
            Some(false) => Harm::Destroyed,
            _ if can_only_add => Harm::None,
            Some(true) => Harm::Hidden,
            None => Harm::Destroyed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_safe_only_if_the_store_has_refused_to_destroy_them() {
        use Tried::{Possible, Refused};
        let unknown = || Tried::Unknown("no answer".into());
        let harm = |overwrites, removes, removes_versions| {
            let theft = Theft {
                overwrites,
                removes,
                removes_versions,
                ends_locks: None,
            };
            theft.harm()
        };
        assert_eq!(harm(Refused, Refused, None), Harm::None);
        assert_eq!(harm(Refused, Refused, Some(Possible)), Harm::Destroyed);
        assert_eq!(harm(Possible, Refused, None), Harm::Destroyed);
        assert_eq!(harm(Refused, unknown(), None), Harm::Destroyed);
        assert_eq!(harm(Possible, Possible, Some(Refused)), Harm::Hidden);
        assert_eq!(harm(Possible, Possible, Some(Possible)), Harm::Destroyed);
        assert_eq!(harm(Possible, Refused, Some(unknown())), Harm::Destroyed);
    }
}
