//! Builds the Job that starts etcd for a restore drill. See [`drill::job`] for the protocol.

use super::pod_spec::node_affinity;
use cluster_client::object_names::{AGENT_ACCOUNT, HOST_BACKUP_DIR, MAX_LABEL_CHARS, shorten_name};
use drill::job::{DEADLINE, SHARED_DIR, WORKER_ARGS, etcd_command};
use serde_json::{Value, json};

/// Makes a backup server wait for the Job.
pub(crate) const SERVER_FLAG: &str = "--drill-job";
const APP: &str = "etcd-lifeboat-drill";
const MOUNT: &str = "/drill";
const NOBODY: u32 = 65534;
/// Shorter than the 15 minutes after which `KubeJobFailed` fires. A failed drill has its own alert.
const TTL_S: u32 = 600;

pub(crate) struct DrillImages<'i> {
    pub(crate) etcd: &'i str,
    pub(crate) worker: &'i str,
}

/// `request` distinguishes the drills of a node.
pub(crate) fn drill_job(images: &DrillImages<'_>, node: &str, request: i64) -> Value {
    let labels = json!({"app": APP});
    json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {
            "name": shorten_name(&format!("drill-{request}-{node}"), MAX_LABEL_CHARS),
            "labels": labels,
        },
        "spec": {
            "backoffLimit": 0,
            "activeDeadlineSeconds": DEADLINE.as_secs(),
            "ttlSecondsAfterFinished": TTL_S,
            "template": {"metadata": {"labels": labels}, "spec": drill_pod(images, node)},
        },
    })
}

/// The pod uses only Unix sockets, so it needs no traffic at all.
pub(crate) fn network_policy(namespace: &str) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": APP, "namespace": namespace},
        "spec": {"podSelector": {"matchLabels": {"app": APP}}, "policyTypes": ["Ingress", "Egress"]},
    })
}

/// Spells out the API server's defaults, because the admission policy requires an exact match.
pub(crate) fn drill_pod(images: &DrillImages<'_>, node: &str) -> Value {
    // The page cache for the database counts toward the limit, but the kernel can reclaim it.
    let etcd = [
        ("command", json!(etcd_command())),
        ("restartPolicy", json!("Always")),
    ];
    let etcd = container("etcd", images.etcd, "2Gi", etcd);
    let worker = container(
        "worker",
        images.worker,
        "64Mi",
        [("args", json!(WORKER_ARGS))],
    );
    let scratch = json!({"path": format!("{HOST_BACKUP_DIR}/{SHARED_DIR}"), "type": "Directory"});
    json!({
        "activeDeadlineSeconds": DEADLINE.as_secs(),
        "affinity": node_affinity(node),
        "automountServiceAccountToken": false,
        "containers": [worker],
        "dnsPolicy": "Default",
        // A Service named etcd would define variables that etcd takes for settings.
        "enableServiceLinks": false,
        "initContainers": [etcd],
        "restartPolicy": "Never",
        "schedulerName": "default-scheduler",
        "securityContext": {
            "runAsGroup": NOBODY,
            "runAsNonRoot": true,
            "runAsUser": NOBODY,
            "seLinuxOptions": {"type": "spc_t"},
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        // The account provides the image pull Secrets and OpenShift's SCC.
        "serviceAccount": AGENT_ACCOUNT,
        "serviceAccountName": AGENT_ACCOUNT,
        // The worker kills etcd to test a restart.
        "shareProcessNamespace": true,
        "terminationGracePeriodSeconds": 1,
        "tolerations": [{"operator": "Exists"}],
        "volumes": [{"name": "scratch", "hostPath": scratch}],
    })
}

fn container<const N: usize>(
    name: &str,
    image: &str,
    memory: &str,
    more: [(&str, Value); N],
) -> Value {
    let mut container = json!({
        "name": name,
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "resources": {
            "requests": {"cpu": "10m", "memory": "32Mi"},
            "limits": {"cpu": "1", "memory": memory},
        },
        "securityContext": super::pod_spec::restricted_security_context(&[]),
        "terminationMessagePath": "/dev/termination-log",
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [{"name": "scratch", "mountPath": MOUNT}],
        "workingDir": MOUNT,
    });
    if let Some(fields) = container.as_object_mut() {
        fields.extend(more.map(|(field, value)| (field.into(), value)));
    }
    container
}
