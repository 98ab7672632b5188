//! Defines the queries about past objects that a restore depends on.

use jiff::Timestamp;
use kubernetes_objects::FieldChange;
use queries::PointInTime;
use serde_json::Value;

pub type ObjectHistoryError = Box<dyn std::error::Error + Send + Sync>;

/// A source of past object states. `selectors` are like the arguments of `kubectl get`.
pub trait ObjectHistorySource {
    fn get(
        &self,
        selectors: &[String],
        namespace: Option<&str>,
        when: PointInTime,
    ) -> impl Future<Output = Result<PastObjects, ObjectHistoryError>>;

    /// Returns all known changes to objects.
    fn log(
        &self,
        selectors: &[String],
        namespace: Option<&str>,
    ) -> impl Future<Output = Result<ObjectLog, ObjectHistoryError>>;

    /// Returns the free space in etcd, if known.
    fn free_bytes(&self) -> impl Future<Output = Option<u64>>;
}

pub struct PastObjects {
    pub objects: Vec<Value>,
    /// Messages about anything that could not be read.
    pub problems: Vec<String>,
}

#[derive(Default)]
pub struct ObjectLog {
    /// The start of the change log.
    pub since: Option<Timestamp>,
    /// The changes, newest first.
    pub entries: Vec<ObjectLogEntry>,
}

pub struct ObjectLogEntry {
    /// The kind and the name, separated by a space.
    pub name: String,
    pub at: Option<Timestamp>,
    /// The type of change, such as `deleted`.
    pub action: String,
    pub fields: Vec<FieldChange>,
}
