//! Restores objects through the API server, with the user's permissions.
//!
//! [`prepare_restore`] computes and validates a plan, and [`apply()`] carries it out and writes an
//! undo file. [`plan_undo`] and [`undo()`] revert it. The caller supplies the
//! [`ObjectHistorySource`] and receives each [`ObjectRestoreEvent`].

mod add_related_objects;
mod apply;
mod dry_run;
mod dynamic_client;
mod error;
mod event;
mod export_manifests;
mod field_changes;
mod history_source;
mod live_objects;
mod plan_restore;
mod plan_warnings;
mod prepare;
mod retain_volumes;
mod selection;
mod server_history;
mod suggested_commands;
mod undo;
mod undo_file;
mod write_object;

pub use add_related_objects::add_custom_resource_data;
pub use apply::{ApplyOutcome, apply};
pub use dynamic_client::DynamicClient;
pub use error::{ObjectRestoreError, UndoFileError};
pub use event::{AppliedChangeKind, ObjectRestoreEvent, RestoreEventSink};
pub use export_manifests::{ExportedManifest, export_manifests};
pub use field_changes::ObjectFieldChanges;
pub use history_source::{
    ObjectHistoryError, ObjectHistorySource, ObjectLog, ObjectLogEntry, PastObjects,
};
pub use live_objects::{argo_applications, counted_kind, is_namespace_terminating};
pub use plan_restore::{RestorePlanRequest, ValidatedRestorePlan, plan_restore};
pub use plan_warnings::{RestorePlanWarning, check_earlier_deletion, check_etcd_capacity};
pub use prepare::{PreparedRestore, RestoreRequest, prepare_restore};
pub use retain_volumes::retain_namespace_volumes;
pub use server_history::ServerHistory;
pub use suggested_commands::pin_commands;
pub use undo::{UndoOutcome, UndoPlan, find_irreversible, plan_undo, undo};
