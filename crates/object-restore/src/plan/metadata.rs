//! What belongs to the old life of an object, and must not come back with it.

use serde_json::Value;

/// The API server gives these anew, or refuses them.
const OLD_LIFE: [&str; 9] = [
    "uid",
    "resourceVersion",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "generation",
    "generateName",
    "selfLink",
    "managedFields",
];
/// They would decide the next deletion.
const OF_DELETION: [&str; 2] = ["foregroundDeletion", "orphan"];

/// What is taken out, and put back after the object exists.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct TakenOut {
    /// Who owns which fields. Without it, the person who puts the object back owns all of them, and Argo CD or Flux cannot remove any.
    pub(super) managed_fields: Vec<Value>,
    pub(super) owners: Vec<Value>,
    /// Controllers write it. Some of other makers also keep there what they know.
    pub(super) status: Option<Value>,
}

/// Leaves of the metadata what a new object can have.
pub(super) fn clean(object: &mut Value) -> TakenOut {
    let list = |value: Option<Value>| match value {
        Some(Value::Array(all)) => all,
        _ => Vec::new(),
    };
    let mut taken = TakenOut::default();
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        taken.managed_fields = list(metadata.remove("managedFields"));
        taken.owners = list(metadata.remove("ownerReferences"));
        for field in OLD_LIFE {
            metadata.remove(field);
        }
        let finalizers = metadata.get_mut("finalizers").and_then(Value::as_array_mut);
        if let Some(finalizers) = finalizers {
            finalizers.retain(|one| one.as_str().is_none_or(|one| !OF_DELETION.contains(&one)));
        }
    }
    taken.status = object
        .as_object_mut()
        .and_then(|object| object.remove("status"));
    taken
}

/// Removes annotations.
pub(super) fn remove_annotations(object: &mut Value, names: &[&str]) {
    let annotations = object.pointer_mut("/metadata/annotations");
    if let Some(annotations) = annotations.and_then(Value::as_object_mut) {
        annotations.retain(|name, _| !names.contains(&name.as_str()));
    }
}
