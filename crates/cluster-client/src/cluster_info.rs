//! Detects a cluster's platform, node layout, operator namespace and API group.

use crate::api_group::{OPENSHIFT_CONFIG, read_group};
use crate::crd_compatibility::{LegacyCrdState, is_served, read_legacy_crds};
use crate::error::none_if_forbidden;
use crate::lenient_decode::{self, MaybeParsed};
use crate::object_names::CONTROL_PLANE_ROLE_LABELS;
use crate::operator_namespace;
use crate::watch::{named, watch_objects};
use cluster_api::api_group::ApiGroup;
use cluster_api::resources::{Backup, EtcdBackup};
use futures::StreamExt;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::Client;
use kube::api::{Api, DynamicObject, ListParams};
use kube::core::{ApiResource, GroupVersionKind};
use kube::runtime::watcher;
pub use platform::Platform;
use platform::kubeadm::KubeadmEtcdSettings;
use platform::{NodeFileLayout, PlatformHints, detect_cluster_platform};
use serde_json::Value;

/// The SecurityContextConstraints API, which OpenShift and MicroShift serve.
const SCC_API: (&str, &str) = ("security.openshift.io/v1", "securitycontextconstraints");

/// Where kubeadm, and therefore kubespray, stores the cluster configuration.
pub const KUBEADM_NAMESPACE: &str = "kube-system";
pub const KUBEADM_CONFIG: &str = "kubeadm-config";

/// The feature gate for automated backups, named as upstream.
pub const FEATURE_GATE: &str = "AutomatedEtcdBackup";

pub fn feature_gate_disabled_message() -> String {
    format!(
        "backup servers are not running because the operator's {FEATURE_GATE} feature gate is \
         disabled. Existing backups are not affected. Start the operator with \
         --feature-gates={FEATURE_GATE}=true, or delete this Backup if you do not want automated \
         backups"
    )
}

pub const EXTERNAL_CONTROL_PLANE_MESSAGE: &str = "backups are disabled: this cluster's control plane is hosted externally, so etcd does not \
 run on any of its nodes";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterInfo {
    pub platform: Platform,
    /// The default node layout, which a flag or node label can override.
    pub layout: NodeFileLayout,
    /// Whether kubeadm or kubespray runs etcd as a dedicated user.
    pub has_etcd_user: bool,
    /// The namespace of the active operator.
    pub namespace: String,
    /// Whether the control plane, including etcd, is hosted outside this cluster.
    pub external: bool,
    /// Why no `EtcdBackup` can be written, if another component manages an incompatible CRD. If
    /// `Backup` itself is affected, the operator uses our own group instead.
    pub etcd_backup_problem: Option<String>,
    /// The API group of `Backup` and `EtcdBackup`.
    pub group: ApiGroup,
}

/// Returns the active operator's namespace. The other candidate may belong to anyone and must not
/// be trusted. If reading the `ClusterVersion` is forbidden, its CRD alone indicates OpenShift.
pub async fn read_namespace(client: &Client) -> Result<&'static str, kube::Error> {
    let openshift = is_served(client, OPENSHIFT_CONFIG, "clusterversions").await?
        && none_if_forbidden(is_openshift(client).await)?.unwrap_or(true);
    Ok(operator_namespace::read(client, openshift).await?.namespace)
}

async fn is_openshift(client: &Client) -> Result<bool, kube::Error> {
    let found = get_config_object(client, "ClusterVersion", "version").await?;
    Ok(found.is_some())
}

pub async fn read_cluster_info(client: &Client) -> Result<ClusterInfo, kube::Error> {
    let openshift = is_openshift(client).await?;
    let gate = openshift && is_openshift_gate_on(client).await?;
    let external = openshift && has_external_control_plane(client).await?;
    let node = control_plane_node(client).await?.unwrap_or_default();
    let info = node.status.and_then(|status| status.node_info);
    let info = info.unwrap_or_default();
    let kubeadm = if openshift {
        KubeadmEtcdSettings::default()
    } else {
        kubeadm_configuration(client).await?
    };
    let (group, etcd_backup_problem) = match read_group(client).await? {
        ApiGroup::Lifeboat => (ApiGroup::Lifeboat, None),
        ApiGroup::OpenShift => choose_group(openshift, gate, read_legacy_crds(client).await?),
    };
    let labels = node.metadata.labels.unwrap_or_default();
    let (platform, layout) = detect_cluster_platform(&PlatformHints {
        openshift,
        constraints: is_served(client, SCC_API.0, SCC_API.1).await?,
        kubelet_version: info.kubelet_version,
        os_image: info.os_image,
        node_labels: labels.into_keys().collect(),
        etcd_ca_file: kubeadm.etcd_ca_file,
    });
    let namespaces = operator_namespace::read(client, openshift).await?;
    Ok(ClusterInfo {
        platform,
        layout,
        has_etcd_user: kubeadm.has_etcd_user,
        external,
        etcd_backup_problem,
        group,
        namespace: namespaces.namespace.into(),
    })
}

/// Decides whether an installation can stay in the legacy groups. On OpenShift we never create
/// their CRDs, and with the feature gate on, OpenShift's own operator acts on their objects.
fn choose_group(
    openshift: bool,
    gate: bool,
    crds: [LegacyCrdState; 2],
) -> (ApiGroup, Option<String>) {
    let is_usable = crds.iter().all(|crd| *crd == LegacyCrdState::Usable);
    let [backup, request] = crds;
    if (openshift && (gate || !is_usable)) || matches!(backup, LegacyCrdState::Incompatible(_)) {
        return (ApiGroup::Lifeboat, None);
    }
    match request {
        LegacyCrdState::Incompatible(problem) => (ApiGroup::OpenShift, Some(problem)),
        LegacyCrdState::Usable | LegacyCrdState::Missing => (ApiGroup::OpenShift, None),
    }
}

/// Returns whether OpenShift's own operator acts on the objects in the legacy groups.
pub async fn is_openshift_gate_on(client: &Client) -> Result<bool, kube::Error> {
    let gates = get_config_object(client, "FeatureGate", "cluster").await?;
    Ok(gates.is_some_and(|gates| is_enabled(&gates.data, FEATURE_GATE)))
}

async fn has_external_control_plane(client: &Client) -> Result<bool, kube::Error> {
    let infrastructure = get_config_object(client, "Infrastructure", "cluster").await?;
    Ok(infrastructure.is_some_and(|cluster| is_external(&cluster.data)))
}

/// Returns a control-plane node, or any node if none has a role label.
async fn control_plane_node(client: &Client) -> Result<Option<Node>, kube::Error> {
    let nodes: Api<MaybeParsed<Node>> = Api::all(client.clone());
    // Fetch several, because unparsable nodes are skipped.
    let limited = ListParams::default().limit(10);
    let labelled = CONTROL_PLANE_ROLE_LABELS.map(|role| limited.clone().labels(role));
    for params in labelled.into_iter().chain([limited]) {
        let (found, _) = lenient_decode::list(&nodes, &params).await?;
        if let Some(node) = found.into_iter().next() {
            return Ok(Some(node));
        }
    }
    Ok(None)
}

/// Reads kubeadm's configuration. Returns the default if access is forbidden, as it is for
/// installations of earlier versions.
async fn kubeadm_configuration(client: &Client) -> Result<KubeadmEtcdSettings, kube::Error> {
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), KUBEADM_NAMESPACE);
    let map = none_if_forbidden(maps.get_opt(KUBEADM_CONFIG).await)?.flatten();
    let text = map.and_then(|map| map.data?.remove("ClusterConfiguration"));
    Ok(KubeadmEtcdSettings::parse(&text.unwrap_or_default()))
}

/// Waits until the cluster's properties differ from `initial`.
pub async fn wait_for_change(client: &Client, initial: &ClusterInfo) {
    let crds: Api<CustomResourceDefinition> = Api::all(client.clone());
    // Changes to these CRDs can also change the active group.
    let watch = |name: String| {
        watch_objects(crds.clone(), named(&name))
            .map(|event| event.is_ok())
            .boxed()
    };
    let mut events = futures::stream::select(
        watch(ApiGroup::OpenShift.crd_name::<Backup>()),
        watch(ApiGroup::OpenShift.crd_name::<EtcdBackup>()),
    )
    .boxed();
    if initial.platform == Platform::OpenShift {
        let gates = config_api(client, "FeatureGate");
        let gates = watch_objects(gates, watcher::Config::default()).map(|event| event.is_ok());
        // Creating this CRD activates our own group if the legacy CRDs belong to OpenShift.
        let own = watch(ApiGroup::Lifeboat.crd_name::<Backup>());
        events = futures::stream::select_all([events, gates.boxed(), own]).boxed();
    }
    while let Some(is_change) = events.next().await {
        if is_change
            && read_cluster_info(client)
                .await
                .is_ok_and(|current| current != *initial)
        {
            return;
        }
    }
}

/// Returns OpenShift's infrastructure type (`None` on other platforms) and whether the control
/// plane is a single node.
pub async fn read_infrastructure(client: &Client) -> Result<(Option<String>, bool), kube::Error> {
    let object = get_config_object(client, "Infrastructure", "cluster").await?;
    let Some(object) = object else {
        return Ok((None, false));
    };
    let text = |path: &str| object.data.pointer(path).and_then(Value::as_str);
    let kind = text("/status/platformStatus/type").unwrap_or_default();
    let is_single = text("/status/controlPlaneTopology") == Some("SingleReplica");
    Ok((Some(kind.into()), is_single))
}

/// Returns whether OpenShift's `FeatureGate` object enables the named gate.
fn is_enabled(gates: &Value, name: &str) -> bool {
    let versions = gates
        .pointer("/status/featureGates")
        .and_then(Value::as_array);
    let enabled = versions
        .into_iter()
        .flatten()
        .filter_map(|version| version.get("enabled")?.as_array());
    enabled
        .flatten()
        .any(|gate| gate.get("name").and_then(Value::as_str) == Some(name))
}

/// Returns whether OpenShift's `Infrastructure` object reports a hosted control plane.
fn is_external(infrastructure: &Value) -> bool {
    let topology = infrastructure.pointer("/status/controlPlaneTopology");
    topology.and_then(Value::as_str) == Some("External")
}

fn config_api(client: &Client, kind: &str) -> Api<DynamicObject> {
    let kind = GroupVersionKind::gvk("config.openshift.io", "v1", kind);
    Api::all_with(client.clone(), &ApiResource::from_gvk(&kind))
}

async fn get_config_object(
    client: &Client,
    kind: &str,
    name: &str,
) -> Result<Option<DynamicObject>, kube::Error> {
    match config_api(client, kind).get_opt(name).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn detects_platform() {
        for (openshift, kubelet, platform) in [
            (true, "v1.33.4", Platform::OpenShift),
            (false, "v1.35.4+k3s1", Platform::K3s),
            (false, "v1.35.4+rke2r1", Platform::Rke2),
            (false, "v1.35.4+k0s", Platform::K0s),
            (false, "v1.37.2", Platform::Kubeadm),
        ] {
            let (detected, _) = detect_cluster_platform(&PlatformHints {
                openshift,
                kubelet_version: kubelet.into(),
                ..PlatformHints::default()
            });
            assert_eq!(detected, platform);
        }
    }

    #[test]
    fn legacy_groups_are_used_only_while_usable() {
        use LegacyCrdState::{Missing, Usable};
        let other = || LegacyCrdState::Incompatible("no field".into());
        for (openshift, gate, crds, group) in [
            (true, false, [Usable, Usable], ApiGroup::OpenShift),
            (true, true, [Usable, Usable], ApiGroup::Lifeboat),
            (true, false, [Missing, Usable], ApiGroup::Lifeboat),
            (true, false, [Usable, Missing], ApiGroup::Lifeboat),
            (true, false, [Usable, other()], ApiGroup::Lifeboat),
            (false, false, [Missing, Missing], ApiGroup::OpenShift),
            (false, false, [Usable, other()], ApiGroup::OpenShift),
            (false, false, [other(), Usable], ApiGroup::Lifeboat),
        ] {
            assert_eq!(
                choose_group(openshift, gate, crds.clone()).0,
                group,
                "{crds:?}"
            );
        }
    }

    #[test]
    fn reads_openshift_feature_gate_and_topology() {
        let gates = |list: &str| json!({"status": {"featureGates": [{"version": "4.20.0", list: [{"name": FEATURE_GATE}]}]}});
        assert!(is_enabled(&gates("enabled"), FEATURE_GATE));
        assert!(!is_enabled(&gates("disabled"), FEATURE_GATE));
        assert!(!is_enabled(&json!({}), FEATURE_GATE));
        assert!(is_external(
            &json!({"status": {"controlPlaneTopology": "External"}})
        ));
        assert!(!is_external(
            &json!({"status": {"controlPlaneTopology": "SingleReplica"}})
        ));
    }
}
