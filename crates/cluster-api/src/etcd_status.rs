//! Defines the part of a `NodeBackup` that describes etcd itself.

use policy::metadata::BackupMetadata;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The membership and quota of etcd, as recorded in a backup.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct EtcdStatus {
    /// The ID of the member that was backed up, in hexadecimal.
    pub member_id: String,
    /// The etcd version of that member.
    pub version: String,
    /// The number of voting members in the etcd cluster.
    pub voters: i64,
    /// The smallest storage quota that any member reported. It is omitted if it is unknown or
    /// unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota_bytes: Option<i64>,
    /// The time when the database is projected to reach its quota. It is omitted if there is no
    /// forecast.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub full_at: Option<String>,
}

impl EtcdStatus {
    pub fn from_metadata(backup: &BackupMetadata) -> Self {
        let space = backup.space.as_ref();
        let voters = backup.members.iter().filter(|member| !member.learner);
        EtcdStatus {
            member_id: backup.member.id.clone(),
            version: backup.member.etcd_version.clone(),
            voters: voters.count().try_into().unwrap_or(i64::MAX),
            quota_bytes: space.and_then(|space| space.quota_bytes?.try_into().ok()),
            full_at: space.and_then(|space| Some(space.forecast.as_ref()?.full_at.to_string())),
        }
    }
}
