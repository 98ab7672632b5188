//! Updates the restored objects that refer to the lost machines. Every update is idempotent.

use crate::error::{Result, problem};
use crate::journal::new_machine::{NewMachineRecord, ReplacedControlPlane};
use crate::new_machine::certificates::{CLIENT_CERTIFICATE, embedded};
use crate::new_machine::machine_files::ADMIN_KUBECONFIG;
use etcd_client::ConnectionConfig;
use host::api_server_client::{ApiRequestError, ApiServerClient, items_at, text_at};
use platform::relocation::replace_hosts;
use serde_json::{Value, json};

const SYSTEM: &str = "/api/v1/namespaces/kube-system";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";

/// Connects to the local API server as the administrator.
pub(crate) async fn connect(local: &ConnectionConfig) -> Result<ApiServerClient> {
    let config = serde_saphyr::from_str(&std::fs::read_to_string(ADMIN_KUBECONFIG)?);
    let config: Value = config.map_err(|_| problem!("{ADMIN_KUBECONFIG} is not valid YAML"))?;
    let parts = [CLIENT_CERTIFICATE, "/users/0/user/client-key-data"];
    let file = tempfile::NamedTempFile::new_in("/run")?;
    std::fs::write(&file, parts.map(|part| embedded(&config, part)).join("\n"))?;
    let connection = ConnectionConfig {
        cert_file: Some(file.path().into()),
        key_file: Some(file.path().into()),
        ..local.clone()
    };
    Ok(ApiServerClient::connect(&connection, None).await?)
}

/// Fails until the kubelet has registered the new Node.
pub(crate) async fn update(
    api: &ApiServerClient,
    machine: &NewMachineRecord,
    old: &ReplacedControlPlane,
) -> Result<(), ApiRequestError> {
    let path = format!("/api/v1/nodes/{}", machine.name);
    let node = api.get(&path).await?;
    let mut taints = items_at(&node, "/spec/taints").to_vec();
    taints.retain(|own| {
        old.taints
            .iter()
            .all(|inherited| inherited.get("key") != own.get("key"))
    });
    taints.extend(old.taints.clone());
    let version = text_at(&node, "/metadata/resourceVersion");
    let patch = json!({
        "metadata": {"resourceVersion": version, "labels": old.labels},
        "spec": {"taints": taints},
    });
    api.patch(&path, &patch).await?;
    for (name, uid) in &old.nodes {
        delete_node(api, name, uid).await?;
    }
    // The controllers would otherwise wait for the old leaders' leases to expire.
    for name in ["kube-controller-manager", "kube-scheduler"] {
        if_exists(api.delete(&format!("{LEASES}/{name}")).await)?;
    }
    // `kubeadm upgrade`, `kubeadm join` and kube-proxy read addresses from these.
    for (path, key) in [
        (
            format!("{SYSTEM}/configmaps/kubeadm-config"),
            "ClusterConfiguration",
        ),
        (
            "/api/v1/namespaces/kube-public/configmaps/cluster-info".into(),
            "kubeconfig",
        ),
        (format!("{SYSTEM}/configmaps/kube-proxy"), "kubeconfig.conf"),
    ] {
        let object = if_exists(api.get(&path).await)?;
        let before = text_at(&object, &format!("/data/{key}"));
        let after = replace_hosts(before, &old.hosts, machine.address);
        if after != before {
            api.patch(&path, &json!({"data": {key: after}})).await?;
        }
    }
    if old.endpoint.is_none() {
        // kube-proxy reads its kubeconfig only at startup. Its rules stay in place meanwhile.
        api.delete(&format!("{SYSTEM}/pods?labelSelector=k8s-app%3Dkube-proxy"))
            .await?;
    }
    Ok(())
}

/// Deletes a lost Node and its pods, which would otherwise look healthy. A Node with another UID
/// has joined since.
async fn delete_node(api: &ApiServerClient, name: &str, uid: &str) -> Result<(), ApiRequestError> {
    let path = format!("/api/v1/nodes/{name}");
    if text_at(&if_exists(api.get(&path).await)?, "/metadata/uid") != uid {
        return Ok(());
    }
    let pods = api
        .get(&format!(
            "/api/v1/pods?fieldSelector=spec.nodeName%3D{name}"
        ))
        .await?;
    for pod in items_at(&pods, "/items") {
        let (namespace, pod) = (
            text_at(pod, "/metadata/namespace"),
            text_at(pod, "/metadata/name"),
        );
        if_exists(
            api.delete(&format!(
                "/api/v1/namespaces/{namespace}/pods/{pod}?gracePeriodSeconds=0"
            ))
            .await,
        )?;
    }
    if_exists(api.delete(&path).await).map(drop)
}

/// Turns "not found" into null.
fn if_exists(response: Result<Value, ApiRequestError>) -> Result<Value, ApiRequestError> {
    match response {
        Err(error) if error.status == Some(404) => Ok(Value::Null),
        other => other,
    }
}
