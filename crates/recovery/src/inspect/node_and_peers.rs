//! Gathers the state of the node, its peers and its backups without changing anything.

use crate::console::Console;
use crate::data_history::{self, ExpectedData, name_or_id};
use crate::decision::facts::RunningCluster;
use crate::diagnosis::{
    BestLocalBackup, DataDirState, DiagnosisInputs, LocalMemberState, ProbedPeer,
    UnfinishedOperation,
};
use crate::error::Result;
use crate::inspect::cluster_identity;
use crate::local_node::LocalNode;
use crate::peer_probe::{
    PeerAddresses, PeerEndpoint, PeerUrlsByName, client_endpoints, discover_client_urls,
    peer_urls_by_name, peers_from_urls, probe_peer,
};
use crate::restore_request::RestoreFrom;
use etcd_client::{MemberClient, MemberError};
use etcd_file::membership::StoredMember;
use restore::new_cluster::initial_cluster::InitialCluster;
use restore::{LatestBackup, ResolvedRecoveryPoint, Resolver};
use restore::{RestoreError, StoppedMemberState, find_latest_backup, is_locked};
use tokio::task::JoinSet;

/// The facts for a diagnosis, and the sources that they came from.
pub(crate) struct NodeSurvey {
    pub(crate) facts: DiagnosisInputs,
    /// The node's old member, if its files can be read.
    pub(crate) old: Option<StoppedMemberState>,
    /// The cluster ID of the node's member, if it responds or its files are readable.
    pub(crate) own_cluster_id: Option<u64>,
    /// The client endpoints of the peers that reported their cluster ID.
    pub(crate) endpoints: Vec<PeerEndpoint>,
}

impl NodeSurvey {
    /// Returns the endpoints of the peers that have quorum.
    pub(crate) fn with_quorum(&self) -> impl Iterator<Item = &PeerEndpoint> {
        self.endpoints.iter().filter(|endpoint| endpoint.has_quorum)
    }

    /// Returns whether the peer `name` is in the cluster with this hexadecimal ID.
    pub(crate) fn is_member_of(&self, name: &str, cluster_id: Option<&str>) -> bool {
        self.endpoints.iter().any(|endpoint| {
            endpoint.name == name
                && cluster_id.is_some_and(|id| id == format!("{:x}", endpoint.cluster_id))
        })
    }
}

pub(crate) async fn survey(node: &LocalNode) -> NodeSurvey {
    survey_with(node, &[]).await
}

pub(crate) fn expected_data(node: &LocalNode, backup: Option<&BestLocalBackup>) -> ExpectedData {
    ExpectedData {
        namespace_keys: cluster_identity::namespace_keys(node),
        backup: backup.map(|backup| (backup.to_facts(), backup.keys)),
    }
}

/// Surveys the node, and also probes `members`, which come from a backup.
pub(crate) async fn survey_with(node: &LocalNode, members: &[StoredMember]) -> NodeSurvey {
    // A backup that is read later could be ahead of a healthy member's revision.
    let backup = best_backup(node);
    let expected = expected_data(node, backup.as_ref().map(|(best, _)| best));
    let (member, cluster, live_cluster_id) = probe_own_member(node, &expected).await;
    let (disk, old) = inspect_data_dir(node);
    // A corrupt WAL or a starting etcd must not hide the other members.
    let salvaged = match (&old, &member) {
        (None, LocalMemberState::Silent { .. }) => salvage(node),
        _ => None,
    };
    let on_disk = old.as_ref().or(salvaged.as_ref());
    let live_peers = cluster.members.iter().map(|peer| PeerAddresses {
        name: peer.name.clone(),
        id: Some(peer.id),
        peer_urls: peer.peer_urls.clone(),
        client_urls: peer.client_urls.clone(),
    });
    // A member that was reset knows no peers, but the backup does.
    let known = [
        Some(live_peers.collect()),
        on_disk.and_then(peers_from_stopped_member),
        backup.as_ref().map(|(_, peers)| peers_from_urls(peers)),
        Some(peers_from_database(members)),
        Some(peers_from_manifest(node)),
    ];
    let others = distinct_peers(node, known.into_iter().flatten().flatten());
    let (peers, endpoints) = probe_peers(node, others, &expected).await;
    let backup = backup.map(|(best, _)| best);
    let unfinished = node.journal.as_ref().map(|journal| UnfinishedOperation {
        operation: journal.operation,
        next: journal.next,
        way_back: node.rollback_action(journal),
        is_undone: journal.is_undone,
        had_quorum: journal.had_quorum,
        is_planned: journal.plan.is_some(),
    });
    let own_cluster_id = live_cluster_id.or(on_disk.and_then(|old| old.cluster_id));
    let is_in_other = |endpoint: &&PeerEndpoint| {
        let is_other = live_cluster_id.is_some_and(|own| own != endpoint.cluster_id);
        endpoint.has_quorum && is_other
    };
    let in_other_cluster = endpoints.iter().filter(is_in_other);
    NodeSurvey {
        facts: DiagnosisInputs {
            unfinished,
            in_other_cluster: in_other_cluster.map(|peer| peer.name.clone()).collect(),
            serves_older_data: serves_older_data(&member, &cluster, backup.as_ref()),
            name: node.name().into(),
            data: None,
            restores: Vec::new(),
            cluster,
            options: Vec::new(),
            corrupt_alarms: Vec::new(),
            etcd_error: None,
            etcdctl: node.etcdctl(),
            member,
            disk,
            peers,
            backup,
        },
        own_cluster_id,
        old,
        endpoints,
    }
}

/// Returns the names of the peers that have quorum. `members` come from a snapshot that may belong
/// to any cluster, so they only supply client URLs for peers that this node's own files list.
pub async fn peers_with_quorum(node: &LocalNode, members: &[StoredMember]) -> Vec<String> {
    let mut configured = salvage(node)
        .as_ref()
        .and_then(peers_from_stopped_member)
        .unwrap_or_default();
    configured.extend(peers_from_manifest(node));
    for peer in configured
        .iter_mut()
        .filter(|peer| peer.client_urls.is_empty())
    {
        let stored = members
            .iter()
            .find(|other| other.peer_urls == peer.peer_urls);
        peer.client_urls = stored.map_or_else(Vec::new, |stored| stored.client_urls.clone());
    }
    let peers = distinct_peers(node, configured.into_iter());
    let (_, endpoints) = probe_peers(node, peers, &ExpectedData::default()).await;
    let with_quorum = endpoints.into_iter().filter(|other| other.has_quorum);
    with_quorum.map(|other| other.name).collect()
}

pub(crate) fn salvage(node: &LocalNode) -> Option<StoppedMemberState> {
    let (data_dir, wal_dir) = node.old_data_dirs();
    let (old, _) = StoppedMemberState::salvage(&data_dir, wal_dir.as_deref()).ok()?;
    Some(old)
}

/// Returns whether the member is behind a backup of the same cluster, which indicates a restore
/// rather than a reset.
fn serves_older_data(
    member: &LocalMemberState,
    cluster: &RunningCluster,
    backup: Option<&BestLocalBackup>,
) -> bool {
    let (LocalMemberState::Quorum { revision, .. }, Some(backup)) = (member, backup) else {
        return false;
    };
    let uid = &cluster.history.uid;
    *revision < backup.revision && uid.is_some() && *uid == backup.history.uid
}

/// Deduplicates `known` and removes this node's own member.
fn distinct_peers(
    node: &LocalNode,
    known: impl Iterator<Item = PeerAddresses>,
) -> Vec<PeerAddresses> {
    let own_urls = node.peer_urls();
    let mut others: Vec<PeerAddresses> = Vec::new();
    for peer in known {
        let is_same = |name: &str, urls: &[String]| {
            peer.name == name || peer.peer_urls.iter().any(|url| urls.contains(url))
        };
        if is_same(node.name(), &own_urls) {
            continue;
        }
        let mut known = others.iter_mut();
        match known.find(|other| is_same(&other.name, &other.peer_urls)) {
            // An etcd 3.5 database does not always have the names.
            Some(other) if other.id.is_some_and(|id| other.name == format!("{id:x}")) => {
                other.name = peer.name;
            }
            Some(_) => {}
            None => others.push(peer),
        }
    }
    others
}

async fn probe_own_member(
    node: &LocalNode,
    expected: &ExpectedData,
) -> (LocalMemberState, RunningCluster, Option<u64>) {
    let silent = |error: MemberError| LocalMemberState::Silent {
        problem: error.to_string(),
    };
    let member = match MemberClient::connect(&node.local_connection()).await {
        Ok(member) => member,
        Err(error) if error.is_wrong_password() => {
            let problem = error.to_string();
            return (
                LocalMemberState::Unknown { problem },
                RunningCluster::default(),
                None,
            );
        }
        Err(error) => return (silent(error), RunningCluster::default(), None),
    };
    let status = member.status().await;
    let cluster_id = status.as_ref().ok().map(|status| status.cluster_id);
    let state = match (status, member.linearizable_revision().await) {
        (Ok(status), Ok(Some(revision))) => LocalMemberState::Quorum {
            learner: status.learner,
            revision,
        },
        (Ok(status), Ok(None)) => LocalMemberState::NoQuorum {
            revision: status.revision,
        },
        // A learner serves no linearizable reads (etcd-io/etcd: `isRPCSupportedForLearner` in
        // `server/etcdserver/api/v3rpc/util.go`).
        (Ok(status), Err(_)) if status.learner => LocalMemberState::NoQuorum {
            revision: status.revision,
        },
        // For example, the member requires authentication.
        (Ok(_), Err(error)) => LocalMemberState::Unknown {
            problem: error.to_string(),
        },
        // Newer etcd versions require authentication even for the status.
        (Err(error), _) if error.needs_user() => LocalMemberState::Unknown {
            problem: error.to_string(),
        },
        (Err(error), _) => silent(error),
    };
    let (revision, expected) = match state {
        LocalMemberState::Quorum { revision, .. } => (revision, expected.clone()),
        // Counting keys needs quorum.
        LocalMemberState::NoQuorum { revision } => (
            revision,
            ExpectedData {
                backup: None,
                ..expected.clone()
            },
        ),
        LocalMemberState::Unknown { .. } | LocalMemberState::Silent { .. } => {
            (0, ExpectedData::default())
        }
    };
    let found = (cluster_id.unwrap_or_default(), revision);
    let cluster = data_history::of_running(&member, found, &expected).await;
    (state, cluster, cluster_id)
}

fn inspect_data_dir(node: &LocalNode) -> (DataDirState, Option<StoppedMemberState>) {
    let (data_dir, wal_dir) = node.old_data_dirs();
    if is_locked(&data_dir) {
        return (DataDirState::InUse, None);
    }
    if data_dir.join("member").symlink_metadata().is_err() {
        return (DataDirState::Missing, None);
    }
    match StoppedMemberState::read(&data_dir, wal_dir.as_deref()) {
        Ok(old) => {
            let membership = old.facts.membership.as_ref();
            let is_own = |id: &u64| Some(*id) == old.member_id;
            let state = DataDirState::Readable {
                revision: old.revision,
                unapplied_entries: old
                    .last_index
                    .saturating_sub(old.facts.consistent_index.unwrap_or_default()),
                last_term: old.last_term,
                last_index: old.last_index,
                learner: membership.is_some_and(|stored| {
                    let mut members = stored.members.iter();
                    members.any(|member| is_own(&member.id) && member.is_learner)
                }),
                removed: old.was_removed(),
                corrupt: !old.facts.corrupt.is_empty(),
            };
            (state, Some(old))
        }
        Err(RestoreError::EtcdRunning { .. }) => (DataDirState::InUse, None),
        Err(error) => {
            let problem = error.cause();
            (DataDirState::Damaged { problem }, None)
        }
    }
}

fn peers_from_stopped_member(old: &StoppedMemberState) -> Option<Vec<PeerAddresses>> {
    Some(peers_from_database(&old.facts.membership.as_ref()?.members))
}

fn peers_from_manifest(node: &LocalNode) -> Vec<PeerAddresses> {
    let members = node.control_plane.member.initial_cluster.as_deref();
    let members = members.and_then(|members| InitialCluster::parse(members).ok());
    let members = members.map(|members| peers_from_urls(members.members()));
    members.unwrap_or_default()
}

fn peers_from_database(members: &[StoredMember]) -> Vec<PeerAddresses> {
    let members = members.iter().map(|member| PeerAddresses {
        name: name_or_id(member.name.clone(), member.id),
        id: Some(member.id),
        peer_urls: member.peer_urls.clone(),
        client_urls: member.client_urls.clone(),
    });
    members.collect()
}

pub(crate) fn latest_backup(node: &LocalNode) -> Option<LatestBackup> {
    let latest = find_latest_backup(
        &node.backup_path,
        |backup| cluster_identity::may_belong_to_cluster(node, backup),
        |backup| cluster_identity::read_cluster_uid(node, backup),
    );
    latest.ok()?
}

/// Returns this cluster's best verified backup, and the members that it lists.
pub(crate) fn best_backup(node: &LocalNode) -> Option<(BestLocalBackup, PeerUrlsByName)> {
    let entry = latest_backup(node)?.entry;
    let path = node.backup_path.join(&entry.name);
    let record = entry.metadata()?;
    let facts = BestLocalBackup {
        name: entry.name.clone(),
        revision: record.snapshot.revision,
        finished_at: record.finished_at,
        keys: record.snapshot.total_keys,
        history: cluster_identity::backup_history(node, &path, Some(record)),
    };
    Some((facts, peer_urls_by_name(record)))
}

/// Calls `resolve` with a resolver for the backups of this node's cluster.
pub(crate) fn with_resolver<T>(node: &LocalNode, resolve: impl FnOnce(Resolver<'_>) -> T) -> T {
    resolve(Resolver {
        is_same_cluster: &|backup| cluster_identity::may_belong_to_cluster(node, backup),
        cluster_uid: &|backup| cluster_identity::read_cluster_uid(node, backup),
        ..Resolver::new(&node.backup_path)
    })
}

/// Resolves the requested backup among those of this node's cluster.
pub(crate) fn resolve_backup(
    node: &LocalNode,
    from: &RestoreFrom,
    console: &dyn Console,
) -> Result<ResolvedRecoveryPoint> {
    with_resolver(node, |resolver| from.resolve_on(console, resolver))
}

/// Probes all peers concurrently, because each may take until its timeout.
async fn probe_peers(
    node: &LocalNode,
    mut peers: Vec<PeerAddresses>,
    expected: &ExpectedData,
) -> (Vec<ProbedPeer>, Vec<PeerEndpoint>) {
    discover_client_urls(&mut peers).await;
    let mut probes = JoinSet::new();
    for (index, peer) in peers.into_iter().enumerate() {
        let connections: Vec<_> = client_endpoints(&peer, &node.located.endpoint)
            .iter()
            .map(|endpoint| node.connection_to(endpoint))
            .collect();
        let probe = probe_peer(peer, connections, expected.clone());
        probes.spawn(async move { (index, probe.await) });
    }
    let mut probed: Vec<_> = probes.join_all().await;
    probed.sort_by_key(|(index, _)| *index);
    let (facts, endpoints): (_, Vec<_>) = probed.into_iter().map(|(_, probed)| probed).unzip();
    (facts, endpoints.into_iter().flatten().collect())
}
