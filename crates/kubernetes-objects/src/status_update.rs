//! Recognizes status updates without decoding the objects. They are most of a cluster's writes.

use crate::read_object_fields::{parse_type_meta, protobuf_message};
use etcd_file::protobuf_wire::{all_fields, first_field};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value};

/// Frequently updated kinds that store their status in [`STATUS`] (kubernetes/api:
/// `generated.proto`). Other kinds, such as ConfigMap, use that field number for data.
const KINDS: [&str; 9] = [
    "CronJob",
    "DaemonSet",
    "Deployment",
    "HorizontalPodAutoscaler",
    "Job",
    "Node",
    "Pod",
    "ReplicaSet",
    "StatefulSet",
];
const METADATA: u64 = 1;
const STATUS: u64 = 3;
const MANAGED_FIELDS: u64 = 17;

/// Returns `true` if two stored values are known to differ only in `status` and `managedFields`.
/// Otherwise they have to be decoded to tell.
pub fn is_status_update(from: &[u8], to: &[u8]) -> bool {
    let (Some(old), Some(new)) = (protobuf_message(from), protobuf_message(to)) else {
        return json_fields(from).is_some_and(|from| Some(from) == json_fields(to));
    };
    let metadata = |message| first_field(message, METADATA).unwrap_or_default();
    parse_type_meta(to).is_some_and(|(_, kind)| KINDS.contains(&kind))
        && is_equal_except(old, new, &[METADATA, STATUS])
        && is_equal_except(metadata(old), metadata(new), &[MANAGED_FIELDS])
}

fn is_equal_except<'m>(old: &'m [u8], new: &'m [u8], ignored: &[u64]) -> bool {
    let kept = |message| {
        let fields = all_fields(message).filter(|field| {
            !field
                .as_ref()
                .is_ok_and(|(number, _)| ignored.contains(number))
        });
        fields.collect::<Result<Vec<_>, _>>().ok()
    };
    kept(old).is_some_and(|old| Some(old) == kept(new))
}

/// A JSON object whose status and `managedFields` are skipped instead of being parsed.
#[derive(Deserialize, PartialEq)]
struct JsonFields {
    metadata: JsonMetadata,
    #[serde(default)]
    status: IgnoredAny,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Deserialize, PartialEq)]
struct JsonMetadata {
    #[serde(default, rename = "managedFields")]
    managed_fields: IgnoredAny,
    #[serde(flatten)]
    other: Map<String, Value>,
}

fn json_fields(value: &[u8]) -> Option<JsonFields> {
    serde_json::from_slice(value).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
        [&[number << 3 | 2, bytes.len() as u8], bytes].concat()
    }

    fn protobuf(kind: &str, [name, spec, third]: [&str; 3]) -> Vec<u8> {
        let type_meta = [field(1, b"v1"), field(2, kind.as_bytes())].concat();
        let object = [
            field(1, &field(1, name.as_bytes())),
            field(2, spec.as_bytes()),
            field(3, third.as_bytes()),
        ];
        [
            b"k8s\0".to_vec(),
            field(1, &type_meta),
            field(2, &object.concat()),
        ]
        .concat()
    }

    fn json(kind: &str, [name, spec, status]: [&str; 3]) -> Vec<u8> {
        let metadata = serde_json::json!({"name": name, "managedFields": [status]});
        let object =
            serde_json::json!({"kind": kind, "metadata": metadata, "spec": spec, "status": status});
        object.to_string().into_bytes()
    }

    #[test]
    fn only_the_status_may_differ() {
        for encode in [protobuf, json] {
            let is_status = |to| is_status_update(&encode("Pod", ["a"; 3]), &encode("Pod", to));
            assert!(is_status(["a", "a", "b"]));
            assert!(!is_status(["a", "b", "b"]));
            assert!(!is_status(["b", "a", "b"]));
        }
        assert!(!is_status_update(
            &protobuf("ConfigMap", ["a"; 3]),
            &protobuf("ConfigMap", ["a", "a", "b"])
        ));
        assert!(!is_status_update(b"k8s:enc:a", b"k8s:enc:b"));
    }
}
