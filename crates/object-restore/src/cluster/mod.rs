//! Restores objects through the API server, with the user's permissions.
//!
//! [`plan_restore`] computes and validates a plan, and [`apply()`] carries it out and writes an
//! undo file. [`plan_undo`] and [`undo()`] revert it. The caller supplies the [`ObjectHistory`] and
//! receives each [`ObjectRestoreEvent`].

mod api;
mod apply;
mod changes;
mod error;
mod event;
mod history;
mod live;
mod manifests;
mod prepare;
mod related;
mod retain_volumes;
mod undo;
mod undo_file;
mod validate;
mod warnings;
mod write;

pub use api::DynamicClient;
pub use apply::{ApplyOutcome, apply};
pub use changes::ObjectChanges;
pub use error::{ObjectRestoreError, UndoFileError};
pub use event::{ObjectChangeKind, ObjectRestoreEvent, RestoreEventSink};
pub use history::{
    HistoryError, ObjectHistory, ObjectLog, ObjectLogEntry, PastObjects, PointInTime,
};
pub use live::{argo_applications, counted_kind, has_namespace};
pub use manifests::{ExportedManifest, export_manifests};
pub use prepare::{PlanOptions, ValidatedRestorePlan, plan_restore};
pub use related::add_custom_resource_data;
pub use retain_volumes::retain_namespace_volumes;
pub use undo::{UndoOutcome, UndoPlan, find_irreversible, plan_undo, undo};
pub use warnings::{RestorePlanWarning, check_earlier_deletion, check_etcd_capacity};
