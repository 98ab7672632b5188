//! Undoes a single change to an object while preserving later ones.

use super::autoscalers::{is_unsafe_scale_down, keep_live_replicas};
use super::json_fields::{NON_CONTENT_FIELDS, set_or_remove};
use serde_json::{Map, Value};

/// Returns `live` without the change from `before` to `after`. Fields that have changed again keep
/// their values.
#[must_use]
pub fn undo_change(before: &Value, after: &Value, live: &Value) -> Value {
    let mut object = live.clone();
    if let (Value::Object(before), Value::Object(after), Value::Object(live)) =
        (before, after, live)
    {
        object = undo_map(before, after, live, &NON_CONTENT_FIELDS);
    }
    for part in ["labels", "annotations"] {
        let pointer = format!("/metadata/{part}");
        let [before, after, now] = [before, after, live].map(|state| state.pointer(&pointer));
        let value = undo_value(before, after, now);
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            set_or_remove(metadata, part, value);
        }
    }
    if is_unsafe_scale_down(&object, live) {
        keep_live_replicas(&mut object, live);
    }
    object
}

fn undo_map(
    before: &Map<String, Value>,
    after: &Map<String, Value>,
    live: &Map<String, Value>,
    ignored: &[&str],
) -> Value {
    let mut content = live.clone();
    let names = before.keys().chain(after.keys());
    for name in names.filter(|name| !ignored.contains(&name.as_str())) {
        let value = undo_value(before.get(name), after.get(name), live.get(name));
        set_or_remove(&mut content, name, value);
    }
    content.into()
}

/// Returns the value of one field after the undo, or `None` if it is absent.
fn undo_value(
    before: Option<&Value>,
    after: Option<&Value>,
    live: Option<&Value>,
) -> Option<Value> {
    if before == after {
        return live.cloned();
    }
    if live == after {
        return before.cloned();
    }
    match (before, after, live) {
        (Some(Value::Object(before)), Some(Value::Object(after)), Some(Value::Object(live))) => {
            Some(undo_map(before, after, live, &[]))
        }
        (Some(Value::Array(before)), Some(Value::Array(after)), Some(Value::Array(live)))
            if before.len() == after.len() && after.len() == live.len() =>
        {
            let entries = before.iter().zip(after).zip(live);
            let entries = entries.filter_map(|((before, after), live)| {
                undo_value(Some(before), Some(after), Some(live))
            });
            Some(entries.collect())
        }
        _ => live.cloned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn undo_preserves_later_changes() {
        let object = |replicas: u32, image: &str, password: &str| {
            json!({
                "metadata": {"labels": {"by": image}, "resourceVersion": password},
                "spec": {"replicas": replicas, "containers": [{"name": "a", "image": image}, {"name": "b", "image": "b"}]},
                "data": {"password": password},
                "status": {"ready": replicas},
            })
        };
        let (before, after) = (object(2, "old", "1"), object(3, "new", "2"));
        // An autoscaler has since scaled it, and an operator has rotated the password.
        let mut live = object(7, "new", "3");
        live["spec"]["containers"][1]["image"] = "c".into();
        let undone = undo_change(&before, &after, &live);
        let mut expected = object(7, "old", "3");
        expected["spec"]["containers"][1]["image"] = "c".into();
        assert_eq!(undone, expected);
    }

    #[test]
    fn undo_reverts_added_and_removed_fields() {
        let before = json!({"data": {"a": "1"}});
        let after = json!({"data": {"b": "2"}, "immutable": true});
        let live = json!({"data": {"b": "2", "c": "3"}, "immutable": true});
        let expected = json!({"data": {"a": "1", "c": "3"}});
        assert_eq!(undo_change(&before, &after, &live), expected);
    }
}
