//! Tests that the commands in the documentation work as written, in page order, on a real API
//! server and its nodes.

use crate::support::cluster::{OperatorCluster, bare_cluster, get};
use crate::support::manual::{Shell, blocks, page};
use crate::support::node;
use crate::support::node::{told, wait_until};
use std::process::Output;

const TUTORIAL: &str = "tutorials/kubernetes";
const INSTALL: &str = "how-to/install";
const UPGRADE: &str = "how-to/upgrade";
const UNINSTALL: &str = "how-to/uninstall";

/// The pages in the order in which their commands run.
const PAGES: [&str; 16] = [
    TUTORIAL,
    INSTALL,
    UPGRADE,
    "how-to/migrate-api-groups",
    "reference/support",
    "how-to/schedule-and-retention",
    "reference/annotations",
    "how-to/volumes",
    "how-to/sidecar",
    "reference/platforms",
    "concepts/security",
    "runbooks/troubleshooting",
    "concepts/how-it-works",
    "concepts/retention",
    "how-to/systemd",
    UNINSTALL,
];

#[test]
fn each_command_in_the_pages_works_as_it_is_written() {
    let Some(mut cluster) = bare_cluster(1, None) else {
        return;
    };
    let Some(shell) = Shell::new(&cluster) else {
        return;
    };
    // The operator's permissions may be deleted before its pods.
    cluster.may_be_refused = true;
    let gone = |cluster: &OperatorCluster| {
        wait_until("its namespace to go", || {
            get(cluster, &["namespace", "etcd-lifeboat"])
                .is_none()
                .then_some(())
        });
    };
    let works = |commands: &str, output: &Output| {
        assert!(output.status.success(), "{commands}\n{}", told(output));
        println!("{commands}\n{}", told(output));
    };
    let calm = || {
        wait_until("that all is well", || {
            shell
                .run("etcd-lifeboat status")
                .status
                .success()
                .then_some(())
        });
    };
    let run_all = |name: &str, place: &str| {
        for block in blocks(&page(name)) {
            if block.tag == place {
                works(&block.commands, &shell.run(&block.commands));
            }
        }
    };
    // The release tests run the commands that install the binary and the plugin.
    let plugin = "ln -s etcd-lifeboat bin/kubectl-lifeboat";
    works(plugin, &shell.run(plugin));
    for name in [INSTALL, UPGRADE, UNINSTALL] {
        run_all(name, "helm");
    }
    gone(&cluster);
    let first = &blocks(&page(TUTORIAL))[0];
    works(&first.commands, &shell.run(&first.commands));
    // The pages expect the reader to have created this claim.
    cluster.apply("{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: etcd-backups, namespace: etcd-lifeboat}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}");
    for name in PAGES.into_iter().filter(|name| *name != UNINSTALL) {
        for block in blocks(&page(name)) {
            let on_a_node = match block.tag.as_str() {
                "" if block.commands == first.commands => continue,
                "" => false,
                "on-a-node" => true,
                // These ran above, or need a release, systemd, kubeadm nodes or volumes: other tests run them.
                "helm" | "release" | "systemd" | "kubeadm-node" | "kubeadm" | "volume" => continue,
                // These need OpenShift or third-party tools.
                "openshift" | "age" | "kyverno" | "untested" => continue,
                other => panic!("{name}: unknown block tag {other:?}"),
            };
            // Its claim is never bound in this cluster, so `status` would report a problem.
            let _ = shell.run("kubectl delete backup nightly");
            calm();
            let output = if on_a_node {
                shell.run_on(&cluster.nodes()[0].root, &block.commands)
            } else {
                shell.run(&block.commands)
            };
            works(&block.commands, &output);
        }
    }
    run_all(UNINSTALL, "");
    gone(&cluster);
    let left = shell.run("kubectl get crd -o name");
    assert_eq!(told(&left), "");
    let repository = cluster.nodes()[0].root.join("var/lib/etcd-auto-backup");
    assert!(!node::names(&repository, "backup").is_empty());
}

#[test]
fn inline_commands_also_appear_in_a_code_block() {
    let pages = PAGES.map(page);
    let commands: Vec<_> = pages
        .iter()
        .flat_map(|text| blocks(text))
        .map(|block| block.commands)
        .collect();
    for (name, text) in PAGES.iter().zip(&pages) {
        let outside: String = text
            .split("```")
            .step_by(2)
            .map(|part| format!("{part}\n"))
            .collect();
        for word in outside.split('`').skip(1).step_by(2) {
            let is_command = ["kubectl ", "helm ", "etcd-lifeboat "]
                .iter()
                .any(|program| word.starts_with(program));
            let known = commands.iter().any(|command| command.contains(word));
            assert!(!is_command || known, "{name}: {word:?} is in no block");
        }
    }
}
