//! Plans an object restore without contacting the API server: which objects to create, change or
//! skip, and in which order.
//!
//! A plan never keeps a stale UID. The garbage collector deletes an object whose owner reference
//! has the wrong UID. A PersistentVolume whose `claimRef` has the UID of a deleted claim is
//! released, and with reclaim policy `Delete` its disk is destroyed.
//!
//! - `build`, `item`, `options`, `object_id`: the plan, its entries and its inputs.
//! - `order`, `dependencies`: creation order, and the objects that a workload requires.
//! - `skipped`, `one_shot_requests`: objects that are not restored.
//! - `metadata`, `kinds`, `services`, `database_bootstrap`: adjustments before creation.
//! - `volumes`, `named_volumes`, `disk`: the data behind claims and volumes.
//! - `paused_workloads`, `scalers`, `operators`: workloads that must wait for their data.
//! - `existing`, `merge`, `field_managers`, `field_precedence`: reverting existing objects.
//! - `ownership`: restoring `managedFields`.
//! - `advice`, `gitops`: notes and warnings for the user.
//! - `undo`, `undo_record`: undoing a restore.

mod advice;
mod build;
mod database_bootstrap;
mod dependencies;
mod disk;
mod existing;
mod field_managers;
mod field_precedence;
mod gitops;
mod item;
mod kinds;
mod merge;
mod metadata;
mod named_volumes;
mod object_id;
mod one_shot_requests;
mod operators;
mod options;
mod order;
mod ownership;
mod paused_workloads;
mod scalers;
mod services;
mod skipped;
#[cfg(test)]
mod tests;
mod undo;
mod undo_record;
mod volumes;

pub use build::{ObjectRestorePlan, build_restore_plan, strip_server_fields};
pub use dependencies::required_objects;
pub use existing::OverwritePolicy;
pub use gitops::{GitOpsWarning, gitops_warnings};
pub use item::{ObjectAction, PlanItem};
pub use kinds::service_account_patch;
pub use merge::{RevertedObject, UnrevertedField};
pub use object_id::{ObjectId, str_at};
pub use options::ObjectRestoreOptions;
pub use ownership::{merge_old_managers, reassign_applied_fields};
pub use services::drop_conflicting_allocation;
pub use undo::undo_change;
pub use undo_record::{UndoConflict, UndoRecord};
pub use volumes::{possibly_retained_volumes, uses_claim};
#[cfg(feature = "kubernetes")]
pub(crate) use {metadata::remove_annotations, object_id::array_items};
