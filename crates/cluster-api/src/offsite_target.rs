//! `OffsiteTarget`: where the nodes copy their backups. `Backup` has the fields of OpenShift's, so it has no place for this.

// kube's derive repeats each `pub struct` in a private module, where the lint looks for it.
#![allow(unreachable_pub)]

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The target that all backup servers use.
pub const DEFAULT_TARGET: &str = "default";
/// The Secret with the credentials of the store. Only the pods of the backup servers mount it, and nothing else of the program reads it.
pub const CREDENTIALS_SECRET: &str = "etcd-lifeboat-offsite";
/// Default of `spec.schedule`.
pub const DEFAULT_COPY_SCHEDULE: &str = "@hourly";

/// The destination, encryption keys, schedule and retention policy for off-site backups.
#[derive(CustomResource, JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "lifeboat.etcd.io",
    version = "v1alpha1",
    kind = "OffsiteTarget",
    plural = "offsitetargets",
    doc = "OffsiteTarget configures the object store to which the control-plane nodes upload \
     off-site backups. Only the OffsiteTarget named \"default\" is used. Credentials are \
     read from the Secret etcd-lifeboat-offsite in the operator's namespace.",
    derive = "PartialEq",
    derive = "Default",
    printcolumn = r#"{"name":"URL","type":"string","jsonPath":".spec.url"}"#,
    printcolumn = r#"{"name":"Schedule","type":"string","jsonPath":".spec.schedule"}"#,
    printcolumn = r#"{"name":"Lock","type":"string","jsonPath":".spec.lock"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
pub struct OffsiteTargetSpec {
    /// The destination bucket and prefix, such as s3://backups/etcd, az://container/etcd or
    /// gs://backups/etcd. Use a separate prefix for each cluster.
    #[schemars(length(min = 1, max = 2048))]
    pub url: String,
    /// The public keys to which off-site backups are encrypted, as printed by `etcd-lifeboat
    /// offsite keygen`. It is best to use two keys and to store the private keys in separate
    /// locations outside the cluster.
    #[schemars(length(min = 1, max = 16), inner(length(max = 4096)))]
    pub recipients: Vec<String>,
    /// The schedule on which the latest backup is uploaded, as a five-field cron expression or a
    /// descriptor such as @hourly. Defaults to @hourly.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 512))]
    pub schedule: String,
    /// The IANA time zone in which the schedule is interpreted, such as Europe/Berlin. Defaults to
    /// UTC.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 64))]
    pub time_zone: String,
    /// The retention policy for off-site backups. If keep is omitted, 48 hourly, 14 daily, 8 weekly
    /// and 12 monthly backups are retained. If keep is set, omitted fields default to 0, and at
    /// least one field must be greater than 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<KeepCopies>,
    /// The S3 Object Lock mode that protects off-site backups from deletion until they expire.
    /// Governance and Compliance require a bucket with Object Lock enabled. Defaults to None.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock: Option<CopyLock>,
    /// The maximum upload rate per node, in MiB per second. By default, the rate is unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub max_bandwidth_mib: Option<i64>,
    /// The names of the nodes that upload their backups. Defaults to all control-plane nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 100), inner(length(max = 253)))]
    pub nodes: Vec<String>,
}

/// The retention policy for off-site backups. If keep is omitted, 48 hourly, 14 daily, 8 weekly and
/// 12 monthly backups are retained. If keep is set, omitted fields default to 0, and at least one
/// field must be greater than 0.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct KeepCopies {
    /// The number of hourly backups to retain. Defaults to 48 if keep is omitted entirely, and to 0
    /// otherwise.
    #[schemars(range(min = 0, max = 1000))]
    pub hours: i32,
    /// The number of daily backups to retain. Defaults to 14 if keep is omitted entirely, and to 0
    /// otherwise.
    #[schemars(range(min = 0, max = 1000))]
    pub days: i32,
    /// The number of weekly backups to retain. Defaults to 8 if keep is omitted entirely, and to 0
    /// otherwise.
    #[schemars(range(min = 0, max = 1000))]
    pub weeks: i32,
    /// The number of monthly backups to retain. Defaults to 12 if keep is omitted entirely, and to
    /// 0 otherwise.
    #[schemars(range(min = 0, max = 1000))]
    pub months: i32,
}

/// The S3 Object Lock mode that protects off-site backups from deletion until they expire.
/// Governance and Compliance require a bucket with Object Lock enabled. Defaults to None.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CopyLock {
    /// Anyone with permission to delete objects can delete a backup.
    #[default]
    None,
    /// Only users with permission to bypass the lock can delete a backup before it expires.
    Governance,
    /// No one can delete a backup before it expires.
    Compliance,
    /// A value of a later version.
    #[serde(other)]
    #[schemars(skip)]
    Other,
}
