//! Tests restoring a kubeadm cluster onto a machine with another name and address.

use crate::restore::block;
use crate::support::kubeadm::steps::{fill, provide_bucket, wait_for_offsite_changes};
use crate::support::kubeadm::{KubeadmFixture, REPOSITORY, wait_until};
use crate::support::node::told;
use std::process::Output;
use std::time::Instant;
use test_support::kubernetes::binaries;
use test_support::kubernetes::faults::ClusterFault;
use test_support::real_nodes::kit::PAUSE;
use test_support::real_nodes::{NodeFilesystem, NodeKit};

/// The S3 server runs on the worker, which survives.
const SHELL: &str = "cd /root; export PATH=$PATH:/usr/local/bin AWS_REGION=us-east-1 \
    AWS_ENDPOINT_URL=http://10.78.0.14:9000 AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test-secret";
const JOIN_FLAGS: &str = "--ignore-preflight-errors=SystemVerification,Swap";

fn run(nodes: &KubeadmFixture, node: &str, script: &str) -> Output {
    let output = nodes
        .node(node)
        .run(&["bash", "-euc", &format!("{SHELL}\n{script}")]);
    nodes.step(&format!("{node}: {script}\n{}", told(&output)));
    output
}

fn ok(nodes: &KubeadmFixture, node: &str, script: &str) -> String {
    let output = run(nodes, node, script);
    assert!(output.status.success(), "{node}: {script}");
    String::from_utf8(output.stdout).unwrap()
}

fn eventually(nodes: &KubeadmFixture, node: &str, script: &str) {
    wait_until(script, || {
        run(nodes, node, script).status.success().then_some(())
    });
}

fn add_machine(nodes: &mut KubeadmFixture) {
    let name = nodes.cluster.add_blank_node().unwrap().name();
    nodes.load_image_on(&name);
    // kubeadm looks for the container runtime in /var/run, which distributions link to /run.
    let setup = format!("rm -rf /var/run; ln -s /run /var/run\n{}", block("program"));
    nodes.node(&name).run_ok(&["bash", "-euc", &setup]).unwrap();
}

fn copy(nodes: &KubeadmFixture, from: &str, to: &str, path: &str) {
    let content = std::fs::read(nodes.node(from).root().join(path)).unwrap();
    nodes.node(to).write(path, &content).unwrap();
}

/// Returns the PIDs of the pod's container once it is running.
fn start_pod(nodes: &KubeadmFixture, control_plane: &str, worker: &str, name: &str) -> Vec<String> {
    let place = format!(r#"{{"spec":{{"nodeSelector":{{"kubernetes.io/hostname":"{worker}"}}}}}}"#);
    eventually(
        nodes,
        control_plane,
        &format!("kubectl run {name} --image=registry.k8s.io/pause:{PAUSE} --overrides='{place}'"),
    );
    wait_until(name, || {
        nodes
            .node(worker)
            .container_pids(name)
            .ok()
            .filter(|pids| !pids.is_empty())
    })
}

fn join_worker(nodes: &KubeadmFixture, control_plane: &str, worker: &str) {
    let join = ok(
        nodes,
        control_plane,
        "kubeadm token create --print-join-command",
    );
    ok(nodes, worker, &format!("{} {JOIN_FLAGS}", join.trim()));
}

/// Returns the printed commands that start with one of `starts`.
fn printed(output: &str, starts: &[&str]) -> String {
    let lines = output
        .lines()
        .map(str::trim)
        .filter(|line| starts.iter().any(|start| line.starts_with(start)));
    lines.collect::<Vec<_>>().join("\n")
}

/// Set `LIFEBOAT_TEST_DATABASE_MIB` for the timing in docs/reference/benchmarks.md.
#[test]
#[ignore = "runs seven machines"]
fn a_destroyed_control_plane_is_restored_from_a_bucket() {
    let Some(gateway) = binaries::require_tool("versitygw") else {
        return;
    };
    let Some(mut nodes) = KubeadmFixture::start(3, NodeFilesystem::Ext4) else {
        return;
    };
    add_machine(&mut nodes);
    add_machine(&mut nodes);
    join_worker(&nodes, "node1", "node4");
    let pids = start_pod(&nodes, "node1", "node4", "survivor");
    let target = provide_bucket(&nodes, &gateway, "node4");
    ok(
        &nodes,
        "node1",
        "kubectl label node node{1,2,3} team=platform topology.kubernetes.io/zone=a; kubectl taint node node{1,2,3} dedicated=api:PreferNoSchedule",
    );
    // After the zone label changes, kube-proxy 1.37 lacks its rule for the API server's Service.
    ok(
        &nodes,
        "node1",
        "kubectl -n kube-system delete pods -l k8s-app=kube-proxy",
    );
    fill(
        &nodes,
        "node1",
        std::env::var("LIFEBOAT_TEST_DATABASE_MIB").map_or(5, |mib| mib.parse().unwrap()),
    );
    nodes.install(&["--crds"]);
    wait_until("a backup", || nodes.kept("node1").pop());
    nodes.apply(&target);
    wait_for_offsite_changes(&nodes);
    nodes.kubectl_ok(&["create", "configmap", "after-the-backup"]);
    wait_for_offsite_changes(&nodes);
    copy(&nodes, "node4", "node5", "root/key.txt");

    let restore = format!("{} --yes", block("new-machine"));
    let state = "kubectl get nodes -o custom-columns=:metadata.uid; kubectl get cm -A -o custom-columns=:metadata.name,:data | sha256sum";
    let before = ok(&nodes, "node1", state);
    let refused = run(&nodes, "node5", &restore);
    assert!(refused.status.code() == Some(1) && told(&refused).contains("is still running"));
    assert_eq!(ok(&nodes, "node1", state), before);
    ok(
        &nodes,
        "node5",
        &format!("test ! -e /etc/kubernetes; test ! -e /var/lib/etcd; rm -r {REPOSITORY}"),
    );

    for node in ["node/node1", "node/node2", "node/node3"] {
        nodes.fault(ClusterFault::Stop, node);
    }
    let started = Instant::now();
    let output = ok(&nodes, "node5", &restore);
    assert_eq!(
        ok(&nodes, "node5", "kubectl get nodes -o name"),
        "node/node4\nnode/node5\n"
    );
    nodes.step(&format!("the restore took {:?}", started.elapsed()));
    ok(&nodes, "node5", "kubectl get configmap after-the-backup");
    let node = ok(
        &nodes,
        "node5",
        "kubectl get node node5 -o jsonpath='{.metadata.labels}{.spec.taints}'",
    );
    assert!(
        ["platform", "control-plane", "dedicated"]
            .iter()
            .all(|kept| node.contains(kept))
            && !node.contains("zone")
    );
    assert!(
        nodes
            .node("node5")
            .container_pids("kube-controller-manager")
            .unwrap()
            .is_empty()
    );

    let move_endpoint = "sed -i 's/.* api.nodes.test/10.78.0.15 api.nodes.test/' /etc/hosts";
    ok(&nodes, "node5", move_endpoint);
    ok(
        &nodes,
        "node4",
        &format!("{move_endpoint}\n{}", printed(&output, &["systemctl"])),
    );
    ok(&nodes, "node5", &printed(&output, &["etcd-lifeboat"]));
    start_pod(&nodes, "node5", "node4", "newcomer");
    for name in ["node6", "node7"] {
        add_machine(&mut nodes);
        let join = ok(
            &nodes,
            "node5",
            &printed(&output, &["key=", "kubeadm token"]),
        );
        ok(
            &nodes,
            name,
            &format!("{move_endpoint}; {} {JOIN_FLAGS}", join.trim()),
        );
    }
    eventually(
        &nodes,
        "node5",
        "kubectl wait --for=condition=Ready node node4 node5 node6 node7",
    );
    wait_until("a backup on a joined node", || nodes.kept("node7").pop());
    eventually(&nodes, "node5", "etcd-lifeboat status");
    assert_eq!(
        nodes.node("node4").container_pids("survivor").unwrap(),
        pids
    );
}

/// Uses kubeadm's defaults, which are RSA keys and no `controlPlaneEndpoint`.
#[test]
#[ignore = "takes several minutes"]
fn a_backup_with_expired_certificates_and_manual_edits_is_restored() {
    let Some(kit) = NodeKit::require() else {
        return;
    };
    let mut nodes = KubeadmFixture::start_empty(kit, 0, NodeFilesystem::Ext4);
    (0..3).for_each(|_| add_machine(&mut nodes));
    let config = nodes
        .cluster
        .init_config(nodes.node("node1"))
        .replace("encryptionAlgorithm: ECDSA-P256\n", "");
    let encryption = "apiServer: {extraArgs: [{name: encryption-provider-config, value: /etc/kubernetes/pki/keys.yaml}]}";
    let config = config.replace("controlPlaneEndpoint: api.nodes.test:6443", encryption);
    let keys = "{kind: EncryptionConfiguration, apiVersion: apiserver.config.k8s.io/v1, resources: [{resources: [secrets, configmaps], \
        providers: [{aescbc: {keys: [{name: key1, secret: AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=}]}}]}]}";
    for (path, text) in [
        ("root/init.yaml", config.clone()),
        (
            "root/expire.yaml",
            config.replace(encryption, "certificateValidityPeriod: 1s"),
        ),
        ("etc/kubernetes/pki/keys.yaml", format!("---\n{keys}")),
    ] {
        nodes.node("node1").write(path, text.as_bytes()).unwrap();
    }
    ok(
        &nodes,
        "node1",
        "kubeadm init --config init.yaml --skip-phases=addon/coredns > /dev/null; kubectl create secret generic shop --from-literal=a=b",
    );
    join_worker(&nodes, "node1", "node2");
    let pids = start_pod(&nodes, "node1", "node2", "survivor");
    ok(
        &nodes,
        "node1",
        &format!(
            r"
        systemctl stop kubelet
        sed -i 's/^    - kube-apiserver$/&\n    - --event-ttl=3h # by hand/' /etc/kubernetes/manifests/kube-apiserver.yaml
        echo 'kind: Pod' > /etc/kubernetes/manifests/kube-vip.yaml
        for name in apiserver apiserver-kubelet-client etcd-peer admin.conf controller-manager.conf scheduler.conf; do
            kubeadm certs renew $name --config expire.yaml
        done
        while openssl x509 -checkend 0 -noout -in /etc/kubernetes/pki/apiserver.crt; do sleep 1; done
        etcd-lifeboat backup; tar -cf backup.tar {REPOSITORY}/2*"
        ),
    );
    copy(&nodes, "node1", "node3", "root/backup.tar");
    ok(&nodes, "node3", "tar -xf backup.tar -C /");
    let proposed = printed(
        &told(&run(&nodes, "node3", "etcd-lifeboat cluster-restore")),
        &["etcd-lifeboat"],
    );
    assert!(told(&run(&nodes, "node3", &proposed)).contains("https://10.78.0.11:6443"));
    nodes.fault(ClusterFault::Stop, "node/node1");

    let restore = proposed.replace("--dry-run", "--without node1 --yes");
    let interrupted = format!(
        "LIFEBOAT_TEST_KILLED_AT_STEP=150 {restore} || true; etcd-lifeboat cluster-restore"
    );
    ok(
        &nodes,
        "node3",
        &format!("{interrupted} --rollback; test ! -e /etc/kubernetes/pki"),
    );
    let output = ok(&nodes, "node3", &format!("{interrupted} --resume"));
    assert!(output.contains("mv /etc/kubernetes/other-manifests/kube-vip.yaml"));
    // The administrator changes their mind, and restores again.
    let again = ok(
        &nodes,
        "node3",
        &format!("etcd-lifeboat cluster-restore --stand-down --yes; {restore}"),
    );
    assert!(!again.contains("Power off these nodes"));
    ok(&nodes, "node3", &printed(&output, &["kubectl"]));
    ok(&nodes, "node2", &printed(&output, &["sed", "systemctl"]));
    ok(&nodes, "node3", &printed(&output, &["etcd-lifeboat"]));
    start_pod(&nodes, "node3", "node2", "newcomer");
    assert_eq!(
        nodes.node("node2").container_pids("survivor").unwrap(),
        pids
    );
    eventually(
        &nodes,
        "node3",
        "kubectl -n kube-system rollout status daemonset kube-proxy --timeout=30s",
    );
    ok(
        &nodes,
        "node3",
        "kubectl get secret shop; kubectl logs survivor; pgrep -f event-ttl=[3]h; etcd-lifeboat cluster-restore",
    );
    let leftovers = "(kubectl get cm,endpointslices,nodes -A -o yaml; cat /etc/kubernetes/*.conf /etc/kubernetes/manifests/* /var/lib/kubelet/*.*) | grep -F 10.78.0.11";
    assert_eq!(told(&run(&nodes, "node3", leftovers)), "");
    assert!(!ok(&nodes, "node3", "kubeadm certs check-expiration").contains("invalid"));
    ok(
        &nodes,
        "node3",
        "kubeadm certs renew all; kubeadm upgrade plan $(kubeadm version -o short) --ignore-preflight-errors=all",
    );
}
