//! Evaluates label selectors in their JSON form.

use crate::observed_object::array_at;
use serde_json::Value;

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
