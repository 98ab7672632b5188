//! Reads and writes objects of any kind through the API server, with the user's permissions.

use crate::plan::{array_items, str_at};
use kube::Client;
use kube::api::{
    DeleteParams, GetParams, ListParams, Patch, PatchParams, PostParams, Preconditions,
};
use kube::core::Request;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use std::collections::BTreeMap;

type BuiltRequest = Result<http::Request<Vec<u8>>, kube::core::request::Error>;

pub(super) const FIELD_MANAGER: &str = "etcd-lifeboat";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteMode {
    Write,
    DryRun,
    /// A dry run that rejects unknown fields instead of silently dropping them.
    StrictDryRun,
}

#[derive(Debug, Clone)]
struct ServedResource {
    plural: String,
    is_namespaced: bool,
}

/// A client that discovers and caches the kinds that the API server serves.
pub struct DynamicClient {
    client: Client,
    /// The discovered kinds, by API version.
    versions: BTreeMap<String, BTreeMap<String, ServedResource>>,
}

fn api_root_path(api_version: &str) -> String {
    let root = if api_version.contains('/') {
        "apis"
    } else {
        "api"
    };
    format!("/{root}/{api_version}")
}

/// RBAC objects can have characters such as a space, `?` or `#` in their names, which kube does not
/// escape (kubernetes/kubernetes: `ValidateRBACName` in `pkg/apis/rbac/validation`).
fn name_in_path(object: &Value) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b':');
    utf8_percent_encode(str_at(object, "/metadata/name"), ESCAPED).to_string()
}

fn not_served(object: &Value) -> kube::Error {
    let message = format!(
        "the API server does not serve kind {} in {}; either its CRD is not installed or this \
         Kubernetes version does not support it",
        str_at(object, "/kind"),
        str_at(object, "/apiVersion")
    );
    kube::Error::Api(
        kube::core::Status::failure(&message, "NotServed")
            .with_code(404)
            .boxed(),
    )
}

impl DynamicClient {
    #[must_use]
    pub fn new(client: Client) -> Self {
        DynamicClient {
            client,
            versions: BTreeMap::new(),
        }
    }

    /// Clears the discovery cache. Call this after creating a CRD.
    pub(super) fn clear_discovery_cache(&mut self) {
        self.versions.clear();
    }

    async fn get_list(&self, path: &str) -> Result<Value, kube::Error> {
        self.request(Request::new(path).list(&ListParams::default()))
            .await
    }

    async fn request(&self, built: BuiltRequest) -> Result<Value, kube::Error> {
        let request = built.map_err(kube::Error::BuildRequest)?;
        self.client.request(request).await
    }

    async fn discover_kinds(
        &mut self,
        api_version: &str,
    ) -> Result<&BTreeMap<String, ServedResource>, kube::Error> {
        if !self.versions.contains_key(api_version) {
            let response = match self.get_list(&api_root_path(api_version)).await {
                Err(error) if http_status(&error) == 404 => Value::Null,
                response => response?,
            };
            let kinds = array_items(&response, "/resources").filter_map(|resource| {
                let plural = str_at(resource, "/name");
                let served = ServedResource {
                    plural: plural.into(),
                    is_namespaced: resource.get("namespaced") == Some(&Value::Bool(true)),
                };
                (!plural.contains('/')).then(|| (str_at(resource, "/kind").to_string(), served))
            });
            self.versions.insert(api_version.into(), kinds.collect());
        }
        static NONE: BTreeMap<String, ServedResource> = BTreeMap::new();
        Ok(self.versions.get(api_version).unwrap_or(&NONE))
    }

    /// Returns a request builder for the object's collection, and the API version to use. That is
    /// the preferred version if the object's own is not served.
    async fn collection(&mut self, object: &Value) -> Result<(Request, String), kube::Error> {
        let mut api_version = str_at(object, "/apiVersion").to_string();
        let kind = str_at(object, "/kind");
        let mut served = self.discover_kinds(&api_version).await?.get(kind).cloned();
        if served.is_none()
            && let Some((group, _)) = api_version.split_once('/')
        {
            let group = self.get_list(&format!("/apis/{group}")).await;
            let preferred = group
                .as_ref()
                .ok()
                .and_then(|group| group.pointer("/preferredVersion/groupVersion"));
            if let Some(preferred) = preferred.and_then(Value::as_str) {
                served = self.discover_kinds(preferred).await?.get(kind).cloned();
                api_version = preferred.into();
            }
        }
        let served = served.ok_or_else(|| not_served(object))?;
        let namespace = object
            .pointer("/metadata/namespace")
            .and_then(Value::as_str);
        let root = api_root_path(&api_version);
        let path = match namespace.filter(|_| served.is_namespaced) {
            Some(namespace) => format!("{root}/namespaces/{namespace}/{}", served.plural),
            None => format!("{root}/{}", served.plural),
        };
        Ok((Request::new(path), api_version))
    }

    pub(super) async fn get(&mut self, object: &Value) -> Result<Option<Value>, kube::Error> {
        let (collection, _) = match self.collection(object).await {
            Err(error) if http_status(&error) == 404 => return Ok(None),
            found => found?,
        };
        let request = collection.get(&name_in_path(object), &GetParams::default());
        match self.request(request).await {
            Err(error) if http_status(&error) == 404 => Ok(None),
            found => found.map(Some),
        }
    }

    /// Lists the objects of a kind in a namespace. The list is empty if the kind is not served.
    pub(super) async fn list_in_namespace(
        &mut self,
        namespace: &str,
        api_version: &str,
        kind: &str,
    ) -> Result<Vec<Value>, kube::Error> {
        // Check discovery first: restricted users get 403 even for kinds that do not exist.
        let Some(served) = self.discover_kinds(api_version).await?.get(kind).cloned() else {
            return Ok(Vec::new());
        };
        let root = api_root_path(api_version);
        let path = format!("{root}/namespaces/{namespace}/{}", served.plural);
        self.list(&path, api_version, kind).await
    }

    /// Lists objects and fills in `apiVersion` and `kind`, which list items omit.
    pub(super) async fn list(
        &self,
        path: &str,
        api_version: &str,
        kind: &str,
    ) -> Result<Vec<Value>, kube::Error> {
        let mut list = self.get_list(path).await?;
        let items = list.get_mut("items").and_then(Value::as_array_mut);
        let mut items = items.map(std::mem::take).unwrap_or_default();
        for item in items.iter_mut().filter_map(Value::as_object_mut) {
            item.insert("apiVersion".into(), api_version.into());
            item.insert("kind".into(), kind.into());
        }
        Ok(items)
    }

    /// Creates an object, or replaces it if it `exists`.
    pub(super) async fn write(
        &mut self,
        object: &Value,
        exists: bool,
        mode: WriteMode,
    ) -> Result<Value, kube::Error> {
        let (collection, api_version) = self.collection(object).await?;
        let mut object = object.clone();
        if let Some(version) = object.get_mut("apiVersion") {
            *version = api_version.into();
        }
        let body = serde_json::to_vec(&object).map_err(kube::Error::SerdeError)?;
        let params = PostParams {
            dry_run: mode != WriteMode::Write,
            field_manager: Some(FIELD_MANAGER.into()),
        };
        let built = if exists {
            collection.replace(&name_in_path(&object), &params, body)
        } else {
            collection.create(&params, body)
        };
        let mut request = built.map_err(kube::Error::BuildRequest)?;
        if mode == WriteMode::StrictDryRun {
            let uri = format!("{}&fieldValidation=Strict", request.uri());
            // Appending a parameter keeps the URI valid.
            if let Ok(uri) = uri.parse() {
                *request.uri_mut() = uri;
            }
        }
        self.client.request(request).await
    }

    /// Applies a JSON merge patch.
    pub(super) async fn patch(
        &mut self,
        object: &Value,
        patch: &Value,
    ) -> Result<Value, kube::Error> {
        let (collection, _) = self.collection(object).await?;
        let name = &name_in_path(object);
        let params = PatchParams {
            field_manager: Some(FIELD_MANAGER.into()),
            ..PatchParams::default()
        };
        let request = collection.patch(name, &params, &Patch::Merge(patch));
        self.request(request).await
    }

    /// Sets the status through the status subresource, or as a plain field if there is none.
    pub(super) async fn set_status(
        &mut self,
        object: &Value,
        status: &Value,
    ) -> Result<Value, kube::Error> {
        let (collection, _) = self.collection(object).await?;
        let name = &name_in_path(object);
        let patch = json!({"status": status});
        let params = PatchParams::default();
        let request = collection.patch_subresource("status", name, &params, &Patch::Merge(&patch));
        match self.request(request).await {
            Err(error) if http_status(&error) == 404 => self.patch(object, &patch).await,
            patched => patched,
        }
    }

    /// Deletes an object and its dependents, unless it has changed since it was read.
    pub(super) async fn delete(&mut self, live: &Value) -> Result<(), kube::Error> {
        let (collection, _) = self.collection(live).await?;
        let part = |name: &str| Some(live.get("metadata")?.get(name)?.as_str()?.to_string());
        let params = DeleteParams::background().preconditions(Preconditions {
            uid: part("uid"),
            resource_version: part("resourceVersion"),
        });
        let request = collection.delete(&name_in_path(live), &params);
        self.request(request).await.map(|_| ())
    }
}

pub(super) fn http_status(error: &kube::Error) -> u16 {
    match error {
        kube::Error::Api(status) => status.code,
        _ => 0,
    }
}
