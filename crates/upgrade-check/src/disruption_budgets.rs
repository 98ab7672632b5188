//! Finds PodDisruptionBudgets that keep a node from being drained.

use crate::finding::{DISRUPTION_BUDGETS, FindingCertainty, UpgradeFinding};
use crate::observed_object::{ObservedObject, selects, truncate_name};
use crate::upgrade_path::{Distribution, Upgrade};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use std::collections::BTreeMap;
use text::shell::ShellCommand;

/// A cluster with more budgets than this generates them automatically.
const MAX_BUDGETS: usize = 1000;
/// Measured as JSON. Parsed labels take up to 13 times as much of the backup server's memory.
const MAX_LABELS_BYTES: usize = 1 << 20;

/// Longer than a pod restart. Shorter blockages are not reported.
const MIN_BLOCKED_DURATION: SignedDuration = SignedDuration::from_hours(1);
/// Longer than a rollout. Longer blockages are considered certain.
const CERTAINLY_BLOCKED_AFTER: SignedDuration = SignedDuration::from_hours(24);

const DRAIN_HANGS: &str = "`kubectl drain` will hang indefinitely";

/// The state of a budget that allows no disruptions.
#[derive(Debug)]
struct BlockedStatus {
    pods: u64,
    since: Option<Timestamp>,
    /// Whether it allows none even when all pods are healthy.
    is_permanent: bool,
    by_operator: bool,
}

#[derive(Debug)]
struct Budget {
    namespace: String,
    name: String,
    selector: Value,
    blocked: Option<BlockedStatus>,
}

/// A Deployment, StatefulSet or DaemonSet, and the labels of its pods.
#[derive(Debug)]
struct Workload {
    /// Such as `deployment/web`.
    name: String,
    labels: Value,
    /// A drain does not evict DaemonSet pods.
    is_daemon_set: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Budgets {
    budgets: Vec<Budget>,
    /// By namespace.
    workloads: BTreeMap<String, Vec<Workload>>,
    labels_bytes: usize,
    selectors_bytes: usize,
}

impl Budgets {
    pub(crate) fn wants(object: &ObservedObject<'_>) -> bool {
        let resources = [
            "poddisruptionbudgets",
            "daemonsets",
            "deployments",
            "statefulsets",
        ];
        resources.contains(&object.resource)
    }

    pub(crate) fn observe(&mut self, object: &ObservedObject<'_>) {
        match object.resource {
            "poddisruptionbudgets" => self.observe_budget(object),
            "daemonsets" | "deployments" | "statefulsets" => self.observe_workload(object),
            _ => {}
        }
    }

    /// Returns whether objects were skipped to limit memory use.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.labels_bytes.max(self.selectors_bytes) > MAX_LABELS_BYTES
            || self.budgets.len() >= MAX_BUDGETS
    }

    fn observe_budget(&mut self, object: &ObservedObject<'_>) {
        let selector = object.at("/spec/selector").cloned().unwrap_or_default();
        if self.budgets.len() >= MAX_BUDGETS || !reserve_bytes(&mut self.selectors_bytes, &selector)
        {
            return;
        }
        self.budgets.push(Budget {
            namespace: object.namespace.unwrap_or_default().into(),
            name: truncate_name(object.name),
            selector,
            blocked: BlockedStatus::from_budget(object),
        });
    }

    fn observe_workload(&mut self, object: &ObservedObject<'_>) {
        let labels = object.at("/spec/template/metadata/labels");
        let labels = labels.cloned().unwrap_or_default();
        let is_scaled_down = object.at("/spec/replicas").and_then(Value::as_u64) == Some(0);
        if is_scaled_down || !reserve_bytes(&mut self.labels_bytes, &labels) {
            return;
        }
        let kind = object.resource.trim_end_matches('s');
        let namespace = object.namespace.unwrap_or_default();
        self.workloads
            .entry(namespace.into())
            .or_default()
            .push(Workload {
                name: format!("{kind}/{}", truncate_name(object.name)),
                labels,
                is_daemon_set: kind == "daemonset",
            });
    }

    fn selected(&self, budget: &Budget) -> impl Iterator<Item = &Workload> {
        let workloads = self.workloads.get(&budget.namespace).into_iter().flatten();
        // A budget without a selector matches no pods.
        workloads.filter(|workload| {
            !budget.selector.is_null() && selects(&budget.selector, Some(&workload.labels))
        })
    }

    pub(crate) fn findings(
        &self,
        upgrade: &Upgrade,
        nodes: u64,
        at: Timestamp,
        out: &mut Vec<UpgradeFinding>,
    ) {
        // A single node is not drained, because its pods have nowhere to go.
        if nodes < 2 {
            return;
        }
        let mut budgets_of: BTreeMap<(&str, &str), Vec<&Budget>> = BTreeMap::new();
        for budget in &self.budgets {
            let mut has_daemon_set = false;
            for workload in self.selected(budget) {
                has_daemon_set |= workload.is_daemon_set;
                if !workload.is_daemon_set {
                    let key = (budget.namespace.as_str(), workload.name.as_str());
                    budgets_of.entry(key).or_default().push(budget);
                }
            }
            if let Some(blocked) = budget.blocked.as_ref().filter(|_| !has_daemon_set) {
                out.extend(budget.finding(blocked, upgrade, at));
            }
        }
        let overlapping = budgets_of.iter().filter(|(_, budgets)| budgets.len() > 1);
        out.extend(overlapping.map(|((namespace, workload), budgets)| {
            overlapping_budgets_finding(namespace, workload, budgets, upgrade)
        }));
    }
}

fn reserve_bytes(used_bytes: &mut usize, labels: &Value) -> bool {
    const OVERHEAD_BYTES: usize = 64;
    *used_bytes += labels.to_string().len() + OVERHEAD_BYTES;
    *used_bytes <= MAX_LABELS_BYTES
}

impl BlockedStatus {
    fn from_budget(object: &ObservedObject<'_>) -> Option<Self> {
        let pods = number(object, "/status/expectedPods");
        let healthy = number(object, "/status/currentHealthy");
        let evicts_unhealthy =
            object.text("/spec/unhealthyPodEvictionPolicy") == Some("AlwaysAllow") && healthy == 0;
        let mut conditions = object.list("/status/conditions").iter();
        let condition = conditions.find(|entry| entry["type"] == "DisruptionAllowed");
        // The pods' controller has no replica count, so the status is unreliable.
        let is_unreliable = condition.is_some_and(|entry| entry["reason"] == "SyncFailed");
        if object.at("/status/disruptionsAllowed").is_none()
            || number(object, "/status/disruptionsAllowed") > 0
            || pods == 0
            || evicts_unhealthy
            || is_unreliable
        {
            return None;
        }
        let since = condition.and_then(|entry| entry["lastTransitionTime"].as_str());
        Some(BlockedStatus {
            pods,
            since: since.and_then(|since| since.parse().ok()),
            is_permanent: number(object, "/status/desiredHealthy") >= pods,
            by_operator: is_operator_managed(object),
        })
    }
}

/// Returns whether an operator manages the budget and lifts it when eviction is safe. Longhorn's
/// budgets have no owner, so they are recognized by their selector (longhorn/longhorn-manager:
/// `controller/instance_manager_controller.go`).
fn is_operator_managed(object: &ObservedObject<'_>) -> bool {
    const LONGHORN: &str = "longhorn.io/";
    let owners = object.list("/metadata/ownerReferences");
    let labels = object.at("/spec/selector/matchLabels");
    let mut labels = labels.and_then(Value::as_object).into_iter().flatten();
    let mut expressions = object.list("/spec/selector/matchExpressions").iter();
    owners.iter().any(|owner| owner["controller"] == true)
        || labels.any(|(key, _)| key.starts_with(LONGHORN))
        || expressions.any(|expression| {
            expression["key"]
                .as_str()
                .is_some_and(|key| key.starts_with(LONGHORN))
        })
}

/// Reports pods with several budgets, which cannot be evicted (kubernetes/kubernetes:
/// `pkg/registry/core/pod/storage/eviction.go`).
fn overlapping_budgets_finding(
    namespace: &str,
    workload: &str,
    budgets: &[&Budget],
    upgrade: &Upgrade,
) -> UpgradeFinding {
    let names: Vec<_> = budgets.iter().map(|budget| budget.name.as_str()).collect();
    UpgradeFinding {
        blocks: drains_nodes(upgrade),
        problem: format!(
            "Pods belonging to {workload} in namespace {namespace} match multiple \
             PodDisruptionBudgets: {}. The eviction API does not support this, so `kubectl \
             drain` will fail.",
            names.join(", ")
        ),
        advice: "Delete all but one of the budgets, or change their selectors so that they do not \
         overlap. To list the budgets:"
            .into(),
        commands: vec![
            ShellCommand::new("kubectl")
                .option("-n", namespace)
                .literal("get pdb -o wide")
                .into(),
        ],
        ..UpgradeFinding::blocker(DISRUPTION_BUDGETS, format!("{namespace}/{workload}"))
    }
}

/// k3s and RKE2 upgrade a node without draining it.
fn drains_nodes(upgrade: &Upgrade) -> bool {
    !matches!(upgrade.distribution, Distribution::K3s | Distribution::Rke2)
}

impl Budget {
    /// Returns `None` if the blockage is probably transient.
    fn finding(
        &self,
        blocked: &BlockedStatus,
        upgrade: &Upgrade,
        at: Timestamp,
    ) -> Option<UpgradeFinding> {
        let Budget {
            namespace, name, ..
        } = self;
        let BlockedStatus {
            pods,
            since,
            is_permanent,
            by_operator,
        } = blocked;
        let lasted = since.map(|since| at.duration_since(since));
        let lasts =
            |min: SignedDuration| *is_permanent || lasted.is_some_and(|lasted| lasted >= min);
        if !lasts(MIN_BLOCKED_DURATION) {
            return None;
        }
        let reason = if !is_permanent {
            format!(
                "it has had too few ready pods for the last {}h",
                lasted.unwrap_or_default().as_hours()
            )
        } else if *pods == 1 {
            "it requires its only pod to remain available".into()
        } else {
            format!("it requires all {pods} of its pods to remain available")
        };
        let kubectl = |program| ShellCommand::new(program).arg(name).option("-n", namespace);
        let describe = kubectl("kubectl describe pdb");
        let (effect, advice, command) = match (by_operator, is_permanent) {
            (true, _) => (
                "`kubectl drain` will wait until the operator that manages this budget \
                 allows the eviction",
                "Usually no action is needed, because the operator allows evictions once they \
                 are safe. If a drain hangs, see the operator's documentation. Do not edit the \
                 budget, because forcing an eviction could cause data loss. To inspect the \
                 budget:",
                describe,
            ),
            (false, true) => (
                DRAIN_HANGS,
                "Change the budget to allow one unavailable pod. If the workload has only \
                 one pod, evicting it causes downtime, so check with the workload's owner \
                 or add a second replica first.",
                kubectl("kubectl patch pdb")
                    .flag("--type=merge")
                    .option("-p", r#"{"spec":{"minAvailable":null,"maxUnavailable":1}}"#),
            ),
            (false, false) => (
                DRAIN_HANGS,
                "Fix the pods that are not ready. To see which pods the budget covers:",
                describe,
            ),
        };
        let is_certain = !by_operator && lasts(CERTAINLY_BLOCKED_AFTER);
        Some(UpgradeFinding {
            blocks: drains_nodes(upgrade) && is_certain,
            certainty: if is_certain {
                FindingCertainty::Certain
            } else {
                FindingCertainty::Possible
            },
            problem: format!(
                "PodDisruptionBudget {namespace}/{name} blocks all evictions because \
                 {reason}. {effect}."
            ),
            advice: advice.into(),
            commands: vec![command.into()],
            ..UpgradeFinding::blocker(DISRUPTION_BUDGETS, format!("{namespace}/{name}"))
        })
    }
}

fn number(object: &ObservedObject<'_>, path: &str) -> u64 {
    object.at(path).and_then(Value::as_u64).unwrap_or_default()
}
