//! What names an object in every cluster.

use serde_json::Value;

/// A text in an object, or an empty one.
pub(super) fn text<'v>(object: &'v Value, pointer: &str) -> &'v str {
    let value = object.pointer(pointer);
    value.and_then(Value::as_str).unwrap_or_default()
}

/// The name of an object. Its version does not count.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    /// Empty for the core group.
    pub group: String,
    pub kind: String,
    /// Empty if it is in no namespace.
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

    /// The name of a `PersistentVolume`.
    pub(super) fn of_volume(name: &str) -> Self {
        Id {
            group: String::new(),
            kind: "PersistentVolume".into(),
            namespace: String::new(),
            name: name.into(),
        }
    }

    /// The owner that a reference of this object names. It is in the same namespace, or in none.
    #[must_use]
    pub fn owners(&self, reference: &Value) -> [Self; 2] {
        [self.namespace.as_str(), ""].map(|namespace| Id {
            group: group_of(text(reference, "/apiVersion")).into(),
            kind: text(reference, "/kind").into(),
            namespace: namespace.into(),
            name: text(reference, "/name").into(),
        })
    }

    /// Whether its type is an addition to Kubernetes. A custom resource can have the name of a built-in kind.
    #[must_use]
    pub fn is_custom(&self) -> bool {
        self.group.contains('.') && !self.group.ends_with(".k8s.io")
    }

    /// Whether it is of this kind of a group that Kubernetes itself has.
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
