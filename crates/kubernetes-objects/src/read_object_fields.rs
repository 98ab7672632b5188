//! Extracts single fields from stored objects (kubernetes/kubernetes: `generated.proto` of
//! `k8s.io/api/core/v1`, `k8s.io/api/storage/v1` and `k8s.io/apimachinery/pkg/apis/meta/v1`).
//!
//! For the prefixes of values, see `runtime/serializer/protobuf` in `k8s.io/apimachinery/pkg` and
//! `storage/value` in `k8s.io/apiserver/pkg`.

use etcd_file::protobuf_wire::{fields, first_field, first_number};
use jiff::Timestamp;
use serde::Deserialize;

/// Returns an object's protobuf message, or `None` if the value is encrypted or JSON.
pub(crate) fn protobuf_message(value: &[u8]) -> Option<&[u8]> {
    first_field(value.strip_prefix(PROTOBUF)?, 2)
}

fn text(bytes: &[u8]) -> Option<String> {
    std::str::from_utf8(bytes).ok().map(ToString::to_string)
}

#[derive(Deserialize)]
struct JsonObject {
    metadata: JsonMetadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct JsonMetadata {
    creation_timestamp: Option<Timestamp>,
    deletion_timestamp: Option<Timestamp>,
    #[serde(default)]
    managed_fields: Vec<JsonManager>,
}

#[derive(Deserialize)]
struct JsonManager {
    manager: Option<String>,
    time: Option<Timestamp>,
}

fn json_metadata(value: &[u8]) -> Option<JsonMetadata> {
    let object: JsonObject = serde_json::from_slice(value).ok()?;
    Some(object.metadata)
}

/// Decodes a `Time`, truncated to seconds.
fn time(message: &[u8]) -> Option<Timestamp> {
    Timestamp::from_second(first_number(message, 1)?.cast_signed()).ok()
}

/// Returns the `creationTimestamp`, or `None` if the value is encrypted.
#[must_use]
pub fn created_at(value: &[u8]) -> Option<Timestamp> {
    if value.starts_with(b"{") {
        return json_metadata(value)?.creation_timestamp;
    }
    time(first_field(first_field(protobuf_message(value)?, 1)?, 8)?)
}

/// Returns the latest time in `managedFields`, or `None` if the value is encrypted.
#[must_use]
pub fn written_at(value: &[u8]) -> Option<Timestamp> {
    if value.starts_with(b"{") {
        let managers = json_metadata(value)?.managed_fields;
        return managers.iter().filter_map(|manager| manager.time).max();
    }
    let managers = fields(first_field(protobuf_message(value)?, 1)?, 17);
    managers
        .filter_map(|manager| time(first_field(manager, 4)?))
        .max()
}

/// Returns the field manager that wrote last, or `None` if the value is encrypted.
#[must_use]
pub fn written_by(value: &[u8]) -> Option<String> {
    if value.starts_with(b"{") {
        let managers = json_metadata(value)?.managed_fields.into_iter();
        return managers.max_by_key(|manager| manager.time)?.manager;
    }
    let managers = fields(first_field(protobuf_message(value)?, 1)?, 17);
    let last = managers.max_by_key(|manager| first_field(manager, 4).and_then(time));
    text(first_field(last?, 1)?)
}

/// Returns whether the object has a `deletionTimestamp`.
pub fn is_terminating(value: &[u8]) -> bool {
    if value.starts_with(b"{") {
        let metadata = json_metadata(value);
        return metadata.is_some_and(|metadata| metadata.deletion_timestamp.is_some());
    }
    let metadata = protobuf_message(value).and_then(|object| first_field(object, 1));
    metadata.is_some_and(|metadata| first_field(metadata, 9).is_some())
}

#[must_use]
pub fn object_uid(value: &[u8]) -> Option<String> {
    let metadata = first_field(protobuf_message(value)?, 1)?;
    text(first_field(metadata, 5)?).filter(|uid| !uid.is_empty())
}

#[must_use]
pub fn node_addresses(value: &[u8]) -> Vec<String> {
    let status = protobuf_message(value).and_then(|node| first_field(node, 3));
    let addresses = fields(status.unwrap_or_default(), 5);
    addresses
        .filter_map(|address| text(first_field(address, 2)?))
        .collect()
}

/// Returns the driver and handle of a CSI `PersistentVolume`.
#[must_use]
pub fn volume_handle(value: &[u8]) -> Option<String> {
    let spec = first_field(protobuf_message(value)?, 2)?;
    let csi = first_field(first_field(spec, 2)?, 22)?;
    let (driver, handle) = (first_field(csi, 1)?, first_field(csi, 2)?);
    Some(format!("{} {}", text(driver)?, text(handle)?))
}

/// Returns the node and volume of a `VolumeAttachment`.
pub(crate) fn attachment_target(value: &[u8]) -> Option<(String, Option<String>)> {
    let spec = first_field(protobuf_message(value)?, 2)?;
    let node = text(first_field(spec, 3)?)?;
    let volume = first_field(spec, 2).and_then(|source| text(first_field(source, 1)?));
    Some((node, volume))
}

/// Returns the field manager that last wrote a decoded object, and when.
pub fn last_writer(object: &serde_json::Value) -> Option<(&str, jiff::Timestamp)> {
    let managers = object.pointer("/metadata/managedFields")?.as_array()?;
    let managers = managers.iter().filter_map(|manager| {
        let text = |field| manager.get(field).and_then(serde_json::Value::as_str);
        Some((
            text("manager").unwrap_or_default(),
            text("time")?.parse().ok()?,
        ))
    });
    managers.max_by_key(|(_, time)| *time)
}

/// Key prefixes of node Leases, which each kubelet renews every 10 s: the default, and OpenShift's.
pub const NODE_LEASE_PREFIXES: [&str; 2] = [
    "/registry/leases/kube-node-lease/",
    "/kubernetes.io/leases/kube-node-lease/",
];

/// Returns a Lease's `renewTime` in Unix seconds (kubernetes/kubernetes: `generated.proto` of
/// `k8s.io/api/coordination/v1`).
#[must_use]
pub fn renewed_at_s(value: &[u8]) -> Option<i64> {
    let spec = first_field(protobuf_message(value)?, 2)?;
    Some(first_number(first_field(spec, 4)?, 1)?.cast_signed())
}

pub(crate) const PROTOBUF: &[u8] = b"k8s\0";
pub(crate) const ENCRYPTED: &[u8] = b"k8s:enc:";
const MAX_KIND_BYTES: usize = 63;

/// Returns the kind, such as `ConfigMap`, from the first bytes of a value. The kind is empty if the
/// value is encrypted or does not start with it. Returns `None` if it is not a Kubernetes object.
#[must_use]
pub fn kind_label(prefix: &[u8]) -> Option<&str> {
    if prefix.starts_with(ENCRYPTED) {
        return Some("");
    }
    let kind = match prefix.strip_prefix(PROTOBUF) {
        // `runtime.Unknown` begins with `TypeMeta`: the version and the kind.
        Some(message) => first_field(message, 1)
            .and_then(|meta| first_field(meta, 2))
            .and_then(|kind| std::str::from_utf8(kind).ok()),
        None => match json_type_meta(prefix) {
            Some((Some(_), kind)) => kind,
            _ => return None,
        },
    };
    let is_name = |kind: &&str| {
        let letters = kind.bytes().all(|byte| byte.is_ascii_alphanumeric());
        letters && kind.len() <= MAX_KIND_BYTES
    };
    Some(kind.filter(is_name).unwrap_or_default())
}

/// Returns the stored API version, such as `apps/v1`, and the kind from the first bytes of a value.
/// Returns `None` if the value is encrypted or is not a Kubernetes object.
#[must_use]
pub fn parse_type_meta(prefix: &[u8]) -> Option<(&str, &str)> {
    let Some(message) = prefix.strip_prefix(PROTOBUF) else {
        let (version, kind) = json_type_meta(prefix)?;
        return version.zip(kind);
    };
    let meta = first_field(message, 1)?;
    let text = |number| std::str::from_utf8(first_field(meta, number)?).ok();
    text(1).zip(text(2))
}

/// Reads `apiVersion` and `kind` from the start of a JSON object, where the API server writes them.
fn json_type_meta(prefix: &[u8]) -> Option<(Option<&str>, Option<&str>)> {
    let mut rest = prefix.strip_prefix(b"{")?;
    let (mut version, mut kind) = (None, None);
    for _ in 0..2 {
        let (name, after) = quoted(rest)?;
        let (value, after) = quoted(after.strip_prefix(b":")?)?;
        match name {
            "apiVersion" => version = Some(value),
            "kind" => kind = Some(value),
            _ => return None,
        }
        rest = after.strip_prefix(b",").unwrap_or(after);
    }
    Some((version, kind))
}

/// Splits off a quoted string without escapes, and returns it and the rest.
fn quoted(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let text = bytes.trim_ascii_start().strip_prefix(b"\"")?;
    let end = text.iter().position(|byte| matches!(byte, b'"' | b'\\'))?;
    let (text, rest) = text.split_at_checked(end)?;
    let rest = rest.strip_prefix(b"\"")?.trim_ascii_start();
    Some((std::str::from_utf8(text).ok()?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(number: u8, content: &[u8]) -> Vec<u8> {
        let mut tag = vec![number << 3 | 2];
        if number > 15 {
            tag = vec![(number << 3 | 2) | 0x80, number >> 4];
        }
        [&tag, &[u8::try_from(content.len()).unwrap()][..], content].concat()
    }

    fn stored(object: &[u8]) -> Vec<u8> {
        [PROTOBUF, &field(1, b""), &field(2, object)].concat()
    }

    #[test]
    fn reads_uid_addresses_and_volumes() {
        let namespace = field(1, &[field(1, b"kube-system"), field(5, b"uid-1")].concat());
        assert_eq!(object_uid(&stored(&namespace)).unwrap(), "uid-1");
        let address =
            |address: &[u8]| field(5, &[field(1, b"InternalIP"), field(2, address)].concat());
        let status = [address(b"10.0.0.1"), address(b"10.0.0.2")].concat();
        let node = [field(1, b""), field(3, &status)].concat();
        assert_eq!(node_addresses(&stored(&node)), ["10.0.0.1", "10.0.0.2"]);
        let csi = [field(1, b"disk.example.com"), field(2, b"vol-1")].concat();
        let volume = field(2, &field(2, &field(22, &csi)));
        assert_eq!(
            volume_handle(&stored(&volume)).unwrap(),
            "disk.example.com vol-1"
        );
        let spec = [
            field(1, b"disk.example.com"),
            field(2, &field(1, b"pvc-1")),
            field(3, b"node2"),
        ];
        let attachment = stored(&field(2, &spec.concat()));
        let expected = Some(("node2".to_string(), Some("pvc-1".to_string())));
        assert_eq!(attachment_target(&attachment), expected);
        for other in [
            &b"k8s:enc:aescbc:v1:key:\x01"[..],
            b"{}",
            b"k8s\0\x12\xff",
            b"",
        ] {
            assert_eq!(
                (
                    object_uid(other),
                    volume_handle(other),
                    node_addresses(other)
                ),
                (None, None, Vec::new())
            );
            assert_eq!(attachment_target(other), None);
        }
    }

    #[test]
    fn reads_last_manager_from_protobuf_and_json() {
        let manager =
            |name: &[u8], second| field(17, &[field(1, name), field(4, &[8, second])].concat());
        let metadata = [manager(b"kubelet", 9), manager(b"kubectl", 7)].concat();
        let pod = stored(&field(1, &metadata));
        assert_eq!(written_by(&pod).as_deref(), Some("kubelet"));
        let json = br#"{"metadata": {"managedFields": [{"manager": "a", "time": "2026-12-02T00:00:00Z"}, {"manager": "b"}]}}"#;
        assert_eq!(written_by(json).as_deref(), Some("a"));
        assert_eq!(written_by(b"k8s:enc:aescbc:v1:key:x"), None);
    }

    #[test]
    fn reads_renew_time() {
        let field = |number: u8, content: &[u8]| {
            [&[number << 3 | 2, content.len() as u8], content].concat()
        };
        let time = [1 << 3, 0x85, 0x01];
        let spec = [field(1, b"node1"), vec![2 << 3, 40], field(4, &time)].concat();
        let lease = [field(1, b""), field(2, &spec)].concat();
        let stored = [&b"k8s\0"[..], &field(1, b""), &field(2, &lease)].concat();
        assert_eq!(renewed_at_s(&stored), Some(133));
        for other in [&b"{}"[..], b"k8s\0", &stored[..stored.len() - 2]] {
            assert_eq!(renewed_at_s(other), None);
        }
    }

    #[test]
    fn reads_kind_from_value_prefix() {
        let protobuf = b"k8s\0\x0a\x0f\x0a\x02v1\x12\x09ConfigMap\x12\x03abc";
        assert_eq!(kind_label(protobuf), Some("ConfigMap"));
        assert_eq!(parse_type_meta(protobuf), Some(("v1", "ConfigMap")));
        for json in [
            r#"{"apiVersion":"a/v1","kind":"Widget","metadata":{}}"#,
            r#"{"kind":"Widget","apiVersion":"a/v1","metadata":{}}"#,
            r#"{ "kind": "Widget", "apiVersion": "a/v1" }"#,
        ] {
            assert_eq!(kind_label(json.as_bytes()), Some("Widget"), "{json}");
            assert_eq!(
                parse_type_meta(json.as_bytes()),
                Some(("a/v1", "Widget")),
                "{json}"
            );
        }
        for unknown in [
            &b"k8s:enc:aescbc:v1:key1:\x01\x02"[..],
            b"k8s\0\x0a\x0f\x0a\x02v1",
            b"k8s\0",
            b"k8s\0\x0a\x0f\x0a\x02v1\x12\x09Config\nap",
        ] {
            assert_eq!(kind_label(unknown), Some(""), "{unknown:?}");
            assert_eq!(parse_type_meta(b"k8s:enc:aescbc:v1:key1:\x01\x02"), None);
        }
        for other in [
            "",
            "plain",
            "{}",
            r#"{"kind":"Widget"}"#,
            r#"{"kind":"a","kind":"b"}"#,
            r#"{"a":"b","kind":"Widget","apiVersion":"a/v1"}"#,
            r#"{"kind":1}"#,
        ] {
            assert_eq!(kind_label(other.as_bytes()), None, "{other}");
        }
    }
}
