//! Tests `recover` on kubeadm nodes with real kubelets, over a real sshd.

use crate::restore::{
    block, config_map, create_config_map, delete_data, run_runbook_block, situation,
};
use crate::support::kubeadm::{KubeadmFixture, wait_until};
use crate::support::node::told;
use crate::support::workstation::{PASSWORD, Workstation};
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use test_support::kubernetes::faults::ClusterFault;
use test_support::real_nodes::{NodeFilesystem, RealNode};

const ALL: [&str; 3] = ["node1", "node2", "node3"];
const UNATTENDED: &str = "node1 node2 node3 --yes --continue";
const ETCDCTL: &str = "etcdctl --cacert /etc/kubernetes/pki/etcd/ca.crt --command-timeout 3s \
    --cert /etc/kubernetes/pki/etcd/peer.crt --key /etc/kubernetes/pki/etcd/peer.key";

/// Returns the arguments of `recover` in a runbook block.
fn documented(word: &str) -> String {
    let block = block(word);
    block
        .strip_prefix("kubectl lifeboat recover ")
        .unwrap()
        .into()
}

fn shell(node: &RealNode, script: &str) -> String {
    node.run_ok(&["bash", "-ec", script]).unwrap()
}

fn serve(station: &Workstation, node: &RealNode) {
    // On a real node, these are among the system's programs.
    shell(
        node,
        "ln -sf /opt/kit/bin/ctr /opt/kit/bin/systemctl /usr/local/bin/",
    );
    let run = |script: &str| node.run(&["bash", "-c", script]);
    station.add_host(&node.name(), &node.address(), run);
}

fn start() -> Option<(KubeadmFixture, Workstation)> {
    let nodes = KubeadmFixture::start(3, NodeFilesystem::Ext4)?;
    let station = Workstation::create(|program| nodes.cluster.workstation_command(program))?;
    for node in nodes.cluster.nodes() {
        serve(&station, node);
    }
    nodes.install(&[]);
    nodes.wait_until_well(3);
    Some((nodes, station))
}

/// Returns the cluster ID and the IDs of the voting members, as one node reports them.
fn membership(nodes: &KubeadmFixture, node: &str) -> Option<(u64, BTreeSet<u64>)> {
    let list = format!("{ETCDCTL} member list -w json");
    let list = nodes.node(node).run_ok(&["sh", "-c", &list]).ok()?;
    let list: Value = serde_json::from_str(&list).unwrap();
    let members = list["members"].as_array()?.iter();
    let voters = members.filter(|member| member["isLearner"].is_null());
    let ids = voters.map(|member| member["ID"].as_u64().unwrap());
    Some((list["header"]["cluster_id"].as_u64()?, ids.collect()))
}

/// Asserts that all nodes form one cluster, and returns its ID and members.
fn one_cluster(nodes: &KubeadmFixture) -> (u64, BTreeSet<u64>) {
    let [first, others @ ..] =
        ALL.map(|node| wait_until("the member list", || membership(nodes, node)));
    assert!(
        first.1.len() == 3 && others.iter().all(|other| *other == first),
        "{first:?} {others:?}"
    );
    first
}

fn journal(nodes: &KubeadmFixture, node: &str) -> Value {
    let path = nodes
        .node(node)
        .root()
        .join("etc/kubernetes/etcd-lifeboat/journal.json");
    serde_json::from_slice(&std::fs::read(path).unwrap_or_default()).unwrap_or_default()
}

fn has_controllers(nodes: &KubeadmFixture, node: &str) -> bool {
    let manifest = "etc/kubernetes/manifests/kube-controller-manager.yaml";
    nodes.node(node).root().join(manifest).exists()
}

/// Wipes the members, and waits until the first one has restarted as an empty cluster.
fn wipe(nodes: &mut KubeadmFixture, names: &[&str]) {
    for node in names {
        delete_data(nodes, node);
    }
    for node in names {
        nodes.fault(ClusterFault::Restart, &format!("etcd/{node}"));
    }
    wait_until("the empty cluster", || {
        (membership(nodes, "node1")?.1.len() == 1).then_some(())
    });
}

/// Runs the binary that `recover` has left on a node.
fn on_node(nodes: &KubeadmFixture, node: &str, args: &str) -> std::process::Output {
    let command = format!("/opt/etcd-lifeboat/*/etcd-lifeboat {args}");
    nodes.node(node).run(&["sh", "-c", &command])
}

#[test]
#[ignore = "slow; prints the timings in docs/reference/benchmarks.md"]
fn three_wiped_members_are_back_with_the_last_write_and_one_wiped_member_rejoins() {
    let Some((mut nodes, station)) = start() else {
        return;
    };
    let original = one_cluster(&nodes);
    create_config_map(&nodes, "last-write");
    wipe(&mut nodes, &ALL);
    // The runbook gets the same binary, without its debug information, from the image.
    let binary = nodes.cluster.dir().join("etcd-lifeboat");
    let start = Instant::now();
    let output = station.recover(
        &format!("{UNATTENDED} --node-binary {}", binary.display()),
        0,
    );
    let command = start.elapsed();
    nodes.cluster.wait_until_ready().unwrap();
    let ready = start.elapsed();
    assert!(config_map(&nodes, "last-write"));
    assert_ne!(one_cluster(&nodes).0, original.0);
    assert!(output.lines().count() <= 30);

    // The same failure, with the runbook for sites without SSH.
    nodes.wait_until_well(3);
    wipe(&mut nodes, &ALL);
    let start = Instant::now();
    for word in ["program", "diagnose", "stand-down"] {
        for node in ALL {
            match word {
                "diagnose" => assert_ne!(situation(&nodes, node), "member-lost"),
                word => drop(run_runbook_block(&nodes, node, word)),
            }
        }
    }
    for word in ["newest", "continue", "backup"] {
        run_runbook_block(&nodes, "node1", word);
    }
    for node in ["node2", "node3"] {
        run_runbook_block(&nodes, node, "join");
        run_runbook_block(&nodes, node, "continue-there");
    }
    let manual = start.elapsed();
    nodes.cluster.wait_until_ready().unwrap();
    println!(
        "recover ended after {command:.0?}, and all nodes were ready after {ready:.0?}\n\
         the runbook ended after {manual:.0?}, and all nodes were ready after {:.0?}",
        start.elapsed()
    );

    // Only the first member is wiped.
    let before = one_cluster(&nodes);
    create_config_map(&nodes, "before-the-wipe");
    wipe(&mut nodes, &["node1"]);
    station.recover(&documented("recover-plan"), 0);
    station.recover(&format!("{} --yes", documented("recover")), 0);
    let after = one_cluster(&nodes);
    assert_eq!(
        (after.0, after.1.intersection(&before.1).count()),
        (before.0, 2)
    );
    assert!(config_map(&nodes, "before-the-wipe") && has_controllers(&nodes, "node1"));
}

#[test]
#[ignore = "takes several minutes"]
fn unsafe_requests_change_nothing_and_a_backed_up_empty_cluster_is_replaced() {
    let Some((mut nodes, station)) = start() else {
        return;
    };
    let original = one_cluster(&nodes);
    let rollback = "--from node1:latest --yes --continue";
    let assert_untouched = |nodes: &KubeadmFixture| {
        assert!(
            ALL.iter()
                .all(|node| journal(nodes, node).is_null() && has_controllers(nodes, node))
        );
        assert_eq!(one_cluster(nodes), original);
    };

    // The connection ends during the upload.
    station.configure(
        "ProxyCommand bash -c 'exec 3<>/dev/tcp/%h/22; cat <&3 & stdbuf -o0 head -c 3000000 >&3; kill $!'",
    );
    station.recover(&format!("node1 node2 node3 {rollback}"), 1);
    wait_until("that the partial upload is removed", || {
        shell(nodes.node("node1"), "find /opt/etcd-lifeboat -type f")
            .is_empty()
            .then_some(())
    });

    // A host key has changed, and the user's configuration would accept that.
    station.configure("StrictHostKeyChecking no");
    let known = std::fs::read_to_string(station.path("known_hosts")).unwrap();
    let swapped = known
        .replace(".12 ", ".x ")
        .replace(".13 ", ".12 ")
        .replace(".x ", ".13 ");
    std::fs::write(station.path("known_hosts"), swapped).unwrap();
    station.recover(&format!("node1 node2 node3 {rollback}"), 1);
    std::fs::write(station.path("known_hosts"), known).unwrap();
    station.configure("");

    // One host is blank, and then the first node of another cluster.
    nodes.cluster.add_blank_node().unwrap();
    let foreign = nodes.node("node4");
    serve(&station, foreign);
    station.recover(&format!("node1 node2 node3 node4 {rollback}"), 1);
    let config = nodes.cluster.init_config(foreign);
    foreign
        .write("root/kubeadm.yaml", config.as_bytes())
        .unwrap();
    shell(
        foreign,
        "for phase in 'certs all' 'etcd local'; do kubeadm init phase $phase --config /root/kubeadm.yaml; done",
    );
    station.recover("node1 node2 node3 node4 --yes", 1);
    station.recover(&format!("node1 node2 node3 node4 {rollback}"), 1);
    nodes.fault(ClusterFault::Stop, "node/node4");
    assert_untouched(&nodes);

    // The majority is behind a partition that spares SSH.
    let cut =
        "nft 'add table inet cut; add chain inet cut in { type filter hook input priority 0; };
        add rule inet cut in iifname eth0 tcp dport { 2379, 2380 } drop;
        add rule inet cut in iifname eth0 tcp sport { 2379, 2380 } drop'";
    shell(nodes.node("node1"), cut);
    for hosts in [
        "node1 node2 node3",
        "node1 --newest",
        "node1 node2 --without node3 --from node1",
    ] {
        station.recover(&format!("{hosts} --yes --continue"), 1);
    }
    shell(nodes.node("node1"), "nft delete table inet cut");
    assert_untouched(&nodes);
    nodes.step("etcd is untouched");

    create_config_map(&nodes, "last-write");
    wipe(&mut nodes, &ALL);
    wait_until("the empty cluster's namespace", || {
        let get = format!("{ETCDCTL} get --keys-only /registry/namespaces/kube-system");
        nodes
            .node("node1")
            .run_ok(&["sh", "-c", &get])
            .ok()
            .filter(|keys| keys.contains("kube-system"))
    });
    let backed_up = on_node(&nodes, "node1", "backup --min-free 1");
    assert!(backed_up.status.success(), "{}", told(&backed_up));
    let diagnosis = on_node(&nodes, "node2", "cluster-restore -o json");
    let diagnosis: Value = serde_json::from_slice(&diagnosis.stdout).unwrap();
    assert_eq!(diagnosis["situation"], "quorum-lost", "{diagnosis}");
    assert_eq!(
        on_node(&nodes, "node2", "cluster-restore --join --yes")
            .status
            .code(),
        Some(1)
    );

    let mut first = station.start_in_terminal("careful@node1 careful@node2 admin@node3");
    first.enter_password("careful@node1:", PASSWORD);
    first.wait_for("to continue:");
    station.recover(UNATTENDED, 1);
    let output = first.output();
    let chosen = output
        .rsplit_once('(')
        .unwrap()
        .1
        .split_once(')')
        .unwrap()
        .0;
    first.answer("to continue:", chosen);
    first.answer("[y/N]", "n");
    assert_eq!(first.exit_code(), Some(1));
    assert!(ALL.iter().all(|node| !has_controllers(&nodes, node)));
    station.recover("node1 node2 node3 --yes", 1);
    assert!(ALL.iter().all(|node| !has_controllers(&nodes, node)));
    station.recover(UNATTENDED, 0);
    assert_ne!(one_cluster(&nodes).0, original.0);
    assert!(config_map(&nodes, "last-write"));
    nodes.cluster.wait_until_ready().unwrap();
}

#[test]
#[ignore = "takes several minutes"]
fn a_rollback_that_is_disconnected_at_each_step_is_resumed_elsewhere() {
    let Some((nodes, station)) = start() else {
        return;
    };
    let original = one_cluster(&nodes);
    create_config_map(&nodes, "wanted");
    let wanted = Instant::now();
    let after = |seconds| {
        let has_passed = || (wanted.elapsed() > Duration::from_secs(seconds)).then_some(());
        wait_until("the time of the next change", has_passed);
    };
    // The first run evaluates the time between the two changes. For any later run, it has passed.
    after(20);
    create_config_map(&nodes, "unwanted");
    let ago = wanted.elapsed().as_secs() - 5;
    let flags = format!("--at {ago}s --yes --continue");

    let any = |is_reached: &dyn Fn(&Value) -> bool| {
        ALL.iter()
            .filter(|node| is_reached(&journal(&nodes, node)))
            .count()
    };
    let is_in = |operation: &str| any(&|journal| journal["operation"] == operation);
    let finished = || {
        ALL.iter()
            .filter(|node| journal(&nodes, node).is_null())
            .count()
    };
    let steps: [(&str, &dyn Fn() -> bool); 6] = [
        ("the plan is recorded", &|| is_in("stand-down") > 0),
        ("all nodes are being fenced", &|| is_in("stand-down") == 3),
        ("the restore", &|| is_in("restore") > 0),
        ("the controllers start", &|| {
            any(&|journal| journal["plan"]["is_released"] == true) > 0
        }),
        ("the first join", &|| is_in("join") > 0),
        ("the second join", &|| is_in("join") > 1),
    ];
    let mut hosts = ALL;
    for (step, is_reached) in steps {
        hosts.rotate_left(1);
        station.interrupt(&format!("{} {flags}", hosts.join(" ")), step, is_reached);
    }
    let elsewhere =
        Workstation::create(|program| nodes.cluster.workstation_command(program)).unwrap();
    for file in ["key", "key.pub", "hosts", "known_hosts"] {
        std::fs::copy(station.path(file), elsewhere.path(file)).unwrap();
    }
    elsewhere.recover(&format!("admin@node3 admin@node2 admin@node1 {flags}"), 0);
    assert_ne!(one_cluster(&nodes).0, original.0);
    assert!(config_map(&nodes, "wanted") && !config_map(&nodes, "unwanted"));
    assert_eq!(finished(), 3);
    nodes.cluster.wait_until_ready().unwrap();
}
