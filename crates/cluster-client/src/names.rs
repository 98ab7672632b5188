//! Names of objects in a cluster. If upstream has a name, it is the same here.

use ring::digest::{SHA256, digest};
use std::collections::BTreeMap;
use std::fmt::Write;

/// The API groups that can have `Backup`s. A cluster uses one of them.
pub const BACKUP_GROUPS: [&str; 2] = ["lifeboat.etcd.io", "config.openshift.io"];
/// The API groups that can have `EtcdBackup`s.
pub const REQUEST_GROUPS: [&str; 2] = ["lifeboat.etcd.io", "operator.openshift.io"];

/// The field manager of the operator's writes.
pub const FIELD_MANAGER: &str = "etcd-lifeboat-operator";
/// The field manager of `move-resources`, and the value of [`MANAGED_BY`] on a legacy CRD that we
/// created and that is not in use.
pub const MOVE_MANAGER: &str = "etcd-lifeboat-move-resources";
/// The ConfigMap with the state of the operator.
pub const CONFIG_MAP: &str = "etcd-lifeboat-default-backup";
/// Its key with the uid of the CRD in which the operator last saw `Backup/default`.
pub const DEFAULT_BACKUP_CRD_KEY: &str = "kindUid";
/// The DaemonSet of backup servers.
pub const DAEMON_SET: &str = "backup-server-daemon-set";
/// Kubernetes' label for the manager of an object.
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// The value of this label for what this operator has created.
pub const US: &str = "etcd-lifeboat";

/// Whether these are the labels of an object that this operator has created.
pub fn is_managed_by_us(labels: &BTreeMap<String, String>) -> bool {
    labels.get(MANAGED_BY).is_some_and(|manager| manager == US)
}

/// Namespace of the static pods of etcd, which can have a backup server beside it.
pub const ETCD_POD_NAMESPACE: &str = "kube-system";
/// Labels of the static pods of etcd, as kubeadm writes them.
pub const ETCD_POD_LABELS: &str = "component=etcd,tier=control-plane";
pub const SERVER_CONTAINER: &str = "etcd-backup-server";
/// The same on OpenShift. The restore scripts of 4.18 to 4.20 wait until no container with the other name runs, and these pods go on
/// (openshift/cluster-etcd-operator: `bindata/etcd/etcd-common-tools`).
pub const SERVER_CONTAINER_ON_OPENSHIFT: &str = "backup-server";
/// Label `app` of backup servers.
pub const SERVER_APP: &str = "etcd-auto-backup";
/// Label `app` of the pods that copy backups to volumes, and the beginning of the names of their StatefulSets.
pub const VOLUME_APP: &str = "etcd-backup-volume";
/// The container of these pods.
pub const VOLUME_CONTAINER: &str = "etcd-backup-volume";
/// The volume of these pods, and where it is mounted.
pub const VOLUME: &str = "volume";
/// Where a pod mounts the volume of its node.
pub const VOLUME_MOUNT: &str = "/volume";
/// The field manager of `NodeBackup`s for what these pods report.
pub const VOLUME_MANAGER: &str = "etcd-lifeboat-volume";
/// Label `app` of the operator.
pub const OPERATOR_APP: &str = "etcd-lifeboat-operator";
/// Label `app` of CronJobs and their Jobs.
pub const CRON_APP: &str = "cluster-backup-cronjob";
/// Label `app` of Jobs that make a backup, and of their pods.
pub const JOB_APP: &str = "cluster-backup-job";
/// The container of both kinds of Jobs.
pub const JOB_CONTAINER: &str = "cluster-backup";
/// Label with the name of the `Backup` of a CronJob, or of the `EtcdBackup` of a Job. Long names are shortened.
pub const NAME_LABEL: &str = "backup-name";
/// The field manager of `NodeBackup`s.
pub const SERVER_MANAGER: &str = "etcd-lifeboat-backup-server";
/// Annotation with the node of a Job, or with the only node of an `EtcdBackup`.
pub const NODE_ANNOTATION: &str = "lifeboat.etcd.io/node";
/// Service account of the operator.
pub const OPERATOR_ACCOUNT: &str = "etcd-lifeboat-operator";
/// The end of the names of our objects outside of the namespace, on OpenShift with a namespace of our own. There, an earlier installation
/// can have objects with the usual names.
pub const OWN_NAMESPACE: &str = "-own-namespace";
/// Service account of the backup servers and of Jobs that make a backup.
pub const AGENT_ACCOUNT: &str = "etcd-lifeboat-agent";
/// Service account of backup servers in the static pod of etcd.
pub const SIDECAR_ACCOUNT: &str = "etcd-lifeboat-sidecar";
/// Service account of `request-backup`.
pub const REQUEST_ACCOUNT: &str = "etcd-lifeboat-request";
/// Directory of the backups on a node.
pub const REPOSITORY: &str = "/var/lib/etcd-auto-backup";

/// Maximum length of a label value and of a Job name.
pub const LABEL_CHARS: usize = 63;
/// Maximum length of a CronJob name. The names of its Jobs are longer.
pub const CRON_JOB_CHARS: usize = 52;
const HASH_CHARS: usize = 8;

/// Shortens a long name to its beginning and a hash, so that different names stay different.
#[must_use]
pub fn shortened(name: &str, chars: usize) -> String {
    if name.len() <= chars {
        return name.into();
    }
    hashed(name, name, chars)
}

/// A name without dots, where none are allowed. One that had dots gets a hash, so that `a.b` and `a-b` stay different.
pub fn without_dots(prefix: &str, name: &str, chars: usize) -> String {
    let plain = format!("{prefix}-{}", name.replace('.', "-"));
    if name.contains('.') {
        hashed(&plain, name, chars)
    } else {
        shortened(&plain, chars)
    }
}

/// The beginning of a name, and a hash of what it stands for.
fn hashed(name: &str, whole: &str, chars: usize) -> String {
    let mut hash = String::new();
    for byte in digest(&SHA256, whole.as_bytes())
        .as_ref()
        .iter()
        .take(HASH_CHARS / 2)
    {
        let _ = write!(hash, "{byte:02x}");
    }
    let end = chars.saturating_sub(HASH_CHARS + 1).min(name.len());
    // Names of objects are ASCII.
    let start = name.get(..end).unwrap_or_default();
    format!("{}-{hash}", start.trim_end_matches(['-', '.']))
}

/// The namespace of the operator's objects: our own, or OpenShift's, which upstream uses.
#[must_use]
pub fn default_namespace(openshift: bool) -> &'static str {
    if openshift {
        "openshift-etcd"
    } else {
        "etcd-lifeboat"
    }
}

/// Role labels. A node with an etcd member has at least one of them.
pub const ROLES: [&str; 4] = [
    "node-role.kubernetes.io/control-plane",
    "node-role.kubernetes.io/master",
    "node-role.kubernetes.io/etcd",
    // OpenShift: a member of etcd without the other parts of the control plane.
    "node-role.kubernetes.io/arbiter",
];

/// The name of a node's StatefulSet.
pub fn volume_set_name(node: &str) -> String {
    /// A name of a pod can have a few characters more than this.
    const NAME_CHARS: usize = 50;
    without_dots(VOLUME_APP, node, NAME_CHARS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_stay_apart_and_fit() {
        let long = "a".repeat(100);
        let other = format!("{}b", "a".repeat(99));
        let short = shortened(&long, LABEL_CHARS);
        assert_eq!(short.len(), LABEL_CHARS);
        assert_ne!(short, shortened(&other, LABEL_CHARS));
        assert_eq!(shortened("weekly", LABEL_CHARS), "weekly");
        let dotted = format!("{}.{}", "a".repeat(53), "b".repeat(40));
        assert!(!shortened(&dotted, LABEL_CHARS).contains(".-"));
    }
}
