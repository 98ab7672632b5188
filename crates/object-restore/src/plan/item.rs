//! Defines the plan entry for a single object.

use crate::plan::object_id::ObjectId;
use serde_json::Value;

#[derive(Debug, Clone, PartialEq)]
pub enum ObjectAction {
    Create,
    /// Reverts an existing object to its old content.
    Overwrite,
    Patch(Value),
    Skip(String),
}

#[derive(Debug, Clone, PartialEq)]
pub struct PlanItem {
    pub id: ObjectId,
    pub action: ObjectAction,
    /// The object as it is sent to the API server.
    pub object: Value,
    pub notes: Vec<String>,
    /// Whether this is a claim that is restored without its data.
    pub is_empty_volume: bool,
    /// The original `managedFields`, set once the object exists.
    pub managed_fields: Vec<Value>,
    /// The original owner references, set once the object exists.
    pub owners: Vec<Value>,
    /// The status to restore on a custom resource, if any.
    pub status: Option<Value>,
}

pub(super) fn new_plan_item(id: ObjectId, action: ObjectAction, object: Value) -> PlanItem {
    PlanItem {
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
