//! Defines the view of an object that the checks receive, and evaluates its label selectors.

use serde_json::Value;

#[derive(Debug, Clone, Copy)]
pub struct ObservedObject<'s> {
    /// The name in etcd keys, such as `minions` or `example.com/widgets`.
    pub resource: &'s str,
    pub namespace: Option<&'s str>,
    pub name: &'s str,
    /// The stored API version, such as `apps/v1`.
    pub api_version: &'s str,
    pub kind: &'s str,
    /// `None` unless a check asked for the decoded object.
    pub decoded: Option<&'s Value>,
}

impl ObservedObject<'_> {
    /// Returns `namespace/name`, or only the name if the object is cluster-scoped.
    pub(crate) fn full_name(&self) -> String {
        match self.namespace {
            Some(namespace) => format!("{namespace}/{}", self.name),
            None => self.name.into(),
        }
    }

    /// Returns the value at a JSON pointer, such as `/spec/rules`.
    pub(crate) fn at(&self, path: &str) -> Option<&Value> {
        self.decoded?.pointer(path)
    }

    pub(crate) fn text(&self, path: &str) -> Option<&str> {
        self.at(path)?.as_str()
    }

    pub(crate) fn list(&self, path: &str) -> &[Value] {
        array_at(self.decoded, path)
    }
}

/// Returns the array at a JSON pointer, or an empty slice.
pub(crate) fn array_at<'v>(value: Option<&'v Value>, path: &str) -> &'v [Value] {
    let found = value.and_then(|value| value.pointer(path));
    found.and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Truncates a name, so that malformed objects cannot exhaust memory.
pub(crate) fn truncate_name(text: &str) -> String {
    const MAX_CHARS: usize = 512;
    text.chars().take(MAX_CHARS).collect()
}

/// Returns whether a selector matches these labels (kubernetes/apimachinery:
/// `pkg/apis/meta/v1/helpers.go`).
pub(crate) fn selects(selector: &Value, labels: Option<&Value>) -> bool {
    let label = |name: &str| labels?.get(name)?.as_str();
    let mut required = selector["matchLabels"].as_object().into_iter().flatten();
    let is_met = |requirement: &Value| {
        let label = label(requirement["key"].as_str().unwrap_or_default());
        let mut values = array_at(Some(requirement), "/values").iter();
        match requirement["operator"].as_str() {
            Some("In") => values.any(|value| label.is_some() && value.as_str() == label),
            Some("NotIn") => !values.any(|value| label.is_some() && value.as_str() == label),
            Some("Exists") => label.is_some(),
            Some("DoesNotExist") => label.is_none(),
            _ => false,
        }
    };
    required.all(|(name, value)| label(name) == value.as_str() && value.is_string())
        && array_at(Some(selector), "/matchExpressions")
            .iter()
            .all(is_met)
}
