//! Defines the events that a restore or an undo reports while it runs.

use super::error::UndoFileError;
use crate::plan::ObjectId;
use cluster_client::api_error_message;
use std::fmt;
use std::path::Path;
use text::display::with_causes;
use text::escape::one_line;
use text::shell::ShellCommand;

pub type RestoreEventSink<'s> = &'s dyn Fn(ObjectRestoreEvent<'_>);

#[derive(Debug, Clone, Copy)]
pub enum AppliedChangeKind {
    Created,
    Updated,
    Reverted,
    Deleted,
}

/// Progress, or a problem that does not stop the work.
#[derive(Clone, Copy)]
pub enum ObjectRestoreEvent<'e> {
    Changed(AppliedChangeKind, &'e ObjectId),
    /// An object was written, but differs from the plan as described.
    Adjusted(&'e ObjectId, &'e str),
    /// A volume is about to be deleted, and `command` would retain it.
    VolumeAtRisk {
        name: &'e str,
        command: &'e ShellCommand,
    },
    VolumeRetained {
        name: &'e str,
    },
    VolumeNotRetained {
        name: &'e str,
        command: &'e ShellCommand,
        error: &'e kube::Error,
    },
    VolumesUnknown {
        namespace: &'e str,
        error: &'e kube::Error,
    },
    ScalersUnknown {
        kind: &'e str,
        namespace: &'e str,
        error: &'e kube::Error,
    },
    ApplicationsUnknown(&'e kube::Error),
    HistoryIncomplete(&'e str),
    ManifestsWithoutData,
    UndoFileNotSaved(&'e UndoFileError),
    UndoFileNotRemoved(&'e Path, &'e std::io::Error),
}

impl fmt::Display for ObjectRestoreEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            ObjectRestoreEvent::Changed(kind, id) => match kind {
                AppliedChangeKind::Created => write!(f, "created {id}"),
                AppliedChangeKind::Updated => write!(f, "updated {id}"),
                AppliedChangeKind::Reverted => write!(f, "reverted {id}"),
                AppliedChangeKind::Deleted => write!(f, "deleted {id}"),
            },
            ObjectRestoreEvent::Adjusted(id, note) => write!(f, "{id}: {note}"),
            ObjectRestoreEvent::VolumeAtRisk { name, command } => write!(
                f,
                "warning: PersistentVolume {} and its underlying disk are about to be deleted. To \
                 keep the data, rerun with --yes, or run this now: {command}",
                one_line(name)
            ),
            ObjectRestoreEvent::VolumeRetained { name } => write!(
                f,
                "patched PersistentVolume {} to prevent its data from being deleted along with \
                 the namespace",
                one_line(name)
            ),
            ObjectRestoreEvent::VolumeNotRetained {
                name,
                command,
                error,
            } => write!(
                f,
                "cannot patch PersistentVolume {} to retain its data: {}. The underlying disk is \
                 about to be deleted. To keep it, run this now: {command}",
                one_line(name),
                api_error_message(error)
            ),
            ObjectRestoreEvent::VolumesUnknown { namespace, error } => write!(
                f,
                "cannot check for volumes pending deletion in namespace {namespace}: {}",
                api_error_message(error)
            ),
            ObjectRestoreEvent::ScalersUnknown {
                kind,
                namespace,
                error,
            } => write!(
                f,
                "cannot check for {kind} objects that scale workloads in namespace {namespace}: {}",
                api_error_message(error)
            ),
            ObjectRestoreEvent::ApplicationsUnknown(error) => write!(
                f,
                "cannot check whether Argo CD manages these objects: {}",
                api_error_message(error)
            ),
            ObjectRestoreEvent::HistoryIncomplete(problem) => f.write_str(problem),
            ObjectRestoreEvent::ManifestsWithoutData => f.write_str(
                "warning: applying these PVC manifests will create empty volumes, without the \
                 original data. To recover the data, first run `kubectl lifeboat restore` with \
                 --yes instead of --output",
            ),
            ObjectRestoreEvent::UndoFileNotSaved(error) => write!(
                f,
                "warning: cannot save the undo file, so this restore cannot be reverted with \
                 --undo: {}",
                with_causes(error)
            ),
            ObjectRestoreEvent::UndoFileNotRemoved(path, error) => {
                write!(f, "cannot remove {}: {error}", path.display())
            }
        }
    }
}
