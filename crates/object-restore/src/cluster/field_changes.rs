//! Describes the field changes that a restore or an undo makes to an existing object.

use crate::plan::{ObjectId, UnrevertedField};
use kubernetes_objects::FieldChange;

pub struct ObjectFieldChanges {
    pub id: ObjectId,
    pub fields: Vec<FieldChange>,
    /// The fields that are left unchanged because a controller owns them.
    pub kept: Vec<UnrevertedField>,
}

impl ObjectFieldChanges {
    /// Summarizes the changed fields for a table row.
    pub fn summary(&self) -> String {
        const MAX_NAMED_FIELDS: usize = 3;
        let fields = self.shown_fields();
        let names: Vec<_> = fields
            .iter()
            .take(MAX_NAMED_FIELDS)
            .map(|change| change.field.as_str())
            .collect();
        let more = match fields.len().saturating_sub(MAX_NAMED_FIELDS) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        format!("updates {}{more}", names.join(", "))
    }

    /// Returns the changed fields, omitting the last-applied annotation unless it is the only one.
    pub fn shown_fields(&self) -> Vec<&FieldChange> {
        let is_other = |change: &&FieldChange| !change.is_last_applied();
        let others: Vec<_> = self.fields.iter().filter(is_other).collect();
        if others.is_empty() {
            self.fields.iter().collect()
        } else {
            others
        }
    }
}
