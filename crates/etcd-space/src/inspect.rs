//! Reaches every member from this node and queries its space usage, without changing anything.

use super::error::{Result, SpaceError};
use crate::plan::{
    ClusterSpaceUsage, EtcdAlarm, InspectedMember, MemberAvailability, MemberDbStatus,
    MemberUnavailableReason, ReclaimRefusal,
};
use backup::BackupRunSettings;
use etcd_client::{
    AlarmKind, ConnectionConfig, MemberClient, MemberError, MemberListEntry, MemberMetrics,
    local_metrics, peer_metrics,
};
use platform::Platform;
use recovery::{RecoveryError, bail};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use text::escape::one_line;
use tokio::task::JoinSet;

/// Time allowed for a member to catch up with the cluster's revision.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// Time allowed for a busy cluster to serve a read and elect a leader.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);
/// A sanity limit; etcd recommends at most seven members.
const MAX_MEMBERS: usize = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The key under which OpenShift stores its etcd configuration.
const OPENSHIFT_ETCD_KEY: &str = "/kubernetes.io/operator.openshift.io/etcds/cluster";

/// The local member and its backup directory.
#[derive(Clone)]
pub struct LocalEtcdSettings {
    pub platform: Platform,
    pub run: BackupRunSettings,
    pub backup_path: PathBuf,
    /// The quota to assume for members that do not report one.
    pub quota_bytes: Option<u64>,
}

impl LocalEtcdSettings {
    /// Returns connection settings for another member. All members share one CA.
    pub(super) fn connection_to(&self, endpoint: &str) -> ConnectionConfig {
        ConnectionConfig {
            endpoint: endpoint.into(),
            ..self.run.connection.clone()
        }
    }

    pub(super) async fn connect(&self) -> Result<MemberClient, MemberError> {
        MemberClient::connect(&self.run.connection).await
    }

    async fn local_metrics(&self) -> MemberMetrics {
        local_metrics(&self.run.connection, &self.run.metrics_urls).await
    }

    /// Fetches the metrics of member `id`. `is_here` indicates the local member.
    pub(super) async fn metrics(&self, id: u64, is_here: bool, endpoint: &str) -> MemberMetrics {
        if is_here {
            self.local_metrics().await
        } else {
            peer_metrics(&self.connection_to(endpoint), &self.run.metrics_urls, id).await
        }
    }
}

/// Inspects all members, leaving `ClusterSpaceUsage::live` unset. Fails if the local member does
/// not respond.
pub async fn inspect_cluster(settings: &LocalEtcdSettings) -> Result<ClusterSpaceUsage> {
    let deadline = Instant::now() + QUORUM_TIMEOUT;
    loop {
        let cluster = inspect_once(settings).await;
        let cluster = cluster.map_err(|error| explain_restart(settings, error))?;
        // Retry, because one slow read does not mean that quorum is lost.
        if cluster.revision.is_some() || Instant::now() >= deadline {
            return Ok(cluster);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Turns a connection error into a refusal if the platform is restarting the local member.
fn explain_restart(settings: &LocalEtcdSettings, error: SpaceError) -> SpaceError {
    if let SpaceError::Failed(failure) = &error
        && let RecoveryError::Member(down) = &**failure
        && down.is_refused_connection()
    {
        let member = settings.run.connection.endpoint.clone();
        let refusal =
            ReclaimRefusal::member_down(settings.platform, true, member, down.to_string());
        if refusal.is_restart() {
            return SpaceError::Refused(vec![refusal]);
        }
    }
    error
}

async fn inspect_once(settings: &LocalEtcdSettings) -> Result<ClusterSpaceUsage> {
    // Metrics are almost the only thing that a member serves during defragmentation.
    let metrics = settings.local_metrics().await;
    if metrics.is_defragmenting == Some(true) {
        return Err(SpaceError::Refused(vec![ReclaimRefusal::Defragmenting {
            member: settings.run.connection.endpoint.clone(),
        }]));
    }
    let client = settings.connect().await?;
    let status = client.status().await?;
    let peers = client.members().await?;
    let mut revision = client.linearizable_revision().await?;
    let alarms = match revision {
        Some(_) => client.alarms().await?,
        None => Vec::new(),
    };
    let defragments_itself =
        settings.platform == Platform::OpenShift && !is_openshift_defrag_disabled(&client).await;
    if peers.len() > MAX_MEMBERS {
        bail!(
            "{} reports too many members ({}); check that it is an etcd endpoint",
            client.endpoint(),
            peers.len()
        );
    }
    let mut probes = JoinSet::new();
    for peer in peers {
        let is_here = peer.id == status.member_id;
        let (settings, local) = (settings.clone(), metrics.clone());
        probes.spawn(async move {
            let state = probe_member(&settings, &peer, is_here, revision, &local).await;
            InspectedMember {
                id: peer.id,
                name: one_line(&peer.name),
                is_here,
                state,
            }
        });
    }
    let mut members = probes.join_all().await;
    members.sort_by(|one, other| (&one.name, one.id).cmp(&(&other.name, other.id)));
    let free_disk_bytes = free_disk_bytes(settings);
    let local_quota = status.quota_bytes.or(metrics.quota_bytes);
    for member in &mut members {
        if let MemberAvailability::Serves(db_status) = &mut member.state {
            let known = db_status.quota_bytes.or(settings.quota_bytes);
            db_status.quota_bytes = known.or(local_quota);
            db_status.is_quota_assumed = known.is_none() && local_quota.is_some();
            db_status.free_disk_bytes = free_disk_bytes.filter(|_| member.is_here);
        }
    }
    // During an election, the leader (which must be defragmented last) is unknown.
    if !members.iter().any(may_be_leader) {
        revision = None;
    }
    Ok(ClusterSpaceUsage {
        cluster_id: status.cluster_id,
        platform: settings.platform,
        defragments_itself,
        revision,
        alarms: alarms
            .into_iter()
            .map(|alarm| EtcdAlarm {
                member_id: alarm.member_id,
                kind: match alarm.kind {
                    AlarmKind::NoSpace => "NOSPACE".into(),
                    AlarmKind::Corrupt => "CORRUPT".into(),
                    AlarmKind::Other(number) => number.to_string(),
                },
            })
            .collect(),
        members,
        live: None,
    })
}

/// Returns whether a member is the leader, or is unreachable and so might be.
fn may_be_leader(member: &InspectedMember) -> bool {
    match &member.state {
        MemberAvailability::Serves(status) => status.is_leader,
        MemberAvailability::Away { .. } => true,
    }
}

/// Probes a member. `local` holds the metrics of the local member.
async fn probe_member(
    settings: &LocalEtcdSettings,
    peer: &MemberListEntry,
    is_here: bool,
    revision: Option<i64>,
    local: &MemberMetrics,
) -> MemberAvailability {
    let endpoints = if is_here {
        std::slice::from_ref(&settings.run.connection.endpoint)
    } else {
        peer.client_urls.as_slice()
    };
    // A member that has never started has no client URLs.
    let mut unavailable = MemberUnavailable {
        problem: "it has not advertised any client URLs".into(),
        absence: MemberUnavailableReason::Down,
    };
    for endpoint in endpoints {
        match fetch_member_status(settings, peer, is_here, endpoint, revision).await {
            Ok(status) => return MemberAvailability::Serves(status),
            // Keep this result: the member's other URLs may just be unreachable from here.
            Err(_) if unavailable.absence == MemberUnavailableReason::Defragmenting => {}
            Err(failure) => unavailable = failure,
        }
    }
    let is_local = |url: &String| {
        let host = url.split_once("://").map_or(&**url, |(_, host)| host);
        ["localhost", "127.", "[::1]"]
            .iter()
            .any(|local| host.starts_with(local))
    };
    // etcd advertises http://localhost:2379 by default, which other nodes cannot use.
    let urls = &peer.client_urls;
    let is_loopback_only = !urls.is_empty() && urls.iter().all(is_local);
    if !is_here && is_loopback_only && !peer.peer_urls.iter().all(is_local) {
        unavailable = classify_loopback_only(peer, local, unavailable.problem);
    }
    let MemberUnavailable { problem, absence } = unavailable;
    MemberAvailability::Away { problem, absence }
}

/// Classifies a member that advertises only loopback URLs. The local member's peer connection is
/// the only sign that it is running.
fn classify_loopback_only(
    peer: &MemberListEntry,
    local: &MemberMetrics,
    problem: String,
) -> MemberUnavailable {
    if local.member_id.is_none() || peer.learner {
        MemberUnavailable {
            problem,
            absence: MemberUnavailableReason::Unroutable,
        }
    } else if local.connected_peers.contains(&peer.id) {
        MemberUnavailable {
            problem: "it only accepts client connections from its own node".into(),
            absence: MemberUnavailableReason::LoopbackOnly,
        }
    } else {
        "the local member has no peer connection to it".into()
    }
}

struct MemberUnavailable {
    problem: String,
    absence: MemberUnavailableReason,
}

impl From<&str> for MemberUnavailable {
    fn from(problem: &str) -> Self {
        MemberUnavailable {
            problem: problem.into(),
            absence: MemberUnavailableReason::Unresponsive,
        }
    }
}

impl From<MemberError> for MemberUnavailable {
    fn from(error: MemberError) -> Self {
        MemberUnavailable {
            problem: error.to_string(),
            absence: if error.is_refused_connection() {
                MemberUnavailableReason::Down
            } else {
                MemberUnavailableReason::Unresponsive
            },
        }
    }
}

/// Fetches a member's status. `revision` is the cluster's, or `None` without a quorum.
async fn fetch_member_status(
    settings: &LocalEtcdSettings,
    peer: &MemberListEntry,
    is_here: bool,
    endpoint: &str,
    revision: Option<i64>,
) -> Result<MemberDbStatus, MemberUnavailable> {
    let metrics = || settings.metrics(peer.id, is_here, endpoint);
    // Check metrics first: almost nothing else responds during defragmentation.
    let before = metrics().await;
    if before.is_defragmenting == Some(true) {
        return Err(MemberUnavailable {
            problem: "it is being defragmented".into(),
            absence: MemberUnavailableReason::Defragmenting,
        });
    }
    let client = MemberClient::connect(&settings.connection_to(endpoint)).await?;
    let has_quorum = revision.is_some();
    let revision = revision.unwrap_or_default();
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    let status = loop {
        let status = client.status().await?;
        if status.revision >= revision || Instant::now() >= deadline {
            break status;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    if status.member_id != peer.id {
        return Err(MemberUnavailable {
            problem: format!("a different member is responding at {endpoint}"),
            absence: MemberUnavailableReason::Unroutable,
        });
    }
    // Metrics can miss a defragmentation: when one ends, it hides another that was queued behind
    // it.
    if has_quorum && !status.learner && client.linearizable_revision().await?.is_none() {
        return Err(
            "it is not serving reads, possibly because it is being defragmented or its disk is \
             hung"
                .into(),
        );
    }
    // Read the metrics again, because a defragmentation may have started since. If they are
    // unavailable, these values remain unknown.
    let after = metrics().await;
    Ok(MemberDbStatus {
        endpoint: client.endpoint().into(),
        version: status.version,
        size_bytes: status.db_bytes,
        in_use_bytes: status.in_use_bytes,
        quota_bytes: status.quota_bytes.or(after.quota_bytes),
        is_quota_assumed: false,
        is_unmonitored: after.open_snapshots.is_none(),
        free_disk_bytes: None,
        is_leader: status.leader == status.member_id,
        is_learner: status.learner,
        is_behind: status.revision < revision,
        is_defragmenting: after.is_defragmenting.unwrap_or_default(),
    })
}

fn free_disk_bytes(settings: &LocalEtcdSettings) -> Option<u64> {
    let space = os::fs::space(settings.run.data_dir.as_ref()?).ok()?;
    Some(space.free_bytes)
}

/// Returns whether an administrator has disabled OpenShift's defragmentation controller.
async fn is_openshift_defrag_disabled(client: &MemberClient) -> bool {
    let stored = client.get_serializable(OPENSHIFT_ETCD_KEY).await;
    matches!(stored, Ok(Some(value)) if has_defrag_disabled_condition(&value))
}

fn has_defrag_disabled_condition(etcd: &[u8]) -> bool {
    let etcd: serde_json::Value = serde_json::from_slice(etcd).unwrap_or_default();
    let conditions = etcd.pointer("/status/conditions");
    let conditions = conditions.and_then(|all| all.as_array());
    conditions.into_iter().flatten().any(|condition| {
        condition.get("type").and_then(|name| name.as_str()) == Some("DefragControllerDisabled")
            && condition.get("status").and_then(|status| status.as_str()) == Some("True")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_openshift_defrag_disabled_condition() {
        let etcd = |status: &str| {
            format!(
                r#"{{"status": {{"conditions": [{{"type": "X", "status": "True"}}, {{"type": "DefragControllerDisabled", "status": "{status}"}}]}}}}"#
            )
        };
        assert!(has_defrag_disabled_condition(etcd("True").as_bytes()));
        assert!(!has_defrag_disabled_condition(etcd("False").as_bytes()));
        assert!(!has_defrag_disabled_condition(b"k8s\0"));
        assert!(!has_defrag_disabled_condition(b"{}"));
    }
}
