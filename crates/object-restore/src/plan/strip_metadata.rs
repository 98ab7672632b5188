//! Strips the metadata that must not carry over to a recreated object.

use serde_json::Value;

/// The API server reassigns or rejects these fields.
const SERVER_ASSIGNED_FIELDS: [&str; 9] = [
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
/// These finalizers would set the propagation policy of the next deletion.
const DELETION_FINALIZERS: [&str; 2] = ["foregroundDeletion", "orphan"];

/// Fields that are removed before an object is created, and restored afterward.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct DeferredFields {
    /// Without these, the restore would own every field, and Argo CD or Flux could not remove any.
    pub(super) managed_fields: Vec<Value>,
    pub(super) owners: Vec<Value>,
    /// Some third-party controllers keep their state here.
    pub(super) status: Option<Value>,
}

/// Removes the status and the metadata that a new object cannot have.
pub(super) fn strip_metadata(object: &mut Value) -> DeferredFields {
    let list = |value: Option<Value>| match value {
        Some(Value::Array(items)) => items,
        _ => Vec::new(),
    };
    let mut deferred = DeferredFields::default();
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        deferred.managed_fields = list(metadata.remove("managedFields"));
        deferred.owners = list(metadata.remove("ownerReferences"));
        for field in SERVER_ASSIGNED_FIELDS {
            metadata.remove(field);
        }
        let finalizers = metadata.get_mut("finalizers").and_then(Value::as_array_mut);
        if let Some(finalizers) = finalizers {
            finalizers.retain(|finalizer| {
                finalizer
                    .as_str()
                    .is_none_or(|finalizer| !DELETION_FINALIZERS.contains(&finalizer))
            });
        }
    }
    deferred.status = object
        .as_object_mut()
        .and_then(|object| object.remove("status"));
    deferred
}

pub(crate) fn remove_annotations(object: &mut Value, names: &[&str]) {
    let annotations = object.pointer_mut("/metadata/annotations");
    if let Some(annotations) = annotations.and_then(Value::as_object_mut) {
        annotations.retain(|name, _| !names.contains(&name.as_str()));
    }
}
