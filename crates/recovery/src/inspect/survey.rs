//! Gathers the state of the node, its peers and its backups without changing anything.

use crate::console::{Console, Shown};
use crate::diagnosis::{BackupFacts, DiskState, MemberState, NodeFacts, PeerFacts, Unfinished};
use crate::error::{Result, problem};
use crate::inspect::cluster_identity;
use crate::local_backups;
use crate::node::Node;
use crate::peers::{
    Endpoint, Names, Peer, client_endpoints, discover_client_urls, look_at, names_of,
    peers_of_record,
};
use etcd_client::{MemberClient, MemberError};
use etcd_file::membership::StoredMember;
use restore::new_cluster::initial_cluster::InitialCluster;
use restore::{LATEST, OldMember, QUESTION, RestoreError, choose, is_locked, latest};
use std::path::{Path, PathBuf};
use tokio::task::JoinSet;

/// The facts for a diagnosis, and the sources that they came from.
pub(crate) struct Survey {
    pub(crate) facts: NodeFacts,
    /// The node's old member, if its files can be read.
    pub(crate) old: Option<OldMember>,
    /// The cluster ID of the node's member, if it responds or its files are readable.
    pub(crate) own_cluster_id: Option<u64>,
    /// The client endpoints of the peers that reported their cluster ID.
    pub(crate) endpoints: Vec<Endpoint>,
}

impl Survey {
    /// Returns the endpoints of the peers that have quorum.
    pub(crate) fn with_quorum(&self) -> impl Iterator<Item = &Endpoint> {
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

pub(crate) async fn survey(node: &Node) -> Survey {
    survey_with(node, &[]).await
}

/// Surveys the node, and also probes `members`, which come from a backup.
pub(crate) async fn survey_with(node: &Node, members: &[StoredMember]) -> Survey {
    let (member, live_peers, live_cluster_id) = own_member(node).await;
    let (disk, old) = disk(node);
    // A corrupt WAL or a starting etcd must not hide the other members.
    let salvaged = match (&old, &member) {
        (None, MemberState::Silent { .. }) => salvage(node),
        _ => None,
    };
    let on_disk = old.as_ref().or(salvaged.as_ref());
    let backup = best_backup(node);
    // A member that was reset knows no peers, but the backup does.
    let known = [
        live_peers,
        on_disk.and_then(peers_of_old),
        backup.as_ref().map(|(_, peers)| peers_of_record(peers)),
        Some(peers_of_database(members)),
        Some(peers_of_manifest(node)),
    ];
    let others = others(node, known.into_iter().flatten().flatten());
    let (peers, endpoints) = look_at_peers(node, others).await;
    let backup = backup.map(|(facts, _)| facts);
    let unfinished = node.journal.as_ref().map(|journal| Unfinished {
        operation: journal.operation,
        next: journal.next,
        way_back: node.way_back(journal),
        is_undone: journal.is_undone,
        had_quorum: journal.had_quorum,
    });
    let own_cluster_id = live_cluster_id.or(on_disk.and_then(|old| old.cluster_id));
    let is_in_other = |endpoint: &&Endpoint| {
        let is_other = live_cluster_id.is_some_and(|own| own != endpoint.cluster_id);
        endpoint.has_quorum && is_other
    };
    let in_other_cluster = endpoints.iter().filter(is_in_other);
    Survey {
        facts: NodeFacts {
            unfinished,
            in_other_cluster: in_other_cluster.map(|one| one.name.clone()).collect(),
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
pub async fn peers_with_quorum(node: &Node, members: &[StoredMember]) -> Vec<String> {
    let mut configured = salvage(node)
        .as_ref()
        .and_then(peers_of_old)
        .unwrap_or_default();
    configured.extend(peers_of_manifest(node));
    for peer in configured
        .iter_mut()
        .filter(|peer| peer.client_urls.is_empty())
    {
        let same = members.iter().find(|one| one.peer_urls == peer.peer_urls);
        peer.client_urls = same.map_or_else(Vec::new, |same| same.client_urls.clone());
    }
    let (_, endpoints) = look_at_peers(node, others(node, configured.into_iter())).await;
    let with_quorum = endpoints.into_iter().filter(|one| one.has_quorum);
    with_quorum.map(|one| one.name).collect()
}

fn salvage(node: &Node) -> Option<OldMember> {
    let (data_dir, wal_dir) = node.old_data();
    let (old, _) = OldMember::salvage(&data_dir, wal_dir.as_deref()).ok()?;
    Some(old)
}

/// Returns whether the member is behind a backup of the same cluster, which indicates a restore
/// rather than a reset.
async fn serves_older_data(
    node: &Node,
    member: &MemberState,
    backup: Option<&BackupFacts>,
) -> bool {
    let (MemberState::Quorum { revision, .. }, Some(backup)) = (member, backup) else {
        return false;
    };
    if *revision >= backup.revision {
        return false;
    }
    let own = cluster_identity::own_uid(node, false).await;
    own.is_some() && own == cluster_identity::uid_in(node, &node.backup_path.join(&backup.name))
}

/// Deduplicates `known` and removes this node's own member.
fn others(node: &Node, known: impl Iterator<Item = Peer>) -> Vec<Peer> {
    let own_urls = node.peer_urls();
    let mut others: Vec<Peer> = Vec::new();
    for peer in known {
        let is_same = |name: &str, urls: &[String]| {
            peer.name == name || peer.peer_urls.iter().any(|url| urls.contains(url))
        };
        if !is_same(node.name(), &own_urls)
            && !others
                .iter()
                .any(|other| is_same(&other.name, &other.peer_urls))
        {
            others.push(peer);
        }
    }
    others
}

async fn own_member(node: &Node) -> (MemberState, Option<Vec<Peer>>, Option<u64>) {
    let silent = |error: MemberError| MemberState::Silent {
        problem: error.to_string(),
    };
    let member = match MemberClient::connect(&node.own_member()).await {
        Ok(member) => member,
        Err(error) => return (silent(error), None, None),
    };
    let peers = member.members().await.ok().map(|all| {
        let peers = all.into_iter().map(|peer| Peer {
            name: name_or_id(peer.name, peer.id),
            peer_urls: peer.peer_urls,
            client_urls: peer.client_urls,
        });
        peers.collect()
    });
    let status = member.status().await;
    let cluster_id = status.as_ref().ok().map(|status| status.cluster_id);
    let state = match (status, member.agreed_revision().await) {
        (Ok(status), Ok(Some(revision))) => MemberState::Quorum {
            learner: status.learner,
            revision,
        },
        (Ok(status), Ok(None)) => MemberState::NoQuorum {
            revision: status.revision,
        },
        // For example, the member requires authentication.
        (Ok(_), Err(error)) => MemberState::Unknown {
            problem: error.to_string(),
        },
        // Newer etcd versions require authentication even for the status.
        (Err(error), _) if error.needs_user() => MemberState::Unknown {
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

fn disk(node: &Node) -> (DiskState, Option<OldMember>) {
    let (data_dir, wal_dir) = node.old_data();
    if is_locked(&data_dir) {
        return (DiskState::InUse, None);
    }
    if data_dir.join("member").symlink_metadata().is_err() {
        return (DiskState::Missing, None);
    }
    match OldMember::read(&data_dir, wal_dir.as_deref()) {
        Ok(old) => {
            let membership = old.facts.membership.as_ref();
            let is_own = |id: &u64| Some(*id) == old.member_id;
            let state = DiskState::Readable {
                revision: old.revision,
                unapplied_entries: old
                    .last_index
                    .saturating_sub(old.facts.consistent_index.unwrap_or_default()),
                last_term: old.last_term,
                last_index: old.last_index,
                learner: membership.is_some_and(|all| {
                    let mut members = all.members.iter();
                    members.any(|member| is_own(&member.id) && member.is_learner)
                }),
                removed: old.was_removed(),
                corrupt: !old.facts.corrupt.is_empty(),
            };
            (state, Some(old))
        }
        Err(RestoreError::EtcdRuns { .. }) => (DiskState::InUse, None),
        Err(error) => {
            let problem = error.cause();
            (DiskState::Damaged { problem }, None)
        }
    }
}

fn peers_of_old(old: &OldMember) -> Option<Vec<Peer>> {
    Some(peers_of_database(&old.facts.membership.as_ref()?.members))
}

/// Returns the peers in the member's `--initial-cluster`.
fn peers_of_manifest(node: &Node) -> Vec<Peer> {
    let members = node.control_plane.member.initial_cluster.as_deref();
    let members = members.and_then(|members| InitialCluster::parse(members).ok());
    let members = members.map(|members| peers_of_record(members.members()));
    members.unwrap_or_default()
}

fn peers_of_database(members: &[StoredMember]) -> Vec<Peer> {
    let members = members.iter().map(|member| Peer {
        name: name_or_id(member.name.clone(), member.id),
        peer_urls: member.peer_urls.clone(),
        client_urls: member.client_urls.clone(),
    });
    members.collect()
}

/// Returns this cluster's best verified backup, and the members that it lists.
pub(crate) fn best_backup(node: &Node) -> Option<(BackupFacts, Names)> {
    let entry = local_backups::best_backup(
        &node.backup_path,
        |backup| cluster_identity::can_be_of(node, backup),
        |backup| cluster_identity::uid_in(node, backup),
    )?;
    let record = entry.record()?;
    let facts = BackupFacts {
        name: entry.name.clone(),
        revision: record.snapshot.revision,
        finished_at: record.finished_at,
    };
    Some((facts, names_of(record)))
}

/// Resolves the backup that the user specified. For `latest`, explains the choice or prompts.
pub(crate) fn chosen_backup(node: &Node, text: &str, console: &dyn Console) -> Result<PathBuf> {
    let root = &node.backup_path;
    if text != LATEST {
        return Ok(choose(text, root)?.path);
    }
    let can_be_of = |backup: &Path| cluster_identity::can_be_of(node, backup);
    let latest = latest(root, can_be_of, |backup| {
        cluster_identity::uid_in(node, backup)
    })?;
    let latest = latest.ok_or_else(|| {
        let root = root.display();
        problem!(
            "no verified backup of this cluster found in {root}; run `etcd-lifeboat list` to \
         see the available backups"
        )
    })?;
    if latest.others.is_empty() {
        console.show(Shown::Reason(&latest.reason));
        return Ok(root.join(latest.entry.name));
    }
    Ok(root.join(console.choose(QUESTION, &latest.options())?))
}

/// Probes all peers concurrently, because each may take until its timeout.
async fn look_at_peers(node: &Node, mut peers: Vec<Peer>) -> (Vec<PeerFacts>, Vec<Endpoint>) {
    discover_client_urls(&mut peers).await;
    let mut looks = JoinSet::new();
    for (place, peer) in peers.into_iter().enumerate() {
        let connections: Vec<_> = client_endpoints(&peer, &node.found().endpoint)
            .iter()
            .map(|endpoint| node.member_at(endpoint))
            .collect();
        looks.spawn(async move { (place, look_at(peer, connections).await) });
    }
    let mut seen: Vec<_> = looks.join_all().await;
    seen.sort_by_key(|(place, _)| *place);
    let (mut facts, mut endpoints) = (Vec::new(), Vec::new());
    for (_, (peer, endpoint)) in seen {
        facts.push(peer);
        endpoints.extend(endpoint);
    }
    (facts, endpoints)
}
