//! Detects v2 API user data. Up to etcd 3.5 it lives in the raft snapshot, so database snapshots do
//! not include it.

use crate::protobuf_wire::{first_field, first_number};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;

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
#[must_use]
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
    use super::super::protobuf;
    use super::super::snap_file::snapshot_file;
    use super::*;
    use crate::membership::MemberIdentity;

    fn file(store: &str) -> Vec<u8> {
        let (mut snapshot, mut file) = (Vec::new(), Vec::new());
        protobuf::bytes(&mut snapshot, 1, store.as_bytes());
        protobuf::number(&mut file, 1, u64::from(crc32c::crc32c(&snapshot)));
        protobuf::bytes(&mut file, 2, &snapshot);
        file
    }

    #[test]
    fn detects_user_data_but_not_members() {
        let of_members = MemberIdentity::new("m1", vec!["http://a:1".into()], "");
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
