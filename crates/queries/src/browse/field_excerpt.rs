//! Reduces a changed field to the text that a diff displays.

use kubernetes_objects::FieldChange;
use kubernetes_objects::secrets::hide_values;
use serde::{Deserialize, Serialize};
use serde_json::Value;

const CONTEXT_CHARS: usize = 60;

/// The old and new value of a field, shortened to the part that differs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldExcerpt {
    pub field: String,
    pub from: Option<String>,
    pub to: Option<String>,
}

impl FieldExcerpt {
    /// Omits the status and the last-applied annotation, unless nothing else has changed. Metadata
    /// is listed last.
    pub fn from_changes(
        mut changes: Vec<FieldChange>,
        hides_values: bool,
        max_chars: usize,
    ) -> Vec<Self> {
        let matters = |change: &FieldChange| !change.is_status() && !change.is_last_applied();
        if changes.iter().any(matters) {
            changes.retain(matters);
        }
        changes.sort_by_key(|change| change.field.starts_with("metadata."));
        changes
            .into_iter()
            .map(|change| Self::new(change, hides_values, max_chars))
            .collect()
    }

    fn new(
        FieldChange { field, from, to }: FieldChange,
        hides_values: bool,
        max_chars: usize,
    ) -> Self {
        // Without quotes, a change from "1" to 1 would be invisible.
        let are_strings = from.iter().chain(&to).all(Value::is_string);
        let to_chars = |mut value| -> Vec<char> {
            if hides_values {
                hide_values(&field, &mut value);
            }
            match value {
                Value::String(text) if are_strings && !text.is_empty() => text.chars().collect(),
                value => value.to_string().chars().collect(),
            }
        };
        let (from, to) = (from.map(to_chars), to.map(to_chars));
        let (old, new) = (
            from.as_deref().unwrap_or_default(),
            to.as_deref().unwrap_or_default(),
        );
        let is_same = |(old, new): &(&char, &char)| old == new;
        let head = old.iter().zip(new).take_while(is_same).count();
        let tail = old
            .iter()
            .skip(head)
            .rev()
            .zip(new.iter().skip(head).rev())
            .take_while(is_same)
            .count();
        let shorten = |chars: &Vec<char>| {
            let start = head.saturating_sub(CONTEXT_CHARS);
            let end = (chars.len() - tail.saturating_sub(CONTEXT_CHARS)).min(start + max_chars);
            let kept = chars.iter().copied().take(end).skip(start);
            (start > 0)
                .then_some('…')
                .into_iter()
                .chain(kept)
                .chain((end < chars.len()).then_some('…'))
                .collect()
        };
        FieldExcerpt {
            from: from.as_ref().map(shorten),
            to: to.as_ref().map(shorten),
            field,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn excerpt(from: Value, to: Value, hides_values: bool) -> (String, String) {
        let changes = kubernetes_objects::diff_fields(&json!({"data": from}), &json!({"data": to}));
        let excerpt = FieldExcerpt::from_changes(changes, hides_values, 200).remove(0);
        (excerpt.from.unwrap(), excerpt.to.unwrap())
    }

    #[test]
    fn difference_stays_visible() {
        let file = |line: &str| json!(format!("{0}{line}{0}", "é\n".repeat(5000)));
        let (from, to) = excerpt(file("pool=40"), file("pool=4"), false);
        assert!(from.contains("pool=40é") && to.contains("pool=4é") && to.len() < 300);
        assert_eq!(
            excerpt(json!("1"), json!(1), false),
            ("\"1\"".into(), "1".into())
        );
    }

    #[test]
    fn hidden_values_do_not_reveal_what_they_share() {
        assert_eq!(
            excerpt(json!("a1"), json!("a2"), true),
            ("(hidden)".into(), "(hidden)".into())
        );
    }
}
