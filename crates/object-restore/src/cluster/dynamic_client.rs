//! Reads and writes objects of any kind through the API server, with the user's permissions.

use crate::plan::{ObjectId, str_at};
use kube::Client;
use kube::api::{
    DeleteParams, GetParams, ListParams, Patch, PatchParams, PostParams, Preconditions,
};
use kube::core::Request;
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

pub(super) fn is_not_found(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 404)
}

fn api_root_path(api_version: &str) -> String {
    let root = if api_version.contains('/') {
        "apis"
    } else {
        "api"
    };
    format!("/{root}/{api_version}")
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
                Err(error) if is_not_found(&error) => Value::Null,
                response => response?,
            };
            let resources = response.get("resources").and_then(Value::as_array);
            let kinds = resources.into_iter().flatten().filter_map(|resource| {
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

    /// Returns the URL path of the object's collection. If its API version is not served, switches
    /// the object to the preferred version.
    async fn collection_path(&mut self, object: &mut Value) -> Result<String, kube::Error> {
        let (mut api_version, kind) = (
            str_at(object, "/apiVersion").to_string(),
            str_at(object, "/kind").to_string(),
        );
        let mut served = self.discover_kinds(&api_version).await?.get(&kind).cloned();
        if served.is_none()
            && let Some((group, _)) = api_version.split_once('/')
        {
            let group = self.get_list(&format!("/apis/{group}")).await;
            let preferred = group
                .as_ref()
                .ok()
                .and_then(|group| group.pointer("/preferredVersion/groupVersion"));
            if let Some(preferred) = preferred.and_then(Value::as_str) {
                served = self.discover_kinds(preferred).await?.get(&kind).cloned();
                api_version = preferred.into();
            }
        }
        let served = served.ok_or_else(|| not_served(object))?;
        if let Some(version) = object.get_mut("apiVersion") {
            *version = api_version.as_str().into();
        }
        let namespace = object
            .pointer("/metadata/namespace")
            .and_then(Value::as_str);
        let root = api_root_path(&api_version);
        Ok(match namespace.filter(|_| served.is_namespaced) {
            Some(namespace) => format!("{root}/namespaces/{namespace}/{}", served.plural),
            None => format!("{root}/{}", served.plural),
        })
    }

    pub(super) async fn get(&mut self, object: &Value) -> Result<Option<Value>, kube::Error> {
        let mut object = object.clone();
        let path = match self.collection_path(&mut object).await {
            Err(error) if is_not_found(&error) => return Ok(None),
            path => path?,
        };
        let name = ObjectId::from_object(&object).name;
        let request = Request::new(path).get(&name, &GetParams::default());
        match self.request(request).await {
            Err(error) if is_not_found(&error) => Ok(None),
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

    fn params(mode: WriteMode) -> PostParams {
        PostParams {
            dry_run: mode != WriteMode::Write,
            field_manager: Some(FIELD_MANAGER.into()),
        }
    }

    async fn send(&self, built: BuiltRequest, mode: WriteMode) -> Result<Value, kube::Error> {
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

    pub(super) async fn create(
        &mut self,
        object: &Value,
        mode: WriteMode,
    ) -> Result<Value, kube::Error> {
        let mut object = object.clone();
        let path = self.collection_path(&mut object).await?;
        let body = serde_json::to_vec(&object).map_err(kube::Error::SerdeError)?;
        let request = Request::new(path).create(&Self::params(mode), body);
        self.send(request, mode).await
    }

    pub(super) async fn replace(
        &mut self,
        object: &Value,
        mode: WriteMode,
    ) -> Result<Value, kube::Error> {
        let mut object = object.clone();
        let path = self.collection_path(&mut object).await?;
        let name = ObjectId::from_object(&object).name;
        let body = serde_json::to_vec(&object).map_err(kube::Error::SerdeError)?;
        let request = Request::new(path).replace(&name, &Self::params(mode), body);
        self.send(request, mode).await
    }

    /// Applies a JSON merge patch.
    pub(super) async fn patch(
        &mut self,
        object: &Value,
        patch: &Value,
    ) -> Result<Value, kube::Error> {
        let mut object = object.clone();
        let path = self.collection_path(&mut object).await?;
        let name = ObjectId::from_object(&object).name;
        let params = PatchParams {
            field_manager: Some(FIELD_MANAGER.into()),
            ..PatchParams::default()
        };
        let request = Request::new(path).patch(&name, &params, &Patch::Merge(patch));
        self.request(request).await
    }

    /// Sets the status through the status subresource, or as a plain field if there is none.
    pub(super) async fn set_status(
        &mut self,
        object: &Value,
        status: &Value,
    ) -> Result<Value, kube::Error> {
        let mut resolved = object.clone();
        let path = self.collection_path(&mut resolved).await?;
        let name = ObjectId::from_object(&resolved).name;
        let patch = json!({"status": status});
        let request = Request::new(path).patch_subresource(
            "status",
            &name,
            &PatchParams::default(),
            &Patch::Merge(&patch),
        );
        match self.request(request).await {
            Err(error) if is_not_found(&error) => self.patch(object, &patch).await,
            patched => patched,
        }
    }

    /// Deletes an object and its dependents, unless it has changed since it was read.
    pub(super) async fn delete(&mut self, live: &Value) -> Result<(), kube::Error> {
        let mut object = live.clone();
        let path = self.collection_path(&mut object).await?;
        let part = |name: &str| {
            live.pointer(&format!("/metadata/{name}"))?
                .as_str()
                .map(str::to_string)
        };
        let params = DeleteParams::background().preconditions(Preconditions {
            uid: part("uid"),
            resource_version: part("resourceVersion"),
        });
        let request = Request::new(path).delete(&ObjectId::from_object(&object).name, &params);
        self.request(request).await.map(|_| ())
    }
}
