//! Compares two versions of an object field by field.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// Fields that change with every write and mean nothing to users.
const BOOKKEEPING_FIELDS: [&str; 4] = [
    "metadata.managedFields",
    "metadata.resourceVersion",
    "metadata.generation",
    "status.observedGeneration",
];
/// Fields that can identify the entries of a list.
const LIST_KEY_FIELDS: [&str; 4] = ["name", "type", "ip", "uid"];

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FieldChange {
    /// Such as `spec.template.spec.containers[web].image`.
    pub field: String,
    /// `None` if the field was added.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<Value>,
    /// `None` if the field was removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<Value>,
}

impl FieldChange {
    /// Returns whether this is the annotation in which `kubectl apply` repeats the whole object.
    pub fn is_last_applied(&self) -> bool {
        self.field == "metadata.annotations[kubectl.kubernetes.io/last-applied-configuration]"
    }

    pub fn is_status(&self) -> bool {
        self.field.split(['.', '[']).next() == Some("status")
    }
}

/// Returns the fields that differ between two versions of an object, ignoring bookkeeping fields.
#[must_use]
pub fn diff_fields(from: &Value, to: &Value) -> Vec<FieldChange> {
    let mut changes = Vec::new();
    compare("", Some(from), Some(to), &mut changes);
    changes
}

fn compare(path: &str, from: Option<&Value>, to: Option<&Value>, changes: &mut Vec<FieldChange>) {
    if from == to || BOOKKEEPING_FIELDS.contains(&path) {
        return;
    }
    match (from, to) {
        (Some(Value::Object(from)), Some(Value::Object(to))) => {
            for name in union_of_keys(from, to) {
                let path = join_field_path(path, name);
                compare(&path, from.get(name), to.get(name), changes);
            }
        }
        (Some(Value::Array(from)), Some(Value::Array(to))) => {
            let before = changes.len();
            if let Some((from, to)) = index_by_name(from).zip(index_by_name(to)) {
                for name in union_of_keys(&from, &to) {
                    let path = format!("{path}[{name}]");
                    compare(&path, from.get(name), to.get(name), changes);
                }
            }
            // The entries have no names, or only their order changed.
            if changes.len() == before {
                changes.push(FieldChange {
                    field: path.into(),
                    from: Some(from.clone().into()),
                    to: Some(to.clone().into()),
                });
            }
        }
        (from, to) => changes.push(FieldChange {
            field: path.into(),
            from: from.cloned(),
            to: to.cloned(),
        }),
    }
}

fn union_of_keys<'o>(
    from: &'o Map<String, Value>,
    to: &'o Map<String, Value>,
) -> BTreeSet<&'o String> {
    from.keys().chain(to.keys()).collect()
}

pub fn join_field_path(path: &str, name: &str) -> String {
    // Label keys and file names can contain dots.
    if name.contains(['.', '/', '[', ' ']) {
        format!("{path}[{name}]")
    } else if path.is_empty() {
        name.into()
    } else {
        format!("{path}.{name}")
    }
}

/// Indexes a list's entries by name. Returns `None` if names are missing or not unique.
fn index_by_name(list: &[Value]) -> Option<Map<String, Value>> {
    let field = LIST_KEY_FIELDS.iter().find(|field| {
        let has_name = |entry: &Value| entry.get(**field).is_some_and(Value::is_string);
        !list.is_empty() && list.iter().all(has_name)
    });
    let mut by_name = Map::new();
    for entry in list {
        let name = entry.get(field?)?.as_str()?;
        if by_name.insert(name.into(), entry.clone()).is_some() {
            return None;
        }
    }
    Some(by_name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn changes_have_readable_field_paths() {
        let from = json!({
            "metadata": {"resourceVersion": "1", "labels": {"app": "web", "example.com/a": "1"}},
            "spec": {"replicas": 1, "containers": [{"name": "web", "image": "a:1"}, {"name": "log"}], "args": ["a"]},
        });
        let to = json!({
            "metadata": {"resourceVersion": "2", "labels": {"app": "web", "example.com/a": "2"}},
            "spec": {"containers": [{"name": "web", "image": "a:2"}, {"name": "new"}], "args": ["a", "b"]},
        });
        let found = diff_fields(&from, &to);
        let fields: Vec<_> = found.iter().map(|change| change.field.as_str()).collect();
        let expected = [
            "metadata.labels[example.com/a]",
            "spec.args",
            "spec.containers[log]",
            "spec.containers[new]",
            "spec.containers[web].image",
            "spec.replicas",
        ];
        assert_eq!(fields, expected);
        assert_eq!(found[4].from, Some(json!("a:1")));
        assert_eq!(found[5].to, None);
        assert_eq!(diff_fields(&from, &from), []);
        let reordered = json!([{"name": "b"}, {"name": "a"}]);
        assert_eq!(
            diff_fields(&json!([{"name": "a"}, {"name": "b"}]), &reordered).len(),
            1
        );
    }
}
