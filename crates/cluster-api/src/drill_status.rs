//! Defines the part of a `NodeBackup` that reports restore drills.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of a node's restore drills.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct DrillStatus {
    /// The last drill that ran on this node. It is omitted until the node has had its turn.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<CompletedDrill>,
    /// The reason that a more recent drill was skipped. It is omitted if none was.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skipped: Option<String>,
    /// The time since which restored data has been waiting for the operator's Job to start etcd.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub job_requested_at: Option<String>,
}

/// The result of a restore drill.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct CompletedDrill {
    /// The time when the drill finished, according to the node's clock.
    #[schemars(extend("format" = "date-time"))]
    pub finished_at: String,
    /// The name of the backup that was restored.
    pub backup: String,
    /// Whether the drill finished without a failed step.
    pub passed: bool,
    /// Whether etcd was started on the restored data.
    pub etcd_started: bool,
    /// A human-readable summary of the result.
    pub message: String,
}
