//! Collects a support bundle: custom resources, pods, events and logs, without secrets.

use crate::api_group::read_group;
use crate::error::{api_error_message, with_timeout};
use crate::host_mounts;
use crate::object_names::{
    CRON_APP, ETCD_POD_LABELS, ETCD_POD_NAMESPACE, JOB_APP, OPERATOR_APP, SERVER_APP,
    SERVER_CONTAINER, VOLUME_APP, default_namespace,
};
use crate::status::overview;
use cluster_api::api_group::ApiGroup;
use cluster_api::resources::{self, Backup, EtcdBackup};
use disk::durable_file;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, DynamicObject, ListParams, LogParams};
use kube::core::{ApiResource, GroupVersionKind};
use kube::{Client, ResourceExt};
use serde_json::{Value, json};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Only the tail of each log is collected.
const MAX_LOG_LINES: i64 = 5000;
const MAX_LOG_BYTES: i64 = 4 << 20;

/// A group, a version and a kind.
type ResourceType = (&'static str, &'static str, &'static str);

const CLUSTER_TYPES: [ResourceType; 3] = [
    ("lifeboat.etcd.io", "v1alpha1", "NodeBackup"),
    ("storage.k8s.io", "v1", "StorageClass"),
    ("", "v1", "Node"),
];
/// These are collected only from the operator's namespace.
const NAMESPACED_TYPES: [ResourceType; 12] = [
    ("apps", "v1", "Deployment"),
    ("apps", "v1", "DaemonSet"),
    ("apps", "v1", "StatefulSet"),
    ("batch", "v1", "CronJob"),
    ("batch", "v1", "Job"),
    ("", "v1", "Pod"),
    ("", "v1", "PersistentVolumeClaim"),
    ("", "v1", "ServiceAccount"),
    ("coordination.k8s.io", "v1", "Lease"),
    ("events.k8s.io", "v1", "Event"),
    ("policy", "v1", "PodDisruptionBudget"),
    ("networking.k8s.io", "v1", "NetworkPolicy"),
];

fn api_resource((group, version, kind): ResourceType) -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind))
}

#[derive(Debug, thiserror::Error)]
pub enum SupportBundleError {
    #[error("cannot create directory {path}")]
    CreateDir { path: PathBuf, source: io::Error },
    #[error("cannot write {path}")]
    Write { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Yaml(#[from] serde_saphyr::ser::Error),
}

/// An item that could not be collected.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action}: {cause}")]
pub struct BundleItemError {
    action: String,
    cause: BundleItemErrorCause,
}

#[derive(Debug, thiserror::Error)]
enum BundleItemErrorCause {
    #[error("{}", api_error_message(.0))]
    Api(Box<kube::Error>),
    #[error("the request timed out; the node may be down")]
    NodeTimeout,
}

impl From<kube::Error> for BundleItemErrorCause {
    fn from(error: kube::Error) -> Self {
        BundleItemErrorCause::Api(Box::new(error))
    }
}

pub struct SupportBundle {
    pub path: PathBuf,
    pub problems: Vec<BundleItemError>,
    /// The number of files collected.
    pub files: usize,
}

impl SupportBundle {
    /// Collects a bundle into a new directory in `parent`.
    pub async fn create(
        client: &Client,
        parent: &Path,
        now: Timestamp,
    ) -> Result<Self, SupportBundleError> {
        let path = parent.join(format!("etcd-lifeboat-{}", now.strftime("%Y-%m-%d_%H%M%S")));
        if let Err(source) = durable_file::create_dir(&path) {
            return Err(SupportBundleError::CreateDir { path, source });
        }
        let mut bundle = SupportBundle {
            path,
            problems: Vec::new(),
            files: 0,
        };
        collect(client, &mut bundle, now).await?;
        Ok(bundle)
    }

    /// Lists the problems in the bundle's `problems.txt`.
    pub fn write_problems(&self) -> Result<(), SupportBundleError> {
        let lines = self.problems.iter().map(|line| format!("{line}\n"));
        write(self.path.join("problems.txt"), &lines.collect::<String>())
    }

    fn write(&mut self, name: &str, text: &str) -> Result<(), SupportBundleError> {
        write(self.path.join(name), text)?;
        self.files += 1;
        Ok(())
    }

    /// Writes the redacted objects to `NAME.yaml`, unless there are none.
    fn write_objects(
        &mut self,
        name: &str,
        resource: &ApiResource,
        objects: Vec<DynamicObject>,
    ) -> Result<(), SupportBundleError> {
        if objects.is_empty() {
            return Ok(());
        }
        let mut text = String::new();
        for object in objects {
            text.push_str("---\n");
            text.push_str(&serde_saphyr::to_string(&redacted(resource, object))?);
        }
        self.write(&format!("{name}.yaml"), &text)
    }

    fn record_problem(
        &mut self,
        action: impl Into<String>,
        cause: impl Into<BundleItemErrorCause>,
    ) {
        let (action, cause) = (action.into(), cause.into());
        self.problems.push(BundleItemError { action, cause });
    }
}

fn write(path: PathBuf, text: &str) -> Result<(), SupportBundleError> {
    durable_file::write(&path, text.as_bytes())
        .map_err(|source| SupportBundleError::Write { path, source })
}

async fn collect(
    client: &Client,
    bundle: &mut SupportBundle,
    now: Timestamp,
) -> Result<(), SupportBundleError> {
    let mut versions = format!("etcd-lifeboat {}, {now:.0}\n", env!("CARGO_PKG_VERSION"));
    match client.apiserver_version().await {
        Ok(version) => versions += &format!("Kubernetes {}\n", version.git_version),
        Err(error) => bundle.record_problem("read the Kubernetes version", error),
    }
    bundle.write("version.txt", &versions)?;
    match with_timeout(REQUEST_TIMEOUT, overview::read_overview(client, now)).await {
        Ok(overview) => {
            let overview =
                overview.with_writes(crate::status::etcd_write_check::observe(client).await);
            bundle.write("status.json", &text::escape::json(&overview)?)?;
        }
        Err(error) => bundle.record_problem("read the backup status", error),
    }
    // If the API group cannot be read, the objects cannot be listed either.
    let group = with_timeout(REQUEST_TIMEOUT, read_group(client)).await;
    let group = group.unwrap_or_default();
    let backup_types = [
        ApiResource::erase::<Backup>(&group),
        ApiResource::erase::<EtcdBackup>(&group),
    ];
    for resource in backup_types.iter().chain(&CLUSTER_TYPES.map(api_resource)) {
        collect_objects(client, resource, None, bundle).await?;
    }
    let namespaces = [false, true].map(default_namespace);
    for resource in NAMESPACED_TYPES.map(api_resource) {
        // Events about cluster-scoped objects are recorded here.
        let default = (resource.kind == "Event").then_some("default");
        for namespace in namespaces.into_iter().chain(default) {
            collect_objects(client, &resource, Some(namespace), bundle).await?;
        }
    }
    collect_crds(client, group, bundle).await?;
    let selector = format!("app in ({})", APP_LABELS.join(","));
    for namespace in namespaces {
        collect_logs(client, namespace, &selector, None, bundle).await?;
    }
    let sidecar = Some(SERVER_CONTAINER);
    collect_logs(client, ETCD_POD_NAMESPACE, ETCD_POD_LABELS, sidecar, bundle).await
}

async fn collect_objects(
    client: &Client,
    resource: &ApiResource,
    namespace: Option<&str>,
    bundle: &mut SupportBundle,
) -> Result<(), SupportBundleError> {
    let (api, name): (Api<DynamicObject>, _) = match namespace {
        Some(namespace) => (
            Api::namespaced_with(client.clone(), namespace, resource),
            format!("{}-{namespace}", resource.plural),
        ),
        None => (
            Api::all_with(client.clone(), resource),
            resource.plural.clone(),
        ),
    };
    let mut objects = Vec::new();
    match with_timeout(REQUEST_TIMEOUT, api.list(&ListParams::default())).await {
        // The CRD is not installed.
        Err(kube::Error::Api(status)) if status.code == 404 => {}
        Err(error) => bundle.record_problem(format!("list {name}"), error),
        Ok(list) => objects = list.items,
    }
    objects.retain(|object| is_ours(&resource.kind, object));
    bundle.write_objects(&name, resource, objects)
}

/// Filters out unrelated objects, which share the namespace on OpenShift and in `default`.
fn is_ours(kind: &str, object: &DynamicObject) -> bool {
    let text = |path: &str| object.data.pointer(path).and_then(Value::as_str);
    match kind {
        "Event" => {
            let subject = text("/regarding/name").unwrap_or_default();
            let kind = text("/regarding/kind").unwrap_or_default();
            let own = [
                "Backup",
                "EtcdBackup",
                "NodeBackup",
                "CustomResourceDefinition",
            ];
            own.contains(&kind) || NAME_SUBSTRINGS.iter().any(|name| subject.contains(name))
        }
        "Backup" | "EtcdBackup" | "NodeBackup" | "StorageClass" | "Node" => true,
        _ => {
            NAME_SUBSTRINGS
                .iter()
                .any(|name| object.name_any().contains(name))
                || has_label(object)
        }
    }
}

/// Substrings of the names of objects that the operator creates.
const NAME_SUBSTRINGS: [&str; 3] = ["etcd-lifeboat", "backup-server", "etcd-backup"];

/// Values of the `app` label on etcd-lifeboat's pods and their workloads.
const APP_LABELS: [&str; 5] = [SERVER_APP, OPERATOR_APP, JOB_APP, CRON_APP, VOLUME_APP];

fn has_label(object: &DynamicObject) -> bool {
    let app = object.labels().get("app");
    app.is_some_and(|app| APP_LABELS.contains(&app.as_str()))
}

/// Removes irrelevant and potentially sensitive fields.
fn redacted(resource: &ApiResource, mut object: DynamicObject) -> Value {
    object.metadata.managed_fields = None;
    let annotations = object.annotations_mut();
    // This annotation holds an unredacted copy of the object.
    annotations.remove("kubectl.kubernetes.io/last-applied-configuration");
    if resource.kind == "Node" {
        let kept = [
            "node-role.kubernetes.io/",
            "kubernetes.io/hostname",
            host_mounts::NODE_LAYOUT_LABEL,
        ];
        annotations.clear();
        object
            .labels_mut()
            .retain(|key, _| kept.iter().any(|kept| key.starts_with(kept)));
        object.data = json!({
            "spec": {"taints": object.data.pointer("/spec/taints"), "unschedulable": object.data.pointer("/spec/unschedulable")},
            "status": {
                "conditions": object.data.pointer("/status/conditions"),
                "nodeInfo": object.data.pointer("/status/nodeInfo"),
            },
        });
    }
    if resource.kind == "StorageClass" {
        // StorageClass parameters can contain passwords.
        redact_storage_class(&mut object);
    }
    redact_env_values(&mut object.data);
    let mut value = json!(object);
    if let Some(fields) = value.as_object_mut() {
        fields.insert("apiVersion".into(), json!(resource.api_version));
        fields.insert("kind".into(), json!(resource.kind));
    }
    value
}

fn redact_storage_class(object: &mut DynamicObject) {
    let is_default = |key: &str| key.ends_with("is-default-class");
    object.annotations_mut().retain(|key, _| is_default(key));
    if let Some(fields) = object.data.as_object_mut() {
        let kept = [
            "provisioner",
            "reclaimPolicy",
            "volumeBindingMode",
            "allowVolumeExpansion",
        ];
        fields.retain(|key, _| kept.contains(&key.as_str()));
    }
}

/// Redacts the values of environment variables, which may contain passwords.
fn redact_env_values(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (key, field) in fields.iter_mut() {
                if key == "env"
                    && let Some(variables) = field.as_array_mut()
                {
                    for variable in variables.iter_mut().filter_map(Value::as_object_mut) {
                        if let Some(value) = variable.get_mut("value") {
                            *value = json!("(redacted)");
                        }
                    }
                }
                redact_env_values(field);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(redact_env_values),
        _ => {}
    }
}

async fn collect_crds(
    client: &Client,
    group: ApiGroup,
    bundle: &mut SupportBundle,
) -> Result<(), SupportBundleError> {
    let resource = api_resource(("apiextensions.k8s.io", "v1", "CustomResourceDefinition"));
    let api: Api<DynamicObject> = Api::all_with(client.clone(), &resource);
    let mut crds = Vec::new();
    for name in resources::crds(group).map(|own| own.name_any()) {
        match api.get_opt(&name).await {
            Ok(found) => crds.extend(found),
            Err(error) => bundle.record_problem(format!("read CRD {name}"), error),
        }
    }
    bundle.write_objects("customresourcedefinitions", &resource, crds)
}

/// Collects the current and previous logs of the pods that match `labels`. `container` may be
/// `None` only for single-container pods.
async fn collect_logs(
    client: &Client,
    namespace: &str,
    labels: &str,
    container: Option<&str>,
    bundle: &mut SupportBundle,
) -> Result<(), SupportBundleError> {
    let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let params = ListParams::default().labels(labels);
    let listed = match with_timeout(REQUEST_TIMEOUT, pods.list(&params)).await {
        Ok(listed) => listed,
        Err(error) => {
            bundle.record_problem(format!("collect pod logs in namespace {namespace}"), error);
            return Ok(());
        }
    };
    for pod in listed {
        let name = pod.name_any();
        let status = pod.status.unwrap_or_default();
        let mut statuses = status
            .container_statuses
            .iter()
            .flatten()
            .filter(|status| container.is_none_or(|container| status.name == container))
            .peekable();
        if container.is_some() && statuses.peek().is_none() {
            continue;
        }
        let restarted = statuses.any(|container| container.restart_count > 0);
        for previous in [false, true] {
            if previous && !restarted {
                continue;
            }
            let params = LogParams {
                container: container.map(str::to_string),
                previous,
                tail_lines: Some(MAX_LOG_LINES),
                limit_bytes: Some(MAX_LOG_BYTES),
                timestamps: true,
                ..LogParams::default()
            };
            let suffix = if previous { ".previous" } else { "" };
            let action = format!("read the logs of pod {name}");
            match tokio::time::timeout(REQUEST_TIMEOUT, pods.logs(&name, &params)).await {
                Ok(Ok(log)) => bundle.write(&format!("log-{name}{suffix}.txt"), &log)?,
                Ok(Err(error)) => bundle.record_problem(action, error),
                Err(_) => bundle.record_problem(action, BundleItemErrorCause::NodeTimeout),
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redacts_nested_env_values() {
        let mut pod = json!({"spec": {"containers": [{"env": [
            {"name": "PASSWORD", "value": "secret"},
            {"name": "NODE_NAME", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}},
        ]}], "template": {"spec": {"initContainers": [{"env": [{"name": "A", "value": "secret"}]}]}}}});
        redact_env_values(&mut pod);
        let text = pod.to_string();
        assert!(!text.contains("secret"), "{text}");
        assert!(
            text.contains("PASSWORD") && text.contains("spec.nodeName"),
            "{text}"
        );
    }
}
