//! Encodes a raft snapshot (`.snap` file), and detects v2 API user data in one.
//!
//! etcd up to 3.5 reads the members from this file, 3.6 reads the voters, 3.7 reads nothing, and
//! 3.8 has no such file. Up to 3.5, v2 data lives here, so database snapshots do not include it.

use super::protobuf;
use crate::membership::{NewClusterMember, go_json_string};
use crate::protobuf_wire::{first_field, first_number};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;

/// Returns the file name and contents for a new cluster whose members were added in term 1.
/// `members` must be sorted by ID.
#[must_use]
pub fn snapshot_file(members: &[NewClusterMember]) -> (String, Vec<u8>) {
    let ids: Vec<_> = members.iter().map(|member| member.id).collect();
    let index = members.len() as u64;
    let mut metadata = Vec::new();
    protobuf::bytes(&mut metadata, 1, &protobuf::encode_conf_state(&ids));
    protobuf::number(&mut metadata, 2, index);
    protobuf::number(&mut metadata, 3, 1);
    let mut snapshot = Vec::new();
    protobuf::bytes(&mut snapshot, 1, v2_store_json(members).as_bytes());
    protobuf::bytes(&mut snapshot, 2, &metadata);
    let mut file = protobuf::numbers(&[crc32c::crc32c(&snapshot).into()]);
    protobuf::bytes(&mut file, 2, &snapshot);
    (format!("{:016x}-{index:016x}.snap", 1), file)
}

/// Encodes a v2 store that holds only the members. Omitted fields take their defaults.
fn v2_store_json(members: &[NewClusterMember]) -> String {
    let nodes: Vec<_> = members
        .iter()
        .map(|member| {
            let path = format!("/0/members/{:x}", member.id);
            let attributes = format!("{path}/raftAttributes");
            let value = go_json_string(&member.raft_attributes());
            let file = node(&attributes, &value, "null");
            let children = format!("{{\"raftAttributes\":{file}}}");
            format!("\"{:x}\":{}", member.id, node(&path, "\"\"", &children))
        })
        .collect();
    let nodes = format!("{{{}}}", nodes.join(","));
    let members = format!("{{\"members\":{}}}", node("/0/members", "\"\"", &nodes));
    let tops = format!(
        "{{\"0\":{},\"1\":{}}}",
        node("/0", "\"\"", &members),
        node("/1", "\"\"", "{}")
    );
    let root = node("/", "\"\"", &tops);
    format!("{{\"Root\":{root},\"CurrentIndex\":1,\"CurrentVersion\":2}}")
}

/// Encodes a v2 node. `children` is an object, possibly empty, for a directory and `null` for a
/// file.
fn node(path: &str, value: &str, children: &str) -> String {
    let path = go_json_string(path);
    format!(
        "{{\"Path\":{path},\"CreatedIndex\":1,\"ModifiedIndex\":1,\"ExpireTime\":\"0001-01-01T00:00:00Z\",\"Value\":{value},\"Children\":{children}}}"
    )
}

#[derive(Deserialize)]
struct Store {
    #[serde(rename = "Root")]
    root: Node<Node<Node<IgnoredAny>>>,
}

/// A v2 directory, or a file if `children` is `None`.
#[derive(Deserialize)]
struct Node<T> {
    #[serde(rename = "Children", default = "none")]
    children: Option<BTreeMap<String, T>>,
}

fn none<T>() -> Option<BTreeMap<String, T>> {
    None
}

impl<T> Node<T> {
    fn children(&self) -> impl Iterator<Item = (&String, &T)> {
        self.children.iter().flatten()
    }

    fn is_empty(&self) -> bool {
        self.children().next().is_none()
    }
}

/// Returns whether a `.snap` file holds data that prevents etcd 3.6 from starting, or `None` if it
/// is corrupt (etcd-io/etcd: `server/etcdserver/api/membership/storev2.go`, `IsMetaStoreOnly`).
pub fn has_v2_data(file: &[u8]) -> Option<bool> {
    const MEMBERS: &str = "0";
    const USERS_AND_ROLES: &str = "2";
    let snapshot = first_field(file, 2)?;
    if first_number(file, 1)? != u64::from(crc32c::crc32c(snapshot)) {
        return None;
    }
    let store: Store = serde_json::from_slice(first_field(snapshot, 1)?).ok()?;
    let has_data = store
        .root
        .children()
        .any(|(name, top)| match name.as_str() {
            MEMBERS => false,
            // The directories remain after all users and roles are removed.
            USERS_AND_ROLES => top.children().any(|(_, dir)| !dir.is_empty()),
            _ => !top.is_empty(),
        });
    Some(has_data)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(store: &str) -> Vec<u8> {
        let (mut snapshot, mut file) = (Vec::new(), Vec::new());
        protobuf::bytes(&mut snapshot, 1, store.as_bytes());
        protobuf::number(&mut file, 1, u64::from(crc32c::crc32c(&snapshot)));
        protobuf::bytes(&mut file, 2, &snapshot);
        file
    }

    #[test]
    fn detects_user_data_but_not_members() {
        let of_members = NewClusterMember::new("m1", vec!["http://a:1".into()], "");
        assert_eq!(has_v2_data(&snapshot_file(&[of_members]).1), Some(false));
        for (tops, expected) in [
            (r#""1":{"Path":"/1","Children":{}}"#, false),
            (
                r#""1":{"Children":{"a":{"Value":"b","Children":null}}}"#,
                true,
            ),
            (
                r#""2":{"Children":{"enabled":{"Children":null},"users":{"Children":{}}}}"#,
                false,
            ),
            (
                r#""2":{"Children":{"users":{"Children":{"root":{"Children":null}}}}}"#,
                true,
            ),
        ] {
            let store =
                format!(r#"{{"Root":{{"Path":"/","Children":{{{tops}}}}},"CurrentIndex":7}}"#);
            assert_eq!(has_v2_data(&file(&store)), Some(expected), "{tops}");
        }
    }

    #[test]
    fn corrupt_file_returns_none() {
        let mut whole = file(r#"{"Root":{"Children":{}}}"#);
        assert_eq!(has_v2_data(&whole), Some(false));
        whole[12] ^= 1;
        for damaged in [&whole[..], b"", b"\x08", &file("{}"), &file("no store")] {
            assert_eq!(has_v2_data(damaged), None);
        }
    }
}
