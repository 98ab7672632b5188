//! Reads and edits the fields of objects in JSON form.

use serde_json::{Map, Value};
use std::slice::Iter;

pub(super) const NON_CONTENT_FIELDS: [&str; 4] = ["apiVersion", "kind", "metadata", "status"];

/// Returns the string at a JSON pointer, or `""` if there is none.
#[must_use]
pub fn str_at<'v>(object: &'v Value, pointer: &str) -> &'v str {
    let value = object.pointer(pointer);
    value.and_then(Value::as_str).unwrap_or_default()
}

/// Returns the array at a JSON pointer, or an empty one if there is none.
pub(crate) fn array_at<'v>(object: &'v Value, pointer: &str) -> &'v [Value] {
    let items = object.pointer(pointer).and_then(Value::as_array);
    items.map_or(&[], Vec::as_slice)
}

pub(crate) fn array_items<'v>(object: &'v Value, pointer: &str) -> Iter<'v, Value> {
    array_at(object, pointer).iter()
}

pub(super) fn annotation<'v>(object: &'v Value, name: &str) -> Option<&'v Value> {
    object.pointer("/metadata/annotations")?.get(name)
}

pub(crate) fn is_being_deleted(object: &Value) -> bool {
    object.pointer("/metadata/deletionTimestamp").is_some()
}

/// Sets `field` in the map at the JSON pointer `parent`, if there is such a map.
pub(crate) fn set_field(object: &mut Value, parent: &str, field: &str, value: Value) {
    if let Some(Value::Object(parent)) = object.pointer_mut(parent) {
        parent.insert(field.into(), value);
    }
}

/// Removes `field` from the map at the JSON pointer `parent`, and returns its value.
pub(super) fn remove_field(object: &mut Value, parent: &str, field: &str) -> Option<Value> {
    object.pointer_mut(parent)?.as_object_mut()?.remove(field)
}

pub(crate) fn remove_annotations(object: &mut Value, names: &[&str]) {
    if let Some(Value::Object(annotations)) = object.pointer_mut("/metadata/annotations") {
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
