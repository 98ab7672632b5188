//! Gathers the state of the node, its peers and its backups without changing anything.

use crate::console::Console;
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
use restore::{ResolvedRecoveryPoint, Resolver};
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

/// Surveys the node, and also probes `members`, which come from a backup.
pub(crate) async fn survey_with(node: &LocalNode, members: &[StoredMember]) -> NodeSurvey {
    let (member, live_peers, live_cluster_id) = probe_own_member(node).await;
    let (disk, old) = inspect_data_dir(node);
    // A corrupt WAL or a starting etcd must not hide the other members.
    let salvaged = match (&old, &member) {
        (None, LocalMemberState::Silent { .. }) => salvage(node),
        _ => None,
    };
    let on_disk = old.as_ref().or(salvaged.as_ref());
    let backup = best_backup(node);
    // A member that was reset knows no peers, but the backup does.
    let known = [
        live_peers,
        on_disk.and_then(peers_from_stopped_member),
        backup.as_ref().map(|(_, peers)| peers_from_urls(peers)),
        Some(peers_from_database(members)),
        Some(peers_from_manifest(node)),
    ];
    let others = distinct_peers(node, known.into_iter().flatten().flatten());
    let (peers, endpoints) = probe_peers(node, others).await;
    let backup = backup.map(|(facts, _)| facts);
    let unfinished = node.journal.as_ref().map(|journal| UnfinishedOperation {
        operation: journal.operation,
        next: journal.next,
        way_back: node.rollback_action(journal),
        is_undone: journal.is_undone,
        had_quorum: journal.had_quorum,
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
            serves_older_data: serves_older_data(node, &member, backup.as_ref()).await,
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
    let (_, endpoints) = probe_peers(node, distinct_peers(node, configured.into_iter())).await;
    let with_quorum = endpoints.into_iter().filter(|other| other.has_quorum);
    with_quorum.map(|other| other.name).collect()
}

fn salvage(node: &LocalNode) -> Option<StoppedMemberState> {
    let (data_dir, wal_dir) = node.old_data_dirs();
    let (old, _) = StoppedMemberState::salvage(&data_dir, wal_dir.as_deref()).ok()?;
    Some(old)
}

/// Returns whether the member is behind a backup of the same cluster, which indicates a restore
/// rather than a reset.
async fn serves_older_data(
    node: &LocalNode,
    member: &LocalMemberState,
    backup: Option<&BestLocalBackup>,
) -> bool {
    let (LocalMemberState::Quorum { revision, .. }, Some(backup)) = (member, backup) else {
        return false;
    };
    if *revision >= backup.revision {
        return false;
    }
    let own = cluster_identity::local_cluster_uid(node, false).await;
    own.is_some()
        && own == cluster_identity::read_cluster_uid(node, &node.backup_path.join(&backup.name))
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
        let is_duplicate = |other: &PeerAddresses| is_same(&other.name, &other.peer_urls);
        if !is_same(node.name(), &own_urls) && !others.iter().any(is_duplicate) {
            others.push(peer);
        }
    }
    others
}

async fn probe_own_member(
    node: &LocalNode,
) -> (LocalMemberState, Option<Vec<PeerAddresses>>, Option<u64>) {
    let silent = |error: MemberError| LocalMemberState::Silent {
        problem: error.to_string(),
    };
    let member = match MemberClient::connect(&node.local_connection()).await {
        Ok(member) => member,
        Err(error) => return (silent(error), None, None),
    };
    let peers = member.members().await.ok().map(|list| {
        let peers = list.into_iter().map(|peer| PeerAddresses {
            name: name_or_id(peer.name, peer.id),
            peer_urls: peer.peer_urls,
            client_urls: peer.client_urls,
        });
        peers.collect()
    });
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
    (state, peers, cluster_id)
}

/// Falls back to the ID, because a member that has never started has no name.
pub(crate) fn name_or_id(name: String, id: u64) -> String {
    if name.is_empty() {
        format!("{id:x}")
    } else {
        name
    }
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
        peer_urls: member.peer_urls.clone(),
        client_urls: member.client_urls.clone(),
    });
    members.collect()
}

/// Returns this cluster's best verified backup, and the members that it lists.
pub(crate) fn best_backup(node: &LocalNode) -> Option<(BestLocalBackup, PeerUrlsByName)> {
    let latest = find_latest_backup(
        &node.backup_path,
        |backup| cluster_identity::may_belong_to_cluster(node, backup),
        |backup| cluster_identity::read_cluster_uid(node, backup),
    );
    let entry = latest.ok()??.entry;
    let record = entry.metadata()?;
    let facts = BestLocalBackup {
        name: entry.name.clone(),
        revision: record.snapshot.revision,
        finished_at: record.finished_at,
    };
    Some((facts, peer_urls_by_name(record)))
}

/// Resolves the requested backup among those of this node's cluster.
pub(crate) fn resolve_backup(
    node: &LocalNode,
    from: &RestoreFrom,
    console: &dyn Console,
) -> Result<ResolvedRecoveryPoint> {
    let resolver = Resolver {
        is_same_cluster: &|backup| cluster_identity::may_belong_to_cluster(node, backup),
        cluster_uid: &|backup| cluster_identity::read_cluster_uid(node, backup),
        ..Resolver::new(&node.backup_path)
    };
    from.resolve_on(console, resolver)
}

/// Probes all peers concurrently, because each may take until its timeout.
async fn probe_peers(
    node: &LocalNode,
    mut peers: Vec<PeerAddresses>,
) -> (Vec<ProbedPeer>, Vec<PeerEndpoint>) {
    discover_client_urls(&mut peers).await;
    let mut probes = JoinSet::new();
    for (index, peer) in peers.into_iter().enumerate() {
        let connections: Vec<_> = client_endpoints(&peer, &node.located.endpoint)
            .iter()
            .map(|endpoint| node.connection_to(endpoint))
            .collect();
        probes.spawn(async move { (index, probe_peer(peer, connections).await) });
    }
    let mut probed: Vec<_> = probes.join_all().await;
    probed.sort_by_key(|(index, _)| *index);
    let (facts, endpoints): (_, Vec<_>) = probed.into_iter().map(|(_, probed)| probed).unzip();
    (facts, endpoints.into_iter().flatten().collect())
}
