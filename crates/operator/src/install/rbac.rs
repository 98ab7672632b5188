//! Builds the roles and bindings for each service account.

use cluster_api::offsite_target::DEFAULT_TARGET;
use cluster_api::resources::DEFAULT_BACKUP;
use cluster_client::object_names::{
    BACKUP_GROUPS, OPERATOR_ACCOUNT, OPERATOR_APP, OWN_NAMESPACE_SUFFIX, REQUEST_GROUPS,
    STATE_CONFIG_MAP,
};
use serde_json::{Value, json};

const CRD_GROUP: &str = "apiextensions.k8s.io";
const CRD_RESOURCE: &str = "customresourcedefinitions";
const OPENSHIFT_GROUP: &str = "config.openshift.io";
const READ: &[&str] = &["get", "list", "watch"];

pub(crate) fn rule(group: &str, resources: &[&str], verbs: &[&str]) -> Value {
    rule_for_groups(&[group], resources, verbs)
}

fn rule_for_groups(groups: &[&str], resources: &[&str], verbs: &[&str]) -> Value {
    json!({"apiGroups": groups, "resources": resources, "verbs": verbs})
}

pub(crate) fn named_rule(group: &str, resource: &str, names: &[&str], verbs: &[&str]) -> Value {
    json!({
        "apiGroups": [group],
        "resources": [resource],
        "resourceNames": names,
        "verbs": verbs,
    })
}

fn crd_rule(names: &[&str], verbs: &[&str]) -> Value {
    named_rule(CRD_GROUP, CRD_RESOURCE, names, verbs)
}

/// Returns the operator's cluster-wide permissions.
pub(crate) fn operator_rules(openshift: bool) -> Value {
    // The CRDs that the operator reads and updates. On OpenShift, the last two belong to OpenShift.
    let (own, read) = (
        [
            "nodebackups.lifeboat.etcd.io",
            "offsitetargets.lifeboat.etcd.io",
        ],
        [
            "backups.lifeboat.etcd.io",
            "etcdbackups.lifeboat.etcd.io",
            "backups.config.openshift.io",
            "etcdbackups.operator.openshift.io",
        ],
    );
    let updated = if openshift { &read[..2] } else { &read };
    let updated = [&own, updated].concat();
    let mut rules = vec![
        rule(CRD_GROUP, &[CRD_RESOURCE], &["create"]),
        crd_rule(&read, READ),
        crd_rule(&updated, &["patch"]),
        rule_for_groups(
            &BACKUP_GROUPS,
            &["backups"],
            &["get", "list", "watch", "create"],
        ),
        rule_for_groups(&BACKUP_GROUPS, &["backups/status"], &["patch"]),
        // Needed to set a `Backup` as the owner of its workloads.
        rule_for_groups(&BACKUP_GROUPS, &["backups/finalizers"], &["update"]),
        rule_for_groups(
            &REQUEST_GROUPS,
            &["etcdbackups"],
            &["list", "watch", "delete"],
        ),
        rule_for_groups(&REQUEST_GROUPS, &["etcdbackups/status"], &["patch"]),
        rule_for_groups(&REQUEST_GROUPS, &["etcdbackups/finalizers"], &["update"]),
        rule(
            "lifeboat.etcd.io",
            &["nodebackups"],
            &["list", "watch", "delete"],
        ),
        rule("", &["nodes"], READ),
        rule("storage.k8s.io", &["storageclasses"], &["get", "list"]),
        rule("storage.k8s.io", &["csidrivers"], &["get"]),
        rule("", &["namespaces"], &["create"]),
        named_rule(OPENSHIFT_GROUP, "clusterversions", &["version"], &["get"]),
        named_rule(OPENSHIFT_GROUP, "infrastructures", &["cluster"], &["get"]),
        rule(OPENSHIFT_GROUP, &["featuregates"], READ),
    ];
    if openshift {
        // Needed to detect an operator in the other namespace.
        let binding = format!("{OPERATOR_ACCOUNT}{OWN_NAMESPACE_SUFFIX}");
        let group = "rbac.authorization.k8s.io";
        rules.extend([
            named_rule(group, "clusterrolebindings", &[&binding], &["get"]),
            named_rule("apps", "deployments", &[OPERATOR_APP], &["get"]),
        ]);
        // Needed to sync the settings of OpenShift's `Backup`s to ours.
        rules.push(rule("lifeboat.etcd.io", &["backups"], &["update"]));
    }
    rules.into()
}

pub(crate) fn operator_rules_in_namespace() -> Value {
    // OpenShift's admission requires delete permission on an object in order to set its owner.
    let manage = ["list", "watch", "create", "patch", "delete"];
    json!([
        rule("coordination.k8s.io", &["leases"], &["create"]),
        named_rule(
            "coordination.k8s.io",
            "leases",
            &["etcd-lifeboat-operator"],
            &["get", "update"]
        ),
        rule("", &["configmaps"], &["create"]),
        named_rule("", "configmaps", &[STATE_CONFIG_MAP], &["get", "patch"]),
        rule("apps", &["daemonsets", "statefulsets"], &manage),
        rule("batch", &["cronjobs"], &manage),
        rule(
            "batch",
            &["jobs"],
            &["get", "list", "watch", "create", "delete"]
        ),
        rule("", &["pods"], &["list", "watch"]),
        rule("", &["persistentvolumeclaims"], READ),
    ])
}

/// Returns the permission needed to detect the active API group.
fn group_detection_rule() -> Value {
    let names = ["backups.lifeboat.etcd.io", "backups.config.openshift.io"];
    crd_rule(&names, &["get"])
}

/// Returns a backup server's permissions. An admission policy limits it to its own `NodeBackup`.
pub(crate) fn agent_rules() -> Value {
    json!([
        json!({
            "apiGroups": BACKUP_GROUPS,
            "resources": ["backups"],
            "resourceNames": [DEFAULT_BACKUP],
            "verbs": ["list", "watch"],
        }),
        named_rule(
            "lifeboat.etcd.io",
            "offsitetargets",
            &[DEFAULT_TARGET],
            &["list", "watch"]
        ),
        rule("lifeboat.etcd.io", &["nodebackups"], &["create", "patch"]),
        rule("lifeboat.etcd.io", &["nodebackups/status"], &["patch"]),
        group_detection_rule(),
    ])
}

/// Returns the permissions of `request-backup`.
pub(crate) fn request_rules() -> Value {
    json!([
        rule_for_groups(
            &REQUEST_GROUPS,
            &["etcdbackups"],
            &["create", "list", "watch", "delete"]
        ),
        group_detection_rule(),
    ])
}

/// Builds a role and binds it to `accounts`. Both are cluster-scoped if `namespace` is `None`.
pub(crate) fn role_and_binding(
    account_namespace: &str,
    namespace: Option<&str>,
    name: &str,
    accounts: &[&str],
    rules: &Value,
) -> [Value; 2] {
    let (role, binding) = match namespace {
        Some(_) => ("Role", "RoleBinding"),
        None => ("ClusterRole", "ClusterRoleBinding"),
    };
    let metadata = match namespace {
        Some(namespace) => json!({"name": name, "namespace": namespace}),
        None => json!({"name": name}),
    };
    let subject =
        |name| json!({"kind": "ServiceAccount", "name": name, "namespace": account_namespace});
    let subjects: Value = accounts.iter().map(subject).collect();
    let api_version = "rbac.authorization.k8s.io/v1";
    [
        json!({"apiVersion": api_version, "kind": role, "metadata": metadata, "rules": rules}),
        json!({
            "apiVersion": api_version,
            "kind": binding,
            "metadata": metadata,
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": role, "name": name},
            "subjects": subjects,
        }),
    ]
}
