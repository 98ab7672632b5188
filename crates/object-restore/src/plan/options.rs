//! What a person wants beside the objects.

use crate::plan::object_id::Id;

#[derive(Debug, Clone, Default)]
pub struct Wishes {
    /// Also give objects that exist their old content.
    pub overwrite: bool,
    /// With it, also what controllers have written.
    pub whole: bool,
    /// Kinds or groups that come back although other things stand behind them.
    pub include: Vec<String>,
    /// The names of `PersistentVolumes` that come back without a claim.
    pub volumes: Vec<String>,
    /// Custom resources get their old status, too.
    pub with_status: bool,
}

impl Wishes {
    pub(super) fn includes(&self, id: &Id) -> bool {
        self.include.iter().any(|wanted| {
            wanted.eq_ignore_ascii_case(&id.kind) || wanted.eq_ignore_ascii_case(&id.group)
        })
    }
}
