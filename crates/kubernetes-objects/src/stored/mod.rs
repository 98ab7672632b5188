//! Decodes etcd values into objects as `kubectl get -o json` shows them.

mod crd_conversion;
mod custom_json;
mod error;
mod protobuf_to_json;
mod type_table;

pub use error::{EncryptedValuePrefix, ObjectDecodeError};
pub use protobuf_to_json::UnknownProtobufField;

use crate::read_object_fields::{ENCRYPTED, PROTOBUF};
use custom_json::text;
use etcd_file::protobuf_wire::{WireValue, all_fields, first_field};
use protobuf_to_json::Decoder;
use serde_json::{Map, Value};
use type_table::TypeTable;

#[derive(Debug, Clone, PartialEq)]
pub struct DecodedObject {
    pub object: Value,
    /// Fields from a newer Kubernetes version than the type table covers.
    pub unknown: Vec<UnknownProtobufField>,
}

/// Parses a value's encryption prefix. Returns `None` if the value is not encrypted.
#[must_use]
pub fn parse_encryption_prefix(value: &[u8]) -> Option<EncryptedValuePrefix> {
    let rest = value.strip_prefix(ENCRYPTED)?;
    let mut parts = rest.splitn(4, |byte| *byte == b':');
    let mut text = || {
        let part = parts.next().unwrap_or_default();
        // Limit each part to the maximum length of a name.
        let part = part.get(..part.len().min(253)).unwrap_or_default();
        String::from_utf8_lossy(part).into_owned()
    };
    let (provider, _version, key) = (text(), text(), text());
    let left = parts.next().map_or(0, <[u8]>::len);
    Some(EncryptedValuePrefix {
        provider,
        key,
        start: value.len() - left,
    })
}

/// Decodes a value. `revision` is its key's mod revision and becomes the `resourceVersion`.
pub fn read(value: &[u8], revision: i64) -> Result<DecodedObject, ObjectDecodeError> {
    if let Some(encryption) = parse_encryption_prefix(value) {
        return Err(ObjectDecodeError::Encrypted(encryption));
    }
    let mut stored = match value.strip_prefix(PROTOBUF) {
        Some(message) => read_protobuf(message)?,
        None => read_json(value)?,
    };
    // The API server strips `resourceVersion` on write and fills it in on read.
    if let Some(metadata) = stored.object.get_mut("metadata") {
        if metadata.is_null() {
            *metadata = Map::new().into();
        }
        if let Some(metadata) = metadata.as_object_mut() {
            metadata.insert("resourceVersion".into(), revision.to_string().into());
        }
    }
    Ok(stored)
}

fn read_json(value: &[u8]) -> Result<DecodedObject, ObjectDecodeError> {
    if !value.starts_with(b"{") {
        return Err(ObjectDecodeError::NotAnObject);
    }
    let mut object: Value = serde_json::from_slice(value).map_err(ObjectDecodeError::corrupt)?;
    if object.get("kind").is_none() || object.get("apiVersion").is_none() {
        return Err(ObjectDecodeError::NotAnObject);
    }
    crd_conversion::convert(&mut object);
    Ok(DecodedObject {
        object,
        unknown: Vec::new(),
    })
}

/// Decodes a `runtime.Unknown`, which wraps the object with its version and kind
/// (kubernetes/apimachinery: `pkg/runtime/generated.proto`).
fn read_protobuf(message: &[u8]) -> Result<DecodedObject, ObjectDecodeError> {
    let meta = first_field(message, 1).ok_or(ObjectDecodeError::NotAnObject)?;
    let (api_version, kind) = (text(meta, 1), text(meta, 2));
    let content = first_field(message, 2).unwrap_or_default();
    let types = TypeTable::all();
    let mut decoder = Decoder::new(types);
    let mut object = Map::new();
    match types.for_kind(&api_version, &kind) {
        Some(known) => decoder.message(known, content, &mut object)?,
        None => read_unknown_kind(&mut decoder, content, &mut object)?,
    }
    object.insert("apiVersion".into(), api_version.into());
    object.insert("kind".into(), kind.into());
    Ok(DecodedObject {
        object: object.into(),
        unknown: decoder.unknown,
    })
}

/// Decodes only the metadata, which all kinds share, of a kind missing from the type table.
fn read_unknown_kind(
    decoder: &mut Decoder<'static>,
    content: &[u8],
    object: &mut Map<String, Value>,
) -> Result<(), ObjectDecodeError> {
    for parsed in all_fields(content) {
        let (number, field) = parsed?;
        match (number, field, decoder.types.metadata()) {
            (1, WireValue::Bytes(bytes), Some(schema)) => {
                let mut metadata = Map::new();
                decoder.message(schema, bytes, &mut metadata)?;
                object.insert("metadata".into(), metadata.into());
            }
            _ => decoder.add_unknown(number, field),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn field(number: u8, content: &[u8]) -> Vec<u8> {
        assert!(number < 16);
        let length = u8::try_from(content.len()).unwrap();
        [&[number << 3 | 2, length], content].concat()
    }

    fn stored(api_version: &str, kind: &str, object: &[u8]) -> Vec<u8> {
        let meta = [field(1, api_version.as_bytes()), field(2, kind.as_bytes())].concat();
        [PROTOBUF, &field(1, &meta), &field(2, object)].concat()
    }

    #[test]
    fn decodes_config_map_like_kubectl() {
        let metadata = [
            field(1, b"web"),
            field(3, b"shop"),
            field(8, b"\x08\xb4\xd5\x84\xc9\x06"),
        ];
        let entry = [field(1, b"color"), field(2, b"blue\n")].concat();
        let file = [field(1, b"file"), field(2, b"\0\x01")].concat();
        let object = [
            field(1, &metadata.concat()),
            field(2, &entry),
            field(3, &file),
        ];
        let read = read(&stored("v1", "ConfigMap", &object.concat()), 17).unwrap();
        let expected = json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": "web", "namespace": "shop", "resourceVersion": "17", "creationTimestamp": "2025-11-22T03:15:00Z"},
            "data": {"color": "blue\n"},
            "binaryData": {"file": "AAE="},
        });
        assert_eq!(read.object, expected);
        assert_eq!(read.unknown, []);
    }

    #[test]
    fn preserves_unknown_fields() {
        let object = [field(1, &field(1, b"web")), field(15, b"new")].concat();
        let known = read(&stored("v1", "ConfigMap", &object), 1).unwrap();
        let unknown = [UnknownProtobufField {
            within: String::new(),
            number: 15,
            content: "bmV3".into(),
        }];
        assert_eq!(known.unknown, unknown);
        let other = read(&stored("v9", "Novelty", &object), 1).unwrap();
        assert_eq!(other.object["kind"], "Novelty");
        assert_eq!(other.object["metadata"]["name"], "web");
        assert_eq!(other.unknown, unknown);
    }

    #[test]
    fn reports_why_a_value_is_unreadable() {
        let damaged = stored("v1", "ConfigMap", b"\x0a\x7f");
        for (value, reason) in [
            (
                &b"k8s:enc:aescbc:v1:key1:\x01\x02:"[..],
                "encrypted with aescbc key key1",
            ),
            (b"k8s:enc:", "encrypted with"),
            (b"plain", "not a Kubernetes object"),
            (b"{}", "not a Kubernetes object"),
            (b"{\"kind\":", "corrupt"),
            (
                &damaged,
                "corrupt: field extends past the end of the message",
            ),
            (b"", "not a Kubernetes object"),
        ] {
            let problem = read(value, 1).unwrap_err().to_string();
            assert!(problem.contains(reason), "{problem}");
        }
        let encryption = parse_encryption_prefix(b"k8s:enc:aescbc:v1:key1:\x01\x02:").unwrap();
        assert_eq!(encryption.start, 23);
    }
}
