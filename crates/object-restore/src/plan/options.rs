//! Defines the user's options for an object restore.

use super::object_id::ObjectId;

#[derive(Debug, Clone, Default)]
pub struct ObjectRestoreOptions {
    /// Revert existing objects to their old content.
    pub overwrite: bool,
    /// With `overwrite`, also revert fields that controllers own.
    pub overwrite_all: bool,
    /// Kinds or groups to restore although they are skipped by default.
    pub include: Vec<String>,
    /// Names of PersistentVolumes to restore without a claim.
    pub volumes: Vec<String>,
    /// Also restore the status of custom resources.
    pub with_status: bool,
}

impl ObjectRestoreOptions {
    pub(super) fn includes(&self, id: &ObjectId) -> bool {
        self.include
            .iter()
            .any(|name| name.eq_ignore_ascii_case(&id.kind) || name.eq_ignore_ascii_case(&id.group))
    }
}
