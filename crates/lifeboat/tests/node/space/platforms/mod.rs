//! Tests that `space` finds and frees a full etcd on each platform without connection flags.

mod members;

use crate::support::node::{text, told};
use crate::support::platform_node::Node;
use rstest::rstest;
use std::process::Output;
use test_support::node_trees::NodeTreeKind;

/// The key of OpenShift's `Etcd` configuration object.
const OPENSHIFT_ETCD: &str = "/kubernetes.io/operator.openshift.io/etcds/cluster";
const DEFRAGMENTATION_IS_OFF: &str =
    r#"{"status":{"conditions":[{"type":"DefragControllerDisabled","status":"True"}]}}"#;

fn full(kind: NodeTreeKind) -> Option<Node> {
    let node = Node::start_with(kind, vec!["--quota-backend-bytes=2097152".into()])?;
    if kind == NodeTreeKind::OpenShiftSingleNode {
        let put = ["put", OPENSHIFT_ETCD, DEFRAGMENTATION_IS_OFF];
        node.server.etcdctl_ok(&put);
    }
    let value = "x".repeat(100_000);
    let put = || {
        node.server
            .etcdctl(&["put", "key", &value])
            .status
            .success()
    };
    let writes = (0..100).take_while(|_| put()).count();
    assert!((5..100).contains(&writes), "{writes}");
    Some(node)
}

fn free(node: &Node, more: &[&str]) -> Output {
    let backups = node.path("/backups");
    let flags = ["space", "--free", "--yes", "--watch-for=0s", "--min-free=1"];
    let path = ["--backup-path", text(&backups)];
    node.lifeboat(&[&flags, &path[..], more].concat())
}

#[rstest]
fn it_is_found_and_takes_writes_again(
    #[values(
        NodeTreeKind::Kubeadm,
        NodeTreeKind::Kubespray,
        NodeTreeKind::Debian,
        NodeTreeKind::MicroShift,
        // These defragment etcd themselves, but never compact it.
        NodeTreeKind::OpenShift,
        NodeTreeKind::K3s,
        NodeTreeKind::Rke2,
        // The administrator has disabled the platform's defragmentation.
        NodeTreeKind::OpenShiftSingleNode
    )]
    kind: NodeTreeKind,
) {
    let Some(node) = full(kind) else {
        return;
    };
    let output = free(&node, &[]);
    assert!(output.status.success(), "{}", told(&output));
    node.server.etcdctl_ok(&["put", "key", "value"]);
}
