//! Plans an object restore without contacting the API server: which objects to create, change or
//! skip, and in which order.
//!
//! A plan never keeps a stale UID. The garbage collector deletes an object whose owner reference
//! has the wrong UID. A PersistentVolume whose `claimRef` has the UID of a deleted claim is
//! released, and with reclaim policy `Delete` its disk is destroyed.
//!
//! - `build`, `item`, `options`, `object_id`: the plan, its entries and its inputs.
//! - `creation_order`, `pod_dependencies`: creation order, and the objects that a workload
//!   requires.
//! - `skip_rules`, `one_off_tasks`: objects that are not restored.
//! - `strip_metadata`, `per_kind_edits`, `service_allocations`, `strip_database_bootstrap`:
//!   adjustments before creation.
//! - `pvc_data_recovery`, `requested_volumes`, `disk_identity`: the data behind claims and volumes.
//! - `paused_workloads`, `autoscalers`, `stateful_operators`: workloads that must wait for their
//!   data.
//! - `overwrite_policy`, `revert_fields`, `field_managers`, `field_precedence`: reverting existing
//!   objects.
//! - `restore_managed_fields`: restoring `managedFields`.
//! - `user_hints`, `gitops_warnings`: notes and warnings for the user.
//! - `undo_change`, `undo_record`: undoing a restore.

mod autoscalers;
mod build;
mod creation_order;
mod disk_identity;
mod field_managers;
mod field_precedence;
mod gitops_warnings;
mod item;
mod object_id;
mod one_off_tasks;
mod options;
mod overwrite_policy;
mod paused_workloads;
mod per_kind_edits;
mod pod_dependencies;
mod pvc_data_recovery;
mod requested_volumes;
mod restore_managed_fields;
mod revert_fields;
mod service_allocations;
mod skip_rules;
mod stateful_operators;
mod strip_database_bootstrap;
mod strip_metadata;
#[cfg(test)]
mod tests;
mod undo_change;
mod undo_record;
mod user_hints;

pub use build::{ObjectRestorePlan, build_restore_plan, strip_server_fields};
pub use gitops_warnings::{GitOpsWarning, gitops_warnings};
pub use item::{ObjectAction, PlanItem};
pub use object_id::{ObjectId, str_at};
pub use options::ObjectRestoreOptions;
pub use overwrite_policy::OverwritePolicy;
pub use per_kind_edits::service_account_patch;
pub use pod_dependencies::required_objects;
pub use pvc_data_recovery::{possibly_retained_volumes, uses_claim};
pub use restore_managed_fields::{merge_old_managers, reassign_applied_fields};
pub use revert_fields::{FieldRevertResult, UnrevertedField};
pub use service_allocations::drop_conflicting_allocation;
pub use undo_change::undo_change;
pub use undo_record::{UndoConflict, UndoRecord};
#[cfg(feature = "kubernetes")]
pub(crate) use {object_id::array_items, strip_metadata::remove_annotations};
