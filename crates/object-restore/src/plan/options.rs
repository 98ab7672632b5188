//! Defines the user's options for an object restore.

use crate::plan::object_id::Id;

#[derive(Debug, Clone, Default)]
pub struct Wishes {
    /// Revert existing objects to their old content.
    pub overwrite: bool,
    /// With `overwrite`, also revert fields that controllers own.
    pub whole: bool,
    /// Kinds or groups to restore although they are skipped by default.
    pub include: Vec<String>,
    /// Names of PersistentVolumes to restore without a claim.
    pub volumes: Vec<String>,
    /// Also restore the status of custom resources.
    pub with_status: bool,
}

impl Wishes {
    pub(super) fn includes(&self, id: &Id) -> bool {
        self.include.iter().any(|wanted| {
            wanted.eq_ignore_ascii_case(&id.kind) || wanted.eq_ignore_ascii_case(&id.group)
        })
    }
}
