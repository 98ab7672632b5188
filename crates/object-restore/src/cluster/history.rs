//! Defines the queries about past objects that a restore needs answered.

use jiff::Timestamp;
use kubernetes_objects::FieldChange;
use serde_json::Value;

/// Why a query failed.
pub type HistoryError = Box<dyn std::error::Error + Send + Sync>;

/// The past of a cluster. `what` selects objects as the arguments of `kubectl get` do.
pub trait History {
    /// Returns objects as they were at a point in time.
    fn get(
        &self,
        what: &[String],
        namespace: Option<&str>,
        when: PointInTime,
    ) -> impl Future<Output = Result<Found, HistoryError>>;

    /// Returns all known changes to objects.
    fn log(
        &self,
        what: &[String],
        namespace: Option<&str>,
    ) -> impl Future<Output = Result<Log, HistoryError>>;

    /// Returns the space that is left in etcd, if it is known.
    fn free_bytes(&self) -> impl Future<Output = Option<u64>>;
}

/// Which state of an object to read.
#[derive(Debug, Clone, Copy)]
pub enum PointInTime {
    Latest,
    Time(Timestamp),
    Revision(i64),
    BeforeDeletion,
}

/// The answer to [`History::get`].
pub struct Found {
    pub objects: Vec<Value>,
    /// What could not be read.
    pub problems: Vec<String>,
}

/// The answer to [`History::log`].
#[derive(Default)]
pub struct Log {
    /// How far back the change log reaches.
    pub since: Option<Timestamp>,
    /// The changes, newest first.
    pub entries: Vec<LogEntry>,
}

/// One change to an object.
pub struct LogEntry {
    /// The kind and the name, separated by a space.
    pub name: String,
    pub at: Option<Timestamp>,
    /// Such as `deleted`.
    pub what: String,
    pub fields: Vec<FieldChange>,
}
