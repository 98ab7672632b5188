//! Derives member and cluster IDs and encodes members as etcd does (etcd-io/etcd:
//! `server/etcdserver/api/membership/{member,cluster}.go`).

use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY as SHA1};
use serde::Deserialize;
use std::fmt::Write;

/// A voting member of a new cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewClusterMember {
    /// The member ID, derived from the peer URLs and the cluster token.
    pub id: u64,
    /// The name, unique in the cluster.
    pub name: String,
    /// The peer URLs, sorted bytewise.
    pub peer_urls: Vec<String>,
}

impl NewClusterMember {
    /// Creates a member of the cluster with this token. The name does not affect the ID.
    #[must_use]
    pub fn new(name: &str, mut peer_urls: Vec<String>, token: &str) -> Self {
        peer_urls.sort();
        let mut hash = Context::new(&SHA1);
        for url in &peer_urls {
            hash.update(url.as_bytes());
        }
        hash.update(token.as_bytes());
        NewClusterMember {
            id: id_from_hash(hash.finish().as_ref()),
            name: name.into(),
            peer_urls,
        }
    }

    /// Returns the key in the `members` bucket: the hexadecimal ID without leading zeros.
    pub fn key(&self) -> Vec<u8> {
        format!("{:x}", self.id).into_bytes()
    }

    /// Returns the value in the `members` bucket, which is also the context of the raft entry that
    /// adds the member.
    pub fn json(&self) -> Vec<u8> {
        let name = match self.name.as_str() {
            "" => String::new(),
            name => format!(",\"name\":{}", go_json_string(name)),
        };
        let urls = json_list(&self.peer_urls);
        format!("{{\"id\":{},\"peerURLs\":{urls}{name}}}", self.id).into_bytes()
    }

    /// Returns the value of `raftAttributes` in the v2 store.
    pub(crate) fn raft_attributes(&self) -> String {
        format!("{{\"peerURLs\":{}}}", json_list(&self.peer_urls))
    }
}

/// A member as stored in the `members` bucket.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct StoredMember {
    pub id: u64,
    /// The name, which is empty until the member has started.
    #[serde(default)]
    pub name: String,
    #[serde(default, rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    /// The client URLs, which are empty until the member has started.
    #[serde(default, rename = "clientURLs")]
    pub client_urls: Vec<String>,
    /// Whether the member is a non-voting learner.
    #[serde(default, rename = "isLearner")]
    pub is_learner: bool,
}

/// Derives the ID of a cluster from its initial members.
#[must_use]
pub fn cluster_id(members: &[NewClusterMember]) -> u64 {
    let mut ids: Vec<_> = members.iter().map(|member| member.id).collect();
    ids.sort_unstable();
    let mut hash = Context::new(&SHA1);
    for id in ids {
        hash.update(&id.to_be_bytes());
    }
    id_from_hash(hash.finish().as_ref())
}

fn id_from_hash(hash: &[u8]) -> u64 {
    hash.first_chunk()
        .map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

fn json_list(texts: &[String]) -> String {
    let texts: Vec<_> = texts.iter().map(|text| go_json_string(text)).collect();
    format!("[{}]", texts.join(","))
}

/// Quotes a string as Go's `encoding/json` does.
pub(crate) fn go_json_string(text: &str) -> String {
    let mut json = String::from("\"");
    for c in text.chars() {
        match c {
            '"' => json.push_str("\\\""),
            '\\' => json.push_str("\\\\"),
            '\n' => json.push_str("\\n"),
            '\r' => json.push_str("\\r"),
            '\t' => json.push_str("\\t"),
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' | '\0'..='\u{1f}' => {
                let _ = write!(json, "\\u{:04x}", u32::from(c));
            }
            c => json.push(c),
        }
    }
    json.push('"');
    json
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, urls: &[&str], token: &str) -> NewClusterMember {
        NewClusterMember::new(name, urls.iter().map(ToString::to_string).collect(), token)
    }

    #[test]
    fn ids_match_etcd() {
        // Expected values are from etcd-io/etcd (`membership/member_test.go`) and from a default
        // single-member cluster on localhost.
        let one = member("mem1", &["http://10.0.0.8:2379"], "");
        assert_eq!(one.id, 14_544_069_596_553_697_298);
        for urls in [
            ["http://10.0.0.1:2379", "http://10.0.0.2:2379"],
            ["http://10.0.0.2:2379", "http://10.0.0.1:2379"],
        ] {
            assert_eq!(member("memfoo", &urls, "").id, 16_552_244_735_972_308_939);
        }
        let local = member("default", &["http://localhost:2380"], "etcd-cluster");
        assert_eq!(local.key(), b"8e9e05c52164694d");
        assert_eq!(cluster_id(&[local]), 0xcdf8_1819_4e3a_8c32);
    }

    #[test]
    fn json_matches_etcd() {
        let m1 = member("m1", &["https://10.0.0.1:2380"], "etcd-cluster");
        let expected =
            r#"{"id":7134913968731009997,"peerURLs":["https://10.0.0.1:2380"],"name":"m1"}"#;
        assert_eq!(m1.json(), expected.as_bytes());
        let stored: StoredMember = serde_json::from_slice(&m1.json()).unwrap();
        assert_eq!((stored.id, &stored.name), (m1.id, &m1.name));
        assert_eq!(stored.peer_urls, m1.peer_urls);
        // A started learner, as etcd 3.6 stores it.
        let learner = br#"{"id":12,"peerURLs":["http://a:1"],"isLearner":true,"name":"m2","clientURLs":["http://a:2"]}"#;
        let learner: StoredMember = serde_json::from_slice(learner).unwrap();
        assert!(learner.is_learner && learner.client_urls == ["http://a:2"]);
        assert_eq!(
            go_json_string("a<\"\\\u{1}\u{2028}ü"),
            "\"a\\u003c\\\"\\\\\\u0001\\u2028ü\""
        );
    }
}
