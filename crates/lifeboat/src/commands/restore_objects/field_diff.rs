//! Renders a field-by-field diff for the existing objects that a restore modifies.

use crate::cli::output::{one_line, truncate};
use object_restore::cluster::ObjectFieldChanges;
use serde_json::Value;
use text::escape::counted;

/// Values with more lines, or longer ones, are truncated.
const MAX_LINES: usize = 12;
const MAX_CHARS: usize = 160;
/// An unchanged value only needs to be recognizable.
const MAX_KEPT_CHARS: usize = 40;

fn value_to_text(value: &Value) -> String {
    value.as_str().map_or(value.to_string(), str::to_string)
}

fn truncate_line(line: &str, chars: usize) -> String {
    truncate(&one_line(line), chars)
}

/// Renders the lines that differ between two values, prefixed with `-` or `+`.
fn diff_values(from: Option<&Value>, to: Option<&Value>) -> String {
    let lines = |value: Option<&Value>| -> Vec<String> {
        let text = value.map(value_to_text);
        let lines = text.iter().flat_map(|text| {
            if text.is_empty() {
                vec!["\"\"".to_string()]
            } else {
                text.lines().map(str::to_string).collect()
            }
        });
        lines.collect()
    };
    let (from, to) = (lines(from), lines(to));
    let same = |pairs: &mut dyn Iterator<Item = (&String, &String)>| {
        pairs.take_while(|(from, to)| from == to).count()
    };
    let start = same(&mut from.iter().zip(&to));
    let rest = from.len().min(to.len()) - start;
    let end = same(&mut from.iter().rev().zip(to.iter().rev())).min(rest);
    let mut text = String::new();
    for (sign, lines) in [("-", &from), ("+", &to)] {
        let different = lines.get(start..lines.len() - end).unwrap_or_default();
        for line in different.iter().take(MAX_LINES) {
            text += &format!("    {sign} {}\n", truncate_line(line, MAX_CHARS));
        }
        if different.len() > MAX_LINES {
            let more = counted(different.len() - MAX_LINES, "more line");
            text += &format!("    {sign} … {more}\n");
        }
    }
    text
}

fn is_secret(changes: &ObjectFieldChanges, field: &str) -> bool {
    let is_secret = changes.id.kind == "Secret" && changes.id.group.is_empty();
    is_secret && (field.starts_with("data") || field.starts_with("metadata.annotations"))
}

pub(super) fn diff(changes: &ObjectFieldChanges) -> String {
    let namespace = match changes.id.namespace.as_str() {
        "" => String::new(),
        namespace => format!(" in {}", one_line(namespace)),
    };
    let mut text = format!("\n{}{namespace}:\n", one_line(&changes.id.to_string()));
    for change in changes.shown_fields() {
        text += &format!("  {}\n", one_line(&change.field));
        text += &if is_secret(changes, &change.field) {
            "    (secret value hidden)\n".into()
        } else {
            diff_values(change.from.as_ref(), change.to.as_ref())
        };
    }
    for kept in &changes.kept {
        let value = match &kept.value {
            _ if is_secret(changes, &kept.field) => String::new(),
            Some(value) => format!(
                " as {}",
                truncate_line(&value_to_text(value), MAX_KEPT_CHARS)
            ),
            None => " unset".into(),
        };
        let (field, manager) = (one_line(&kept.field), one_line(&kept.manager));
        text += &format!("  {field}: left{value} (managed by {manager})\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use kubernetes_objects::FieldChange;
    use object_restore::plan::{ObjectId, UnrevertedField};
    use serde_json::json;

    fn changes(kind: &str, field: &str, from: &str, to: &str) -> ObjectFieldChanges {
        ObjectFieldChanges {
            id: ObjectId::from_object(
                &json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "a", "namespace": "shop"}}),
            ),
            fields: vec![FieldChange {
                field: field.into(),
                from: Some(from.into()),
                to: Some(to.into()),
            }],
            kept: Vec::new(),
        }
    }

    #[test]
    fn diff_shows_only_changed_lines() {
        let text = diff(&changes(
            "ConfigMap",
            "data.a",
            "same\nlive\nend",
            "same\nold\nend",
        ));
        let expected = "\nconfigmap/a in shop:\n  data.a\n    - live\n    + old\n";
        assert_eq!(text, expected);
        let added = diff(&changes("ConfigMap", "data.a", "a", "a\na"));
        assert!(added.ends_with("data.a\n    + a\n"), "{added}");
    }

    #[test]
    fn diff_hides_secret_values() {
        let mut changes = changes("Secret", "data.password", "bGl2ZQ==", "b2xk");
        changes.kept.push(UnrevertedField {
            field: "data.token".into(),
            value: Some("dG9rZW4=".into()),
            manager: "operator".into(),
        });
        let text = diff(&changes);
        assert!(text.contains("data.password") && text.contains("operator"));
        for value in ["bGl2ZQ==", "b2xk", "dG9rZW4="] {
            assert!(!text.contains(value), "{text}");
        }
    }
}
