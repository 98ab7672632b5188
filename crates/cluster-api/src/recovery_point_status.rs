//! Defines the part of a `NodeBackup` that reports the measured RPO.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The most recent points in time that can be restored. All times are according to the node's
/// clock.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct RecoveryPointStatus {
    /// The time of this measurement. It is refreshed every minute on a node that uploads changes,
    /// and every five minutes on other nodes.
    #[schemars(extend("format" = "date-time"))]
    pub measured_at: String,
    /// The start of the period that the worst ages cover: 24 hours ago, or when the backup server
    /// started.
    #[schemars(extend("format" = "date-time"))]
    pub worst_since: String,
    /// What the node's own disk can restore.
    pub local: MeasuredRecoveryPoint,
    /// The length of the unbroken period up to the local recovery point that can be restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window_seconds: Option<i64>,
    /// What the node's uploads can restore. Events, Leases and status updates can be up to two
    /// minutes older.
    pub offsite: MeasuredRecoveryPoint,
    /// Whether continuous off-site backup is enabled on this node.
    pub continuous: bool,
    /// Whether this node is currently responsible for uploading changes.
    pub uploading: bool,
    /// A human-readable description of why changes cannot be uploaded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upload_problem: Option<String>,
    /// A human-readable description of why the last heartbeat request failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heartbeat_problem: Option<String>,
}

/// A recovery point and its worst recent age.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct MeasuredRecoveryPoint {
    /// Every change up to this time can be restored. It is omitted if it is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub time: Option<String>,
    /// The highest age that the recovery point has reached since worstSince.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub worst_age_seconds: Option<i64>,
}

impl RecoveryPointStatus {
    /// Returns how often the node refreshes this status. Each refresh is a write to etcd.
    pub fn refresh_interval_s(&self) -> i64 {
        if self.uploading { 60 } else { 300 }
    }
}
