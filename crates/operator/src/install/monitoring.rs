//! Builds the objects for `--monitoring`, with which Prometheus scrapes the operator and the backup
//! servers over TLS, using a dedicated service account.
//!
//! For the fields, see the Prometheus operator's `Documentation/api-reference/api.md` and
//! `pkg/prometheus/promcfg.go`.

use crate::install::rbac::{role_and_binding, rule};
use crate::workloads::secure_metrics::{CERTIFICATE_SECRET, OPERATOR_PORT, SERVER_PORT};
use cluster_client::metrics_access::{METRICS_PATH, METRICS_VERB};
use cluster_client::object_names::{
    AGENT_ACCOUNT, OPERATOR_ACCOUNT, OPERATOR_APP as APP, SERVER_APP,
};
use serde_json::{Value, json};

/// Name of the operator's TLS metrics port in its pod and Service.
pub(crate) const SECURE_PORT_NAME: &str = "https";
/// The service account and role that can read metrics.
const METRICS_READER: &str = "etcd-lifeboat-metrics-reader";
/// The role that can create token and access reviews.
const METRICS_AUTH_ROLE: &str = "etcd-lifeboat-metrics-auth";
const SERVER_MONITOR_NAME: &str = "etcd-lifeboat-servers";
const DASHBOARD: &str = "etcd-lifeboat-dashboard";
/// The ConfigMap with OpenShift's service CA.
const SERVICE_CA: &str = "etcd-lifeboat-service-ca";
const SERVER_ALERTS: &str = include_str!("../../../../deploy/prometheus/alerts.yaml");
const DASHBOARD_JSON: &str = include_str!("../../../../deploy/grafana/dashboard.json");
/// The manual has no public URL, so runbook links default to its path in the source tree.
pub(crate) const DEFAULT_DOCS_URL: &str = "docs";
/// The punctuation allowed in the manual's URL. The chart's `values.schema.json` has the same set.
const URL_PUNCTUATION: &str = "._~:/%@+=-";

/// The URL of the documentation is empty or contains a character that is not allowed.
#[derive(Debug, thiserror::Error)]
#[error(
    "invalid URL: only letters, digits and the characters {URL_PUNCTUATION} are \
     allowed (no query string or fragment)"
)]
pub struct InvalidDocsUrl;

/// Validates the base URL of the manual and removes trailing slashes.
///
/// Braces are rejected because Prometheus expands annotations as templates, and `?` and `#` because
/// a path is appended.
pub fn parse_docs_url(url: &str) -> Result<String, InvalidDocsUrl> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || URL_PUNCTUATION.contains(c);
    if url.is_empty() || !url.chars().all(is_allowed) {
        return Err(InvalidDocsUrl);
    }
    Ok(url.trim_end_matches('/').into())
}

/// Returns all monitoring objects. `port` is the operator's plaintext metrics port, and `docs` is
/// the base URL of the manual.
pub(crate) fn monitoring(namespace: &str, openshift: bool, port: u16, docs: &str) -> Vec<Value> {
    let mut objects = vec![
        service(namespace, openshift, port),
        network_policy(namespace),
    ];
    objects.extend(metrics_reader_objects(namespace));
    let review = json!([
        rule("authentication.k8s.io", &["tokenreviews"], &["create"]),
        rule(
            "authorization.k8s.io",
            &["subjectaccessreviews"],
            &["create"]
        ),
    ]);
    objects.extend(role_and_binding(
        namespace,
        None,
        METRICS_AUTH_ROLE,
        &[OPERATOR_ACCOUNT, AGENT_ACCOUNT],
        &review,
    ));
    if openshift {
        objects.push(service_ca(namespace));
    }
    objects.extend([
        service_monitor(namespace, openshift),
        pod_monitor(namespace, openshift),
        prometheus_rule(namespace, APP, operator_alerts(), docs),
        prometheus_rule(namespace, SERVER_MONITOR_NAME, server_alerts(), docs),
        dashboard(namespace),
    ]);
    objects
}

fn service(namespace: &str, openshift: bool, port: u16) -> Value {
    let labels = json!({"app": APP});
    let mut metadata = json!({"name": APP, "namespace": namespace, "labels": labels});
    if openshift && let Some(metadata) = metadata.as_object_mut() {
        // OpenShift writes a serving certificate to this Secret (openshift-docs:
        // modules/add-service-certificate.adoc).
        let annotations =
            json!({"service.beta.openshift.io/serving-cert-secret-name": CERTIFICATE_SECRET});
        metadata.insert("annotations".into(), annotations);
    }
    json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": metadata,
        "spec": {
            "clusterIP": "None",
            "selector": labels,
            "ports": [
                {"name": "metrics", "port": port, "targetPort": "metrics"},
                {"name": SECURE_PORT_NAME, "port": OPERATOR_PORT, "targetPort": SECURE_PORT_NAME},
            ],
        },
    })
}

/// Allows ingress to the TLS metrics port, in addition to the operator's main policy.
fn network_policy(namespace: &str) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": format!("{APP}-metrics"), "namespace": namespace},
        "spec": {
            "podSelector": {"matchLabels": {"app": APP}},
            "policyTypes": ["Ingress"],
            "ingress": [{"ports": [{"protocol": "TCP", "port": OPERATOR_PORT}]}],
        },
    })
}

/// Builds a service account that can only read metrics, so that an impostor backup server cannot
/// obtain Prometheus's own token. A PodMonitor could not reference that token anyway, and OpenShift
/// rejects monitors that do.
fn metrics_reader_objects(namespace: &str) -> Vec<Value> {
    let account = json!({
        "apiVersion": "v1",
        "kind": "ServiceAccount",
        "metadata": {"name": METRICS_READER, "namespace": namespace},
        "automountServiceAccountToken": false,
    });
    // Kubernetes populates this Secret with the token.
    let token = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {
            "name": METRICS_READER,
            "namespace": namespace,
            "annotations": {"kubernetes.io/service-account.name": METRICS_READER},
        },
        "type": "kubernetes.io/service-account-token",
    });
    let read = json!([{"nonResourceURLs": [METRICS_PATH], "verbs": [METRICS_VERB]}]);
    let access = role_and_binding(namespace, None, METRICS_READER, &[METRICS_READER], &read);
    [account, token].into_iter().chain(access).collect()
}

/// Builds the ConfigMap into which OpenShift injects its service CA (openshift-docs:
/// modules/add-service-certificate-configmap.adoc).
fn service_ca(namespace: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {
            "name": SERVICE_CA,
            "namespace": namespace,
            "annotations": {"service.beta.openshift.io/inject-cabundle": "true"},
        },
    })
}

/// Returns the endpoint settings that both monitors share.
fn endpoint(namespace: &str, openshift: bool) -> serde_json::Map<String, Value> {
    let tls = if openshift {
        json!({
            "serverName": format!("{APP}.{namespace}.svc"),
            "ca": {"configMap": {"name": SERVICE_CA, "key": "service-ca.crt"}},
        })
    } else {
        // Elsewhere, certificates are self-signed unless the administrator provides one.
        json!({"insecureSkipVerify": true})
    };
    let endpoint = json!({
        "interval": "30s",
        "scheme": "https",
        "tlsConfig": tls,
        "authorization": {"credentials": {"name": METRICS_READER, "key": "token"}},
    });
    endpoint.as_object().cloned().unwrap_or_default()
}

fn service_monitor(namespace: &str, openshift: bool) -> Value {
    let mut endpoint = endpoint(namespace, openshift);
    endpoint.insert("port".into(), SECURE_PORT_NAME.into());
    let spec = json!({"selector": {"matchLabels": {"app": APP}}, "endpoints": [endpoint]});
    prometheus_object("ServiceMonitor", APP, namespace, spec)
}

fn pod_monitor(namespace: &str, openshift: bool) -> Value {
    let mut endpoint = endpoint(namespace, openshift);
    // The pods declare no port, so it must be appended to their addresses.
    let address = |regex: &str, address: &str| {
        json!({
            "sourceLabels": ["__meta_kubernetes_pod_ip"],
            "regex": regex,
            "targetLabel": "__address__",
            "replacement": format!("{address}:{SERVER_PORT}"),
        })
    };
    endpoint.insert(
        "relabelings".into(),
        json!([
            address("([^:]+)", "$1"),
            address("(.+:.+)", "[$1]"),
            // Label by node, so that replacing a pod does not start new time series.
            {"sourceLabels": ["__meta_kubernetes_pod_node_name"], "targetLabel": "instance"},
            {"action": "labeldrop", "regex": "pod|container"},
        ]),
    );
    let spec = json!({"selector": {"matchLabels": {"app": SERVER_APP}}, "podMetricsEndpoints": [endpoint]});
    prometheus_object("PodMonitor", SERVER_MONITOR_NAME, namespace, spec)
}

fn prometheus_rule(namespace: &str, name: &str, groups: Value, docs: &str) -> Value {
    let spec = with_runbook_urls(groups, docs);
    prometheus_object("PrometheusRule", name, namespace, spec)
}

fn prometheus_object(kind: &str, name: &str, namespace: &str, spec: Value) -> Value {
    json!({
        "apiVersion": "monitoring.coreos.com/v1",
        "kind": kind,
        "metadata": {"name": name, "namespace": namespace},
        "spec": spec,
    })
}

/// Links every alert to its section of the alert runbook.
fn with_runbook_urls(mut spec: Value, docs: &str) -> Value {
    let groups = spec.get_mut("groups").and_then(Value::as_array_mut);
    let groups = groups.into_iter().flatten();
    let rules = groups.filter_map(|group| group.get_mut("rules")?.as_array_mut());
    for rule in rules.flatten() {
        let name = rule.get("alert").and_then(Value::as_str);
        if let Some(anchor) = name.map(str::to_lowercase)
            && let Some(Value::Object(annotations)) = rule.get_mut("annotations")
        {
            let url = format!("{docs}/runbooks/alerts.md#{anchor}");
            annotations.insert("runbook_url".into(), url.into());
        }
    }
    spec
}

/// Builds the dashboard ConfigMap, labeled for Grafana's sidecar (grafana/helm-charts:
/// charts/grafana/values.yaml, `sidecar.dashboards`).
fn dashboard(namespace: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": DASHBOARD, "namespace": namespace, "labels": {"grafana_dashboard": "1"}},
        "data": {"etcd-lifeboat.json": DASHBOARD_JSON},
    })
}

/// Grants OpenShift's Prometheus the permissions to discover our targets (openshift-docs:
/// modules/cert-manager-enable-metrics.adoc).
pub(crate) fn openshift_discovery(namespace: &str) -> [Value; 2] {
    let read = ["get", "list", "watch"];
    let rules = json!([
        rule("", &["services", "endpoints", "pods"], &read),
        rule("discovery.k8s.io", &["endpointslices"], &read),
    ]);
    let name = "prometheus-k8s";
    let [role, mut binding] = role_and_binding(namespace, Some(namespace), name, &[name], &rules);
    if let Some(subject_namespace) = binding.pointer_mut("/subjects/0/namespace") {
        *subject_namespace = "openshift-monitoring".into();
    }
    [role, binding]
}

/// Returns the backup server alerts from `deploy/prometheus/alerts.yaml`.
fn server_alerts() -> Value {
    serde_saphyr::from_str(SERVER_ALERTS).unwrap_or_default()
}

fn operator_alerts() -> Value {
    let alert =
        |name: &str, expr: &str, wait: &str, severity: &str, summary: &str, description: &str| {
            json!({
                "alert": name,
                "expr": expr,
                "for": wait,
                "labels": {"severity": severity},
                "annotations": {"summary": summary, "description": description},
            })
        };
    // One Prometheus may monitor many clusters, so `absent` alone would miss a single lost
    // operator.
    let last_value = |metric: &str| format!("last_over_time(etcd_lifeboat_operator_{metric}[1d])");
    let evaluated = last_value("last_evaluation_timestamp_seconds");
    let leader = last_value("leader");
    json!({"groups": [{"name": "etcd-lifeboat-operator", "rules": [
        alert(
            "EtcdLifeboatNoRecentBackup",
            "max by (cluster) (etcd_lifeboat_operator_node_fresh) == 0 unless time() - max by (cluster) (etcd_lifeboat_operator_node_last_new_backup_timestamp_seconds) < 3600",
            "5m",
            "critical",
            "No control-plane node has taken a verified etcd backup in the last hour",
            "To find out why, run 'kubectl lifeboat status' or check the Degraded condition on \
             Backup/default.",
        ),
        alert(
            "EtcdLifeboatNodeStale",
            "etcd_lifeboat_operator_node_fresh == 0",
            "5m",
            "warning",
            "{{ $labels.node }} has no recent verified etcd backup",
            "For details, run 'kubectl lifeboat status' or check the Degraded condition on \
             Backup/default.",
        ),
        alert(
            "EtcdLifeboatBackupDegraded",
            "etcd_lifeboat_operator_backup_fresh == 0 or etcd_lifeboat_operator_backup_reconciled == 0",
            "5m",
            "warning",
            "Backup {{ $labels.backup }} is degraded",
            "Backups are not being taken as configured. For details, run 'kubectl lifeboat \
             status' or check the Backup's status conditions.",
        ),
        alert(
            "EtcdLifeboatNoNodesCovered",
            "sum by (cluster) (etcd_lifeboat_operator_node_applicable) == 0",
            "15m",
            "critical",
            "No control-plane node has an etcd member to back up",
            "etcd is not being backed up: the operator found no voting etcd member on any \
             node labeled control-plane, master or etcd.",
        ),
        alert(
            "EtcdLifeboatEvaluationStale",
            &format!("time() - max by (cluster) ({evaluated}) > 900 or absent({evaluated})"),
            "5m",
            "warning",
            "The etcd-lifeboat operator has stopped checking etcd backups",
            "The operator has not checked backup freshness in the last 15 minutes, so missed \
             backups may go unnoticed. Check the operator logs for errors.",
        ),
        alert(
            "EtcdLifeboatUnreadableObjects",
            "etcd_lifeboat_operator_unreadable_objects > 0",
            "5m",
            "warning",
            "The etcd-lifeboat operator is ignoring {{ $value }} of the objects it watches",
            "The ignored objects cannot be parsed or are in the wrong API group; all other \
             objects are processed normally. Check the operator logs for the object names and \
             errors.",
        ),
        alert(
            "EtcdLifeboatVolumeProblem",
            "etcd_lifeboat_operator_volume_copied == 0",
            "15m",
            "warning",
            "etcd backups on {{ $labels.node }} are not being copied to the node's backup volume",
            "Backups to the node's local disk are not affected. For details, run 'kubectl \
             lifeboat status' or check the VolumesDegraded condition on Backup/default.",
        ),
        alert(
            "EtcdLifeboatApiNotSupported",
            "etcd_lifeboat_operator_unsupported_crds > 0",
            "5m",
            "warning",
            "etcd-lifeboat is incompatible with {{ $value }} of the installed backup CRDs",
            "A CRD managed by another component is missing required fields. The operator is \
             processing only Backup/default and ignoring all other Backup and EtcdBackup \
             resources. Backup servers are not affected. Check the operator logs for the \
             affected CRDs and fields.",
        ),
        alert(
            "EtcdLifeboatOptedOut",
            "etcd_lifeboat_operator_opted_out == 1",
            "15m",
            "warning",
            "Automated etcd backups are disabled because Backup/default was deleted",
            "To re-enable automated backups, create a Backup named default.",
        ),
        alert(
            "EtcdLifeboatOperatorDown",
            &format!("(max by (cluster) ({leader}) or absent({leader})) unless max by (cluster) (etcd_lifeboat_operator_leader == 1)"),
            "15m",
            "warning",
            "The etcd-lifeboat operator is down",
            "The operator is not checking backup freshness or reconciling Backup resources. \
             Backup servers take backups independently of the operator. Check the \
             etcd-lifeboat-operator Deployment.",
        ),
    ]}]})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_server_alerts_are_installed() {
        let alerts = server_alerts();
        let rules = alerts["groups"][0]["rules"].as_array().unwrap();
        let alerts = rules.iter().filter(|rule| rule["alert"].is_string());
        let named = SERVER_ALERTS.matches("- alert: ").count();
        assert!(named > 0 && alerts.count() == named);
    }

    #[test]
    fn the_rule_file_has_the_default_runbook_urls() {
        let linked = with_runbook_urls(server_alerts(), DEFAULT_DOCS_URL);
        assert_eq!(linked, server_alerts());
    }

    #[test]
    fn every_alert_links_to_its_runbook_under_the_docs_url() {
        let docs = parse_docs_url("https://docs.example/v1/").unwrap();
        let objects = monitoring("home", false, 8080, &docs);
        let alerts: Vec<_> = objects
            .iter()
            .filter_map(|object| object["spec"]["groups"].as_array())
            .flatten()
            .flat_map(|group| group["rules"].as_array().unwrap())
            .filter_map(|rule| Some((rule["alert"].as_str()?, &rule["annotations"])))
            .collect();
        // Both the servers' and the operator's alerts.
        assert!(alerts.len() > SERVER_ALERTS.matches("- alert: ").count());
        for (name, annotations) in alerts {
            let anchor = name.to_lowercase();
            assert_eq!(
                annotations["runbook_url"],
                format!("https://docs.example/v1/runbooks/alerts.md#{anchor}")
            );
        }
    }

    #[test]
    fn the_docs_url_cannot_contain_templates_or_yaml_syntax() {
        for url in ["", "a/{{.}}", "a\nb: c", "a\"b", "a b", "a?b", "a#b"] {
            assert!(parse_docs_url(url).is_err(), "{url:?}");
        }
    }
}
