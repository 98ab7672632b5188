//! Plans an object restore without contacting the API server: which objects to create, change or
//! skip, and in which order.
//!
//! A plan never keeps a stale UID. The garbage collector deletes an object whose owner reference
//! has the wrong UID. A PersistentVolume whose `claimRef` has the UID of a deleted claim is
//! released, and with reclaim policy `Delete` its disk is destroyed.

mod autoscalers;
mod build;
mod creation_edits;
mod creation_order;
mod disk_identity;
mod field_managers;
mod gitops_warnings;
mod item;
mod json_fields;
mod object_id;
mod one_off_tasks;
mod options;
mod overwrite_policy;
mod paused_workloads;
mod pod_dependencies;
mod pvc_data_recovery;
mod restore_managed_fields;
mod revert_fields;
mod service_allocations;
mod skip_rules;
mod stateful_operators;
#[cfg(test)]
mod tests;
mod undo_change;
mod undo_record;

pub use build::{ObjectRestorePlan, build_restore_plan, strip_server_fields};
pub use creation_edits::service_account_patch;
pub use field_managers::is_user_tool;
pub use gitops_warnings::{GitOpsWarning, gitops_warnings};
pub use item::{ObjectAction, PlanItem};
pub use json_fields::str_at;
#[cfg(feature = "kubernetes")]
pub(crate) use json_fields::{
    array_at, array_items, is_being_deleted, remove_annotations, set_field,
};
pub use object_id::ObjectId;
pub use options::ObjectRestoreOptions;
pub use overwrite_policy::OverwritePolicy;
pub use pod_dependencies::required_objects;
pub use pvc_data_recovery::{possibly_retained_volumes, uses_claim};
pub use restore_managed_fields::{merge_old_managers, reassign_applied_fields};
pub use revert_fields::{FieldRevertResult, UnrevertedField};
pub use service_allocations::drop_conflicting_allocation;
pub use undo_change::undo_change;
pub use undo_record::{UndoConflict, UndoRecord};
