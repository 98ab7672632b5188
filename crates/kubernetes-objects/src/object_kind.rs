//! Reads an object's kind from the start of its value.
//!
//! See `staging/src/k8s.io/apimachinery/pkg/runtime/serializer/protobuf` and
//! `staging/src/k8s.io/apiserver/pkg/storage/value` in kubernetes/kubernetes.

use etcd_file::protobuf_wire::first_field;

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
