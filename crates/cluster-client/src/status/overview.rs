//! Builds a per-node overview of a cluster's backups from its `NodeBackup`s and `Backup`s.

use super::recovery_points::{self, RecoveryPointSummary};
use crate::api_group::{list_ignored_objects, read_group};
use crate::cluster_info::{self, ClusterInfo};
use crate::error::none_if_forbidden;
use crate::leader_election;
use crate::legacy_crd_ownership;
use crate::lenient_decode::{self, MaybeParsed};
use crate::node_backup_times::{creation_time, estimate_newest_seen_at};
use crate::object_names::{OPERATOR_APP, SERVER_APP, is_control_plane};
use crate::operator_namespace;
use crate::pods::failure_diagnosis::{
    event_time, fill_waiting_messages, server_problem, with_remedy,
};
use crate::status::etcd_write_check::EtcdWriteStatus;
use crate::status::operator_problem::OperatorHealth;
use crate::status::warnings;
use cluster_api::annotations::placement::has_server_pods;
use cluster_api::conditions::StatusReason;
use cluster_api::drill_status::DrillStatus;
use cluster_api::etcd_status::EtcdStatus;
use cluster_api::freshness::{NodeFreshness, NodeFreshnessInput, evaluate_node};
use cluster_api::resources::{
    Backup, ChangeLogStatus, DEFAULT_BACKUP, FormerClusterStatus, HistoryStatus, NodeBackup,
    NodeBackupEntry, NodeMember, OffsiteStatus, OtherEtcdStatus, UpgradeStatus, VolumeStatus,
};
use cluster_api::validation::{ValidatedBackupSpec, validate};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Event, Node, Pod};
use kube::api::{Api, ListParams};
use kube::core::PartialObjectMeta;
use kube::{Client, ResourceExt};
use platform::Platform;
use policy::schedule::cron::Schedule;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Reported here because the operator cannot run without a control-plane node either.
const NO_CONTROL_PLANE_NODE: &str = "cannot schedule backup servers: no node has a control-plane, master or etcd role label. If \
 your control-plane hosts are not registered as Kubernetes nodes (the default in k0s), run \
 `etcd-lifeboat backup-server` as a service on each host. See docs/how-to/systemd.md";

/// The state of a cluster's backups. Scripts depend on its JSON format.
#[derive(Debug, Clone, Default, Serialize)]
pub struct ClusterOverview {
    /// Whether no node is stale and there is no problem.
    pub ok: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<String>,
    /// Issues that an administrator should address soon.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Whether etcd accepts writes, if that was checked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd_writes: Option<EtcdWriteStatus>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recovery_points: Vec<RecoveryPointSummary>,
    pub nodes: Vec<NodeOverview>,
}

impl ClusterOverview {
    /// Adds whether etcd accepts writes. Refused writes are listed first, because they cause other
    /// problems.
    #[must_use]
    pub fn with_writes(mut self, writes: EtcdWriteStatus) -> Self {
        self.etcd_writes = Some(writes);
        self.ok &= writes != EtcdWriteStatus::Refused;
        self.problems.splice(0..0, writes.problem());
        self.warnings.extend(writes.warning());
        self
    }
}

/// The state of one node's backups.
#[derive(Debug, Clone, Serialize)]
pub struct NodeOverview {
    pub node: String,
    /// `fresh`, `pending`, `stale`, or `not-applicable`.
    pub state: &'static str,
    pub last_verified: Option<NodeBackupEntry>,
    /// Number of verified backups.
    pub kept: i64,
    pub next_due: Option<String>,
    /// The problem of the node, or why it has nothing to back up.
    pub problem: Option<String>,
    /// The state of tiered retention.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<HistoryStatus>,
    /// The length of the node's recovery window.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery_window_seconds: Option<i64>,
    #[serde(skip)]
    pub file_copy_mismatch: Option<String>,
    /// The newest verified backups.
    pub backups: Vec<NodeBackupEntry>,
    /// The node's backup volume, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<VolumeStatus>,
    /// The node's off-site backups, if enabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offsite: Option<OffsiteStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drill: Option<DrillStatus>,
    /// The result of the node's latest upgrade check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_upgrade: Option<UpgradeStatus>,
    /// Previous clusters whose backups the node retains.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub former_clusters: Vec<FormerClusterStatus>,
    /// Other etcd clusters on the node that store some of the Kubernetes objects.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub other_etcds: Vec<OtherEtcdStatus>,
    #[serde(skip)]
    pub member: NodeMember,
    #[serde(skip)]
    pub etcd: Option<EtcdStatus>,
    #[serde(skip)]
    pub change_log: Option<ChangeLogStatus>,
}

pub async fn read_overview(
    client: &Client,
    now: Timestamp,
) -> Result<ClusterOverview, kube::Error> {
    let info = none_if_forbidden(cluster_info::read_cluster_info(client).await)?;
    if info.as_ref().is_some_and(|info| info.external) {
        return Ok(ClusterOverview {
            ok: false,
            problems: vec![cluster_info::EXTERNAL_CONTROL_PLANE_MESSAGE.into()],
            ..ClusterOverview::default()
        });
    }
    let is_openshift = |info: &ClusterInfo| info.platform == Platform::OpenShift;
    let is_openshift = info.as_ref().is_some_and(is_openshift);
    let namespaces = operator_namespace::read(client, is_openshift).await?;
    let duplicate = namespaces
        .waiting
        .map(|waiting| operator_namespace::second_operator_message(namespaces.namespace, waiting));
    let mut overview = read_objects(client, info).await?.overview(now);
    overview.ok &= duplicate.is_none();
    overview.problems.extend(duplicate);
    if is_openshift {
        overview
            .warnings
            .extend(legacy_crd_ownership::upgrade_warning(client).await?);
    }
    Ok(overview)
}

/// The API objects from which the overview is built.
struct OverviewInputs {
    nodes: Vec<PartialObjectMeta<Node>>,
    reports: BTreeMap<String, NodeBackup>,
    backups: Vec<Backup>,
    /// The operator and backup server pods, or `None` if listing them is forbidden.
    pods: Option<Vec<Arc<Pod>>>,
    /// `None` if reading the Lease is forbidden.
    operator: Option<OperatorHealth>,
    /// Why the most recent backup server pod was rejected, if one was.
    pod_rejection: Option<String>,
    /// Messages about unreadable or ignored objects.
    unreadable: Vec<String>,
    etcd_backup_problem: Option<String>,
}

async fn read_objects(
    client: &Client,
    info: Option<ClusterInfo>,
) -> Result<OverviewInputs, kube::Error> {
    let (operator, pod_rejection) = match &info {
        Some(info) => (
            read_operator(client, &info.namespace).await?,
            last_pod_rejection(client, &info.namespace).await?,
        ),
        None => (None, None),
    };
    let all = ListParams::default();
    let nodes: Api<MaybeParsed<PartialObjectMeta<Node>>> = Api::all(client.clone());
    let (nodes, mut unreadable) = lenient_decode::list(&nodes, &all).await?;
    let reports: Api<MaybeParsed<NodeBackup>> = Api::all(client.clone());
    let reports = empty_if_not_found(lenient_decode::list(&reports, &all).await, &mut unreadable)?;
    let group = match &info {
        Some(info) => info.group,
        None => read_group(client).await?,
    };
    let ignored = list_ignored_objects(client, group).await.into_iter();
    unreadable.extend(ignored.map(|ignored| ignored.problem));
    let backups: Api<MaybeParsed<Backup>> = Api::all_with(client.clone(), &group);
    let backups = empty_if_not_found(lenient_decode::list(&backups, &all).await, &mut unreadable)?;
    let ours = all.labels(&format!("app in ({SERVER_APP},{OPERATOR_APP})"));
    let (pods, events): (Api<MaybeParsed<Pod>>, Api<MaybeParsed<Event>>) = match &info {
        Some(info) => (
            Api::namespaced(client.clone(), &info.namespace),
            Api::namespaced(client.clone(), &info.namespace),
        ),
        None => (Api::all(client.clone()), Api::all(client.clone())),
    };
    let mut pods = none_if_forbidden(lenient_decode::list(&pods, &ours).await)?;
    let warnings = ListParams::default().fields("involvedObject.kind=Pod,type=Warning");
    if let Some((pods, _)) = &mut pods
        && let Some((events, _)) =
            none_if_forbidden(lenient_decode::list(&events, &warnings).await)?
    {
        fill_waiting_messages(pods, events);
    }
    Ok(OverviewInputs {
        nodes,
        reports: reports
            .into_iter()
            .map(|report| (report.name_any(), report))
            .collect(),
        backups,
        pods: pods.map(|(pods, _)| pods.into_iter().map(Arc::new).collect()),
        operator,
        pod_rejection,
        unreadable,
        etcd_backup_problem: info.and_then(|info| info.etcd_backup_problem),
    })
}

async fn read_operator(
    client: &Client,
    namespace: &str,
) -> Result<Option<OperatorHealth>, kube::Error> {
    let Some(renewed_at) = none_if_forbidden(leader_election::renewed_at(client, namespace).await)?
    else {
        return Ok(None);
    };
    let deployments: Api<Deployment> = Api::namespaced(client.clone(), namespace);
    Ok(Some(OperatorHealth {
        renewed_at,
        deployment: none_if_forbidden(deployments.get_opt(OPERATOR_APP).await)?,
        namespace: namespace.into(),
    }))
}

/// Returns why a backup server pod was last rejected. A DaemonSet reports this only in events.
async fn last_pod_rejection(
    client: &Client,
    namespace: &str,
) -> Result<Option<String>, kube::Error> {
    let params = ListParams::default().fields("involvedObject.kind=DaemonSet,reason=FailedCreate");
    let events = none_if_forbidden(lenient_decode::list_in(client, namespace, &params).await)?;
    let newest = events.into_iter().flatten().max_by_key(event_time);
    Ok(newest.and_then(|event| event.message.clone()))
}

impl OverviewInputs {
    fn default_backup(&self) -> Option<&Backup> {
        self.backups
            .iter()
            .find(|backup| backup.name_any() == DEFAULT_BACKUP)
    }

    fn overview(&self, now: Timestamp) -> ClusterOverview {
        let mut problems = self.problems(now);
        let nodes = self.rows(now);
        if nodes.iter().all(|row| row.state == "not-applicable") {
            problems.push("no control-plane node has an etcd member to back up".into());
            if nodes.is_empty() {
                problems.push(NO_CONTROL_PLANE_NODE.into());
            }
        } else if nodes.iter().all(|row| row.last_verified.is_none())
            && nodes.iter().any(|row| row.state == "pending")
        {
            problems.push(
                "no node has a verified backup yet; the first backups are taken within a \
                 few minutes of installation"
                    .into(),
            );
        }
        let measured = nodes.iter().filter_map(|row| {
            Some((
                &*row.node,
                self.reports
                    .get(&row.node)?
                    .status
                    .as_ref()?
                    .recovery_point
                    .as_ref()?,
            ))
        });
        let has_offsite = nodes.iter().any(|row| row.offsite.is_some());
        let points = recovery_points::evaluate(&measured.collect::<Vec<_>>(), has_offsite, now);
        problems.extend(points.problem);
        let mut warnings = points.warnings;
        for row in &nodes {
            if let Some(offsite) = &row.offsite {
                problems.extend(warnings::stale_problem(&row.node, offsite, now));
                warnings.extend(warnings::unrestorable_warning(&row.node, offsite));
                warnings.extend(warnings::duplicate_uploader_warning(&row.node, offsite));
            }
        }
        let offsite = nodes.iter().filter_map(|row| row.offsite.as_ref());
        warnings.extend(warnings::untested_key_warning(offsite, now));
        for row in &nodes {
            warnings.extend(
                row.drill
                    .iter()
                    .flat_map(|drill| warnings::drill_warnings(&row.node, drill)),
            );
            let mismatch = row
                .change_log
                .as_ref()
                .and_then(|log| log.mismatch.as_ref());
            warnings.extend(
                mismatch
                    .into_iter()
                    .chain(&row.file_copy_mismatch)
                    .map(|mismatch| format!("{}: {mismatch}", row.node)),
            );
        }
        let upgrades = nodes.iter().filter_map(|row| row.next_upgrade.as_ref());
        warnings.extend(warnings::blocked_upgrade_warning(upgrades, now));
        ClusterOverview {
            ok: problems.is_empty() && nodes.iter().all(|row| row.state != "stale"),
            problems,
            warnings,
            etcd_writes: None,
            recovery_points: points.summaries,
            nodes,
        }
    }

    fn problems(&self, now: Timestamp) -> Vec<String> {
        let mut problems = condition_problems(&self.backups);
        problems.extend(self.unreadable.iter().cloned());
        problems.extend(self.etcd_backup_problem.clone());
        match self.default_backup() {
            Some(backup) => problems.extend(outdated_evaluation(backup, now)),
            // The operator creates it when it first runs.
            None if self
                .operator
                .as_ref()
                .is_some_and(OperatorHealth::has_never_run) => {}
            None => problems.push(
                "Backup/default does not exist, so scheduled backups to the nodes' local \
                 disks are disabled; create a Backup named default to enable them"
                    .to_string(),
            ),
        }
        let pods = self.pods.as_deref().unwrap_or_default();
        let operator = self.operator.as_ref();
        problems.extend(operator.and_then(|operator| operator.problem(pods, now)));
        problems
    }

    /// Returns the control-plane nodes and any others with a `NodeBackup`, sorted by name.
    fn rows(&self, now: Timestamp) -> Vec<NodeOverview> {
        let default = self.default_backup();
        let servers_run = default.is_some_and(|backup| has_server_pods(backup.annotations()));
        let valid = default
            .and_then(|backup| validate(DEFAULT_BACKUP, &backup.spec).ok())
            .unwrap_or_else(ValidatedBackupSpec::for_default_backup);
        let zone = TimeZone::get(&valid.time_zone).unwrap_or(TimeZone::UTC);
        let schedule = Schedule::parse(&valid.schedule).ok();
        let since = default.map_or(Timestamp::UNIX_EPOCH, |backup| {
            creation_time(&backup.metadata)
        });
        let mut rows = Vec::new();
        for node in &self.nodes {
            let name = node.name_any();
            let has_role = is_control_plane(node.labels());
            let report = self.reports.get(&name);
            // A node that has lost its role still has its backups.
            if !has_role && report.is_none() {
                continue;
            }
            let observation = NodeFreshnessInput {
                name: &name,
                covered_since: creation_time(&node.metadata).max(since),
                reported: report.and_then(|report| report.status.as_ref()),
                advanced_at: report.and_then(|report| estimate_newest_seen_at(report, now)),
                pod_problem: self
                    .pods
                    .as_ref()
                    .filter(|_| servers_run)
                    .and_then(|pods| server_problem(&name, pods, self.pod_rejection.as_deref()))
                    .map(|problem| with_remedy(&problem).unwrap_or(problem)),
            };
            let verdict = match &schedule {
                Some(schedule) if has_role => evaluate_node(schedule, &zone, &observation, now),
                _ => NodeFreshness::NotApplicable("not a control-plane node".into()),
            };
            rows.push(row(&observation, verdict));
        }
        rows.sort_by(|a, b| a.node.cmp(&b.node));
        rows
    }
}

/// Returns an empty list if the CRD does not exist.
fn empty_if_not_found<K>(
    listed: Result<(Vec<K>, Vec<String>), kube::Error>,
    unreadable: &mut Vec<String>,
) -> Result<Vec<K>, kube::Error> {
    match listed {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(Vec::new()),
        listed => listed.map(|(objects, problems)| {
            unreadable.extend(problems);
            objects
        }),
    }
}

/// Returns the problems in `Backup` conditions. Staleness of `Backup/default` is reported per node.
fn condition_problems(backups: &[Backup]) -> Vec<String> {
    let mut problems = Vec::new();
    for backup in backups {
        let name = backup.name_any();
        let conditions = backup.status.iter().flat_map(|status| &status.conditions);
        for condition in conditions.filter(|condition| condition.status == "True") {
            let is_per_node =
                name == DEFAULT_BACKUP && condition.reason == StatusReason::BackupsStale.name();
            let problem = format!("Backup {name}: {}: {}", condition.reason, condition.message);
            // Two conditions can have the same reason.
            if !is_per_node && !problems.contains(&problem) {
                problems.push(problem);
            }
        }
    }
    problems
}

/// Returns a problem if a `Backup`'s conditions have not been evaluated recently.
fn outdated_evaluation(backup: &Backup, now: Timestamp) -> Option<String> {
    const MAX_EVALUATION_AGE: SignedDuration = SignedDuration::from_mins(15);
    let evaluated_at = backup.status.as_ref()?.last_evaluated.as_ref()?;
    let age = now.duration_since(evaluated_at.parse::<Timestamp>().ok()?);
    (age > MAX_EVALUATION_AGE).then(|| {
        format!(
            "the status of Backup/{DEFAULT_BACKUP} may be out of date (last evaluated at \
             {evaluated_at}); check the {OPERATOR_APP} Deployment"
        )
    })
}

fn row(observation: &NodeFreshnessInput<'_>, verdict: NodeFreshness) -> NodeOverview {
    let status = observation.reported.cloned().unwrap_or_default();
    let own = status.problem.clone();
    let (state, problem) = match verdict {
        NodeFreshness::Fresh { .. } => ("fresh", observation.pod_problem.clone().or(own)),
        NodeFreshness::Pending { .. } => ("pending", observation.pod_problem.clone().or(own)),
        NodeFreshness::Stale(reason) => ("stale", Some(reason)),
        NodeFreshness::NotApplicable(reason) => ("not-applicable", Some(reason)),
    };
    NodeOverview {
        node: observation.name.into(),
        state,
        kept: status.kept,
        next_due: status
            .next_due
            .filter(|_| status.member != NodeMember::None),
        last_verified: status.last_verified,
        problem,
        history: status.history,
        recovery_window_seconds: status.recovery_point.and_then(|point| point.window_seconds),
        file_copy_mismatch: status.file_copy_mismatch,
        backups: status.backups,
        volume: status.volume,
        offsite: status.offsite,
        drill: status.drill,
        next_upgrade: status.next_upgrade,
        former_clusters: status.former_clusters,
        other_etcds: status.other_etcds,
        member: status.member,
        etcd: status.etcd,
        change_log: status.change_log,
    }
}
