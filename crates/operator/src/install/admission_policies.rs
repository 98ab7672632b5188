//! Builds admission policies that restrict our service accounts and the cluster's tenants where
//! RBAC is too coarse.

use crate::install::pod_admission_rules::{self, PodPolicy};
use crate::workloads::pod_spec::READ_CAPABILITY;
use cluster_api::resources::BACKUP_ANNOTATION;
use cluster_client::object_names::{
    AGENT_ACCOUNT, OPERATOR_ACCOUNT, REQUEST_ACCOUNT, REQUEST_GROUPS, SIDECAR_ACCOUNT,
};
use platform::NodeFileLayout;
use serde_json::{Value, json};

const WRITES: &[&str] = &["CREATE", "UPDATE"];
const API_VERSION: &str = "admissionregistration.k8s.io/v1";

/// Returns all policies and their bindings. `previous_namespace` is the namespace in which an earlier
/// installation may still be running.
pub(crate) fn all(
    namespace: &str,
    previous_namespace: Option<&str>,
    pods: &PodPolicy<'_>,
) -> Vec<Value> {
    let policies = [
        own_node_only(namespace),
        own_token_only(namespace),
        reserved_backup_annotation(namespace, previous_namespace),
        no_conversion(namespace),
        own_pods_only(namespace, pods),
    ];
    policies.concat()
}

fn is_service_account(namespace: &str, account: &str) -> String {
    format!("request.userInfo.username == 'system:serviceaccount:{namespace}:{account}'")
}

fn resource_rule(groups: &[&str], operations: &[&str], resources: &[&str]) -> Value {
    json!({
        "apiGroups": groups,
        "apiVersions": ["*"],
        "operations": operations,
        "resources": resources,
    })
}

fn validation(expression: &str, message: &str) -> Value {
    json!({"expression": expression, "message": message})
}

fn policy(name: &str, spec: Value) -> [Value; 2] {
    [
        json!({
            "apiVersion": API_VERSION,
            "kind": "ValidatingAdmissionPolicy",
            "metadata": {"name": name},
            "spec": spec,
        }),
        json!({
            "apiVersion": API_VERSION,
            "kind": "ValidatingAdmissionPolicyBinding",
            "metadata": {"name": name},
            "spec": {"policyName": name, "validationActions": ["Deny"]},
        }),
    ]
}

/// Restricts a backup server to the `NodeBackup` of the node that its token is bound to.
fn own_node_only(namespace: &str) -> [Value; 2] {
    let expression = token_is_bound_to("object.metadata.name");
    let resources = resource_rule(
        &["lifeboat.etcd.io"],
        WRITES,
        &["nodebackups", "nodebackups/status"],
    );
    policy(
        "etcd-lifeboat-own-node-only",
        json!({
            "failurePolicy": "Fail",
            "matchConstraints": {"resourceRules": [resources]},
            "matchConditions": [{
                "name": "backup-servers",
                "expression": format!("{} || {}", is_service_account(namespace, AGENT_ACCOUNT), is_service_account(namespace, SIDECAR_ACCOUNT)),
            }],
            "validations": [validation(
                &expression,
                "a backup server may only modify the NodeBackup for its own node",
            )],
        }),
    )
}

/// Lets a sidecar renew its token only for its own node. An unbound token would be valid on every
/// machine.
fn own_token_only(namespace: &str) -> [Value; 2] {
    let node = token_is_bound_to("object.spec.boundObjectRef.name");
    let resources = resource_rule(&[""], &["CREATE"], &["serviceaccounts/token"]);
    policy(
        "etcd-lifeboat-own-token-only",
        json!({
            "failurePolicy": "Fail",
            "matchConstraints": {"resourceRules": [resources]},
            "matchConditions": [{"name": "sidecars", "expression": is_service_account(namespace, SIDECAR_ACCOUNT)}],
            "validations": [validation(
                &format!(
                    "has(object.spec.boundObjectRef) && object.spec.boundObjectRef.kind == 'Node' && {node}"
                ),
                "a backup server sidecar may only request tokens bound to its own node",
            )],
        }),
    )
}

/// Returns a CEL expression that is true if the request's token is bound to the node `name`.
fn token_is_bound_to(name: &str) -> String {
    let node = "request.userInfo.extra['authentication.kubernetes.io/node-name']";
    format!(
        "has(request.userInfo.extra) && 'authentication.kubernetes.io/node-name' in request.userInfo.extra && {node}[0] == {name}"
    )
}

/// Reserves the annotation that links an `EtcdBackup` to a `Backup` for the CronJobs' service
/// account, because it decides which backups are pruned. Owner references could be forged.
fn reserved_backup_annotation(namespace: &str, previous_namespace: Option<&str>) -> [Value; 2] {
    let annotation = |object: &str| {
        format!(
            "has({object}.metadata.annotations) && '{BACKUP_ANNOTATION}' in {object}.metadata.annotations ? {object}.metadata.annotations['{BACKUP_ANNOTATION}'] : ''"
        )
    };
    let before = format!("oldObject == null ? '' : ({})", annotation("oldObject"));
    let requesters = std::iter::once(namespace).chain(previous_namespace);
    let requesters: Vec<_> = requesters
        .map(|namespace| is_service_account(namespace, REQUEST_ACCOUNT))
        .collect();
    let resources = resource_rule(&REQUEST_GROUPS, WRITES, &["etcdbackups"]);
    policy(
        "etcd-lifeboat-asked-by-a-backup",
        json!({
            "failurePolicy": "Fail",
            "matchConstraints": {"resourceRules": [resources]},
            "matchConditions": [{
                "name": "everybody-else",
                "expression": format!("!({})", requesters.join(" || ")),
            }],
            "variables": [
                {"name": "before", "expression": before},
                {"name": "now", "expression": annotation("object")},
            ],
            "validations": [validation(
                "variables.now == variables.before",
                &format!("the annotation {BACKUP_ANNOTATION} is reserved for scheduled backups and \
                 cannot be added, changed or removed manually"),
            )],
        }),
    )
}

/// Forbids conversion webhooks. The operator updates the `OffsiteTarget` CRD, where a webhook could
/// rewrite the destination and recipients of off-site backups.
fn no_conversion(namespace: &str) -> [Value; 2] {
    let resources = resource_rule(
        &["apiextensions.k8s.io"],
        WRITES,
        &["customresourcedefinitions"],
    );
    policy(
        "etcd-lifeboat-no-conversion",
        json!({
            "failurePolicy": "Fail",
            "matchConstraints": {"resourceRules": [resources]},
            "matchConditions": [{"name": "the-operator", "expression": is_service_account(namespace, OPERATOR_ACCOUNT)}],
            "validations": [validation(
                "!has(object.spec.conversion) || object.spec.conversion.strategy == 'None'",
                "the etcd-lifeboat operator is not allowed to configure a CRD conversion webhook",
            )],
        }),
    )
}

/// Restricts the operator's pods, so that its token cannot be used to take over a node.
fn own_pods_only(namespace: &str, pods: &PodPolicy<'_>) -> [Value; 2] {
    let [mut policy, binding] = policy(
        "etcd-lifeboat-own-pods-only",
        json!({
            "failurePolicy": "Fail",
            "matchConstraints": {"resourceRules": [
                resource_rule(&["apps"], WRITES, &["daemonsets", "statefulsets"]),
                resource_rule(&["batch"], WRITES, &["cronjobs", "jobs"]),
            ]},
            "matchConditions": [{"name": "the-operator", "expression": is_service_account(namespace, OPERATOR_ACCOUNT)}],
            "variables": pod_admission_rules::variables(pods.drill_image),
            "validations": pods.rules(),
        }),
    );
    // This description is for administrators who review the manifests.
    let capabilities = format!(
        "Backup server pods run with no capabilities, except for {READ_CAPABILITY} on platforms \
         where it is needed to read etcd files owned by a non-root user: {}.",
        NodeFileLayout::setups_needing_read_capability()
    );
    if let Some(metadata) = policy.get_mut("metadata").and_then(Value::as_object_mut) {
        let description = json!({"kubernetes.io/description": capabilities});
        metadata.insert("annotations".into(), description);
    }
    [policy, binding]
}
