//! Reads the member list that etcd serves on its peer URLs (etcd-io/etcd:
//! `server/etcdserver/api/etcdhttp/peer.go`).

use super::channel::ConnectionConfig;
use super::http_get::get;
use etcd_file::membership::StoredMember;

/// Asks the member at `peer_url` for its client URLs. Returns nothing on failure.
///
/// TLS URLs are skipped, because the member may accept only peer certificates and would log each
/// rejected attempt.
pub async fn fetch_peer_client_urls(peer_url: &str) -> Vec<String> {
    if !peer_url.starts_with("http://") {
        return Vec::new();
    }
    let connection = ConnectionConfig {
        endpoint: peer_url.into(),
        ..ConnectionConfig::default()
    };
    let body = get(&connection, "/members").await.unwrap_or_default();
    let members: Vec<StoredMember> = serde_json::from_slice(&body).unwrap_or_default();
    let mut members = members.into_iter();
    let peer = members.find(|member| member.peer_urls.iter().any(|url| url == peer_url));
    peer.map_or_else(Vec::new, |peer| peer.client_urls)
}
