//! Queries the v2 API, which etcd 3.5 and earlier serve with `--enable-v2` (etcd-io/etcd:
//! `server/etcdserver/api/v2http/client.go`).

use super::channel::ConnectionConfig;
use super::http_get::get;
use serde::Deserialize;
use serde::de::IgnoredAny;

#[derive(Deserialize)]
struct KeysResponse {
    node: RootNode,
}

#[derive(Deserialize)]
struct RootNode {
    #[serde(default)]
    nodes: Vec<IgnoredAny>,
}

/// Returns true if the member has v2 keys. Returns false if the API is disabled or listing is
/// denied.
pub async fn has_v2_keys(connection: &ConnectionConfig) -> bool {
    let body = get(connection, "/v2/keys/").await;
    body.is_ok_and(|text| has_keys(&text))
}

fn has_keys(text: &[u8]) -> bool {
    serde_json::from_slice::<KeysResponse>(text)
        .is_ok_and(|response| !response.node.nodes.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn has_keys_requires_nodes() {
        let one = r#"{"action":"get","node":{"dir":true,"nodes":[{"key":"/a","value":"1","modifiedIndex":4}]}}"#;
        assert!(has_keys(one.as_bytes()));
        for none in [
            r#"{"action":"get","node":{"dir":true}}"#,
            "404 page not found",
            "",
        ] {
            assert!(!has_keys(none.as_bytes()), "{none}");
        }
    }
}
