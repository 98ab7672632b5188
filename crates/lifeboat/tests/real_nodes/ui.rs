//! Runs the browser test against a kubeadm cluster, whose pods have their production memory limits.

use crate::support::kubeadm::{KubeadmFixture, steps::restarts};
use crate::support::node::told;
use std::path::Path;
use test_support::kubernetes::binaries;
use test_support::real_nodes::NodeFilesystem;
use test_support::web_ui::require_browser_test;

#[test]
#[ignore = "takes several minutes"]
fn web_ui_works_through_real_kubelets() {
    let Some((script, kubernetes)) = require_browser_test().zip(binaries::require()) else {
        return;
    };
    let Some(nodes) = KubeadmFixture::start(3, NodeFilesystem::Ext4) else {
        return;
    };
    nodes.install(&["--crds"]);
    nodes.wait_until_well(3);
    let dir = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(
        env!("CARGO_BIN_EXE_etcd-lifeboat"),
        dir.path().join("kubectl-lifeboat"),
    )
    .unwrap();
    std::os::unix::fs::symlink(kubernetes.program("kubectl"), dir.path().join("kubectl")).unwrap();
    let path = format!(
        "{}:{}",
        dir.path().display(),
        std::env::var("PATH").unwrap()
    );
    let all_restarts = || ["node1", "node2", "node3"].map(|node| restarts(&nodes, node));
    let before = all_restarts();
    let output = nodes
        .cluster
        .command(Path::new("node"))
        .unwrap()
        .arg(script)
        .arg("Yes:")
        .env("PATH", path)
        .env("XDG_STATE_HOME", dir.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", told(&output));
    assert_eq!(all_restarts(), before);
}
