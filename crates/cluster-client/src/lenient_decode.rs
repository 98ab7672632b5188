//! Deserializes API objects leniently, so that one unparsable object does not fail a whole list.

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use kube::api::{Api, ListParams, ObjectMeta};
use kube::{Client, Resource};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use std::borrow::Cow;
use std::fmt::Debug;

const MAX_PARSE_ERROR_CHARS: usize = 200;

/// An API object, or the reason why it cannot be parsed.
#[derive(Debug, Clone)]
pub struct MaybeParsed<K> {
    meta: ObjectMeta,
    pub object: Result<K, String>,
}

impl<'de, K: DeserializeOwned + Resource> Deserialize<'de> for MaybeParsed<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut value = Value::deserialize(deserializer)?;
        let object = K::deserialize(&value).or_else(|_| {
            drop_invalid_managed_fields(&mut value);
            K::deserialize(&value)
        });
        let object = object.map_err(|error| {
            let message = error.to_string();
            message.chars().take(MAX_PARSE_ERROR_CHARS).collect()
        });
        let text = |field: &str| {
            let field = value.pointer(&format!("/metadata/{field}"));
            field.and_then(Value::as_str).map(String::from)
        };
        let meta = match &object {
            Ok(object) => object.meta().clone(),
            Err(_) => ObjectMeta {
                name: text("name"),
                namespace: text("namespace"),
                uid: text("uid"),
                resource_version: text("resourceVersion"),
                ..ObjectMeta::default()
            },
        };
        Ok(MaybeParsed { meta, object })
    }
}

/// Removes unparsable `managedFields` entries, which any writer of the object can set.
fn drop_invalid_managed_fields(value: &mut Value) {
    let managed = value.pointer_mut("/metadata/managedFields");
    if let Some(managed) = managed.and_then(Value::as_array_mut) {
        managed.retain(|entry| ManagedFieldsEntry::deserialize(entry).is_ok());
    }
}

impl<K: Resource> Resource for MaybeParsed<K> {
    type DynamicType = K::DynamicType;
    type Scope = K::Scope;

    fn kind(dynamic_type: &Self::DynamicType) -> Cow<'_, str> {
        K::kind(dynamic_type)
    }

    fn group(dynamic_type: &Self::DynamicType) -> Cow<'_, str> {
        K::group(dynamic_type)
    }

    fn version(dynamic_type: &Self::DynamicType) -> Cow<'_, str> {
        K::version(dynamic_type)
    }

    fn plural(dynamic_type: &Self::DynamicType) -> Cow<'_, str> {
        K::plural(dynamic_type)
    }

    fn metadata_api() -> bool {
        K::metadata_api()
    }

    fn meta(&self) -> &ObjectMeta {
        match &self.object {
            Ok(object) => object.meta(),
            Err(_) => &self.meta,
        }
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        match &mut self.object {
            Ok(object) => object.meta_mut(),
            Err(_) => &mut self.meta,
        }
    }
}

impl<K: Resource<DynamicType: Default>> MaybeParsed<K> {
    /// Returns the `Kind/name` and parse error of an unreadable object.
    pub fn problem(&self) -> Option<(String, String)> {
        let problem = self.object.as_ref().err()?;
        let kind = K::kind(&K::DynamicType::default()).into_owned();
        let name = self.meta.name.clone().unwrap_or_default();
        Some((format!("{kind}/{name}"), problem.clone()))
    }
}

/// Returns the readable objects, and an error message for each of the others.
pub async fn list<K>(
    api: &Api<MaybeParsed<K>>,
    params: &ListParams,
) -> Result<(Vec<K>, Vec<String>), kube::Error>
where
    K: Resource<DynamicType: Default> + DeserializeOwned + Clone + Debug,
{
    let mut readable = Vec::new();
    let mut problems = Vec::new();
    for object in api.list(params).await? {
        if let Some((name, problem)) = object.problem() {
            problems.push(format!("cannot read {name}: {problem}"));
        }
        readable.extend(object.object);
    }
    Ok((readable, problems))
}

/// Returns the readable objects in a namespace.
pub async fn list_in<K>(
    client: &Client,
    namespace: &str,
    params: &ListParams,
) -> Result<Vec<K>, kube::Error>
where
    K: Resource<DynamicType: Default, Scope = NamespaceResourceScope>,
    K: DeserializeOwned + Clone + Debug,
{
    let api = Api::namespaced(client.clone(), namespace);
    Ok(list(&api, params).await?.0)
}

/// Reads one object. Returns `None` if it does not exist or cannot be parsed.
pub async fn get<K>(api: &Api<MaybeParsed<K>>, name: &str) -> Result<Option<K>, kube::Error>
where
    K: Resource + DeserializeOwned + Clone + Debug,
{
    let found = api.get_opt(name).await?;
    Ok(found.and_then(|found| found.object.ok()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Node;
    use kube::ResourceExt;
    use kube::core::{ObjectList, PartialObjectMeta};
    use serde_json::json;

    #[test]
    fn unreadable_object_does_not_fail_the_list() {
        let written = |manager: &str, time: &str| json!({"manager": manager, "operation": "Update", "apiVersion": "v1", "time": time});
        let list = json!({
            "metadata": {},
            "items": [
                {"metadata": {"name": "a", "labels": {"role": "x"}, "managedFields": [
                    // Kubernetes accepts this time, but the library cannot parse it.
                    written("evil", "9999-12-31T23:59:59Z"),
                    written("kubelet", "2026-11-22T03:00:05Z"),
                ]}},
                {"metadata": {"name": "b", "labels": 7}},
                {"metadata": {"name": "c"}},
            ],
        });
        let list: ObjectList<MaybeParsed<PartialObjectMeta<Node>>> =
            serde_json::from_value(list).unwrap();
        let names: Vec<_> = list.iter().map(ResourceExt::name_any).collect();
        assert_eq!(names, ["a", "b", "c"]);
        let first = list.items[0].object.as_ref().unwrap();
        assert_eq!(first.labels()["role"], "x");
        assert_eq!(first.managed_fields().len(), 1);
        let (name, problem) = list.items[1].problem().unwrap();
        assert_eq!(name, "Node/b");
        assert!(problem.contains("invalid type"), "{problem}");
        assert!(list.items[2].problem().is_none());
    }
}
