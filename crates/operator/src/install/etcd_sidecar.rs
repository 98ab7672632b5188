//! Adds a backup server to etcd's static pod as a sidecar.
//!
//! The sidecar must never delay etcd's startup, so it is the last container, has no probes, and its
//! image is never pulled.

use crate::workloads::pod_spec::{
    backup_container, field_ref_env_var, host_mount, host_path_volume, restricted_security_context,
    runtime_seccomp, volume_mount,
};
use cluster_api::resources::DEFAULT_BACKUP;
use cluster_client::object_names::{HOST_BACKUP_DIR, SERVER_CONTAINER};
use k8s_openapi::api::core::v1::{Container, SELinuxOptions, Volume};
use platform::NodeFileLayout;
use serde_json::{Value, json};

const ETCD_CONTAINER: &str = "etcd";

/// The directory for off-site credentials. It is not a separate volume, because etcd could not
/// start if it were missing.
const OFFSITE_CREDENTIALS_DIR: &str = "/var/lib/etcd-auto-backup/.sidecar/offsite";

/// The reason why the sidecar cannot be added to a manifest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SidecarInjectionError(String);

const VOLUME_NAME_PREFIX: &str = "etcd-lifeboat-";

fn container_and_volumes(image: &str) -> (Container, Vec<Volume>) {
    let layout = NodeFileLayout::StaticPod;
    let name = format!("{VOLUME_NAME_PREFIX}backups");
    let kind = layout.backup_volume_type();
    let mut volumes = vec![host_path_volume(&name, HOST_BACKUP_DIR, kind)];
    let mut mounts = vec![volume_mount(&name, HOST_BACKUP_DIR, false)];
    for mount in layout.mounts() {
        let directory = mount.path.rsplit('/').next().unwrap_or_default();
        let name = format!("{VOLUME_NAME_PREFIX}{directory}");
        volumes.push(host_path_volume(&name, mount.path, mount.kind));
        mounts.push(host_mount(&name, mount));
    }
    let mut security = restricted_security_context(&[]);
    security.run_as_user = Some(0);
    security.seccomp_profile = Some(runtime_seccomp());
    security.se_linux_options = Some(SELinuxOptions {
        type_: Some("spc_t".into()),
        ..SELinuxOptions::default()
    });
    let args = vec![
        "backup-server".into(),
        format!("--follow-backup={DEFAULT_BACKUP}"),
        "--follow-offsite-target".into(),
        format!("--offsite-credentials={OFFSITE_CREDENTIALS_DIR}"),
    ];
    let container = Container {
        // The kubelet starts a pod's containers sequentially, and a pull can be slow.
        image_pull_policy: Some("Never".into()),
        env: Some(vec![field_ref_env_var("NODE_NAME", "spec.nodeName")]),
        security_context: Some(security),
        volume_mounts: Some(mounts),
        ..backup_container(SERVER_CONTAINER, image, args)
    };
    (container, volumes)
}

/// Returns a JSON patch for `kubeadm --patches` that adds the sidecar.
///
/// A strategic merge patch would put the sidecar before etcd, and the kubelet starts containers in
/// order.
#[must_use]
pub fn kubeadm_patch(image: &str) -> Value {
    let (container, volumes) = container_and_volumes(image);
    let mut patch = vec![json!({"op": "add", "path": "/spec/containers/-", "value": container})];
    patch.extend(
        volumes
            .iter()
            .map(|volume| json!({"op": "add", "path": "/spec/volumes/-", "value": volume})),
    );
    Value::Array(patch)
}

/// Adds the sidecar to etcd's static pod manifest, replacing any existing one.
pub fn with_sidecar(mut manifest: Value, image: &str) -> Result<Value, SidecarInjectionError> {
    let refused = |reason: &str| Err(SidecarInjectionError(reason.into()));
    let text = |path: &str| manifest.pointer(path).and_then(Value::as_str);
    if text("/kind") != Some("Pod") {
        return refused(
            "not a Pod manifest: specify the etcd static pod manifest, such as \
             /etc/kubernetes/manifests/etcd.yaml",
        );
    }
    if text("/metadata/namespace") == Some("openshift-etcd") {
        return refused(
            "this manifest is managed by OpenShift's etcd operator, which would remove the \
             sidecar. Use the default installation (a DaemonSet) instead",
        );
    }
    let host_network = manifest.pointer("/spec/hostNetwork");
    if host_network != Some(&Value::Bool(true)) {
        return refused(
            "the pod must use the host network (spec.hostNetwork) so that the sidecar can \
             reach the API server and etcd's loopback address",
        );
    }
    let Some(containers) = manifest
        .pointer_mut("/spec/containers")
        .and_then(Value::as_array_mut)
    else {
        return refused("the pod has no containers");
    };
    let is_named =
        |container: &Value, name: &str| container.get("name").is_some_and(|actual| actual == name);
    if !containers
        .iter()
        .any(|container| is_named(container, ETCD_CONTAINER))
    {
        return refused("the pod has no container named etcd");
    }
    let (container, volumes) = container_and_volumes(image);
    containers.retain(|container| !is_named(container, SERVER_CONTAINER));
    containers.push(json!(container));
    let Some(spec) = manifest.pointer_mut("/spec").and_then(Value::as_object_mut) else {
        return refused("the pod has no spec");
    };
    let pod_volumes = spec.entry("volumes").or_insert_with(|| json!([]));
    if pod_volumes.is_null() {
        *pod_volumes = json!([]);
    }
    let Some(pod_volumes) = pod_volumes.as_array_mut() else {
        return refused("spec.volumes is not a list");
    };
    pod_volumes.retain(|volume| {
        let name = volume.get("name").and_then(Value::as_str);
        !name.is_some_and(|name| name.starts_with(VOLUME_NAME_PREFIX))
    });
    pod_volumes.extend(volumes.iter().map(|volume| json!(volume)));
    Ok(manifest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn etcd() -> Value {
        json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": "etcd", "namespace": "kube-system"},
            "spec": {
                "hostNetwork": true,
                "containers": [{"name": "etcd", "image": "etcd:1"}],
                "volumes": [{"name": "etcd-data", "hostPath": {"path": "/var/lib/etcd"}}],
            },
        })
    }

    #[test]
    fn sidecar_is_added_last_and_idempotently() {
        let once = with_sidecar(etcd(), "lifeboat:1").unwrap();
        let containers = once["spec"]["containers"].as_array().unwrap();
        assert_eq!(containers.len(), 2);
        assert_eq!(containers[0], etcd()["spec"]["containers"][0]);
        let own = &containers[1];
        assert_eq!(own["imagePullPolicy"], "Never");
        assert!(OFFSITE_CREDENTIALS_DIR.starts_with(HOST_BACKUP_DIR));
        for probe in [
            "livenessProbe",
            "readinessProbe",
            "startupProbe",
            "lifecycle",
        ] {
            assert!(own.get(probe).is_none(), "{probe}");
        }
        assert_eq!(once["spec"]["volumes"].as_array().unwrap().len(), 5);
        assert_eq!(with_sidecar(once.clone(), "lifeboat:1").unwrap(), once);
        let newer = with_sidecar(once, "lifeboat:2").unwrap();
        assert_eq!(newer["spec"]["containers"][1]["image"], "lifeboat:2");
        assert_eq!(newer["spec"]["containers"].as_array().unwrap().len(), 2);
    }

    #[test]
    fn unsupported_manifests_are_rejected() {
        let changed = |pointer: &str, value: Value| {
            let mut manifest = etcd();
            *manifest.pointer_mut(pointer).unwrap() = value;
            with_sidecar(manifest, "a").unwrap_err().to_string()
        };
        for (pointer, value, expected) in [
            ("/kind", json!("Deployment"), "not a Pod manifest"),
            (
                "/metadata/namespace",
                json!("openshift-etcd"),
                "Use the default installation (a DaemonSet)",
            ),
            ("/spec/hostNetwork", json!(false), "spec.hostNetwork"),
            ("/spec/containers", json!(7), "no containers"),
            (
                "/spec/containers/0/name",
                json!("db"),
                "no container named etcd",
            ),
            ("/spec/volumes", json!("x"), "not a list"),
        ] {
            let problem = changed(pointer, value);
            assert!(problem.contains(expected), "{problem}");
        }
        assert!(with_sidecar(json!([]), "a").is_err());
    }
}
