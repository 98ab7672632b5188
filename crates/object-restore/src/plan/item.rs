//! What happens to one object.

use crate::plan::object_id::Id;
use serde_json::Value;

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    Create,
    /// The object exists, and gets its old content.
    Overwrite,
    /// A merge patch of an object that exists.
    Patch(Value),
    /// Why it stays as it is.
    LeaveOut(String),
}

/// What happens to an object.
#[derive(Debug, Clone, PartialEq)]
pub struct Item {
    pub id: Id,
    pub action: Action,
    /// As it is sent to the API server.
    pub object: Value,
    /// What the person should know.
    pub notes: Vec<String>,
    /// Whether data is lost.
    pub is_empty_volume: bool,
    /// Set after the object exists: who owns which fields,
    pub managed_fields: Vec<Value>,
    /// and its owners, as it had them.
    pub owners: Vec<Value>,
    /// The status that a custom resource had, if the person wants it.
    pub status: Option<Value>,
}

pub(super) fn item_of(id: Id, action: Action, object: Value) -> Item {
    Item {
        id,
        action,
        object,
        notes: Vec::new(),
        is_empty_volume: false,
        managed_fields: Vec::new(),
        owners: Vec::new(),
        status: None,
    }
}
