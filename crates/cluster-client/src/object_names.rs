//! Defines the names of objects in a cluster, matching upstream wherever it has one.

use ring::digest::{SHA256, digest};
use std::collections::BTreeMap;

/// The API groups that can hold `Backup`s. A cluster uses one of them.
pub const BACKUP_GROUPS: [&str; 2] = ["lifeboat.etcd.io", "config.openshift.io"];
/// The API groups that can hold `EtcdBackup`s.
pub const REQUEST_GROUPS: [&str; 2] = ["lifeboat.etcd.io", "operator.openshift.io"];

/// The operator's field manager.
pub const FIELD_MANAGER: &str = "etcd-lifeboat-operator";
/// The field manager of `move-resources`, and the value of [`MANAGED_BY`] on a legacy CRD that we
/// created and that is not in use.
pub const MOVE_MANAGER: &str = "etcd-lifeboat-move-resources";
/// The ConfigMap with the operator's state.
pub const STATE_CONFIG_MAP: &str = "etcd-lifeboat-default-backup";
/// The key in [`STATE_CONFIG_MAP`] with the UID of the CRD in which `Backup/default` was last seen.
pub const DEFAULT_BACKUP_CRD_KEY: &str = "kindUid";
pub const SERVER_DAEMON_SET: &str = "backup-server-daemon-set";
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// The value of [`MANAGED_BY`] on objects that the operator created.
pub const MANAGED_BY_VALUE: &str = "etcd-lifeboat";

pub fn is_managed_by_us(labels: &BTreeMap<String, String>) -> bool {
    labels
        .get(MANAGED_BY)
        .is_some_and(|manager| manager == MANAGED_BY_VALUE)
}

/// Namespace of etcd's static pods, which may have a backup server sidecar.
pub const ETCD_POD_NAMESPACE: &str = "kube-system";
/// Label selector for the etcd static pods that kubeadm creates.
pub const ETCD_POD_LABELS: &str = "component=etcd,tier=control-plane";
pub const SERVER_CONTAINER: &str = "etcd-backup-server";
/// The backup server's container name on OpenShift. The restore scripts of 4.18 to 4.20 wait until
/// no container named `etcd-backup-server` is running, and ours keep running
/// (openshift/cluster-etcd-operator: `bindata/etcd/etcd-common-tools`).
pub const SERVER_CONTAINER_ON_OPENSHIFT: &str = "backup-server";
/// The `app` label of backup servers.
pub const SERVER_APP: &str = "etcd-auto-backup";
/// The `app` label of pods that copy backups to volumes, and the prefix of their StatefulSets.
pub const VOLUME_APP: &str = "etcd-backup-volume";
pub const VOLUME_CONTAINER: &str = "etcd-backup-volume";
/// The name of the backup volume in a pod.
pub const BACKUP_VOLUME: &str = "volume";
pub const VOLUME_MOUNT: &str = "/volume";
/// The field manager with which volume pods write `NodeBackup`s.
pub const VOLUME_MANAGER: &str = "etcd-lifeboat-volume";
pub const OPERATOR_APP: &str = "etcd-lifeboat-operator";
/// The `app` label of CronJobs and their Jobs.
pub const CRON_APP: &str = "cluster-backup-cronjob";
/// The `app` label of backup Jobs and their pods.
pub const JOB_APP: &str = "cluster-backup-job";
/// The container name in both kinds of Jobs.
pub const JOB_CONTAINER: &str = "cluster-backup";
/// Label with the (possibly shortened) name of a CronJob's `Backup` or a Job's `EtcdBackup`.
pub const NAME_LABEL: &str = "backup-name";
/// The field manager with which backup servers write `NodeBackup`s.
pub const SERVER_MANAGER: &str = "etcd-lifeboat-backup-server";
/// Annotation with the node that a Job runs on or that an `EtcdBackup` is restricted to.
pub const NODE_ANNOTATION: &str = "lifeboat.etcd.io/node";
pub const OPERATOR_ACCOUNT: &str = "etcd-lifeboat-operator";
/// Name suffix for objects outside a dedicated namespace on OpenShift, where an earlier
/// installation may be using the plain names.
pub const OWN_NAMESPACE_SUFFIX: &str = "-own-namespace";
/// Service account of backup servers and backup Jobs.
pub const AGENT_ACCOUNT: &str = "etcd-lifeboat-agent";
pub const SIDECAR_ACCOUNT: &str = "etcd-lifeboat-sidecar";
/// Service account of `request-backup`.
pub const REQUEST_ACCOUNT: &str = "etcd-lifeboat-request";
/// The backup directory on a node.
pub const HOST_BACKUP_DIR: &str = "/var/lib/etcd-auto-backup";

/// Maximum length of a label value and of a Job name.
pub const MAX_LABEL_CHARS: usize = 63;
/// Maximum length of a CronJob name, which leaves room for the suffix of its Jobs.
pub const MAX_CRON_JOB_NAME_CHARS: usize = 52;
const HASH_CHARS: usize = 8;

/// Truncates a long name and appends a hash, so that distinct names stay distinct.
#[must_use]
pub fn shorten_name(name: &str, chars: usize) -> String {
    if name.len() <= chars {
        return name.into();
    }
    with_hash_suffix(name, name, chars)
}

/// Builds a name without dots. If `name` had any, a hash keeps `a.b` and `a-b` distinct.
pub fn dotless_name(prefix: &str, name: &str, chars: usize) -> String {
    let plain = format!("{prefix}-{}", name.replace('.', "-"));
    if name.contains('.') {
        with_hash_suffix(&plain, name, chars)
    } else {
        shorten_name(&plain, chars)
    }
}

/// Returns a prefix of `name` followed by a hash of `hash_input`.
fn with_hash_suffix(name: &str, hash_input: &str, chars: usize) -> String {
    let mut hash = text::display::hex(digest(&SHA256, hash_input.as_bytes()).as_ref());
    hash.truncate(HASH_CHARS);
    let end = chars.saturating_sub(HASH_CHARS + 1).min(name.len());
    // Object names are ASCII.
    let start = name.get(..end).unwrap_or_default();
    format!("{}-{hash}", start.trim_end_matches(['-', '.']))
}

/// Returns our own namespace, or OpenShift's etcd namespace, which upstream uses.
#[must_use]
pub fn default_namespace(openshift: bool) -> &'static str {
    if openshift {
        "openshift-etcd"
    } else {
        "etcd-lifeboat"
    }
}

/// A node with an etcd member has at least one of these labels.
pub const CONTROL_PLANE_ROLE_LABELS: [&str; 4] = [
    "node-role.kubernetes.io/control-plane",
    "node-role.kubernetes.io/master",
    "node-role.kubernetes.io/etcd",
    // On OpenShift, an arbiter runs etcd without the other control-plane components.
    "node-role.kubernetes.io/arbiter",
];

pub fn is_control_plane(labels: &BTreeMap<String, String>) -> bool {
    CONTROL_PLANE_ROLE_LABELS
        .iter()
        .any(|role| labels.contains_key(*role))
}

pub fn volume_set_name(node: &str) -> String {
    /// Leaves room for the suffix of pod names.
    const MAX_SET_NAME_CHARS: usize = 50;
    dotless_name(VOLUME_APP, node, MAX_SET_NAME_CHARS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortened_names_fit_and_stay_distinct() {
        let long = "a".repeat(100);
        let other = format!("{}b", "a".repeat(99));
        let short = shorten_name(&long, MAX_LABEL_CHARS);
        assert_eq!(short.len(), MAX_LABEL_CHARS);
        assert_ne!(short, shorten_name(&other, MAX_LABEL_CHARS));
        assert_eq!(shorten_name("weekly", MAX_LABEL_CHARS), "weekly");
        let dotted = format!("{}.{}", "a".repeat(53), "b".repeat(40));
        assert!(!shorten_name(&dotted, MAX_LABEL_CHARS).contains(".-"));
    }
}
