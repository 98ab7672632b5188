//! Parses and evaluates label selectors in `kubectl get -l` syntax (kubernetes/apimachinery:
//! `pkg/labels/selector.go`).

use serde_json::Value;
use std::str::FromStr;

/// Selects objects by their labels. All requirements must be met.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LabelSelector(Vec<Requirement>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Requirement {
    label: String,
    test: LabelOperator,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum LabelOperator {
    Exists(bool),
    In(Vec<String>),
    /// Also met if the label is missing.
    NotIn(Vec<String>),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid label selector; use a form such as app=web, app!=web, app, !app or \
     \"app in (web, api)\""
)]
pub struct InvalidLabelSelector(String);

impl FromStr for LabelSelector {
    type Err = InvalidLabelSelector;

    fn from_str(text: &str) -> Result<Self, InvalidLabelSelector> {
        let invalid = || InvalidLabelSelector(text.into());
        let mut depth = 0usize;
        let parts = text.split(|char| {
            match char {
                '(' => depth += 1,
                ')' => depth = depth.saturating_sub(1),
                _ => {}
            }
            char == ',' && depth == 0
        });
        let parts = parts.map(|part| parse_requirement(part.trim()).ok_or_else(invalid));
        Ok(LabelSelector(parts.collect::<Result<_, _>>()?))
    }
}

fn parse_requirement(text: &str) -> Option<Requirement> {
    let requirement = |label: &str, test| {
        let label = label.trim();
        let is_label = |char: char| char.is_ascii_alphanumeric() || "-_./".contains(char);
        (!label.is_empty() && label.chars().all(is_label)).then(|| Requirement {
            label: label.into(),
            test,
        })
    };
    let value = |value: &str| vec![value.trim().to_string()];
    if let Some(list) = text.strip_suffix(')') {
        let (head, list) = list.split_once('(')?;
        let values = list.split(',').map(|value| value.trim().to_string());
        let (label, operator) = head.trim().rsplit_once(char::is_whitespace)?;
        return match operator {
            "in" => requirement(label, LabelOperator::In(values.collect())),
            "notin" => requirement(label, LabelOperator::NotIn(values.collect())),
            _ => None,
        };
    }
    if let Some((label, operand)) = text.split_once("!=") {
        return requirement(label, LabelOperator::NotIn(value(operand)));
    }
    if let Some((label, operand)) = text.split_once('=') {
        return requirement(
            label,
            LabelOperator::In(value(operand.trim_start_matches('='))),
        );
    }
    match text.strip_prefix('!') {
        Some(label) => requirement(label, LabelOperator::Exists(false)),
        None => requirement(text, LabelOperator::Exists(true)),
    }
}

impl std::fmt::Display for LabelSelector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (number, Requirement { label, test }) in self.0.iter().enumerate() {
            f.write_str(if number == 0 { "" } else { "," })?;
            match test {
                LabelOperator::Exists(true) => write!(f, "{label}")?,
                LabelOperator::Exists(false) => write!(f, "!{label}")?,
                LabelOperator::In(values) => write!(f, "{label} in ({})", values.join(","))?,
                LabelOperator::NotIn(values) => write!(f, "{label} notin ({})", values.join(","))?,
            }
        }
        Ok(())
    }
}

impl LabelSelector {
    #[must_use]
    pub fn selects(&self, object: &Value) -> bool {
        let labels = object.pointer("/metadata/labels");
        self.0.iter().all(|requirement| {
            let label = labels.and_then(|labels| labels.get(&requirement.label));
            let is_one_of = |values: &[String]| {
                label.is_some_and(|label| values.iter().any(|value| label == value.as_str()))
            };
            match &requirement.test {
                LabelOperator::Exists(exists) => label.is_some() == *exists,
                LabelOperator::In(values) => is_one_of(values),
                LabelOperator::NotIn(values) => !is_one_of(values),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn matches_labels_like_kubectl() {
        let object = json!({"metadata": {"labels": {"app": "web", "tier": "front"}}});
        for (selector, is_selected) in [
            ("app=web", true),
            ("app==web", true),
            ("app = web, tier=front", true),
            ("app=web,tier=back", false),
            ("app!=web", false),
            ("zone!=a", true),
            ("app", true),
            ("!app", false),
            ("!zone", true),
            ("app in (api, web)", true),
            ("app in (api),tier", false),
            ("app notin (api,db),tier=front", true),
        ] {
            let parsed: LabelSelector = selector.parse().unwrap();
            assert_eq!(parsed.selects(&object), is_selected, "{selector}");
            assert_eq!(parsed.to_string().parse(), Ok(parsed), "{selector}");
        }
        assert!(LabelSelector::default().selects(&json!({})));
        for invalid in ["", ",", "a b", "app in web", "app near (web)", "=x", "a;b"] {
            assert!(invalid.parse::<LabelSelector>().is_err(), "{invalid}");
        }
    }
}
