//! Identifies a Kubernetes object independently of its UID and API version.

use serde_json::Value;

/// Returns the string at a JSON pointer, or `""` if there is none.
pub(super) fn text<'v>(object: &'v Value, pointer: &str) -> &'v str {
    let value = object.pointer(pointer);
    value.and_then(Value::as_str).unwrap_or_default()
}

/// The group, kind, namespace and name of an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    /// Empty for the core group.
    pub group: String,
    pub kind: String,
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    pub name: String,
}

impl Id {
    #[must_use]
    pub fn of(object: &Value) -> Self {
        Id {
            group: group_of(text(object, "/apiVersion")).into(),
            kind: text(object, "/kind").into(),
            namespace: text(object, "/metadata/namespace").into(),
            name: text(object, "/metadata/name").into(),
        }
    }

    pub(super) fn of_volume(name: &str) -> Self {
        Id {
            group: String::new(),
            kind: "PersistentVolume".into(),
            namespace: String::new(),
            name: name.into(),
        }
    }

    /// Returns the two possible targets of an owner reference: namespaced and cluster-scoped.
    #[must_use]
    pub fn owners(&self, reference: &Value) -> [Self; 2] {
        [self.namespace.as_str(), ""].map(|namespace| Id {
            group: group_of(text(reference, "/apiVersion")).into(),
            kind: text(reference, "/kind").into(),
            namespace: namespace.into(),
            name: text(reference, "/name").into(),
        })
    }

    /// Returns whether this is a custom resource. Its kind may have the name of a built-in one.
    #[must_use]
    pub fn is_custom(&self) -> bool {
        self.group.contains('.') && !self.group.ends_with(".k8s.io")
    }

    pub(super) fn is(&self, group: &str, kind: &str) -> bool {
        self.group == group && self.kind == kind
    }
}

impl std::fmt::Display for Id {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let dot = if self.group.is_empty() { "" } else { "." };
        write!(
            f,
            "{}{dot}{}/{}",
            self.kind.to_lowercase(),
            self.group,
            self.name
        )
    }
}

fn group_of(api_version: &str) -> &str {
    api_version.split_once('/').map_or("", |(group, _)| group)
}
