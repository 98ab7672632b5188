//! Locates and probes the other members of the cluster.

use crate::data_history::{self, ExpectedData};
use crate::decision::facts::RunningCluster;
use crate::diagnosis::{PeerState, ProbedPeer};
use etcd_client::{ConnectionConfig, MemberClient, fetch_peer_client_urls};
use policy::metadata::BackupMetadata;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const CLIENT_PORT: &str = "2379";

/// A peer's client endpoint that responds.
pub(crate) struct PeerEndpoint {
    pub(crate) name: String,
    pub(crate) url: String,
    pub(crate) cluster_id: u64,
    pub(crate) has_quorum: bool,
    /// Whether its cluster has lost the data of this node's backup.
    pub(crate) is_reset: bool,
}

pub(super) struct PeerAddresses {
    pub(super) name: String,
    pub(super) id: Option<u64>,
    pub(super) peer_urls: Vec<String>,
    pub(super) client_urls: Vec<String>,
}

pub(super) type PeerUrlsByName = BTreeMap<String, Vec<String>>;

pub(super) fn peers_from_urls(members: &PeerUrlsByName) -> Vec<PeerAddresses> {
    let peers = members.iter().map(|(name, peer_urls)| PeerAddresses {
        name: name.clone(),
        id: None,
        peer_urls: peer_urls.clone(),
        client_urls: Vec::new(),
    });
    peers.collect()
}

/// Returns the peer URLs of the members in a backup's metadata, by member name.
pub(super) fn peer_urls_by_name(record: &BackupMetadata) -> PeerUrlsByName {
    let members = record.members.iter().map(|member| {
        let name = if member.name.is_empty() {
            member.id.clone()
        } else {
            member.name.clone()
        };
        (name, member.peer_urls.clone())
    });
    members.collect()
}

/// Returns the endpoints of the members that have quorum and the expected data, connecting with
/// `local`'s certificates.
pub(super) async fn endpoints_with_quorum(
    members: &PeerUrlsByName,
    local: &ConnectionConfig,
    expected: &ExpectedData,
) -> Vec<PeerEndpoint> {
    let mut probes = JoinSet::new();
    for peer in peers_from_urls(members) {
        let connections = client_endpoints(&peer, &local.endpoint)
            .into_iter()
            .map(|endpoint| ConnectionConfig {
                endpoint,
                ..local.clone()
            });
        probes.spawn(probe_peer(peer, connections.collect(), expected.clone()));
    }
    let probed = probes.join_all().await.into_iter();
    let mut endpoints: Vec<_> = probed.filter_map(|(_, endpoint)| endpoint).collect();
    endpoints.retain(|live| live.has_quorum && !live.is_reset);
    endpoints.sort_by(|live, other| live.name.cmp(&other.name));
    endpoints
}

/// Queries peers for their missing client URLs, which an etcd 3.5 database does not always have.
pub(super) async fn discover_client_urls(peers: &mut [PeerAddresses]) {
    let mut requests = JoinSet::new();
    let indexed = peers.iter().enumerate();
    let unknown = indexed.filter(|(_, peer)| peer.client_urls.is_empty());
    for (index, peer) in unknown {
        for url in peer.peer_urls.clone() {
            requests.spawn(async move { (index, fetch_peer_client_urls(&url).await) });
        }
    }
    for (index, urls) in requests.join_all().await {
        if let Some(peer) = peers.get_mut(index).filter(|_| !urls.is_empty()) {
            peer.client_urls = urls;
        }
    }
}

/// Returns a peer's client URLs. If none are known, guesses the local member's port and the
/// default.
pub(super) fn client_endpoints(peer: &PeerAddresses, local: &str) -> Vec<String> {
    if !peer.client_urls.is_empty() {
        return peer.client_urls.clone();
    }
    let local = local.rsplit_once(':').map(|(_, port)| port);
    let local = local.filter(|port| port.parse::<u16>().is_ok() && *port != CLIENT_PORT);
    let addresses = peer.peer_urls.iter().filter_map(|url| url.rsplit_once(':'));
    let endpoints = addresses.flat_map(|(address, _)| {
        let ports = local.into_iter().chain([CLIENT_PORT]);
        ports.map(move |port| format!("{address}:{port}"))
    });
    endpoints.collect()
}

pub(super) async fn probe_peer(
    peer: PeerAddresses,
    connections: Vec<ConnectionConfig>,
    expected: ExpectedData,
) -> (ProbedPeer, Option<PeerEndpoint>) {
    let mut state = PeerState::Unreachable;
    let (mut endpoint, mut cluster) = (None, None);
    for connection in connections {
        let found = match probe_client_endpoint(&connection, &expected).await {
            Ok((cluster_id, with_quorum)) => {
                let found = match &with_quorum {
                    Some(cluster) if expected.is_lost_in(cluster) => PeerState::Reset,
                    Some(_) => PeerState::Quorum,
                    None => PeerState::Answers,
                };
                if found < state || endpoint.is_none() {
                    endpoint = Some(PeerEndpoint {
                        name: peer.name.clone(),
                        url: connection.endpoint,
                        cluster_id,
                        has_quorum: with_quorum.is_some(),
                        is_reset: found == PeerState::Reset,
                    });
                    cluster = with_quorum;
                }
                found
            }
            Err(state) => state,
        };
        state = state.min(found);
    }
    if state > PeerState::Answers {
        for url in &peer.peer_urls {
            state = state.min(probe_tcp(url).await);
        }
    }
    let facts = ProbedPeer {
        name: peer.name,
        urls: peer.peer_urls,
        state,
        id: peer.id.map(|id| format!("{id:x}")),
        cluster: cluster.unwrap_or_default(),
    };
    (facts, endpoint)
}

/// Returns the member's cluster ID, and its cluster if it reports quorum, which may require
/// authentication.
pub(super) async fn probe_client_endpoint(
    connection: &ConnectionConfig,
    expected: &ExpectedData,
) -> Result<(u64, Option<RunningCluster>), PeerState> {
    // Even if TLS fails, a TCP probe shows whether anything is listening.
    let Ok(member) = MemberClient::connect(connection).await else {
        return Err(probe_tcp(&connection.endpoint).await);
    };
    match (member.linearizable_revision().await, member.status().await) {
        (Ok(Some(revision)), Ok(status)) => {
            let id = status.cluster_id;
            let cluster = data_history::of_running(&member, (id, revision), expected).await;
            Ok((id, Some(cluster)))
        }
        (_, Ok(status)) => Ok((status.cluster_id, None)),
        _ => Err(PeerState::Answers),
    }
}

/// Probes whether anything is listening at the URL's host and port.
async fn probe_tcp(url: &str) -> PeerState {
    let address = url.split_once("://").map_or(url, |(_, rest)| rest);
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    match connected {
        Ok(Ok(_)) => PeerState::Answers,
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => PeerState::Stopped,
        Ok(Err(_)) | Err(_) => PeerState::Unreachable,
    }
}
