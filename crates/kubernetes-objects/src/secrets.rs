//! Decides which parts of a Secret can be displayed. Values are hidden unless they are known to be
//! harmless, because tools such as kubectl copy a Secret's data into its annotations.

use crate::field_diff::join_field_path;
use serde_json::Value;

/// The text that replaces a value.
pub const HIDDEN: &str = "(hidden)";

const PUBLIC_FIELDS: [&str; 13] = [
    "apiVersion",
    "immutable",
    "kind",
    "metadata.creationTimestamp",
    "metadata.deletionTimestamp",
    "metadata.finalizers",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.ownerReferences",
    "metadata.resourceVersion",
    "metadata.uid",
    "type",
];

/// Hides the values in the field of a Secret at `path`, which is empty for the whole object.
pub fn hide_values(path: &str, value: &mut Value) {
    let is_within = |public: &&str| {
        path.strip_prefix(public)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
    };
    if PUBLIC_FIELDS.iter().any(is_within) {
        return;
    }
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                hide_values(&join_field_path(path, name), value);
            }
        }
        value => *value = HIDDEN.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn data_and_annotations_are_hidden_whatever_their_keys() {
        let values = json!({"type": "s3cret", "metadata.name": "s3cret", "": "s3cret"});
        let metadata = json!({"name": "db", "annotations": values});
        let mut secret = json!({"metadata": metadata, "data": values, "types": ["s3cret"]});
        hide_values("", &mut secret);
        assert!(!secret.to_string().contains("s3cret"), "{secret}");
        assert_eq!(secret.pointer("/metadata/name").unwrap(), "db");
    }
}
