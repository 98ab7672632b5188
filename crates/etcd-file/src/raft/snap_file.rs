//! Encodes a raft snapshot (`.snap` file). etcd up to 3.5 reads the members from it, 3.6 reads the
//! voters, 3.7 reads nothing, and 3.8 has no such file.

use super::conf_change::encode_conf_state;
use super::protobuf;
use crate::membership::{MemberIdentity, go_json_string};

/// Returns the file name and contents for a new cluster whose members were added in term 1.
/// `members` must be sorted by ID.
#[must_use]
pub fn snapshot_file(members: &[MemberIdentity]) -> (String, Vec<u8>) {
    let ids: Vec<_> = members.iter().map(|member| member.id).collect();
    let index = members.len() as u64;
    let mut metadata = Vec::new();
    protobuf::bytes(&mut metadata, 1, &encode_conf_state(&ids));
    protobuf::number(&mut metadata, 2, index);
    protobuf::number(&mut metadata, 3, 1);
    let mut snapshot = Vec::new();
    protobuf::bytes(&mut snapshot, 1, v2_store_json(members).as_bytes());
    protobuf::bytes(&mut snapshot, 2, &metadata);
    let mut file = Vec::new();
    protobuf::number(&mut file, 1, u64::from(crc32c::crc32c(&snapshot)));
    protobuf::bytes(&mut file, 2, &snapshot);
    (format!("{:016x}-{index:016x}.snap", 1), file)
}

/// Encodes a v2 store that holds only the members. Omitted fields take their defaults.
fn v2_store_json(members: &[MemberIdentity]) -> String {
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
