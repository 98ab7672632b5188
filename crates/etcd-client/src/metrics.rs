//! Reads the values that a member exposes only as metrics. They are served on the client port,
//! unless `--listen-client-http-urls` reserves that port for gRPC, as k3s and RKE2 do.

use super::channel::{ConnectionConfig, parse_url_host};
use super::http_get::get;
use std::net::IpAddr;

const QUOTA: &str = "etcd_server_quota_backend_bytes";
const MEMBER: &str = "etcd_server_id{server_id=\"";
const VERSION: &str = "etcd_server_version{server_version=\"";
const PEERS: &str = "etcd_network_active_peers{";
const DEFRAGMENTATIONS: &str = "etcd_disk_defrag_inflight";
const STARTED: &str = "grpc_server_started_total{";
const ENDED: &str = "grpc_server_handled_total{";
const SNAPSHOT: &str = "grpc_method=\"Snapshot\"";
const AUTH_REVISION: &str = "etcd_debugging_auth_revision";
const APPLIED: &str = "etcd_server_apply_duration_seconds_count{";

/// The metrics that show changes to users, roles and authentication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuthMetrics {
    /// The revision of the auth store (etcd-io/etcd: `server/auth/metrics.go`).
    pub revision: u64,
    /// The number of `AuthEnable` requests since the member started. etcd 3.4 counts only those that
    /// were sent to this member.
    pub enable_requests: u64,
}

/// Selected metrics of a member. A field is `None` if the member does not report it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberMetrics {
    pub member_id: Option<u64>,
    /// The backend quota, or `u64::MAX` if unlimited.
    pub quota_bytes: Option<u64>,
    pub is_defragmenting: Option<bool>,
    /// The number of snapshot streams in progress. A defragmentation waits for them and blocks all
    /// other requests meanwhile.
    pub open_snapshots: Option<u64>,
    /// The IDs of the peers that the member is connected to.
    pub connected_peers: Vec<u64>,
    pub auth: Option<AuthMetrics>,
}

/// Reads the metrics of the local member from `urls`, which come from its configuration, or from
/// its client port. If there are none, every field is unknown.
pub async fn local_metrics(connection: &ConnectionConfig, urls: &[String]) -> MemberMetrics {
    let urls = urls.iter().map(|url| local_url(url));
    fetch_first_available(connection, urls.collect(), None).await
}

/// Reads the metrics of the member `id` at `connection`. etcd does not publish where other members
/// serve metrics, so they are expected to be configured like the local one, which uses `urls`.
pub async fn peer_metrics(
    connection: &ConnectionConfig,
    urls: &[String],
    id: u64,
) -> MemberMetrics {
    let urls = urls.iter();
    let urls = urls.filter_map(|url| remote_url(url, &connection.endpoint));
    fetch_first_available(connection, urls.collect(), Some(id)).await
}

async fn fetch_first_available(
    connection: &ConnectionConfig,
    urls: Vec<String>,
    id: Option<u64>,
) -> MemberMetrics {
    for endpoint in urls.into_iter().chain([connection.endpoint.clone()]) {
        let connection = ConnectionConfig {
            endpoint,
            user: None,
            ..connection.clone()
        };
        let Ok(text) = get(&connection, "/metrics").await else {
            continue;
        };
        let metrics = parse_metrics(&String::from_utf8_lossy(&text));
        // If the peer advertises "localhost", the request reaches the local member instead.
        if id.is_none() || metrics.member_id == id {
            return metrics;
        }
    }
    MemberMetrics::default()
}

fn local_url(url: &str) -> String {
    url.replace("://0.0.0.0:", "://127.0.0.1:")
        .replace("://[::]:", "://[::1]:")
}

/// Replaces the host in the local listener `url` with that of `endpoint`. Returns `None` for a
/// loopback listener.
fn remote_url(url: &str, endpoint: &str) -> Option<String> {
    let host = parse_url_host(url);
    if host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback()) {
        return None;
    }
    let (scheme, _) = url.split_once("://")?;
    let (_, port) = url.rsplit_once(':')?;
    let (host, _) = endpoint.split_once("://")?.1.rsplit_once(':')?;
    Some(format!("{scheme}://{host}:{port}"))
}

fn parse_metrics(text: &str) -> MemberMetrics {
    let value = |name: &str| {
        let mut lines = text.lines();
        let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
        value.trim().parse::<f64>().ok()
    };
    let label = |start: &str| {
        let rest = text.lines().find_map(|line| line.strip_prefix(start))?;
        rest.split('"').next()
    };
    let counts_all_snapshots = !label(VERSION).is_some_and(counts_only_one_listener);
    let connected_peers = text.lines().filter_map(|line| {
        let (labels, count) = line.strip_prefix(PEERS)?.rsplit_once(' ')?;
        let id = labels.split_once("Remote=\"")?.1.split('"').next()?;
        let id = u64::from_str_radix(id, 16).ok()?;
        (count.parse::<f64>().ok()? > 0.0).then_some(id)
    });
    // Finished calls have one series per status code.
    let sum = |name: &str, label: &str| {
        let lines = text
            .lines()
            .filter(|line| line.starts_with(name) && line.contains(label));
        let counts = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        counts.map(|count| count as u64).reduce(u64::saturating_add)
    };
    let snapshots = |name| sum(name, SNAPSHOT);
    let enable_requests = |name| sum(name, "\"AuthEnable\"");
    let auth = value(AUTH_REVISION).map(|revision| AuthMetrics {
        revision: revision as u64,
        enable_requests: enable_requests(APPLIED)
            .or(enable_requests(ENDED))
            .unwrap_or(0),
    });
    MemberMetrics {
        auth,
        member_id: label(MEMBER).and_then(|id| u64::from_str_radix(id, 16).ok()),
        open_snapshots: snapshots(STARTED)
            .map(|started| started.saturating_sub(snapshots(ENDED).unwrap_or_default()))
            .filter(|open| *open > 0 || counts_all_snapshots),
        connected_peers: connected_peers.collect(),
        quota_bytes: value(QUOTA).map(|quota| match quota {
            quota if quota < 0.0 => u64::MAX,
            quota => quota as u64,
        }),
        is_defragmenting: value(DEFRAGMENTATIONS).map(|count| count > 0.0),
    }
}

/// etcd 3.6.0 to 3.6.5 publishes the gRPC counters of only its first listener (etcd-io/etcd:
/// `server/etcdserver/api/v3rpc/grpc.go`), so a count of zero proves nothing.
fn counts_only_one_listener(version: &str) -> bool {
    let patch = version.strip_prefix("3.6.");
    let patch = patch.and_then(|patch| patch.split(['-', '+']).next()?.parse::<u32>().ok());
    patch.is_some_and(|patch| patch < 6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_snapshots_is_unknown_on_single_listener_versions() {
        let open = |version: &str, started: u32| {
            let text = format!("{VERSION}{version}\"}} 1\n{STARTED}{SNAPSHOT}}} {started}\n");
            parse_metrics(&text).open_snapshots
        };
        for version in ["3.6.0", "3.6.4-k3s3", "3.6.5"] {
            assert_eq!((open(version, 0), open(version, 1)), (None, Some(1)));
        }
        for version in ["3.5.5", "3.6.6", "3.6.14-k3s1", "3.7.0"] {
            assert_eq!(open(version, 0), Some(0), "{version}");
        }
    }

    #[test]
    fn peers_use_same_port_unless_loopback() {
        let peer = "https://[fd00::2]:2379";
        for (url, local, remote) in [
            ("http://127.0.0.1:2381", "http://127.0.0.1:2381", None),
            ("http://localhost:2381", "http://localhost:2381", None),
            (
                "http://0.0.0.0:2381",
                "http://127.0.0.1:2381",
                Some("http://[fd00::2]:2381"),
            ),
            (
                "https://10.0.0.1:9979",
                "https://10.0.0.1:9979",
                Some("https://[fd00::2]:9979"),
            ),
        ] {
            assert_eq!(local_url(url), local);
            assert_eq!(remote_url(url, peer).as_deref(), remote);
        }
    }

    #[test]
    fn absent_metrics_are_unknown() {
        let text = "# TYPE etcd_server_quota_backend_bytes gauge\netcd_server_quota_backend_bytes 2.147483648e+09\netcd_disk_defrag_inflight 1\netcd_server_id{server_id=\"8e9e05c52164694d\"} 1\n";
        let all = MemberMetrics {
            auth: None,
            member_id: Some(0x8e9e_05c5_2164_694d),
            quota_bytes: Some(2 << 30),
            is_defragmenting: Some(true),
            open_snapshots: None,
            connected_peers: Vec::new(),
        };
        assert_eq!(parse_metrics(text), all);
        assert_eq!(
            parse_metrics("etcd_server_quota_backend_bytes_more 1\n\0"),
            MemberMetrics::default()
        );
        let none = parse_metrics("etcd_server_quota_backend_bytes -1");
        assert_eq!(none.quota_bytes, Some(u64::MAX));
    }

    #[test]
    fn snapshot_is_open_until_handled_with_any_code() {
        let text = |started: u32| {
            format!(
                r#"grpc_server_handled_total{{grpc_code="Canceled",grpc_method="Snapshot",grpc_type="server_stream"}} 1
grpc_server_handled_total{{grpc_code="OK",grpc_method="Snapshot",grpc_type="server_stream"}} 2
grpc_server_handled_total{{grpc_code="OK",grpc_method="Status",grpc_type="unary"}} 9
grpc_server_started_total{{grpc_method="Snapshot",grpc_type="server_stream"}} {started}
"#
            )
        };
        assert_eq!(parse_metrics(&text(3)).open_snapshots, Some(0));
        assert_eq!(parse_metrics(&text(4)).open_snapshots, Some(1));
    }
}
