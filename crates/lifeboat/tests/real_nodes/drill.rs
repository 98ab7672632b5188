//! Tests nightly drills and the audit report on a kubeadm node, with production mounts and users.

use crate::restore::block;
use crate::support::kubeadm::{KubeadmFixture, NAMESPACE, REPOSITORY, wait_until};
use crate::support::node::told;
use serde_json::Value;
use test_support::real_nodes::{NodeFilesystem, NodeKit};

/// Makes the server forget its last drill, so that the next one does not wait for the night.
fn forget_last_drill(nodes: &KubeadmFixture) {
    nodes
        .node("node1")
        .run_ok(&["rm", "-f", &format!("{REPOSITORY}/.drill.json")])
        .unwrap();
}

fn wait_for_status(nodes: &KubeadmFixture, expected: &str) {
    let status = wait_until(expected, || {
        let status = told(&nodes.lifeboat(&["status"]));
        assert!(
            status.contains(expected) || !status.contains("failed at step"),
            "{status}"
        );
        if status.contains("drill was skipped") {
            nodes.step(&status);
            forget_last_drill(nodes);
        }
        status.contains(expected).then_some(status)
    });
    nodes.step(&status);
}

#[test]
#[ignore = "takes several minutes"]
fn drills_run_by_default_and_start_etcd_with_an_image() {
    let Some(kit) = NodeKit::require() else {
        return;
    };
    let image = format!("--drill-image=registry.k8s.io/etcd:{}", kit.etcd_tag);
    let mut nodes = KubeadmFixture::start_empty(kit, 1, NodeFilesystem::Ext4);
    nodes.image_environment = &["LIFEBOAT_TEST_DRILL_DELAY_S=3"];
    nodes.load_image_on("node1");
    let shell = |script: &str| {
        let output = nodes
            .node("node1")
            .run_ok(&[
                "bash",
                "-euc",
                &format!("PATH=$PATH:/usr/local/bin\n{script}"),
            ])
            .unwrap();
        nodes.step(&format!("{script}\n{output}"));
        output
    };
    nodes.install(&["--crds"]);
    wait_for_status(&nodes, "(etcd was not started)");

    nodes.install(&["--crds", &image]);
    nodes.wait_for_servers(|container| container["args"].to_string().contains("--drill-job"));
    forget_last_drill(&nodes);
    wait_for_status(&nodes, "restored and started in");
    shell(&format!(
        "kubectl -n {NAMESPACE} wait --for=condition=Complete job --all --timeout=5m; test ! -e {REPOSITORY}/.drill"
    ));
    let log = shell(&format!(
        "kubectl -n {NAMESPACE} logs -l app=etcd-lifeboat-drill -c worker"
    ));
    assert_eq!(log.matches("passed").count(), 4);

    // On the node, the command finds etcd in its container.
    shell(&block("program"));
    assert!(
        shell("ln -s etcd-lifeboat /usr/local/bin/kubectl-lifeboat; etcd-lifeboat drill")
            .contains("restored and started")
    );

    // The archive has no key for this object.
    shell(
        "cd /etc/kubernetes/pki/etcd; etcdctl --cacert ca.crt --cert peer.crt --key peer.key \
        put /registry/example.com/widgets/default/a k8s:enc:aescbc:v1:lost:data; etcd-lifeboat backup",
    );
    forget_last_drill(&nodes);
    wait_for_status(&nodes, "no aescbc key lost");
    wait_until("an event", || {
        nodes.events().contains("DrillFailed").then_some(())
    });

    let report = shell("kubectl lifeboat report --since 90d");
    for expected in [
        "restored and started in",
        "| failed |",
        "no off-site upload",
    ] {
        assert!(report.contains(expected), "{expected}");
    }
    assert!(shell("kubectl lifeboat report -o csv --rpo 1s").contains("\ngap in backups,node1,"));
    let report: Value = serde_json::from_str(&shell("kubectl lifeboat report -o json")).unwrap();
    assert!(report["nodes"][0]["days"][0]["backup_rpo_seconds"].is_i64());

    shell("kubectl annotate backup default lifeboat.etcd.io/drills=off");
    wait_until("drills to be off", || {
        nodes.get(&["nodebackup", "node1"])?["status"]["drill"]
            .is_null()
            .then_some(())
    });
}
