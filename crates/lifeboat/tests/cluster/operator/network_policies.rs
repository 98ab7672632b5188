//! Tests that the operator works under the default-deny NetworkPolicies of OpenShift 4.22 and
//! later, and recovers from packet loss.
//!
//! The operator runs in a network namespace in which nftables filters its traffic.

use crate::support::cluster;
use crate::support::cluster::{
    IMAGE, METRICS, OperatorCluster, SHARED_MACHINE, get, manifests, pass_on,
};
use crate::support::node::{http_get, wait_until};
use crate::support::operator::Operator;
use serde_json::Value;
use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use test_support::kubernetes::network_policy::nftables;
use test_support::kubernetes::openshift::OpenShiftFlavor;
use test_support::private_network::PrivateNetwork;

/// The address of the API server's Service, which its certificate has.
const API_SERVER: &str = "10.96.0.1";
const OPERATOR: &str = "10.96.0.2";

/// openshift/cluster-etcd-operator: `bindata/etcd/networkpolicy-*.yaml`.
const OF_OPENSHIFT: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: default-deny, namespace: openshift-etcd}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: allow-all-egress, namespace: openshift-etcd}
spec:
  podSelector:
    matchExpressions:
    - {key: app, operator: In, values: [guard, installer, pruner, cluster-backup-cronjob, tnf-job]}
  egress: [{}]
  policyTypes: [Egress]
";

/// The labels of the operator's pods, as they are installed.
fn labels() -> Value {
    let text = manifests(IMAGE, &["--openshift"]);
    let mut objects = text.split("---\n");
    let deployment = objects.find(|object| object.contains("kind: Deployment\n"));
    let deployment: Value = serde_saphyr::from_str(deployment.unwrap()).unwrap();
    deployment["spec"]["template"]["metadata"]["labels"].clone()
}

/// Enforces the cluster's NetworkPolicies for the operator's pod in `network`.
fn enforce(cluster: &OperatorCluster, network: &PrivateNetwork) {
    let policies = get(cluster, &["-n", cluster.namespace, "networkpolicies"]).unwrap();
    let rules = nftables(policies["items"].as_array().unwrap(), &labels());
    set_rules(network, &rules);
}

fn set_rules(network: &PrivateNetwork, rules: &str) {
    let mut nft = network.command(Path::new("nft"));
    let mut nft = nft.args(["-f", "-"]).stdin(Stdio::piped()).spawn().unwrap();
    nft.stdin
        .take()
        .unwrap()
        .write_all(rules.as_bytes())
        .unwrap();
    assert!(nft.wait().unwrap().success(), "{rules}");
}

/// Returns whether a connection from `network` succeeds, as opposed to being refused.
fn reaches(network: &PrivateNetwork, port: u16) -> bool {
    std::thread::scope(|scope| {
        let connecting = scope.spawn(|| {
            network.enter();
            TcpStream::connect((API_SERVER, port))
        });
        match connecting.join().unwrap() {
            Ok(_) => true,
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => false,
            Err(error) => panic!("{port}: {error}"),
        }
    })
}

/// Creates a network namespace for the cluster, or skips the test if that is not possible.
fn outside() -> Option<PrivateNetwork> {
    if Command::new("nft").arg("--version").output().is_err() {
        test_support::requirement::skip("no nft: install Debian's package nftables");
        return None;
    }
    let outside = PrivateNetwork::with_route();
    if outside.is_none() {
        test_support::requirement::skip("no network of one's own: run as root, with iproute2");
    }
    outside
}

/// Creates the network of the operator's pod, in which the API server has its Service address, and
/// points the operator's kubeconfig at that address.
fn network_of_pod(cluster: &mut OperatorCluster) -> PrivateNetwork {
    let pod = PrivateNetwork::create().unwrap();
    pod.connect(&format!("{API_SERVER}/24"), &format!("{OPERATOR}/24"));
    let kubeconfig = std::fs::read_to_string(&cluster.kubeconfig).unwrap();
    let mut parts = kubeconfig.split('\'');
    let url = parts.find(|part| part.starts_with("https://")).unwrap();
    for port in [443, 6443] {
        pass_on(&format!("{API_SERVER}:{port}"), url);
    }
    let path = cluster.dir().join("in-pod.kubeconfig");
    let inside = kubeconfig.replace(url, &format!("https://{API_SERVER}:6443"));
    std::fs::write(&path, inside).unwrap();
    cluster.kubeconfig = path;
    pod
}

/// Starts the operator in the network of its pod.
fn start_in(pod: &PrivateNetwork, cluster: &OperatorCluster) -> Operator {
    let in_pod = |command: &mut Command| {
        let mut inside = pod.command(Path::new(command.get_program()));
        let listen = |arg| {
            if arg == SHARED_MACHINE[0] {
                METRICS.as_ref()
            } else {
                arg
            }
        };
        inside.args(command.get_args().map(listen));
        *command = inside;
    };
    Operator::start_as(in_pod, cluster, "a", &[])
}

#[test]
fn own_network_policy_admits_the_operator_under_default_deny() {
    let Some(outside) = outside() else {
        return;
    };
    outside.enter();
    let Some(mut cluster) = cluster::cluster(1, Some(OpenShiftFlavor::default())) else {
        return;
    };
    let pod = network_of_pod(&mut cluster);
    // Another service on the same address, which the policy must block.
    pass_on(
        &format!("{API_SERVER}:2379"),
        &cluster.nodes()[0].etcd_endpoint,
    );
    assert!(reaches(&pod, 2379), "without rules");

    cluster.apply(OF_OPENSHIFT);
    enforce(&cluster, &pod);
    assert_eq!(
        [443, 6443, 2379].map(|port| reaches(&pod, port)),
        [true, true, false]
    );
    let operator = start_in(&pod, &cluster);
    wait_until("its first work", || get(&cluster, &["backup", "default"]));
    let (status, _) = http_get(&format!("{OPERATOR}:8080"), "/metrics");
    assert_eq!(status, 200);
    drop(operator);

    let patch = r#"[{"op":"remove","path":"/spec/egress"}]"#;
    let own = [
        "networkpolicy",
        "etcd-lifeboat-operator",
        "--type=json",
        "-p",
        patch,
    ];
    let _ = cluster.kubectl_ok(&[&["-n", cluster.namespace, "patch"][..], &own].concat());
    enforce(&cluster, &pod);
    assert_eq!([443, 6443].map(|port| reaches(&pod, port)), [false, false]);
}

#[test]
fn operator_reports_and_survives_packet_loss_at_startup() {
    let Some(outside) = outside() else {
        return;
    };
    outside.enter();
    let Some(mut cluster) = cluster::cluster(1, None) else {
        return;
    };
    let pod = network_of_pod(&mut cluster);
    set_rules(&pod, &losing("oif eth0"));
    let operator = start_in(&pod, &cluster);
    operator.wait_for("the API server is not responding: GET /apis/");
    set_rules(&pod, "delete table inet lost\n");
    wait_until("its first work", || get(&cluster, &["backup", "default"]));
}

#[test]
#[ignore = "takes two minutes"]
fn operator_recovers_from_silently_dropped_connections() {
    let Some(outside) = outside() else {
        return;
    };
    outside.enter();
    let Some(mut cluster) = cluster::cluster(1, None) else {
        return;
    };
    let pod = network_of_pod(&mut cluster);
    let use_ports = |range: &str| {
        let write = format!("echo {range} > /proc/sys/net/ipv4/ip_local_port_range");
        let mut shell = pod.command(Path::new("sh"));
        assert!(shell.args(["-c", &write]).status().unwrap().success());
    };
    use_ports("20000 29999");
    let _operator = start_in(&pod, &cluster);
    wait_until("its first work", || get(&cluster, &["backup", "default"]));
    // Simulate a router that has lost its connection state: only new connections work.
    use_ports("30000 39999");
    set_rules(&pod, &losing("tcp sport 20000-29999"));
    cluster.apply(
        "apiVersion: lifeboat.etcd.io/v1alpha1\nkind: Backup\nmetadata: {name: own}\nspec: {etcd: {schedule: '@yearly'}}\n",
    );
    wait_until("its CronJob", || {
        get(&cluster, &["-n", cluster.namespace, "cronjob", "own"])
    });
}

/// Returns nftables rules that silently drop these packets.
fn losing(packets: &str) -> String {
    format!(
        "table inet lost {{}}\nflush table inet lost\ntable inet lost {{\nchain output {{ type filter hook output priority 0;\n{packets} drop;\n}}\n}}\n"
    )
}
