//! Restores objects through the API server, with the user's permissions.
//!
//! [`plan_restore`] computes and validates a plan, and [`apply()`] carries it out and writes an
//! undo file. [`plan_undo`] and [`undo()`] revert it. The caller supplies the [`History`] and
//! receives each [`Event`].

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

pub use api::Api;
pub use apply::{Outcome, apply};
pub use changes::Changes;
pub use error::{Error, UndoFileError};
pub use event::{Change, Event, Sink};
pub use history::{Found, History, HistoryError, Log, LogEntry, PointInTime};
pub use live::{argo_applications, counted_kind, has_namespace};
pub use manifests::{Manifest, manifests};
pub use prepare::{PlanOptions, RestorePlan, plan_restore};
pub use related::add_claims;
pub use retain_volumes::retain_volumes_in;
pub use undo::{UndoOutcome, UndoPlan, irreversible, plan_undo, undo};
pub use warnings::{Warning, earlier_deletion, too_large};
