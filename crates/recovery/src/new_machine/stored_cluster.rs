//! Reads the Nodes and kubeadm's configuration from a backup, and decides what the new Node inherits.

use crate::error::{Result, bail, problem};
use crate::journal::new_machine::ReplacedControlPlane;
use etcd_client::parse_url_host;
use host::api_server_client::{items_at, text_at};
use host::archived_node::ArchivedNode;
use kubernetes_objects::object_selection::root_from_etcd_prefix;
use kubernetes_objects::{DecryptionKeys, ENCRYPTION_CONFIGURATION, stored};
use serde_json::{Map, Value};
use state_view::StateView;
use std::ops::ControlFlow;
use std::path::Path;

const CONTROL_PLANE_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// Labels that describe a machine. The kubelet, a cloud provider or a driver sets them again.
const MACHINE_LABELS: [&str; 8] = [
    "beta.kubernetes.io/",
    "failure-domain.beta.kubernetes.io/",
    "feature.node.kubernetes.io/",
    "kubernetes.io/arch",
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "node.kubernetes.io/instance-type",
    "topology.",
];
/// Taints that describe a machine's condition.
const CONDITION_TAINTS: [&str; 2] = ["node.kubernetes.io/", "node.cloudprovider.kubernetes.io/"];

#[derive(Default)]
pub(crate) struct StoredCluster {
    control_plane_nodes: Vec<Value>,
    workers: Vec<String>,
    /// kubeadm's `ClusterConfiguration`, or null.
    pub(super) kubeadm: Value,
    /// The cluster-wide `KubeletConfiguration`, or null.
    pub(super) kubelet: Value,
}

impl StoredCluster {
    pub(super) fn read(backup: &Path, archive: &ArchivedNode, etcd_prefix: &str) -> Result<Self> {
        let mut keys = DecryptionKeys::default();
        for (_, text) in archive
            .texts()
            .filter(|(_, text)| text.contains(ENCRYPTION_CONFIGURATION))
        {
            keys.add(text);
        }
        let root = root_from_etcd_prefix(etcd_prefix);
        let prefixes = ["configmaps/kube-system/kube", "minions/"]
            .map(|path| format!("{root}{path}").into_bytes());
        let mut cluster = StoredCluster::default();
        let failed = |error| problem!("cannot read the Nodes in the backup: {error}");
        let view = StateView::from_snapshot(backup).map_err(failed)?;
        view.for_each_key(&prefixes, &|_| true, &mut |entry| {
            let plain = keys.decrypt(entry.key, entry.value);
            if let Ok(decoded) = stored::read(plain.as_deref().unwrap_or(entry.value), 0) {
                cluster.add(decoded.object);
            }
            ControlFlow::Continue(())
        })
        .map_err(failed)?;
        Ok(cluster)
    }

    fn add(&mut self, object: Value) {
        let yaml = |pointer| serde_saphyr::from_str(text_at(&object, pointer)).unwrap_or_default();
        match (text_at(&object, "/kind"), name(&object)) {
            ("Node", _) if labels(&object).contains_key(CONTROL_PLANE_LABEL) => {
                self.control_plane_nodes.push(object)
            }
            ("Node", name) => self.workers.push(name.into()),
            (_, "kubeadm-config") => self.kubeadm = yaml("/data/ClusterConfiguration"),
            (_, "kubelet-config") => self.kubelet = yaml("/data/kubelet"),
            _ => {}
        }
    }

    fn has_control_plane_node(&self, wanted: &str) -> bool {
        self.control_plane_nodes
            .iter()
            .any(|node| name(node) == wanted)
    }

    fn uses_cloud_provider(&self) -> bool {
        let mut nodes = self.control_plane_nodes.iter();
        nodes.any(|node| !text_at(node, "/spec/providerID").is_empty())
    }

    /// Returns what the administrator has to know or provide for the new Node.
    pub(super) fn warnings(&self, new_name: &str) -> Vec<String> {
        let all = [
            (
                self.uses_cloud_provider(),
                "the old nodes had provider IDs, which are not carried over. The cloud controller \
                 manager must be able to find this machine by its node name",
            ),
            (
                self.has_control_plane_node(new_name),
                "this machine takes over the old Node of the same name, so that Node's pods start \
                 before --continue, with empty local volumes. To avoid this, use --node-name",
            ),
            (
                text_at(&self.kubeadm, "/networking/serviceSubnet").contains(','),
                "the cluster is dual-stack, but the kubelet gets one address. Afterward, add the \
                 other to --node-ip in /var/lib/kubelet/kubeadm-flags.env",
            ),
        ];
        all.into_iter()
            .filter(|(applies, _)| *applies)
            .map(|(_, text)| text.into())
            .collect()
    }

    /// Plans the replacement of the control plane by the Node `new_name`. `source` is the node that
    /// took the backup, and `hosts` are the known addresses of the old machines.
    pub(super) fn replace_with(
        &self,
        new_name: &str,
        source: &str,
        mut hosts: Vec<String>,
    ) -> Result<ReplacedControlPlane> {
        if self.workers.iter().any(|worker| worker == new_name) {
            bail!(
                "the cluster already has a worker named {new_name}. Choose another name with --node-name"
            );
        }
        let nodes = &self.control_plane_nodes;
        if self.has_control_plane_node(new_name) && self.uses_cloud_provider() {
            bail!(
                "the Node {new_name} is bound to a lost machine by its provider ID, which cannot \
                 be changed. Choose another name with --node-name"
            );
        }
        let endpoint = text_at(&self.kubeadm, "/controlPlaneEndpoint");
        let is_endpoint = |host: &String| host == endpoint || host == parse_url_host(endpoint);
        let is_node_address = hosts.iter().any(is_endpoint);
        let addresses = nodes
            .iter()
            .flat_map(|node| items_at(node, "/status/addresses"));
        let internal = addresses.filter(|entry| text_at(entry, "/type") == "InternalIP");
        hosts.extend(internal.map(|entry| text_at(entry, "/address").to_string()));
        // A kubelet can report a virtual IP as its own address.
        hosts.retain(|host| is_node_address || !is_endpoint(host));
        hosts.sort();
        hosts.dedup();
        let template = nodes
            .iter()
            .find(|node| name(node) == source)
            .or(nodes.first());
        let template = template.unwrap_or(&Value::Null);
        let mut labels = labels(template);
        labels.retain(|key, _| !MACHINE_LABELS.iter().any(|prefix| key.starts_with(prefix)));
        labels.entry(CONTROL_PLANE_LABEL).or_insert("".into());
        let mut taints = items_at(template, "/spec/taints").to_vec();
        taints.retain(|taint| {
            !CONDITION_TAINTS
                .iter()
                .any(|prefix| text_at(taint, "/key").starts_with(prefix))
        });
        let lost = nodes.iter().filter(|node| name(node) != new_name);
        Ok(ReplacedControlPlane {
            nodes: lost
                .map(|node| (name(node).into(), text_at(node, "/metadata/uid").into()))
                .collect(),
            endpoint: (!endpoint.is_empty() && !is_node_address).then(|| endpoint.into()),
            accepts_joins: !endpoint.is_empty(),
            hosts,
            labels,
            taints,
        })
    }
}

fn name(object: &Value) -> &str {
    text_at(object, "/metadata/name")
}

fn labels(object: &Value) -> Map<String, Value> {
    let labels = object
        .pointer("/metadata/labels")
        .and_then(Value::as_object);
    labels.cloned().unwrap_or_default()
}
