//! Detects the properties of the cluster.

use crate::api_group::{OPENSHIFT_CONFIG, read_group};
use crate::crd_schema::{ApiProblems, LegacyCrd, is_served, read_legacy_crds};
use crate::lenient;
use crate::lenient::Lenient;
use crate::names::ROLES;
use crate::operator_namespace;
use crate::watch::stream::watch_objects;
use cluster_api::api_group::Group;
use cluster_api::resources::{Backup, EtcdBackup};
use futures::StreamExt;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::Client;
use kube::api::{Api, DynamicObject, ListParams};
use kube::core::{ApiResource, GroupVersionKind};
use kube::runtime::watcher;
pub use platform::Platform;
use platform::kubeadm::ClusterConfiguration;
use platform::{ClusterSigns, NodeLayout, of_cluster};
use serde_json::Value;

/// OpenShift and `MicroShift` have them.
const CONSTRAINTS: (&str, &str) = ("security.openshift.io/v1", "securitycontextconstraints");

/// Where kubeadm, and kubespray with it, write down how the cluster is set up.
pub const KUBEADM_NAMESPACE: &str = "kube-system";
pub const KUBEADM_CONFIG: &str = "kubeadm-config";

/// The feature gate of automated backups, here and upstream.
pub const FEATURE_GATE: &str = "AutomatedEtcdBackup";

/// The message for `Backup/default` while the feature gate is off.
pub fn gate_off_message() -> String {
    format!(
        "backup servers are not running because the operator's {FEATURE_GATE} feature gate is \
         disabled. Existing backups are not affected. Start the operator with \
         --feature-gates={FEATURE_GATE}=true, or delete this Backup if you do not want automated \
         backups"
    )
}

/// The message for clusters whose control plane is hosted elsewhere.
pub const EXTERNAL_CONTROL_PLANE: &str = "backups are disabled: this cluster's control plane is hosted externally, so etcd does not \
 run on any of its nodes";

/// The properties of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterInfo {
    /// What runs etcd on its nodes.
    pub platform: Platform,
    /// What pods see of its nodes, if neither a flag nor a label says something else.
    pub layout: NodeLayout,
    /// Whether kubeadm or kubespray gave etcd's data to a user of its own.
    pub etcd_has_a_user: bool,
    /// The namespace of the operator that works.
    pub namespace: String,
    /// Whether the control plane, with etcd, does not run on the nodes of this cluster.
    pub external: bool,
    /// What is wrong with CRDs of another owner.
    pub api_problems: ApiProblems,
    /// The API group of `Backup` and `EtcdBackup`.
    pub group: Group,
}

/// The namespace of the operator that works. A namespace of the other name may belong to anyone, so what is there must not be trusted.
/// A user who is not allowed to read the `ClusterVersion` is on OpenShift if it has a CRD.
pub async fn read_namespace(client: &Client) -> Result<&'static str, kube::Error> {
    let openshift = is_served(client, OPENSHIFT_CONFIG, "clusterversions").await?
        && match is_openshift(client).await {
            Err(kube::Error::Api(status)) if status.code == 403 => true,
            read => read?,
        };
    Ok(operator_namespace::read(client, openshift).await?.namespace)
}

async fn is_openshift(client: &Client) -> Result<bool, kube::Error> {
    let found = get_config_object(client, "ClusterVersion", "version").await?;
    Ok(found.is_some())
}

/// Reads the properties of a cluster.
pub async fn read_cluster_info(client: &Client) -> Result<ClusterInfo, kube::Error> {
    let openshift = is_openshift(client).await?;
    let (gates, infrastructure) = if openshift {
        (
            get_config_object(client, "FeatureGate", "cluster").await?,
            get_config_object(client, "Infrastructure", "cluster").await?,
        )
    } else {
        (None, None)
    };
    let node = control_plane_node(client).await?.unwrap_or_default();
    let info = node.status.and_then(|status| status.node_info);
    let info = info.unwrap_or_default();
    let kubeadm = match openshift {
        true => ClusterConfiguration::default(),
        false => kubeadm_configuration(client).await?,
    };
    let (group, api_problems) = match read_group(client).await? {
        Group::Lifeboat => (Group::Lifeboat, ApiProblems::default()),
        Group::OpenShift => {
            let gate = gates.is_some_and(|gates| is_enabled(&gates.data, FEATURE_GATE));
            choose_group(openshift, gate, read_legacy_crds(client).await?)
        }
    };
    Ok(classify(&ClusterFacts {
        signs: ClusterSigns {
            openshift,
            constraints: is_served(client, CONSTRAINTS.0, CONSTRAINTS.1).await?,
            kubelet_version: info.kubelet_version,
            os_image: info.os_image,
            node_labels: node
                .metadata
                .labels
                .unwrap_or_default()
                .into_keys()
                .collect(),
            etcd_ca_file: kubeadm.etcd_ca_file,
        },
        etcd_has_a_user: kubeadm.etcd_has_a_user,
        external: infrastructure.is_some_and(|cluster| is_external(&cluster.data)),
        api_problems,
        group,
        namespace: operator_namespace::read(client, openshift).await?.namespace,
    }))
}

/// Whether an installation can stay in the legacy groups. On OpenShift we never create their CRDs,
/// and with the feature gate on, OpenShift's own operator acts on their objects.
fn choose_group(openshift: bool, gate: bool, crds: [LegacyCrd; 2]) -> (Group, ApiProblems) {
    let is_usable = crds.iter().all(|crd| *crd == LegacyCrd::Usable);
    let [backup, request] = crds;
    if (openshift && (gate || !is_usable)) || matches!(backup, LegacyCrd::Incompatible(_)) {
        return (Group::Lifeboat, ApiProblems::default());
    }
    let etcd_backup = match request {
        LegacyCrd::Incompatible(problem) => Some(problem),
        LegacyCrd::Usable | LegacyCrd::Missing => None,
    };
    (Group::OpenShift, ApiProblems { etcd_backup })
}

/// Whether OpenShift's own operator acts on the objects in the legacy groups.
pub async fn is_openshift_gate_on(client: &Client) -> Result<bool, kube::Error> {
    let gates = get_config_object(client, "FeatureGate", "cluster").await?;
    Ok(gates.is_some_and(|gates| is_enabled(&gates.data, FEATURE_GATE)))
}

/// A control-plane node, or any node if none has a role label.
async fn control_plane_node(client: &Client) -> Result<Option<Node>, kube::Error> {
    let nodes: Api<Lenient<Node>> = Api::all(client.clone());
    // Some, because one that cannot be read is left out.
    let some = ListParams::default().limit(10);
    let labelled = ROLES.map(|role| some.clone().labels(role));
    for params in labelled.into_iter().chain([some]) {
        let (found, _) = lenient::list(&nodes, &params).await?;
        if let Some(node) = found.into_iter().next() {
            return Ok(Some(node));
        }
    }
    Ok(None)
}

/// What kubeadm wrote down when it set up the cluster. Nothing is known of it without the right to read it, which installations of earlier
/// versions do not have.
async fn kubeadm_configuration(client: &Client) -> Result<ClusterConfiguration, kube::Error> {
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), KUBEADM_NAMESPACE);
    let map = match maps.get_opt(KUBEADM_CONFIG).await {
        Err(kube::Error::Api(status)) if status.code == 403 => None,
        read => read?,
    };
    let text = map.and_then(|map| map.data?.remove("ClusterConfiguration"));
    Ok(ClusterConfiguration::read(&text.unwrap_or_default()))
}

/// Returns when the properties of the cluster have changed.
pub async fn wait_for_change(client: &Client, was: &ClusterInfo) {
    let named = |name: &str| watcher::Config::default().fields(&format!("metadata.name={name}"));
    let crds: Api<CustomResourceDefinition> = Api::all(client.clone());
    // What happens to these also decides the group.
    let watch = |name: String| {
        watch_objects(crds.clone(), named(&name))
            .map(|event| event.is_ok())
            .boxed()
    };
    let mut events = futures::stream::select(
        watch(Group::OpenShift.crd_name::<Backup>()),
        watch(Group::OpenShift.crd_name::<EtcdBackup>()),
    )
    .boxed();
    if was.platform == Platform::OpenShift {
        let kind = GroupVersionKind::gvk("config.openshift.io", "v1", "FeatureGate");
        let resource = ApiResource::from_gvk(&kind);
        let gates: Api<DynamicObject> = Api::all_with(client.clone(), &resource);
        let gates = watch_objects(gates, watcher::Config::default()).map(|event| event.is_ok());
        // It puts our own group in use if the legacy CRDs are OpenShift's.
        let own = watch(Group::Lifeboat.crd_name::<Backup>());
        events = futures::stream::select_all([events, gates.boxed(), own]).boxed();
    }
    while let Some(is_change) = events.next().await {
        if is_change && read_cluster_info(client).await.is_ok_and(|now| now != *was) {
            return;
        }
    }
}

/// The type of `OpenShift`'s infrastructure, and whether the control plane is one node. `None` on other platforms.
pub async fn infrastructure(client: &Client) -> Result<(Option<String>, bool), kube::Error> {
    let found = get_config_object(client, "Infrastructure", "cluster").await?;
    let Some(found) = found else {
        return Ok((None, false));
    };
    let text = |path: &str| found.data.pointer(path).and_then(Value::as_str);
    let kind = text("/status/platformStatus/type").unwrap_or_default();
    let is_single = text("/status/controlPlaneTopology") == Some("SingleReplica");
    Ok((Some(kind.into()), is_single))
}

/// The facts from which the properties are derived.
struct ClusterFacts {
    signs: ClusterSigns,
    etcd_has_a_user: bool,
    external: bool,
    api_problems: ApiProblems,
    group: Group,
    namespace: &'static str,
}

/// Whether a gate is on, by OpenShift's `FeatureGate`.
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

/// Whether the control plane is hosted elsewhere, by OpenShift's `Infrastructure`.
fn is_external(infrastructure: &Value) -> bool {
    let topology = infrastructure.pointer("/status/controlPlaneTopology");
    topology.and_then(Value::as_str) == Some("External")
}

fn classify(facts: &ClusterFacts) -> ClusterInfo {
    let ClusterFacts {
        signs,
        etcd_has_a_user,
        external,
        api_problems,
        group,
        namespace,
    } = facts;
    let (platform, layout) = of_cluster(signs);
    ClusterInfo {
        platform,
        layout,
        etcd_has_a_user: *etcd_has_a_user,
        namespace: (*namespace).into(),
        external: *external,
        api_problems: api_problems.clone(),
        group: *group,
    }
}

/// Reads an object of OpenShift's configuration, if it exists.
async fn get_config_object(
    client: &Client,
    kind: &str,
    name: &str,
) -> Result<Option<DynamicObject>, kube::Error> {
    let kind = GroupVersionKind::gvk("config.openshift.io", "v1", kind);
    let objects: Api<DynamicObject> = Api::all_with(client.clone(), &ApiResource::from_gvk(&kind));
    match objects.get_opt(name).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_cluster_is_told_by_its_own_signs() {
        for (openshift, kubelet, platform) in [
            (true, "v1.33.4", Platform::OpenShift),
            (false, "v1.35.4+k3s1", Platform::K3s),
            (false, "v1.35.4+rke2r1", Platform::Rke2),
            (false, "v1.35.4+k0s", Platform::K0s),
            (false, "v1.37.2", Platform::Kubeadm),
        ] {
            let info = classify(&ClusterFacts {
                signs: ClusterSigns {
                    openshift,
                    kubelet_version: kubelet.into(),
                    ..ClusterSigns::default()
                },
                etcd_has_a_user: false,
                external: false,
                api_problems: ApiProblems::default(),
                group: Group::default(),
                namespace: "etcd-lifeboat",
            });
            assert_eq!(info.platform, platform);
        }
    }

    #[test]
    fn the_legacy_groups_are_used_only_while_they_are_usable() {
        use LegacyCrd::{Missing, Usable};
        let other = || LegacyCrd::Incompatible("no field".into());
        for (openshift, gate, crds, group) in [
            (true, false, [Usable, Usable], Group::OpenShift),
            (true, true, [Usable, Usable], Group::Lifeboat),
            (true, false, [Missing, Usable], Group::Lifeboat),
            (true, false, [Usable, Missing], Group::Lifeboat),
            (true, false, [Usable, other()], Group::Lifeboat),
            (false, false, [Missing, Missing], Group::OpenShift),
            (false, false, [Usable, other()], Group::OpenShift),
            (false, false, [other(), Usable], Group::Lifeboat),
        ] {
            assert_eq!(
                choose_group(openshift, gate, crds.clone()).0,
                group,
                "{crds:?}"
            );
        }
    }

    #[test]
    fn openshifts_gate_and_topology_are_read_where_they_are() {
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
