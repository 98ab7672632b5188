//! Identifies a Kubernetes object independently of its UID and API version.

use super::json_fields::str_at;
use serde_json::Value;
use text::shell::ShellCommand;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectId {
    /// Empty for the core group.
    pub group: String,
    pub kind: String,
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    pub name: String,
}

impl ObjectId {
    #[must_use]
    pub fn from_object(object: &Value) -> Self {
        ObjectId {
            group: api_group(str_at(object, "/apiVersion")).into(),
            kind: str_at(object, "/kind").into(),
            namespace: str_at(object, "/metadata/namespace").into(),
            name: str_at(object, "/metadata/name").into(),
        }
    }

    /// Identifies an object in the core API group.
    pub(super) fn core(kind: &str, namespace: &str, name: &str) -> Self {
        ObjectId {
            group: String::new(),
            kind: kind.into(),
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    /// Starts a kubectl command that acts on this object.
    pub(super) fn command(&self, program: &'static str) -> ShellCommand {
        let command = ShellCommand::new(program).arg(self);
        command.option("-n", &self.namespace)
    }

    pub(super) fn is_one_of(&self, kinds: &[(&str, &str)]) -> bool {
        kinds.iter().any(|(group, kind)| self.is(group, kind))
    }

    pub(super) fn for_volume(name: &str) -> Self {
        Self::core("PersistentVolume", "", name)
    }

    /// Returns the two possible targets of an owner reference: namespaced and cluster-scoped.
    #[must_use]
    pub fn owner_candidates(&self, reference: &Value) -> [Self; 2] {
        [self.namespace.as_str(), ""].map(|namespace| ObjectId {
            group: api_group(str_at(reference, "/apiVersion")).into(),
            kind: str_at(reference, "/kind").into(),
            namespace: namespace.into(),
            name: str_at(reference, "/name").into(),
        })
    }

    /// Returns whether this is a custom resource. Its kind may have the name of a built-in one.
    pub fn is_custom(&self) -> bool {
        self.group.contains('.') && !self.group.ends_with(".k8s.io")
    }

    /// Names the object and its namespace in a message.
    pub fn qualified_name(&self) -> String {
        text::escape::one_line(&match self.namespace.as_str() {
            "" => self.to_string(),
            namespace => format!("{self} in {namespace}"),
        })
    }

    pub(crate) fn is(&self, group: &str, kind: &str) -> bool {
        self.group == group && self.kind == kind
    }
}

impl std::fmt::Display for ObjectId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let dot = if self.group.is_empty() { "" } else { "." };
        let kind = self.kind.to_lowercase();
        write!(f, "{kind}{dot}{}/{}", self.group, self.name)
    }
}

/// Returns the objects of a kind in the core API group, each with its ID.
pub(super) fn of_core_kind<'v>(
    objects: impl IntoIterator<Item = &'v Value>,
    kind: &str,
) -> impl Iterator<Item = (ObjectId, &'v Value)> {
    let objects = objects.into_iter();
    let objects = objects.map(|object| (ObjectId::from_object(object), object));
    objects.filter(move |(id, _)| id.is("", kind))
}

fn api_group(api_version: &str) -> &str {
    api_version.split_once('/').map_or("", |(group, _)| group)
}
