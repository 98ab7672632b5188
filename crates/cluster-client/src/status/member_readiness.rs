//! Reads what the API server knows about the health of a node's etcd member.

use crate::lenient_decode::{self, MaybeParsed};
use crate::object_names::{ETCD_POD_LABELS, ETCD_POD_NAMESPACE};
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::ListParams;
use kube::{Api, Client};

/// The `Ready` conditions of a node and of its etcd static pod. `None` means that the object does
/// not exist or cannot be read.
#[derive(Debug, Clone, Copy, Default)]
pub struct MemberReadiness {
    pub node: Option<bool>,
    pub etcd_pod: Option<bool>,
}

pub async fn read(client: &Client, node: &str) -> MemberReadiness {
    let (node, etcd_pod) =
        futures::future::join(is_node_ready(client, node), is_etcd_ready(client, node)).await;
    MemberReadiness { node, etcd_pod }
}

async fn is_node_ready(client: &Client, node: &str) -> Option<bool> {
    // `status` needs permission to list nodes, but not to get them.
    let params = ListParams::default().fields(&format!("metadata.name={node}"));
    let api: Api<MaybeParsed<Node>> = Api::all(client.clone());
    let (mut nodes, _) = lenient_decode::list(&api, &params).await.ok()?;
    let conditions = nodes.pop()?.status?.conditions?;
    let ready = conditions
        .iter()
        .find(|condition| condition.type_ == "Ready")?;
    Some(ready.status == "True")
}

async fn is_etcd_ready(client: &Client, node: &str) -> Option<bool> {
    let params = ListParams::default()
        .labels(ETCD_POD_LABELS)
        .fields(&format!("spec.nodeName={node}"));
    let mut pods = lenient_decode::list_in::<Pod>(client, ETCD_POD_NAMESPACE, &params)
        .await
        .ok()?;
    // The pod's own condition would also depend on a sidecar.
    let containers = pods.pop()?.status?.container_statuses?;
    Some(
        containers
            .iter()
            .find(|container| container.name == "etcd")?
            .ready,
    )
}
