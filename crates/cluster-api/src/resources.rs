//! Defines the custom resources. A backup server may run against the previous version's CRDs, so a
//! new version must not remove a field, tighten a rule or add an enum value.
//!
//! `Backup` and `EtcdBackup` match OpenShift's versions, names, fields and values (openshift/api:
//! `config/v1alpha1/types_backup.go`, `operator/v1alpha1/types_etcdbackup.go`), and use its groups
//! where a cluster has them, so that the same objects work with both. `NodeBackup` is our own. It
//! has a status and an empty spec, as `kubectl` and dashboards expect.

// kube's derive repeats each `pub struct` in a private module, which triggers this lint.
#![allow(unreachable_pub)]

use crate::api_group::{ApiGroup, DynamicGroupResource};
use crate::drill_status::DrillStatus;
use crate::etcd_status::EtcdStatus;
use crate::offsite_target::OffsiteTarget;
use crate::recovery_point_status::RecoveryPointStatus;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, JSONSchemaProps, JSONSchemaPropsOrArray,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, CustomResourceExt, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The `Backup` that stores backups on every control-plane node.
pub const DEFAULT_BACKUP: &str = "default";
/// Default of `spec.etcd.schedule`.
pub const DEFAULT_SCHEDULE: &str = "*/5 * * * *";
/// Default of `spec.etcd.timeZone`.
pub const DEFAULT_TIME_ZONE: &str = "UTC";
/// Default of `maxNumberOfBackups` for `Backup/default`.
pub const DEFAULT_BACKUP_RETENTION_NUMBER: i32 = 3;
/// Default of `maxNumberOfBackups` for every other `Backup`.
pub const DEFAULT_RETENTION_NUMBER: i32 = 15;
/// Default of `maxSizeOfBackupsGb`, in GiB.
pub const DEFAULT_RETENTION_SIZE_GB: i32 = 10;
/// Annotation of an `EtcdBackup`: the `Backup` that requested it.
pub const BACKUP_ANNOTATION: &str = "lifeboat.etcd.io/backup";
/// Annotation of a `Backup`: an RFC 3339 time. Each server whose latest backup is older takes one
/// immediately.
pub const REQUESTED_AT: &str = "lifeboat.etcd.io/backup-requested-at";
/// The maximum number of additional etcd instances in a `NodeBackup` status.
pub const MAX_OTHER_ETCD_ENTRIES: usize = 8;
/// The maximum number of backups in a `NodeBackup` status.
pub const MAX_NODE_BACKUP_ENTRIES: usize = 20;

pub type Backup = DynamicGroupResource<BackupDefinition>;
pub type EtcdBackup = DynamicGroupResource<EtcdBackupDefinition>;

/// The desired backup configuration. The Backup named "default" stores backups on the local disk of
/// every control-plane node. Any other Backup stores them in a PersistentVolumeClaim, or on the
/// local disks if pvcName is empty.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "config.openshift.io",
    version = "v1alpha1",
    kind = "Backup",
    root = "BackupDefinition",
    plural = "backups",
    doc = "Backup configures scheduled backups of etcd. The Backup named \"default\" stores them \
     on the local disk of every control-plane node.",
    status = "BackupStatus",
    derive = "PartialEq",
    printcolumn = r#"{"name":"Schedule","type":"string","jsonPath":".spec.etcd.schedule"}"#,
    printcolumn = r#"{"name":"Zone","type":"string","jsonPath":".spec.etcd.timeZone"}"#,
    printcolumn = r#"{"name":"Retention","type":"string","jsonPath":".spec.etcd.retentionPolicy.retentionType"}"#,
    printcolumn = r#"{"name":"Degraded","type":"string","jsonPath":".status.conditions[?(@.type=='Degraded')].status"}"#,
    printcolumn = r#"{"name":"Reason","type":"string","jsonPath":".status.conditions[?(@.type=='Degraded')].reason"}"#,
    printcolumn = r#"{"name":"Evaluated","type":"date","jsonPath":".status.lastEvaluated"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
pub struct BackupSpec {
    /// The schedule, storage location and retention policy for etcd backups.
    pub etcd: EtcdBackupPolicy,
}

/// The schedule, storage location and retention policy for etcd backups.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct EtcdBackupPolicy {
    /// The backup schedule, as a five-field cron expression or a descriptor such as @hourly.
    /// Defaults to every five minutes.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 512), extend("x-kubernetes-validations" = crate::cel_rules::schedule_rules()))]
    pub schedule: String,
    /// The IANA time zone in which the schedule is interpreted, such as Europe/Berlin. Defaults to
    /// UTC.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 64), extend("x-kubernetes-validations" = crate::cel_rules::time_zone_rules()))]
    pub time_zone: String,
    /// The policy that determines which backups are retained. The latest verified backup is always
    /// retained. By default, the latest 15 backups are retained, or the latest 3 for the Backup
    /// named "default".
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention_policy: Option<RetentionPolicy>,
    /// The name of the PersistentVolumeClaim in which to store backups. The claim must be in the
    /// operator's namespace. If this field is empty, backups are stored on the local disk of every
    /// control-plane node. It must not be set on the Backup named "default".
    #[serde(skip_serializing_if = "String::is_empty")]
    pub pvc_name: String,
}

/// The policy that determines which backups are retained. The latest verified backup is always
/// retained. By default, the latest 15 backups are retained, or the latest 3 for the Backup named
/// "default".
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct RetentionPolicy {
    /// The type of retention limit. RetentionNumber limits the number of backups, and RetentionSize
    /// limits their total size. Defaults to RetentionNumber.
    pub retention_type: RetentionType,
    /// The limit that applies when retentionType is RetentionNumber.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention_number: Option<RetentionNumber>,
    /// The limit that applies when retentionType is RetentionSize.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention_size: Option<RetentionSize>,
}

/// The type of retention limit. RetentionNumber limits the number of backups, and RetentionSize
/// limits their total size. Defaults to RetentionNumber.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RetentionType {
    /// The default, which is the same as RetentionNumber.
    #[default]
    #[serde(rename = "")]
    Default,
    /// Limits the number of backups.
    RetentionNumber,
    /// Limits the total size of the backups.
    RetentionSize,
    /// A value of a later version. It can be read, so that one unknown `Backup` does not hide all others.
    #[serde(other)]
    #[schemars(skip)]
    Other,
}

/// Limits the number of backups.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct RetentionNumber {
    /// The number of most recent backups to retain. Defaults to 15, or to 3 for the Backup named
    /// "default".
    #[schemars(range(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_number_of_backups: Option<i32>,
}

/// Limits the total size of the backups.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct RetentionSize {
    /// The maximum total size of the retained backups, in GiB. The oldest backups are deleted
    /// first, and the latest backup is always retained. Defaults to 10.
    #[schemars(range(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_size_of_backups_gb: Option<i32>,
}

/// The observed state of the Backup.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupStatus {
    /// The current conditions of the Backup. If backups are not up to date, the Degraded condition
    /// is True and gives the reason.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
    /// The time of the next scheduled backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_run: Option<String>,
    /// The last time the operator checked whether the backups are up to date. The check runs every
    /// five minutes, and the conditions reflect its most recent result.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub last_evaluated: Option<String>,
}

/// The specification of the on-demand backup.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "operator.openshift.io",
    version = "v1alpha1",
    kind = "EtcdBackup",
    root = "EtcdBackupDefinition",
    plural = "etcdbackups",
    doc = "EtcdBackup requests a single on-demand backup of etcd. The result is reported in its \
     status.",
    status = "EtcdBackupStatus",
    derive = "PartialEq",
    printcolumn = r#"{"name":"Completed","type":"string","jsonPath":".status.conditions[?(@.type=='BackupCompleted')].status"}"#,
    printcolumn = r#"{"name":"Job","type":"string","jsonPath":".status.backupJob.name"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
pub struct EtcdBackupSpec {
    /// The name of the PersistentVolumeClaim in which to store the backup. The claim must be in the
    /// operator's namespace. If this field is empty, the backup is stored on the local disk of
    /// every control-plane node.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[x_kube(validation = Rule::new("self == oldSelf").message("pvcName is immutable once set"))]
    pub pvc_name: String,
}

/// The progress and result of the on-demand backup.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct EtcdBackupStatus {
    /// The current conditions of the backup. The condition types are BackupPending,
    /// BackupCompleted, BackupFailed and BackupSkipped.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
    /// A reference to the Job that takes the backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_job: Option<BackupJob>,
}

/// A reference to a Job.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct BackupJob {
    /// The namespace of the Job.
    #[schemars(length(min = 1))]
    pub namespace: String,
    /// The name of the Job.
    #[schemars(length(min = 1))]
    pub name: String,
}

/// This field is empty. NodeBackup is a status-only resource.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "lifeboat.etcd.io",
    version = "v1alpha1",
    kind = "NodeBackup",
    plural = "nodebackups",
    doc = "NodeBackup reports the state of the backups on one control-plane node. Its status is \
     written by that node.",
    status = "NodeBackupStatus",
    derive = "PartialEq",
    derive = "Default",
    printcolumn = r#"{"name":"Verified","type":"date","jsonPath":".status.lastVerified.finishedAt"}"#,
    printcolumn = r#"{"name":"Revision","type":"integer","jsonPath":".status.lastVerified.revision"}"#,
    printcolumn = r#"{"name":"Kept","type":"integer","jsonPath":".status.kept"}"#,
    printcolumn = r#"{"name":"Member","type":"string","jsonPath":".status.member"}"#,
    printcolumn = r#"{"name":"Problem","type":"string","jsonPath":".status.problem"}"#
)]
#[serde(rename_all = "camelCase")]
pub struct NodeBackupSpec {}

/// The state of the node's backups, as reported by the node.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeBackupStatus {
    /// The version of the backup server.
    pub version: String,
    /// The schedule that the backup server is using.
    pub schedule: String,
    /// The time zone in which the schedule is interpreted.
    pub time_zone: String,
    /// The node's role in the etcd cluster.
    pub member: NodeMember,
    /// The state of etcd at the time of the latest verified backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd: Option<EtcdStatus>,
    /// The latest verified backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_verified: Option<NodeBackupEntry>,
    /// The last completed backup attempt, whether successful or not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_attempt: Option<Attempt>,
    /// A human-readable description of the current problem. It is omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The time of the next scheduled backup, according to the node's clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_due: Option<String>,
    /// The number of verified backups on the node, including hourly and daily backups.
    pub kept: i64,
    /// The hourly and daily backups that the node retains in addition to the most recent ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<HistoryStatus>,
    /// A warning that is set after a copy of etcd's database file did not match the member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_copy_mismatch: Option<String>,
    /// The state of the node's change log. It is omitted if the node has no change log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change_log: Option<ChangeLogStatus>,
    /// The previous clusters for which the node still has backups. A previous cluster is the
    /// cluster as it was before etcd was reset or restored. At most 8 are listed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    pub former_clusters: Vec<FormerClusterStatus>,
    /// The number of backups on the node whose metadata or files are corrupt or missing.
    pub unreadable: i64,
    /// The most recent backups on the node. At most 20 are listed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 20))]
    pub backups: Vec<NodeBackupEntry>,
    /// The state of the node's backup volume. It is omitted if the node has no backup volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<VolumeStatus>,
    /// The state of the node's off-site backups. It is omitted if the node does not upload backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offsite: Option<OffsiteStatus>,
    /// The state of the node's restore drills. It is omitted before the first one, and if drills
    /// are turned off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drill: Option<DrillStatus>,
    /// The measured recovery points, on the node and off-site.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery_point: Option<RecoveryPointStatus>,
    /// The result of the pre-upgrade check for the next Kubernetes minor release. It is omitted
    /// until the check has run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_upgrade: Option<UpgradeStatus>,
    /// Additional etcd instances on the node, such as one dedicated to Events. At most 8 are
    /// listed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    pub other_etcds: Vec<OtherEtcdStatus>,
}

/// The hourly and daily backups that a node retains in addition to the most recent ones.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct HistoryStatus {
    /// The number of verified hourly and daily backups on the node.
    pub kept: i64,
    /// The start time of the oldest hourly or daily backup, according to the node's clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub oldest: Option<String>,
    /// The reason new hourly and daily backups are not being retained. Set only when the backup
    /// disk is the cause, for example when it is low on space.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_kept_because: Option<String>,
}

/// The cluster as it was before etcd was reset or restored.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct FormerClusterStatus {
    /// The name of the last backup taken before the reset or restore.
    pub newest_backup: String,
    /// A human-readable description of the cluster before the reset or restore.
    pub description: String,
    /// The last time the cluster was seen running before the reset or restore, according to the
    /// node's clock.
    #[schemars(extend("format" = "date-time"))]
    pub ended_at: String,
}

/// The time range that a node's change log covers.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct ChangeLogStatus {
    /// The start of the time range that the change log covers, according to the node's clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub since: Option<String>,
    /// The time at which the latest changes were read, according to the node's clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub until: Option<String>,
    /// The number of gaps in the change log, during which changes were not recorded.
    pub gaps: i64,
    /// A human-readable description of the recorded changes that did not match a backup in the last
    /// 24 hours.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mismatch: Option<String>,
    /// A human-readable description of why the last attempt to record changes failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// The state of a node's backup volume.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeStatus {
    /// The last time the volume was checked, according to the node's clock.
    #[schemars(extend("format" = "date-time"))]
    pub checked_at: String,
    /// The latest verified backup on the volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_copied: Option<NodeBackupEntry>,
    /// The number of verified backups on the volume.
    pub kept: i64,
    /// A human-readable description of the current problem. It is omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The most recent backups on the volume. At most 20 are listed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 20))]
    pub backups: Vec<NodeBackupEntry>,
}

/// The state of a node's off-site backups.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct OffsiteStatus {
    /// The URL of the off-site destination.
    pub url: String,
    /// The latest backup that has been uploaded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_copied: Option<OffsiteCopy>,
    /// The deadline for the next upload, according to the node's clock. After this time, the
    /// off-site backups are considered stale.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub stale_at: Option<String>,
    /// The hex-encoded public key used to verify the signatures on this node's off-site backups.
    pub signer: String,
    /// The last time `etcd-lifeboat offsite verify` confirmed that the off-site backups can be
    /// decrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub decrypted_at: Option<String>,
    /// The last time the node checked the destination for missing objects, according to the node's
    /// clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub listed_at: Option<String>,
    /// The last time the node spot-checked its off-site data by downloading a sample. Omitted if no
    /// check has run, for example because the credentials do not allow reads.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub read_at: Option<String>,
    /// A human-readable warning that off-site backups are no longer restorable, or will be deleted
    /// prematurely by a bucket lifecycle rule. Lost backups are reported for 30 days after
    /// detection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost: Option<String>,
    /// Set if another backup server has uploaded to the same destination under this node's identity
    /// in the last 24 hours. The value is the name of the latest backup it uploaded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub other_server: Option<String>,
    /// A human-readable description of the current problem. It is omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// The result of the pre-upgrade check, based on a node's latest backup.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct UpgradeStatus {
    /// The target version for the check, which is the next Kubernetes minor release.
    pub to: String,
    /// The findings that block the upgrade. Each entry names the failed check and the affected
    /// item. At most 10 are listed. Run `kubectl lifeboat upgrade-check` for remediation steps.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 10))]
    pub blocked_by: Vec<String>,
    /// The last time the check was run, according to the node's clock.
    #[schemars(extend("format" = "date-time"))]
    pub checked_at: String,
}

/// An off-site backup.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct OffsiteCopy {
    /// The name of the backup.
    pub name: String,
    /// The etcd revision of the backup.
    pub revision: i64,
    /// The time at which the backup was uploaded, according to the node's clock.
    #[schemars(extend("format" = "date-time"))]
    pub copied_at: String,
    /// The time at which the off-site backup expires.
    #[schemars(extend("format" = "date-time"))]
    pub expires_at: String,
    /// The number of bytes uploaded for this backup. It is omitted if the upload took place before
    /// the backup server last started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sent_bytes: Option<i64>,
    /// The hex-encoded ID of the incremental backup series that this backup belongs to. Backups in
    /// the same series share unchanged database pages.
    pub lineage: String,
}

/// The backup status of an additional etcd instance, such as one dedicated to Events.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct OtherEtcdStatus {
    /// The name of the etcd instance, such as events.
    pub name: String,
    /// The latest verified backup of this etcd instance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_verified: Option<NodeBackupEntry>,
    /// The number of verified backups of this etcd instance on the node.
    pub kept: i64,
    /// Indicates whether the latest verified backup is stale, based on the schedule and the node's
    /// clock.
    pub stale: bool,
    /// A human-readable description of the current problem. It is omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// The node's role in the etcd cluster.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NodeMember {
    /// The node runs a voting member, which is backed up.
    Voter,
    /// The node runs a non-voting learner, which is not backed up.
    Learner,
    /// The node does not run an etcd member.
    None,
    /// The role is not known yet, or was reported by a later version.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A backup stored on a node.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeBackupEntry {
    /// The name of the backup, which is also the name of its directory.
    pub name: String,
    /// The name of the Backup resource that requested this backup, or "on-demand".
    pub origin: String,
    /// The time at which the backup was verified, according to the node's clock.
    #[schemars(extend("format" = "date-time"))]
    pub finished_at: String,
    /// The etcd revision of the backup.
    pub revision: i64,
    /// The number of keys in the backup.
    pub keys: i64,
    /// The size of the snapshot, in bytes.
    pub size_bytes: i64,
    /// The etcd cluster ID, in hexadecimal.
    pub cluster_id: String,
    /// The verification checks that the backup passed.
    pub verified: Vec<String>,
    /// The sequence number of the backup on this node. Newer backups have higher numbers.
    pub sequence: i64,
    /// The SHA-256 checksum of the snapshot, in hexadecimal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
    /// Indicates whether the backup is held. A held backup is never deleted automatically.
    pub held: bool,
}

/// A single attempt to take a backup.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct Attempt {
    /// The time at which the attempt started, according to the node's clock.
    #[schemars(extend("format" = "date-time"))]
    pub started_at: String,
    /// Indicates whether the attempt produced a backup.
    pub succeeded: bool,
    /// A machine-readable reason for the failure.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// A human-readable description of the failure.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The number of consecutive failed attempts, including this one.
    pub consecutive_failures: i64,
}

/// Returns all CRDs. As upstream, they have no schema defaults; each field's description states its
/// default.
#[must_use]
pub fn crds(group: ApiGroup) -> [CustomResourceDefinition; 4] {
    let mut definitions = [
        BackupDefinition::crd(),
        EtcdBackupDefinition::crd(),
        NodeBackup::crd(),
        OffsiteTarget::crd(),
    ];
    for definition in &mut definitions {
        if group == ApiGroup::Lifeboat {
            definition.spec.group = ApiGroup::OWN.into();
            let name = format!("{}.{}", definition.spec.names.plural, ApiGroup::OWN);
            definition.metadata.name = Some(name);
        }
        for version in &mut definition.spec.versions {
            let schema = version.schema.as_mut();
            if let Some(schema) = schema.and_then(|schema| schema.open_api_v3_schema.as_mut()) {
                remove_defaults(schema);
            }
        }
    }
    definitions
}

fn remove_defaults(schema: &mut JSONSchemaProps) {
    schema.default = None;
    for property in schema
        .properties
        .iter_mut()
        .flat_map(|all| all.values_mut())
    {
        remove_defaults(property);
    }
    match &mut schema.items {
        Some(JSONSchemaPropsOrArray::Schema(items)) => remove_defaults(items),
        Some(JSONSchemaPropsOrArray::Schemas(all)) => all.iter_mut().for_each(remove_defaults),
        None => {}
    }
}

#[cfg(test)]
mod tests;
