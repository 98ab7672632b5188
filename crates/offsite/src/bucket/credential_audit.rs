//! What somebody can do to the copies who has stolen the credentials of a node. No input and no output.

use crate::store::StoreError;

/// Whether the credentials can do something. It was tried.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tried {
    Possible,
    Refused,
    /// The store neither did it nor refused it.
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

    /// What is not known counts as possible.
    fn is_refused(&self) -> bool {
        *self == Tried::Refused
    }
}

/// What the credentials can do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Theft {
    /// Without the header that asks the store to refuse it.
    pub overwrites: Tried,
    pub removes: Tried,
    /// `None` if the store keeps no older versions.
    pub removes_versions: Option<Tried>,
    /// `None` if the store has no locks, or does not hold them.
    pub ends_locks: Option<Tried>,
}

/// The worst that can happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    /// Copies can only be added.
    None,
    /// The store keeps older versions, and they can be brought back.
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
