//! Reads and edits the fields of objects in JSON form.

use serde_json::{Map, Value};

/// Returns the string at a JSON pointer, or `""` if there is none.
#[must_use]
pub fn str_at<'v>(object: &'v Value, pointer: &str) -> &'v str {
    let value = object.pointer(pointer);
    value.and_then(Value::as_str).unwrap_or_default()
}

/// Returns the items of the array at a JSON pointer, if there is one.
pub(crate) fn array_items<'v>(object: &'v Value, pointer: &str) -> std::slice::Iter<'v, Value> {
    let items = object.pointer(pointer).and_then(Value::as_array);
    items.map(|items| items.iter()).unwrap_or_default()
}

/// Removes `field` from the map at the JSON pointer `parent`.
pub(super) fn remove_field(object: &mut Value, parent: &str, field: &str) {
    if let Some(parent) = object.pointer_mut(parent).and_then(Value::as_object_mut) {
        parent.remove(field);
    }
}

pub(crate) fn remove_annotations(object: &mut Value, names: &[&str]) {
    let annotations = object.pointer_mut("/metadata/annotations");
    if let Some(annotations) = annotations.and_then(Value::as_object_mut) {
        annotations.retain(|name, _| !names.contains(&name.as_str()));
    }
}

pub(super) fn set_or_remove(object: &mut Map<String, Value>, name: &str, value: Option<Value>) {
    match value {
        Some(value) => object.insert(name.into(), value),
        None => object.remove(name),
    };
}

/// Merges `patch` into `object` recursively.
pub(super) fn merge_into(object: &mut Value, patch: &Value) {
    match (object, patch) {
        (Value::Object(object), Value::Object(patch)) => {
            for (name, value) in patch {
                merge_into(object.entry(name).or_insert(Value::Null), value);
            }
        }
        (object, patch) => *object = patch.clone(),
    }
}

/// Returns whether applying `patch` would leave the object unchanged.
pub(super) fn contains_patch(object: &Value, patch: &Value) -> bool {
    match (object, patch) {
        (Value::Object(object), Value::Object(patch)) => patch.iter().all(|(name, value)| {
            let is_empty = value.as_object().is_some_and(Map::is_empty);
            is_empty
                || object
                    .get(name)
                    .is_some_and(|current| contains_patch(current, value))
        }),
        _ => object == patch,
    }
}
