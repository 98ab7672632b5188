//! Queries the space usage of every member, without changing anything.

use super::error::{Result, SpaceError};
use crate::error::bail;
use crate::plan::{
    AbsenceReason, ClusterSpace, EtcdAlarm, MemberAvailability, MemberSpace, MemberSpaceStatus,
    ReclaimRefusal,
};
use crate::target::SpaceTarget;
use etcd_client::{
    AlarmKind, MemberClient, MemberError, MemberListEntry, MemberMetrics, MemberStatus,
};
use platform::Platform;
use recovery::RecoveryError;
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

/// Inspects all members, leaving `ClusterSpace::live` unset. Fails if the local member does not respond.
pub async fn inspect_cluster(place: &SpaceTarget) -> Result<ClusterSpace> {
    let deadline = Instant::now() + QUORUM_TIMEOUT;
    loop {
        let facts = inspect_once(place).await;
        let facts = facts.map_err(|error| explain_restart(place, error))?;
        // Retry, because one slow read does not mean that quorum is lost.
        if facts.revision.is_some() || Instant::now() >= deadline {
            return Ok(facts);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Turns a connection error into a refusal if the platform is restarting the local member.
fn explain_restart(place: &SpaceTarget, error: SpaceError) -> SpaceError {
    if let SpaceError::Failed(failure) = &error
        && let RecoveryError::Member(down) = &**failure
        && down.is_refused_connection()
    {
        let member = place.run.connection.endpoint.clone();
        let refusal = ReclaimRefusal::member_down(place.platform, true, member, down.to_string());
        if refusal.is_restart() {
            return SpaceError::Refused(vec![refusal]);
        }
    }
    error
}

async fn inspect_once(place: &SpaceTarget) -> Result<ClusterSpace> {
    // Metrics are almost the only thing that a member serves during defragmentation.
    let metrics = place.local_metrics().await;
    if metrics.is_defragmenting == Some(true) {
        return Err(SpaceError::Refused(vec![ReclaimRefusal::Defragments {
            member: place.run.connection.endpoint.clone(),
        }]));
    }
    let own = MemberClient::connect(&place.run.connection).await?;
    let status = own.status().await?;
    let peers = own.members().await?;
    let mut revision = own.linearizable_revision().await?;
    let alarms = match revision {
        Some(_) => own.alarms().await?,
        None => Vec::new(),
    };
    let defragments_itself =
        place.platform == Platform::OpenShift && !is_openshift_defrag_disabled(&own).await;
    if peers.len() > MAX_MEMBERS {
        bail!(
            "{} reports too many members ({}); check that it is an etcd endpoint",
            own.endpoint(),
            peers.len()
        );
    }
    let mut looks = JoinSet::new();
    for peer in peers {
        let is_here = peer.id == status.member_id;
        let (place, local) = (place.clone(), metrics.clone());
        looks.spawn(async move {
            let state = probe_member(&place, &peer, is_here, revision, &local).await;
            MemberSpace {
                id: peer.id,
                name: one_line(&peer.name),
                is_here,
                state,
            }
        });
    }
    let mut members = looks.join_all().await;
    members.sort_by(|one, other| (&one.name, one.id).cmp(&(&other.name, other.id)));
    let free_disk_bytes = free_disk_bytes(place);
    let local_quota = status.quota_bytes.or(metrics.quota_bytes);
    for member in &mut members {
        if let MemberAvailability::Serves(serving) = &mut member.state {
            let known = serving.quota_bytes.or(place.quota_bytes);
            serving.quota_bytes = known.or(local_quota);
            serving.is_quota_assumed = known.is_none() && local_quota.is_some();
            serving.free_disk_bytes = free_disk_bytes.filter(|_| member.is_here);
        }
    }
    // During an election, the leader (which must be defragmented last) is unknown.
    if !members.iter().any(may_be_leader) {
        revision = None;
    }
    Ok(ClusterSpace {
        cluster_id: status.cluster_id,
        platform: place.platform,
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
fn may_be_leader(member: &MemberSpace) -> bool {
    match &member.state {
        MemberAvailability::Serves(serving) => serving.is_leader,
        MemberAvailability::Away { .. } => true,
    }
}

/// Probes a member. `local` holds the metrics of the local member.
async fn probe_member(
    place: &SpaceTarget,
    peer: &MemberListEntry,
    is_here: bool,
    revision: Option<i64>,
    local: &MemberMetrics,
) -> MemberAvailability {
    let endpoints = if is_here {
        std::slice::from_ref(&place.run.connection.endpoint)
    } else {
        peer.client_urls.as_slice()
    };
    // A member that has never started has no client URLs.
    let mut away = MemberUnavailable {
        problem: "it has not advertised any client URLs".into(),
        absence: AbsenceReason::Down,
    };
    for endpoint in endpoints {
        match fetch_member_status(place, peer, is_here, endpoint, revision).await {
            Ok(serving) => return MemberAvailability::Serves(serving),
            // Keep this result: the member's other URLs may just be unreachable from here.
            Err(_) if away.absence == AbsenceReason::Defragments => {}
            Err(found) => away = found,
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
        away = classify_loopback_only(peer, local, away.problem);
    }
    let MemberUnavailable { problem, absence } = away;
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
            absence: AbsenceReason::Elsewhere,
        }
    } else if local.connected_peers.contains(&peer.id) {
        MemberUnavailable {
            problem: "it only accepts client connections from its own node".into(),
            absence: AbsenceReason::LoopbackOnly,
        }
    } else {
        "the local member has no peer connection to it".into()
    }
}

struct MemberUnavailable {
    problem: String,
    absence: AbsenceReason,
}

impl From<&str> for MemberUnavailable {
    fn from(problem: &str) -> Self {
        MemberUnavailable {
            problem: problem.into(),
            absence: AbsenceReason::Silent,
        }
    }
}

impl From<MemberError> for MemberUnavailable {
    fn from(error: MemberError) -> Self {
        MemberUnavailable {
            problem: error.to_string(),
            absence: if error.is_refused_connection() {
                AbsenceReason::Down
            } else {
                AbsenceReason::Silent
            },
        }
    }
}

/// Fetches a member's status. `revision` is the cluster's, or `None` without a quorum.
async fn fetch_member_status(
    place: &SpaceTarget,
    peer: &MemberListEntry,
    is_here: bool,
    endpoint: &str,
    revision: Option<i64>,
) -> Result<MemberSpaceStatus, MemberUnavailable> {
    let metrics = || place.metrics(peer.id, is_here, endpoint);
    // Check metrics first: almost nothing else responds during defragmentation.
    let before = metrics().await;
    if before.is_defragmenting == Some(true) {
        return Err(MemberUnavailable {
            problem: "it is being defragmented".into(),
            absence: AbsenceReason::Defragments,
        });
    }
    let client = MemberClient::connect(&place.connection_to(endpoint)).await?;
    let has_quorum = revision.is_some();
    let revision = revision.unwrap_or_default();
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    let status: MemberStatus = loop {
        let status = client.status().await?;
        if status.revision >= revision || Instant::now() >= deadline {
            break status;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    if status.member_id != peer.id {
        return Err(MemberUnavailable {
            problem: format!("a different member is responding at {endpoint}"),
            absence: AbsenceReason::Elsewhere,
        });
    }
    // Metrics can miss a defragmentation: when one ends, it hides another that was queued behind
    // it.
    let reads = || client.linearizable_revision();
    if has_quorum && !status.learner && reads().await?.is_none() {
        return Err(
            "it is not serving reads, possibly because it is being defragmented or its disk is \
             hung"
                .into(),
        );
    }
    // Read the metrics again, because a defragmentation may have started since. If they are
    // unavailable, these values remain unknown.
    let MemberMetrics {
        quota_bytes,
        is_defragmenting,
        open_snapshots,
        ..
    } = metrics().await;
    Ok(MemberSpaceStatus {
        endpoint: client.endpoint().into(),
        version: status.version,
        size_bytes: status.db_bytes,
        in_use_bytes: status.in_use_bytes,
        quota_bytes: status.quota_bytes.or(quota_bytes),
        is_quota_assumed: false,
        is_unmonitored: open_snapshots.is_none(),
        free_disk_bytes: None,
        is_leader: status.leader == status.member_id,
        is_learner: status.learner,
        is_behind: status.revision < revision,
        is_defragmenting: is_defragmenting.unwrap_or_default(),
    })
}

fn free_disk_bytes(place: &SpaceTarget) -> Option<u64> {
    let stat = rustix::fs::statvfs(place.run.data_dir.as_ref()?).ok()?;
    Some(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Returns whether an administrator has disabled OpenShift's defragmentation controller.
async fn is_openshift_defrag_disabled(own: &MemberClient) -> bool {
    let stored = own
        .get_serializable(OPENSHIFT_ETCD_KEY)
        .await
        .ok()
        .flatten();
    stored.is_some_and(|value| has_defrag_disabled_condition(&value))
}

fn has_defrag_disabled_condition(etcd: &[u8]) -> bool {
    let etcd: serde_json::Value = serde_json::from_slice(etcd).unwrap_or_default();
    let conditions = etcd.pointer("/status/conditions");
    let mut conditions = conditions
        .and_then(|all| all.as_array())
        .into_iter()
        .flatten();
    conditions.any(|condition| {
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
