//! Finds unavailable webhooks and aggregated APIs that an upgrade depends on.
//!
//! At startup, an API server writes its release's RBAC roles and exits if it cannot
//! (kubernetes/kubernetes: `pkg/registry/rbac/rest/storage_rbac.go`), and a kubelet tries to create
//! its Node even if it exists (`pkg/kubelet/kubelet_node_status.go`). kubeadm waits for the
//! control-plane pods.

use crate::finding::{
    API_SERVICES, FindingCertainty, UpgradeFailurePhase, UpgradeFinding, WEBHOOKS,
};
use crate::observed_object::{ObservedObject, array_at, selects, truncate_name};
use crate::service_endpoints::{BackendState, Backends, ServiceRef, describe_problem};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use std::collections::BTreeMap;
use text::shell::ShellCommand;

/// More than an API server could handle.
const MAX_TRACKED: usize = 10_000;
const MAX_SELECTOR_BYTES: usize = 10_000;
/// A restarting backend is ready again within this time.
pub(crate) const RESTART_GRACE_PERIOD: SignedDuration = SignedDuration::from_hours(1);
/// A component being installed has its Service within this time.
const INSTALL_GRACE_PERIOD: SignedDuration = SignedDuration::from_mins(5);

/// A write that an upgrade makes through the API server.
struct RequiredWrite {
    group: &'static str,
    resource: &'static str,
    operations: &'static [&'static str],
    /// `None` if the resource is cluster-scoped.
    namespace: Option<&'static str>,
    /// What happens if the write is rejected.
    consequence: &'static str,
    by_kubeadm: bool,
}

const ROLES: &str = "An upgraded API server will be unable to update the built-in RBAC roles at startup and \
 will exit after 30s";
const NODES: &str = "A restarted kubelet will be unable to register its node";
const PODS: &str = "New pods in kube-system, such as control-plane and CNI pods, will be rejected";
const LEASES: &str =
    "Controllers will be unable to acquire their leases, and nodes will be marked unreachable";

/// See kubernetes/kubernetes:
/// `cmd/kubeadm/app/phases/{upgrade,uploadconfig,kubelet,addons,bootstraptoken}`.
const KUBEADM: &str = "kubeadm will fail to update its configuration and add-ons, leaving the first node \
 partially upgraded";
const HEALTH_CHECK: &str =
    "kubeadm will be unable to create its health check Job and will refuse to start the upgrade";

const APPLICATIONS: &str = "New pods will be rejected in the namespaces that the webhook selects, so evicted pods will \
 not be replaced";
/// Stands for all application namespaces.
const ANY_NAMESPACE: &str = "";

const REQUIRED_WRITES: [RequiredWrite; 13] = [
    RequiredWrite {
        operations: &["CREATE", "UPDATE"],
        ..required_write("rbac.authorization.k8s.io", "clusterroles", ROLES)
    },
    RequiredWrite {
        operations: &["CREATE", "UPDATE"],
        ..required_write("rbac.authorization.k8s.io", "clusterrolebindings", ROLES)
    },
    required_write("", "nodes", NODES),
    RequiredWrite {
        namespace: Some(KUBE_SYSTEM),
        ..required_write("", "pods", PODS)
    },
    RequiredWrite {
        namespace: Some(KUBE_SYSTEM),
        operations: &["CREATE", "UPDATE"],
        ..required_write("coordination.k8s.io", "leases", LEASES)
    },
    RequiredWrite {
        namespace: Some(NODE_LEASES),
        operations: &["CREATE", "UPDATE"],
        ..required_write("coordination.k8s.io", "leases", LEASES)
    },
    kubeadm_write("", "configmaps"),
    kubeadm_write("rbac.authorization.k8s.io", "roles"),
    kubeadm_write("rbac.authorization.k8s.io", "rolebindings"),
    kubeadm_write("apps", "daemonsets"),
    kubeadm_write("apps", "deployments"),
    RequiredWrite {
        consequence: HEALTH_CHECK,
        operations: &["CREATE"],
        ..kubeadm_write("batch", "jobs")
    },
    RequiredWrite {
        namespace: Some(ANY_NAMESPACE),
        ..required_write("", "pods", APPLICATIONS)
    },
];

const fn kubeadm_write(group: &'static str, resource: &'static str) -> RequiredWrite {
    RequiredWrite {
        namespace: Some(KUBE_SYSTEM),
        operations: &["CREATE", "UPDATE"],
        by_kubeadm: true,
        ..required_write(group, resource, KUBEADM)
    }
}

pub(crate) const KUBE_SYSTEM: &str = "kube-system";
pub(crate) const NODE_LEASES: &str = "kube-node-lease";

const fn required_write(
    group: &'static str,
    resource: &'static str,
    consequence: &'static str,
) -> RequiredWrite {
    RequiredWrite {
        group,
        resource,
        operations: &["CREATE"],
        namespace: None,
        consequence,
        by_kubeadm: false,
    }
}

/// A webhook that fails closed.
#[derive(Debug, Clone)]
struct Webhook {
    /// `validatingwebhookconfiguration` or `mutatingwebhookconfiguration`.
    kind: String,
    configuration: String,
    name: String,
    /// The index in the configuration's `webhooks`.
    index: usize,
    service: ServiceRef,
    /// The `namespaceSelector`.
    selector: Value,
    /// Whether it has `matchConditions`, which are not evaluated.
    has_conditions: bool,
    /// Indexes into `REQUIRED_WRITES`. For namespaced writes, the selector must also match.
    covers: Vec<usize>,
}

#[derive(Debug)]
struct ApiService {
    name: String,
    service: ServiceRef,
    since: Option<Timestamp>,
}

#[derive(Debug, Default)]
pub(crate) struct Webhooks {
    /// The labels of the namespaces in `REQUIRED_WRITES`.
    labels: BTreeMap<String, Value>,
    hooks: Vec<Webhook>,
    api_services: Vec<ApiService>,
}

impl Webhooks {
    pub(crate) fn observe(&mut self, object: &ObservedObject<'_>) {
        match object.resource {
            "namespaces" => {
                let labels = object.at("/metadata/labels").and_then(Value::as_object);
                let mut labels = labels.cloned().unwrap_or_default();
                // The API server adds this label on read (kubernetes/kubernetes:
                // `pkg/apis/core/v1/defaults.go`).
                labels.insert("kubernetes.io/metadata.name".into(), object.name.into());
                self.labels.insert(object.name.into(), labels.into());
            }
            "mutatingwebhookconfigurations" | "validatingwebhookconfigurations" => {
                for (index, hook) in object.list("/webhooks").iter().enumerate() {
                    if self.hooks.len() < MAX_TRACKED {
                        self.hooks.extend(Webhook::from_json(object, index, hook));
                    }
                }
            }
            "apiregistration.k8s.io/apiservices" => self.observe_api_service(object),
            _ => {}
        }
    }

    fn observe_api_service(&mut self, object: &ObservedObject<'_>) {
        let is_unavailable = |condition: &&Value| {
            let is = |field: &str, text: &str| condition[field].as_str() == Some(text);
            is("type", "Available") && is("status", "False")
        };
        let conditions = object.list("/status/conditions");
        if let Some(condition) = conditions.iter().find(is_unavailable)
            && let Some(service) = ServiceRef::from_json(object.at("/spec/service"))
            && self.api_services.len() < MAX_TRACKED
        {
            let since = condition["lastTransitionTime"].as_str();
            self.api_services.push(ApiService {
                name: object.name.into(),
                service,
                since: since.and_then(|since| since.parse().ok()),
            });
        }
    }

    /// Retains only the webhooks that affect an upgrade. Call it after the first pass.
    pub(crate) fn retain_relevant(&mut self, is_kubeadm: bool, backends: &mut Backends) {
        let labels = &self.labels;
        for hook in &mut self.hooks {
            let selector = &hook.selector;
            let is_intercepted = |write: &RequiredWrite| {
                let is_selected = match write.namespace {
                    None | Some(ANY_NAMESPACE) => true,
                    Some(namespace) => selects(selector, labels.get(namespace)),
                };
                is_selected && (is_kubeadm || !write.by_kubeadm)
            };
            hook.covers
                .retain(|index| REQUIRED_WRITES.get(*index).is_some_and(is_intercepted));
        }
        self.hooks.retain(|hook| !hook.covers.is_empty());
        let services = self.hooks.iter().map(|hook| &hook.service);
        for service in services.chain(self.api_services.iter().map(|api| &api.service)) {
            backends.track(service);
        }
    }

    pub(crate) fn findings(
        &self,
        backends: &Backends,
        at: Timestamp,
        out: &mut Vec<UpgradeFinding>,
    ) {
        for hook in &self.hooks {
            let first = hook.covers.first();
            let Some(write) = first.and_then(|index| REQUIRED_WRITES.get(*index)) else {
                continue;
            };
            let Some(problem) = describe_problem(backends.state(&hook.service)) else {
                continue;
            };
            let consequence = write.consequence;
            let Webhook {
                kind,
                configuration,
                name,
                index,
                service,
                has_conditions,
                ..
            } = hook;
            let caveat = if *has_conditions {
                " However, the webhook's match conditions, which this check does not \
                 evaluate, may exempt the affected requests."
            } else {
                ""
            };
            out.push(UpgradeFinding {
                blocks: !has_conditions && write.namespace != Some(ANY_NAMESPACE),
                certainty: if *has_conditions { FindingCertainty::Possible } else { FindingCertainty::Likely },
                problem: format!(
                    "Webhook {name} fails closed (failurePolicy: Fail), and its Service \
                     {service} {problem}. {consequence}.{caveat}"
                ),
                advice: "Fix the webhook. As a temporary workaround, set its failure policy to \
                     Ignore, which lets requests bypass the webhook while it is down:".into(),
                commands: vec![
                    ShellCommand::new("kubectl patch")
                        .arg(kind)
                        .arg(configuration)
                        .flag("--type=json")
                        .option("-p", serde_json::json!([{"op": "add", "path": format!("/webhooks/{index}/failurePolicy"), "value": "Ignore"}]))
                        .into(),
                ],
                ..UpgradeFinding::blocker(WEBHOOKS, format!("{kind}/{configuration} {name}"))
            });
        }
        for api_service in &self.api_services {
            let ApiService {
                name,
                service,
                since,
            } = api_service;
            let state = backends.state(service);
            let grace_period = match state {
                BackendState::NoService => INSTALL_GRACE_PERIOD,
                _ => RESTART_GRACE_PERIOD,
            };
            let is_new = since.is_none_or(|since| at.duration_since(since) < grace_period);
            let Some(problem) = describe_problem(state).filter(|_| !is_new) else {
                continue;
            };
            let command = match state {
                BackendState::NoService => ShellCommand::new("kubectl delete apiservice").arg(name),
                _ => service.get_pods_command(),
            };
            out.push(UpgradeFinding {
                breaks: UpgradeFailurePhase::Before,
                certainty: FindingCertainty::Certain,
                problem: format!(
                    "APIService {name} is unavailable because its Service {service} \
                     {problem}. Until this is fixed, namespaces cannot be deleted and \
                     clients that rely on full API discovery will fail."
                ),
                advice: match state {
                    BackendState::NoService => {
                        "If the component that provided this API was uninstalled, delete the \
                     leftover APIService."
                            .into()
                    }
                    _ => "Fix the component that serves this API. To check its pods:".into(),
                },
                commands: vec![command.into()],
                ..UpgradeFinding::warning(API_SERVICES, name)
            });
        }
    }
}

impl Webhook {
    /// Returns `None` if the webhook cannot affect an upgrade.
    fn from_json(object: &ObservedObject<'_>, index: usize, hook: &Value) -> Option<Self> {
        let service = ServiceRef::from_json(hook.pointer("/clientConfig/service"))?;
        let has_conditions = !array_at(Some(hook), "/matchConditions").is_empty();
        // The objects' labels are unknown. Assume none, as most selectors only exclude labels.
        let matches_all = selects(&hook["objectSelector"], None);
        let selector = hook["namespaceSelector"].clone();
        if hook["failurePolicy"].as_str() != Some("Fail")
            || !matches_all
            || selector.to_string().len() > MAX_SELECTOR_BYTES
        {
            return None;
        }
        let rules = array_at(Some(hook), "/rules");
        let is_covered = |write: &RequiredWrite| rules.iter().any(|rule| write.is_matched_by(rule));
        let covers = REQUIRED_WRITES
            .iter()
            .enumerate()
            .filter(|(_, write)| is_covered(write));
        let covers: Vec<_> = covers.map(|(index, _)| index).collect();
        (!covers.is_empty()).then(|| Webhook {
            kind: object.resource.trim_end_matches('s').into(),
            configuration: truncate_name(object.name),
            name: truncate_name(hook["name"].as_str().unwrap_or_default()),
            index,
            service,
            selector,
            has_conditions,
            covers,
        })
    }
}

/// Returns whether a rule matches the RBAC roles that an upgraded API server writes.
pub(crate) fn matches_roles(rule: &Value) -> bool {
    let mut write = REQUIRED_WRITES
        .iter()
        .filter(|write| write.consequence == ROLES);
    write.any(|write| write.is_matched_by(rule))
}

impl RequiredWrite {
    fn is_matched_by(&self, rule: &Value) -> bool {
        let has = |field: &str, accepted: &[&str]| {
            let mut values = array_at(Some(rule), field).iter().filter_map(Value::as_str);
            values.any(|entry| entry == "*" || accepted.contains(&entry))
        };
        let scope = match self.namespace {
            Some(_) => "Namespaced",
            None => "Cluster",
        };
        // These resources are served only as `v1`.
        has("/apiVersions", &["v1"])
            && has("/apiGroups", &[self.group])
            && has("/resources", &[self.resource, "*/*"])
            && has("/operations", self.operations)
            && [None, Some("*"), Some(scope)].contains(&rule["scope"].as_str())
    }
}
