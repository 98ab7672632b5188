//! Builds the installation manifests: namespace, service accounts, RBAC, admission policies,
//! Deployment and monitoring.

use crate::install::admission_policies;
use crate::install::monitoring::{
    DEFAULT_DOCS_URL, SECURE_PORT_NAME, monitoring, openshift_discovery,
};
use crate::install::openshift_scc::constraints;
use crate::install::pod_admission_rules::PodPolicy;
use crate::install::rbac::{
    agent_rules, named_rule, operator_rules, operator_rules_in_namespace, request_rules,
    role_and_binding, rule,
};
use crate::workloads::drill_job;
use crate::workloads::pod_spec::control_plane_affinity;
use crate::workloads::secure_metrics::{self, OPERATOR_PORT};
use cluster_api::api_group::ApiGroup;
use cluster_api::resources::crds;
use cluster_client::cluster_info::{KUBEADM_CONFIG, KUBEADM_NAMESPACE};
use cluster_client::object_names::{
    AGENT_ACCOUNT, OPERATOR_ACCOUNT, OPERATOR_APP as APP, OWN_NAMESPACE_SUFFIX, REQUEST_ACCOUNT,
    SIDECAR_ACCOUNT, default_namespace,
};
use k8s_openapi::Resource as _;
use k8s_openapi::api::core::v1::{ContainerPort, PodSpec};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use serde::Deserialize;
use serde_json::{Value, json};

/// The kind of cluster to install into.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InstallPlatform {
    /// Any cluster other than OpenShift or MicroShift.
    Kubernetes,
    /// MicroShift, which has SecurityContextConstraints but no other OpenShift APIs.
    MicroShift,
    /// OpenShift, in a dedicated namespace.
    OpenShift,
    /// OpenShift, in its etcd namespace, which earlier versions used. SecurityContextConstraints
    /// and Pod Security are not enforced there.
    OpenShiftEtcd,
}

impl InstallPlatform {
    /// Returns the operator's namespace.
    #[must_use]
    pub fn namespace(self) -> &'static str {
        default_namespace(self == InstallPlatform::OpenShiftEtcd)
    }

    fn is_openshift(self) -> bool {
        matches!(
            self,
            InstallPlatform::OpenShift | InstallPlatform::OpenShiftEtcd
        )
    }
}

#[derive(Debug, Clone)]
pub struct InstallOptions {
    /// The image of the operator and of the pods that it creates.
    pub image: String,
    /// The etcd image for restore drills. Without one, they do not start etcd.
    pub drill_image: Option<String>,
    /// The namespace of the operator: [`InstallPlatform::namespace`], or a placeholder.
    pub namespace: String,
    pub target: InstallPlatform,
    /// Whether to include the CRDs.
    pub crds: bool,
    /// Whether to add objects for the Prometheus operator.
    pub monitoring: bool,
    /// Additional host directories for pods to mount.
    pub node_directories: Vec<String>,
    /// Image pull Secrets in the operator's namespace.
    pub image_pull_secrets: Vec<String>,
    /// The base of each alert's `runbook_url`, as returned by
    /// [`parse_docs_url`](crate::install::monitoring::parse_docs_url). Defaults to `docs`.
    pub docs_url: Option<String>,
}

const METRICS_PORT: u16 = 8080;
/// The API server's Service port and pod port. A network plugin may match either.
const API_SERVER_PORTS: [u16; 2] = [443, 6443];

/// Returns all objects in creation order.
#[must_use]
pub fn all(install: &InstallOptions) -> Vec<Value> {
    let (own_namespace, target) = (&install.namespace, install.target);
    let mut manifests = Vec::new();
    if install.crds {
        manifests.extend(crd_manifests());
    }
    if target != InstallPlatform::OpenShiftEtcd {
        manifests.push(namespace(own_namespace, target, install.monitoring));
    }
    // On OpenShift, etcd's static pod belongs to OpenShift's operator, so it cannot have a sidecar.
    let sidecar = (target == InstallPlatform::Kubernetes).then_some(SIDECAR_ACCOUNT);
    let accounts = [OPERATOR_ACCOUNT, AGENT_ACCOUNT, REQUEST_ACCOUNT];
    for account in accounts.into_iter().chain(sidecar) {
        manifests.push(service_account(account, install));
    }
    let mut grant = |namespace: Option<&str>, account: &str, rules: Value| {
        let objects = role_and_binding(own_namespace, namespace, account, &[account], &rules);
        manifests.extend(objects);
    };
    grant(
        None,
        OPERATOR_ACCOUNT,
        operator_rules(target.is_openshift()),
    );
    grant(None, AGENT_ACCOUNT, agent_rules());
    grant(None, REQUEST_ACCOUNT, request_rules());
    if let Some(account) = sidecar {
        grant(None, account, agent_rules());
        let renew = named_rule("", "serviceaccounts/token", &[account], &["create"]);
        grant(Some(own_namespace), account, json!([renew]));
    }
    if !target.is_openshift() {
        let read = named_rule("", "configmaps", &[KUBEADM_CONFIG], &["get"]);
        grant(Some(KUBEADM_NAMESPACE), OPERATOR_ACCOUNT, json!([read]));
    }
    grant(
        Some(own_namespace),
        OPERATOR_ACCOUNT,
        operator_rules_in_namespace(),
    );
    // Events for cluster-scoped objects are stored in the `default` namespace.
    for account in [OPERATOR_ACCOUNT, AGENT_ACCOUNT].into_iter().chain(sidecar) {
        let rules = json!([rule("events.k8s.io", &["events"], &["create", "patch"])]);
        grant(Some("default"), account, rules);
    }
    if target != InstallPlatform::Kubernetes {
        manifests.extend(constraints(own_namespace));
    }
    let previous_namespace =
        (target == InstallPlatform::OpenShift).then(|| InstallPlatform::OpenShiftEtcd.namespace());
    let pods = PodPolicy {
        image: &install.image,
        drill_image: install.drill_image.as_deref(),
        node_directories: &install.node_directories,
        secure_metrics: install.monitoring,
    };
    let policies = admission_policies::all(own_namespace, previous_namespace, &pods);
    manifests.extend(policies);
    manifests.extend(deployment(install));
    manifests.extend(
        install
            .drill_image
            .as_ref()
            .map(|_| drill_job::network_policy(own_namespace)),
    );
    if install.monitoring {
        let docs = install.docs_url.as_deref().unwrap_or(DEFAULT_DOCS_URL);
        manifests.extend(monitoring(
            own_namespace,
            target.is_openshift(),
            METRICS_PORT,
            docs,
        ));
        if target == InstallPlatform::OpenShift {
            manifests.extend(openshift_discovery(own_namespace));
        }
    }
    if target == InstallPlatform::OpenShift {
        manifests
            .iter_mut()
            .for_each(|object| add_name_suffix(object, own_namespace));
    }
    manifests
}

/// Builds a service account. The API server adds its pull secrets to every pod that uses it,
/// including those that the operator creates.
fn service_account(name: &str, install: &InstallOptions) -> Value {
    let mut account = json!({
        "apiVersion": "v1",
        "kind": "ServiceAccount",
        "metadata": {"name": name, "namespace": install.namespace},
    });
    let secrets = install.image_pull_secrets.iter();
    let secrets: Vec<_> = secrets.map(|name| json!({"name": name})).collect();
    if let Some(account) = account.as_object_mut().filter(|_| !secrets.is_empty()) {
        account.insert("imagePullSecrets".into(), json!(secrets));
    }
    account
}

/// Adds a suffix to the name of an object outside our namespace. On OpenShift, this installation
/// can coexist with an earlier one, and neither may replace or delete the other's objects.
fn add_name_suffix(object: &mut Value, namespace: &str) {
    let text = |path: &str| object.pointer(path).and_then(Value::as_str);
    let is_shared = matches!(
        text("/kind"),
        Some("Namespace" | "CustomResourceDefinition")
    );
    if is_shared || text("/metadata/namespace") == Some(namespace) {
        return;
    }
    // Rename the references in bindings as well.
    for path in ["/metadata/name", "/roleRef/name", "/spec/policyName"] {
        if let Some(Value::String(name)) = object.pointer_mut(path) {
            name.push_str(OWN_NAMESPACE_SUFFIX);
        }
    }
}

/// Returns the CRDs. They also select the API group: without them, the operator uses the legacy
/// groups (on OpenShift, only if those CRDs already exist).
fn crd_manifests() -> Vec<Value> {
    // Deleting a CRD deletes its objects, so exempt the CRDs from pruning by Helm, Argo CD
    // (docs/user-guide/sync-options.md) and Flux (kustomize-controller:
    // docs/spec/v1/kustomizations.md). All three apply CRDs first.
    let annotations = json!({
        "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
        "helm.sh/resource-policy": "keep",
        "kustomize.toolkit.fluxcd.io/prune": "disabled",
    });
    let definitions = crds(ApiGroup::Lifeboat).into_iter();
    definitions
        .map(|definition| {
            json!({
                "apiVersion": CustomResourceDefinition::API_VERSION,
                "kind": CustomResourceDefinition::KIND,
                "metadata": {"name": definition.metadata.name, "annotations": annotations},
                "spec": definition.spec,
            })
        })
        .collect()
}

/// Builds the namespace. Backup pods mount host paths, which requires the `privileged` Pod Security
/// level. The API server still warns about violations of `restricted`.
fn namespace(name: &str, target: InstallPlatform, monitoring: bool) -> Value {
    let mut metadata = json!({
        "name": name,
        "labels": {
            "pod-security.kubernetes.io/enforce": "privileged",
            "pod-security.kubernetes.io/warn": "restricted",
            "pod-security.kubernetes.io/audit": "restricted",
        },
    });
    // A cluster-wide default node selector would keep pods off control-plane nodes (openshift-docs:
    // modules/nodes-pods-daemonsets-creating.adoc).
    if let Some(metadata) = metadata.as_object_mut().filter(|_| target.is_openshift()) {
        let annotations = json!({"openshift.io/node-selector": ""});
        metadata.insert("annotations".into(), annotations);
    }
    // OpenShift's Prometheus only monitors namespaces with this label
    // (openshift/cluster-monitoring-operator: assets/prometheus-k8s/prometheus.yaml).
    let labels = metadata.get_mut("labels").and_then(Value::as_object_mut);
    if let Some(labels) = labels.filter(|_| monitoring && target == InstallPlatform::OpenShift) {
        labels.insert("openshift.io/cluster-monitoring".into(), "true".into());
    }
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
}

/// Builds the operator's Deployment, PodDisruptionBudget and NetworkPolicy. The second replica
/// takes over if a node fails.
fn deployment(install: &InstallOptions) -> Vec<Value> {
    let namespace = &install.namespace;
    let labels = json!({"app": APP});
    let port = json!({"name": "metrics", "containerPort": METRICS_PORT});
    let spread = json!({
        "labelSelector": {"matchLabels": labels},
        "topologyKey": "kubernetes.io/hostname",
    });
    let preferred = json!([{"weight": 100, "podAffinityTerm": spread}]);
    let mut args = vec![
        "operator".to_string(),
        format!("--image={}", install.image),
        format!("--listen=0.0.0.0:{METRICS_PORT}"),
    ];
    args.extend(
        install
            .drill_image
            .iter()
            .map(|image| format!("--drill-image={image}")),
    );
    let directories = install.node_directories.iter();
    args.extend(directories.map(|path| format!("--node-directory={path}")));
    if install.monitoring {
        args.extend(secure_metrics::flags(OPERATOR_PORT));
    }
    let mut deployment = json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": APP, "namespace": namespace, "labels": labels},
        "spec": {
            "replicas": 2,
            "selector": {"matchLabels": labels},
            "template": {
                "metadata": {"labels": labels},
                "spec": {
                    "serviceAccountName": OPERATOR_ACCOUNT,
                    "priorityClassName": "system-cluster-critical",
                    "securityContext": {
                        "runAsNonRoot": true,
                        "runAsUser": 65534,
                        "seccompProfile": {"type": "RuntimeDefault"},
                    },
                    // Anti-affinity is only preferred, so that both replicas fit on a single-node
                    // cluster.
                    "affinity": {
                        "nodeAffinity": control_plane_affinity().node_affinity,
                        "podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred},
                    },
                    "tolerations": [
                        {"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"},
                        {"key": "node-role.kubernetes.io/master", "operator": "Exists"},
                        {"key": "node-role.kubernetes.io/etcd", "operator": "Exists"},
                        // The taint that RKE2 and k3s document for dedicated servers.
                        {"key": "CriticalAddonsOnly", "operator": "Exists"},
                    ],
                    "containers": [{
                        "name": "operator",
                        "image": install.image,
                        "args": args,
                        "env": [{"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
                        "ports": [port],
                        "livenessProbe": {"httpGet": {"path": "/healthz", "port": "metrics"}},
                        "readinessProbe": {"httpGet": {"path": "/readyz", "port": "metrics"}},
                        "resources": {"requests": {"cpu": "10m", "memory": "32Mi"}},
                        "terminationMessagePolicy": "FallbackToLogsOnError",
                        "securityContext": {
                            "readOnlyRootFilesystem": true,
                            "allowPrivilegeEscalation": false,
                            "capabilities": {"drop": ["ALL"]},
                        },
                    }],
                },
            },
        },
    });
    if install.monitoring
        && let Some(pod) = deployment.pointer_mut("/spec/template/spec")
        && let Ok(mut typed) = PodSpec::deserialize(&*pod)
    {
        secure_metrics::add_to(&mut typed);
        for container in &mut typed.containers {
            container.ports.get_or_insert_default().push(ContainerPort {
                name: Some(SECURE_PORT_NAME.into()),
                container_port: OPERATOR_PORT.into(),
                ..ContainerPort::default()
            });
        }
        *pod = json!(typed);
    }
    // Backups continue without the operator, and requiring a replica would block draining a
    // single-node cluster. This budget overwrites the stricter one of earlier installations, which
    // `kubectl apply` would not delete.
    let budget = json!({
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": {"name": APP, "namespace": namespace},
        "spec": {"minAvailable": 0, "selector": {"matchLabels": labels}},
    });
    let mut rules = json!({
        "podSelector": {"matchLabels": labels},
        "policyTypes": ["Ingress"],
        "ingress": [{"ports": [{"protocol": "TCP", "port": METRICS_PORT}]}],
    });
    // Since 4.22, OpenShift denies all pod traffic in its etcd namespace by default
    // (openshift/cluster-etcd-operator: bindata/etcd/networkpolicy-default-deny.yaml). Elsewhere,
    // an egress rule would itself deny all other egress.
    if let Some(rules) = rules
        .as_object_mut()
        .filter(|_| install.target == InstallPlatform::OpenShiftEtcd)
    {
        rules.insert("policyTypes".into(), json!(["Ingress", "Egress"]));
        let ports = API_SERVER_PORTS.map(|port| json!({"protocol": "TCP", "port": port}));
        rules.insert("egress".into(), json!([{"ports": ports}]));
    }
    // Backup pods use the host network, where a NetworkPolicy has no effect.
    let policy = json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": APP, "namespace": namespace},
        "spec": rules,
    });
    vec![deployment, budget, policy]
}
