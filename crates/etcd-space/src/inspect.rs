//! Asks each member how full it is. Changes nothing.

use super::error::{Result, SpaceError};
use crate::error::bail;
use crate::plan::{Absence, Alarm, Facts, Member, Refusal, Serving, State};
use crate::target::Place;
use etcd_client::{AlarmKind, MemberClient, MemberError, Metrics, Peer, Status};
use platform::Platform;
use recovery::RecoveryError;
use std::time::{Duration, Instant};
use text::escape::one_line;
use tokio::task::JoinSet;

/// How long a member has to reach the revision of the others.
const CATCHES_UP_WITHIN: Duration = Duration::from_secs(3);
/// How long a busy cluster has to answer a read, and to elect a leader.
const AGREES_WITHIN: Duration = Duration::from_secs(10);
/// etcd advises at most seven.
const MAX_MEMBERS: usize = 100;
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The configuration of etcd on `OpenShift`, in etcd itself.
const OPENSHIFT_ETCD: &str = "/kubernetes.io/operator.openshift.io/etcds/cluster";

/// Looks at all members. What is live is not known from them.
///
/// # Errors
/// The member of this node does not answer.
pub async fn look(place: &Place) -> Result<Facts> {
    let deadline = Instant::now() + AGREES_WITHIN;
    loop {
        let facts = look_once(place).await;
        let facts = facts.map_err(|error| explain_restart(place, error))?;
        // One slow read is no lost quorum.
        if facts.revision.is_some() || Instant::now() >= deadline {
            return Ok(facts);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Recognizes a local member that is down because the platform restarts it.
fn explain_restart(place: &Place, error: SpaceError) -> SpaceError {
    if let SpaceError::Failed(failure) = &error
        && let RecoveryError::Member(down) = &**failure
        && down.is_refused_connection()
    {
        let member = place.run.connection.endpoint.clone();
        let refusal = Refusal::member_down(place.platform, true, member, down.to_string());
        if refusal.is_restart() {
            return SpaceError::Refused(vec![refusal]);
        }
    }
    error
}

async fn look_once(place: &Place) -> Result<Facts> {
    // The metrics answer also during a defragmentation, and nearly nothing else does.
    let metrics = place.local_metrics().await;
    if metrics.is_defragmenting == Some(true) {
        return Err(SpaceError::Refused(vec![Refusal::Defragments {
            member: place.run.connection.endpoint.clone(),
        }]));
    }
    let own = MemberClient::connect(&place.run.connection).await?;
    let status = own.status().await?;
    let peers = own.members().await?;
    let mut revision = own.agreed_revision().await?;
    let alarms = match revision {
        Some(_) => own.alarms().await?,
        None => Vec::new(),
    };
    let defragments_itself =
        place.platform == Platform::OpenShift && !defragmentation_is_off(&own).await;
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
            let state = state(&place, &peer, is_here, revision, &local).await;
            Member {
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
        if let State::Serves(serving) = &mut member.state {
            let known = serving.quota_bytes.or(place.quota_bytes);
            serving.quota_bytes = known.or(local_quota);
            serving.is_quota_assumed = known.is_none() && local_quota.is_some();
            serving.free_disk_bytes = free_disk_bytes.filter(|_| member.is_here);
        }
    }
    // In the middle of an election, it is not known who must be last.
    if !members.iter().any(can_lead) {
        revision = None;
    }
    Ok(Facts {
        cluster_id: status.cluster_id,
        platform: place.platform,
        defragments_itself,
        revision,
        alarms: alarms
            .into_iter()
            .map(|alarm| Alarm {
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

/// Whether a member leads, or is away and may lead.
fn can_lead(member: &Member) -> bool {
    match &member.state {
        State::Serves(serving) => serving.is_leader,
        State::Away { .. } => true,
    }
}

/// `local` holds the metrics of the local member.
async fn state(
    place: &Place,
    peer: &Peer,
    is_here: bool,
    revision: Option<i64>,
    local: &Metrics,
) -> State {
    let endpoints = if is_here {
        std::slice::from_ref(&place.run.connection.endpoint)
    } else {
        peer.client_urls.as_slice()
    };
    // One that has never started has told nothing.
    let mut away = Away {
        problem: "it has not advertised any client URLs".into(),
        absence: Absence::Down,
    };
    for endpoint in endpoints {
        match serving(place, peer, is_here, endpoint, revision).await {
            Ok(serving) => return State::Serves(serving),
            // Its other addresses may lead nowhere from here.
            Err(_) if away.absence == Absence::Defragments => {}
            Err(found) => away = found,
        }
    }
    let is_local = |url: &String| {
        let host = url.split_once("://").map_or(&**url, |(_, host)| host);
        ["localhost", "127.", "[::1]"]
            .iter()
            .any(|local| host.starts_with(local))
    };
    // etcd tells http://localhost:2379 by default, which is this machine for everybody.
    let urls = &peer.client_urls;
    let is_loopback_only = !urls.is_empty() && urls.iter().all(is_local);
    if !is_here && is_loopback_only && !peer.peer_urls.iter().all(is_local) {
        away = loopback_only(peer, local, away.problem);
    }
    let Away { problem, absence } = away;
    State::Away { problem, absence }
}

/// The local member's peer connection is the only sign that such a member is running.
fn loopback_only(peer: &Peer, local: &Metrics, problem: String) -> Away {
    if local.member_id.is_none() || peer.learner {
        Away {
            problem,
            absence: Absence::Elsewhere,
        }
    } else if local.connected_peers.contains(&peer.id) {
        Away {
            problem: "it only accepts client connections from its own node".into(),
            absence: Absence::LoopbackOnly,
        }
    } else {
        "the local member has no peer connection to it".into()
    }
}

/// Why what a member says of itself cannot be used.
struct Away {
    problem: String,
    absence: Absence,
}

impl From<&str> for Away {
    fn from(problem: &str) -> Self {
        Away {
            problem: problem.into(),
            absence: Absence::Silent,
        }
    }
}

impl From<MemberError> for Away {
    fn from(error: MemberError) -> Self {
        Away {
            problem: error.to_string(),
            absence: match error.is_refused_connection() {
                true => Absence::Down,
                false => Absence::Silent,
            },
        }
    }
}

/// What a member says of itself. `revision` is that of the others, if they have a quorum.
async fn serving(
    place: &Place,
    peer: &Peer,
    is_here: bool,
    endpoint: &str,
    revision: Option<i64>,
) -> Result<Serving, Away> {
    let metrics = || place.metrics(peer.id, is_here, endpoint);
    // Nearly nothing else answers during a defragmentation.
    let before = metrics().await;
    if before.is_defragmenting == Some(true) {
        return Err(Away {
            problem: "it is being defragmented".into(),
            absence: Absence::Defragments,
        });
    }
    let client = MemberClient::connect(&place.connection_to(endpoint)).await?;
    let has_quorum = revision.is_some();
    let revision = revision.unwrap_or_default();
    let deadline = Instant::now() + CATCHES_UP_WITHIN;
    let status: Status = loop {
        let status = client.status().await?;
        if status.revision >= revision || Instant::now() >= deadline {
            break status;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    };
    if status.member_id != peer.id {
        return Err(Away {
            problem: format!("a different member is responding at {endpoint}"),
            absence: Absence::Elsewhere,
        });
    }
    // The metrics do not show each defragmentation: the end of one hides another one that waits for it.
    let reads = || client.agreed_revision();
    if has_quorum && !status.learner && reads().await?.is_none() {
        return Err(
            "it is not serving reads, possibly because it is being defragmented or its disk is \
             hung"
                .into(),
        );
    }
    // What only the metrics say stays unknown without them. A defragmentation can have begun since the first look at them.
    let Metrics {
        quota_bytes,
        is_defragmenting,
        open_snapshots,
        ..
    } = metrics().await;
    Ok(Serving {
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

/// The free space of the disk with the database of this node.
fn free_disk_bytes(place: &Place) -> Option<u64> {
    let stat = rustix::fs::statvfs(place.run.data_dir.as_ref()?).ok()?;
    Some(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Whether a person has told `OpenShift` not to defragment etcd.
async fn defragmentation_is_off(own: &MemberClient) -> bool {
    let stored = own.own_value(OPENSHIFT_ETCD).await.ok().flatten();
    stored.is_some_and(|value| is_off(&value))
}

fn is_off(etcd: &[u8]) -> bool {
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
    fn openshift_defragments_unless_its_condition_says_otherwise() {
        let etcd = |status: &str| {
            format!(
                r#"{{"status": {{"conditions": [{{"type": "X", "status": "True"}}, {{"type": "DefragControllerDisabled", "status": "{status}"}}]}}}}"#
            )
        };
        assert!(is_off(etcd("True").as_bytes()));
        assert!(!is_off(etcd("False").as_bytes()));
        assert!(!is_off(b"k8s\0"));
        assert!(!is_off(b"{}"));
    }
}
