//! Recognizes objects that request a one-off task, such as a database restore.
//!
//! Controllers track progress in the status, which a recreated object lacks, so the task would run
//! again. These objects are skipped whether or not the task had finished.

use super::json_fields::{array_items, str_at};
use super::object_id::ObjectId;
use serde_json::Value;

/// One-off kinds that are matched by both group and kind.
const ONE_SHOT_KINDS: [(&str, &str); 28] = [
    ("", "Pod"),
    ("batch", "Job"),
    ("certificates.k8s.io", "PodCertificateRequest"),
    ("storagemigration.k8s.io", "StorageVersionMigration"),
    ("cert-manager.io", "CertificateRequest"),
    ("acme.cert-manager.io", "Order"),
    ("acme.cert-manager.io", "Challenge"),
    ("build.openshift.io", "Build"),
    ("kpack.io", "Build"),
    ("operator.openshift.io", "EtcdBackup"),
    ("template.openshift.io", "TemplateInstance"),
    ("operators.coreos.com", "InstallPlan"),
    ("argoproj.io", "Workflow"),
    ("argoproj.io", "Experiment"),
    ("batch.volcano.sh", "Job"),
    ("jobset.x-k8s.io", "JobSet"),
    ("cr.kanister.io", "ActionSet"),
    ("volsync.backube", "ReplicationDestination"),
    ("velero.io", "DataUpload"),
    ("velero.io", "DataDownload"),
    ("velero.io", "DeleteBackupRequest"),
    ("velero.io", "DownloadRequest"),
    ("velero.io", "ServerStatusRequest"),
    ("kubevirt.io", "VirtualMachineInstanceMigration"),
    ("clone.kubevirt.io", "VirtualMachineClone"),
    ("kafka.strimzi.io", "KafkaRebalance"),
    ("sparkoperator.k8s.io", "SparkApplication"),
    ("snapshot.storage.k8s.io", "VolumeSnapshotContent"),
];
/// Suffixes of one-off kinds in any group, as in `PipelineRun` or `VolumeSnapshot`.
const ONE_SHOT_SUFFIXES: [&str; 8] = [
    "Backup",
    "Restore",
    "Run",
    "Snapshot",
    "OpsRequest",
    "BackupSession",
    "RestoreSession",
    "PGUpgrade",
];
/// Long-lived kinds that look like one-off tasks, such as backup settings.
const LONG_LIVED_KINDS: [(&str, &str); 4] = [
    ("lifeboat.etcd.io", "Backup"),
    ("config.openshift.io", "Backup"),
    // Its phase is `Succeeded` for as long as the operator is installed.
    ("operators.coreos.com", "ClusterServiceVersion"),
    ("operators.coreos.com", "OperatorCondition"),
];
/// Prefixes of kinds that schedule recurring tasks.
const RECURRING_PREFIXES: [&str; 4] = ["Scheduled", "Cron", "Recurring", "Periodic"];

const START_TIME_FIELDS: [&str; 6] = [
    "startTime",
    "startTimestamp",
    "startedAt",
    "started",
    "startedTime",
    "start",
];
const END_TIME_FIELDS: [&str; 9] = [
    "completionTime",
    "completionTimestamp",
    "completedAt",
    "completed",
    "finishedAt",
    "finishTime",
    "endTime",
    "stoppedAt",
    "end",
];
const TERMINAL_PHASES: [&str; 6] = [
    "complete",
    "completed",
    "succeeded",
    "done",
    "finished",
    "failed",
];

/// Returns whether an object requests a one-off task.
///
/// `has_workload` is whether the object owns a long-running workload, in which case its status is
/// ignored.
pub(super) fn is_one_shot(object: &Value, id: &ObjectId, has_workload: bool) -> bool {
    if id.is("", "Pod") {
        return ["Never", "OnFailure"].contains(&str_at(object, "/spec/restartPolicy"));
    }
    if id.is_one_of(&ONE_SHOT_KINDS) {
        return true;
    }
    let is_recurring = RECURRING_PREFIXES
        .iter()
        .any(|prefix| id.kind.starts_with(prefix));
    if id.is_one_of(&LONG_LIVED_KINDS) || is_recurring || has_schedule(object) {
        return false;
    }
    let has_suffix = ONE_SHOT_SUFFIXES
        .iter()
        .any(|suffix| id.kind.ends_with(suffix));
    let is_snapshot_group = id.group.ends_with("snapshot.storage.k8s.io");
    if (id.is_custom() || is_snapshot_group) && has_suffix {
        return true;
    }
    id.is_custom() && !has_workload && object.get("status").is_some_and(is_terminal_status)
}

/// Looks for `schedule` in `spec` or one level deeper. Some kinds can be one-off or scheduled.
fn has_schedule(object: &Value) -> bool {
    let is_set = |value: Option<&Value>| {
        value.is_some_and(|value| !value.is_null() && value.as_str() != Some(""))
    };
    let spec = object.get("spec").and_then(Value::as_object);
    spec.is_some_and(|spec| {
        is_set(spec.get("schedule")) || spec.values().any(|part| is_set(part.get("schedule")))
    })
}

fn is_terminal_status(status: &Value) -> bool {
    let has = |names: &[&str]| {
        let mut values = names.iter().filter_map(|name| status.get(name));
        values.any(|value| !value.is_null())
    };
    let is_terminal = |phase: &str| TERMINAL_PHASES.contains(&phase.to_ascii_lowercase().as_str());
    let mut conditions = array_items(status, "/conditions");
    (has(&START_TIME_FIELDS) && has(&END_TIME_FIELDS))
        || ["/phase", "/state"]
            .iter()
            .any(|at| is_terminal(str_at(status, at)))
        || conditions.any(|condition| {
            is_terminal(str_at(condition, "/type")) && str_at(condition, "/status") == "True"
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn is(api_version: &str, kind: &str, rest: Value) -> bool {
        let mut object = rest;
        object["apiVersion"] = api_version.into();
        object["kind"] = kind.into();
        is_one_shot(&object, &ObjectId::from_object(&object), false)
    }

    #[test]
    fn recognizes_one_shot_kinds() {
        for (api_version, kind) in [
            ("pxc.percona.com/v1", "PerconaXtraDBClusterRestore"),
            ("velero.io/v1", "Restore"),
            ("velero.io/v1", "PodVolumeBackup"),
            ("postgresql.cnpg.io/v1", "Backup"),
            ("acme.cert-manager.io/v1", "Order"),
            ("acme.cert-manager.io/v1", "Challenge"),
            ("cert-manager.io/v1", "CertificateRequest"),
            ("build.openshift.io/v1", "Build"),
            ("shipwright.io/v1beta1", "BuildRun"),
            ("tekton.dev/v1", "PipelineRun"),
            ("tekton.dev/v1", "TaskRun"),
            ("argoproj.io/v1alpha1", "Workflow"),
            ("batch/v1", "Job"),
            ("snapshot.storage.k8s.io/v1", "VolumeSnapshot"),
            ("groupsnapshot.storage.k8s.io/v1", "VolumeGroupSnapshot"),
        ] {
            assert!(is(api_version, kind, json!({"spec": {}})), "{kind}");
        }
    }

    #[test]
    fn similar_long_lived_kinds_are_not_one_shot() {
        for (api_version, kind, spec) in [
            ("velero.io/v1", "BackupStorageLocation", json!({})),
            ("velero.io/v1", "BackupRepository", json!({})),
            ("velero.io/v1", "Schedule", json!({"schedule": "@daily"})),
            ("postgresql.cnpg.io/v1", "ScheduledBackup", json!({})),
            ("pingcap.com/v1alpha1", "BackupSchedule", json!({})),
            (
                "k8s.mariadb.com/v1",
                "Backup",
                json!({"schedule": {"cron": "@daily"}}),
            ),
            (
                "couchbase.com/v2",
                "CouchbaseBackup",
                json!({"full": {"schedule": "@daily"}}),
            ),
            ("config.openshift.io/v1alpha1", "Backup", json!({})),
            ("lifeboat.etcd.io/v1", "Backup", json!({})),
            ("batch/v1", "CronJob", json!({"schedule": "@daily"})),
            ("keda.sh/v1alpha1", "ScaledJob", json!({})),
            ("longhorn.io/v1beta2", "RecurringJob", json!({})),
            ("build.openshift.io/v1", "BuildConfig", json!({})),
            ("shipwright.io/v1beta1", "Build", json!({})),
            ("argoproj.io/v1alpha1", "WorkflowTemplate", json!({})),
            ("tekton.dev/v1", "Pipeline", json!({})),
            (
                "snapshot.storage.k8s.io/v1",
                "VolumeSnapshotClass",
                json!({}),
            ),
            ("shop.example/v1", "Order", json!({"items": 3})),
            ("apps/v1", "Deployment", json!({})),
        ] {
            assert!(!is(api_version, kind, json!({"spec": spec})), "{kind}");
        }
    }

    #[test]
    fn unknown_kind_with_terminal_status_is_one_shot() {
        let unknown = |status: Value| is("shop.example/v1", "Copy", json!({"status": status}));
        for status in [
            json!({"phase": "Done"}),
            json!({"state": "Succeeded"}),
            json!({"startTime": "2026-01-01T00:00:00Z", "completionTime": "2026-01-01T00:01:00Z"}),
            json!({"conditions": [{"type": "Complete", "status": "True"}]}),
        ] {
            assert!(unknown(status.clone()), "{status}");
        }
        for status in [
            json!({}),
            json!({"phase": "Running", "startTime": "2026-01-01T00:00:00Z"}),
            json!({"conditions": [{"type": "Ready", "status": "True"}, {"type": "Failed", "status": "False"}]}),
            // The latest operation of a long-lived application.
            json!({"operationState": {"phase": "Succeeded", "startedAt": "x", "finishedAt": "y"}}),
        ] {
            assert!(!unknown(status.clone()), "{status}");
        }
        // A failed database is still long-lived.
        let object = json!({"apiVersion": "mongodb.com/v1", "kind": "MongoDB", "status": {"phase": "Failed"}});
        assert!(!is_one_shot(&object, &ObjectId::from_object(&object), true));
    }
}
