//! Defines the messages of a session. Each is a line of JSON, and a request is answered by any
//! number of replies that end with `Done` or `Failed`.
//!
//! The node keeps no index: its pod has little memory. No request depends on an earlier one, so the
//! client can reconnect at any time, and the log can be merged while it is being read.

use super::field_excerpt::FieldExcerpt;
use jiff::Timestamp;
use policy::metadata::BackupMetadata;
use repository::logbook::Timestamped;
use repository::logbook::drill_event::DrillEvent;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BrowseRequest {
    /// Starts bringing the change log up to date. There is no reply until that has finished, so the
    /// client repeats the request, and can send others in between.
    Sync,
    Summary,
    /// Lists the objects in the newest known state.
    Names,
    /// Lists the changes in a span, or with `noise`, some of those that are otherwise only counted.
    Changes {
        span: LogSpan,
        first_key: String,
        noise: Option<NoiseFilter>,
    },
    /// Describes each of these changes to a key.
    Details {
        changes: Vec<(String, ChangeId)>,
        with_objects: bool,
    },
    /// Reads a key at a point in time, by default the newest.
    State {
        key: String,
        at: Option<Timestamp>,
    },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BrowseReply {
    Synced(SyncResult),
    Summary(Box<NodeSummary>),
    /// The revision at which the objects were listed.
    Revision(i64),
    Object(ObjectRef, Vec<RecordedChange>),
    /// The number of changes of a class in a minute since the epoch.
    Noise(i64, NoiseClass, u64),
    /// The request has used its time slice, and continues with this `first_key`.
    ResumeAt(String),
    Details(ChangeDetails),
    State(ObjectState),
    /// A reason why the results are incomplete.
    Warning(String),
    /// Another command is using the pod's memory. The client repeats the request later.
    Busy,
    Done,
    Failed(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SyncResult {
    /// At this time, the member responded and had a leader, and the log has all of its changes.
    Current(Timestamp),
    NoServer,
    Failed(String),
}

/// The contents of a backup directory.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeSummary {
    /// The change log, oldest first.
    pub spans: Vec<LogSpan>,
    pub newest: Option<BackupMetadata>,
    /// The times of the retained, verified backups.
    pub backups: Vec<Timestamp>,
    /// Today's backup runs, and whether each succeeded.
    pub runs: Vec<(Timestamp, bool)>,
    /// The size of the database on recent days.
    pub sizes: Vec<(Timestamp, u64)>,
    pub drills: Vec<Timestamped<DrillEvent>>,
}

/// A range of revisions for which the log has every change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSpan {
    pub incarnation: u64,
    /// Whether etcd has been neither reset nor restored since.
    pub is_current: bool,
    /// Exclusive.
    pub after: i64,
    pub to: i64,
    pub since: Timestamp,
    pub until: Timestamp,
}

/// A Kubernetes object, named as kubectl names it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectRef {
    pub key: String,
    pub resource: String,
    pub kind: String,
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    pub name: String,
}

impl ObjectRef {
    pub fn is_secret(&self) -> bool {
        self.resource == "secrets"
    }

    pub fn is_namespace(&self) -> bool {
        self.resource == "namespaces"
    }
}

/// The position of a change in one node's log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ChangeId {
    pub incarnation: u64,
    pub revision: i64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedChange {
    pub id: ChangeId,
    pub kind: ChangeKind,
    /// The time of the change, or the latest possible time if it is not exact.
    pub at: Timestamp,
    pub is_exact: bool,
    /// A time at which the change had not yet been made.
    pub before: Option<Timestamp>,
    /// The field manager.
    pub client: Option<Box<str>>,
    /// Whether controllers or Helm create and delete such objects as a matter of course.
    pub is_routine: bool,
    /// A hash of the value, which identifies a change that a restored etcd has inherited.
    pub digest: u32,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ChangeKind {
    Created,
    #[default]
    Updated,
    /// Deleted in a single step.
    Deleted,
    /// Marked for deletion.
    Terminating,
    /// Removed after it had been marked for deletion.
    Finalized,
}

impl ChangeKind {
    pub fn is_removal(self) -> bool {
        matches!(self, ChangeKind::Deleted | ChangeKind::Finalized)
    }
}

/// Changes that are too frequent to be listed individually.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NoiseClass {
    Leases,
    Status,
    Events,
    Reports,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NoiseFilter {
    pub class: NoiseClass,
    pub since: Timestamp,
    pub until: Timestamp,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ChangeDetails {
    /// The first few changed fields, without the values of Secrets.
    pub fields: Vec<FieldExcerpt>,
    pub field_count: usize,
    /// The message of an Event.
    pub message: Option<String>,
    pub before: ObjectState,
    pub after: ObjectState,
}

/// A version of an object. If both fields are `None`, the object did not exist.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ObjectState {
    /// The object is sent as text, because it may be nested as deeply as the parser allows.
    pub json: Option<String>,
    /// Why the state is unknown or may be inaccurate.
    pub problem: Option<String>,
}
