//! Reads objects from a test cluster without running kubectl.

use super::cluster::TestCluster;
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, ListParams};
use serde_json::Value;
use std::time::Duration;

impl TestCluster {
    /// Returns an object or a list, given `kubectl get` arguments, or `None` if it does not exist.
    ///
    /// Avoids kubectl where possible, because tests poll often and each run takes 0.1 s of CPU.
    #[must_use]
    pub fn get(&self, args: &[&str]) -> Option<Value> {
        let (namespace, object) = match args {
            ["-n", namespace, object @ ..] => (Some(*namespace), object),
            object => (None, object),
        };
        let is_plain = !object.iter().any(|word| word.starts_with('-'));
        let known = object.first().and_then(|kind| resource(kind));
        let Some(resource) = known.filter(|_| is_plain) else {
            let output = self.kubectl(&[&["get", "-o", "json"], args].concat());
            return serde_json::from_slice(&output.stdout).ok();
        };
        let client = self.client();
        let api: Api<DynamicObject> = match namespace {
            Some(namespace) => Api::namespaced_with(client, namespace, &resource),
            None => Api::all_with(client, &resource),
        };
        let found = async {
            match object.get(1) {
                Some(name) => serde_json::to_value(api.get(name).await.ok()?).ok(),
                None => serde_json::to_value(api.list(&ListParams::default()).await.ok()?).ok(),
            }
        };
        // A frozen API server never answers.
        let limit = Duration::from_secs(10);
        self.block_on(async { tokio::time::timeout(limit, found).await })
            .ok()?
    }
}

/// Resolves the kubectl names of the resources that tests read most.
fn resource(kind: &str) -> Option<ApiResource> {
    let (group, version, plural, _) = [
        ("", "v1", "nodes", "node nodes"),
        ("", "v1", "namespaces", "namespace"),
        ("", "v1", "pods", "pod pods"),
        ("", "v1", "persistentvolumeclaims", "pvc"),
        ("apps", "v1", "daemonsets", "daemonset"),
        ("apps", "v1", "statefulsets", "statefulset"),
        ("batch", "v1", "jobs", "job jobs"),
        ("batch", "v1", "cronjobs", "cronjob cronjobs"),
        (
            "apiextensions.k8s.io",
            "v1",
            "customresourcedefinitions",
            "crd",
        ),
        (
            "config.openshift.io",
            "v1alpha1",
            "backups",
            "backup backups",
        ),
        (
            "operator.openshift.io",
            "v1alpha1",
            "etcdbackups",
            "etcdbackup etcdbackups",
        ),
        (
            "lifeboat.etcd.io",
            "v1alpha1",
            "backups",
            "backups.lifeboat.etcd.io",
        ),
        (
            "lifeboat.etcd.io",
            "v1alpha1",
            "etcdbackups",
            "etcdbackups.lifeboat.etcd.io",
        ),
        (
            "lifeboat.etcd.io",
            "v1alpha1",
            "nodebackups",
            "nodebackup nodebackups",
        ),
    ]
    .into_iter()
    .find(|(.., names)| names.split(' ').any(|name| name == kind))?;
    let kind = GroupVersionKind::gvk(group, version, "");
    Some(ApiResource::from_gvk_with_plural(&kind, plural))
}
