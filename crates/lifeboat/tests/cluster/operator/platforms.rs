//! Tests that the operator detects and backs up each platform without any flag or label.
//!
//! Each node has the platform's files with their real owners, and the platform's `Node` object.

use crate::support::cluster;
use crate::support::cluster::{OperatorCluster, annotate, edit, pass_on};
use crate::support::node::{command, fill_with_noise, told, wait_until};
use crate::support::operator::Operator;
use rstest::rstest;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::{TestEtcd, TestEtcdOptions};
use test_support::kubernetes::crd::constraints;
use test_support::kubernetes::openshift::OpenShiftFlavor;
use test_support::node_trees::NodeTreeKind;
use test_support::node_trees::changed::{change_settings, harden, move_directory};
use test_support::private_network::PrivateNetwork;

/// The signs of a platform that are visible through the API server.
#[derive(Default)]
struct PlatformSigns {
    kubelet_version: &'static str,
    os_image: &'static str,
    labels: Value,
    annotations: Value,
    /// The configuration that kubeadm stores in the cluster.
    kubeadm: &'static str,
    /// Whether it has `SecurityContextConstraints`.
    has_constraints: bool,
}

fn shown(kind: NodeTreeKind) -> PlatformSigns {
    let rke2 = |flags: &str| PlatformSigns {
        kubelet_version: "v1.34.5+rke2r1",
        annotations: json!({"rke2.io/node-args": flags}),
        ..PlatformSigns::default()
    };
    match kind {
        NodeTreeKind::Rke2 => rke2(r#"["server"]"#),
        NodeTreeKind::Rke2Hardened => rke2(r#"["server","--profile","cis"]"#),
        NodeTreeKind::Rke2WithoutEtcd => rke2(r#"["server","--disable-etcd","true"]"#),
        NodeTreeKind::K3s | NodeTreeKind::K3sWithSqlite => PlatformSigns {
            kubelet_version: "v1.34.5+k3s1",
            ..PlatformSigns::default()
        },
        NodeTreeKind::K0s => PlatformSigns {
            kubelet_version: "v1.34.5+k0s",
            ..PlatformSigns::default()
        },
        NodeTreeKind::MicroShift => PlatformSigns {
            has_constraints: true,
            ..PlatformSigns::default()
        },
        NodeTreeKind::Talos => PlatformSigns {
            os_image: "Talos (v1.12.3)",
            ..PlatformSigns::default()
        },
        NodeTreeKind::Kops | NodeTreeKind::KopsContainerOs => PlatformSigns {
            labels: json!({"kops.k8s.io/kops-controller-pki": ""}),
            os_image: match kind {
                NodeTreeKind::Kops => "Ubuntu 24.04.3 LTS",
                _ => "Container-Optimized OS from Google",
            },
            ..PlatformSigns::default()
        },
        NodeTreeKind::KubesprayKubeadm => PlatformSigns {
            kubeadm: "certificatesDir: /etc/kubernetes/ssl\netcd: {local: {dataDir: /var/lib/etcd}}\n",
            ..PlatformSigns::default()
        },
        NodeTreeKind::Kubespray | NodeTreeKind::KubesprayWithoutEtcd => PlatformSigns {
            kubeadm: "certificatesDir: /etc/kubernetes/ssl\netcd: {external: {caFile: /etc/ssl/etcd/ssl/ca.pem}}\n",
            ..PlatformSigns::default()
        },
        _ => PlatformSigns::default(),
    }
}

/// Starts a cluster with one node of each of these platforms, each with its etcd member.
fn cluster_of(kinds: &[NodeTreeKind]) -> Option<OperatorCluster> {
    let Some(network) = PrivateNetwork::with_route() else {
        test_support::requirement::skip("no network of one's own: run as root, with iproute2");
        return None;
    };
    // Some platforms use etcd's default port, which is free in this namespace. The namespace must
    // outlive the cluster.
    network.enter();
    std::mem::forget(network);
    let is_openshift = matches!(
        kinds[0],
        NodeTreeKind::OpenShift | NodeTreeKind::OpenShiftWithFencing
    );
    let cluster = cluster::cluster(kinds.len(), is_openshift.then(OpenShiftFlavor::default))?;
    for (node, kind) in cluster.nodes().iter().zip(kinds) {
        for own in ["etc", "var/lib/kubelet"] {
            std::fs::remove_dir_all(node.root.join(own)).unwrap();
        }
        let server = cluster.member(&node.name);
        kind.lay_out(&node.root, &server.endpoint, server.pki.as_ref().unwrap());
        show(&cluster, &node.name, &shown(*kind));
    }
    Some(cluster)
}

fn show(cluster: &OperatorCluster, node: &str, shown: &PlatformSigns) {
    let patch = |more: &[&str], patch: &Value| {
        let patch = patch.to_string();
        let what = ["patch", "node", node, "--type=merge", "-p", &patch];
        let _ = cluster.kubectl_ok(&[&what[..], more].concat());
    };
    // Merging null would remove the node's existing values.
    for (field, values) in [
        ("labels", &shown.labels),
        ("annotations", &shown.annotations),
    ] {
        if !values.is_null() {
            patch(&[], &json!({"metadata": {field: values}}));
        }
    }
    let mut info = serde_json::Map::new();
    for (field, value) in [
        ("kubeletVersion", shown.kubelet_version),
        ("osImage", shown.os_image),
    ] {
        if !value.is_empty() {
            info.insert(field.into(), value.into());
        }
    }
    patch(
        &["--subresource=status"],
        &json!({"status": {"nodeInfo": info}}),
    );
    if shown.has_constraints {
        cluster.apply(&constraints().to_string());
        let crd = ["crd/securitycontextconstraints.security.openshift.io"];
        let _ = cluster.kubectl_ok(&[&["wait", "--for=condition=Established"][..], &crd].concat());
    }
    if !shown.kubeadm.is_empty() {
        let map = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": "kubeadm-config", "namespace": "kube-system"},
            "data": {"ClusterConfiguration": shown.kubeadm},
        });
        cluster.apply(&map.to_string());
    }
}

/// Forwards etcd's default port to a member.
fn listen_at_etcds_own_port(endpoint: &str) {
    pass_on("127.0.0.1:2379", endpoint);
}

/// What `kubectl lifeboat status` shows of a node.
fn status(cluster: &OperatorCluster, node: &str) -> Option<Value> {
    let output = command(&["status", "--output", "json"])
        .env("KUBECONFIG", cluster.outside_kubeconfig())
        .output()
        .unwrap();
    let overview: Value = serde_json::from_slice(&output.stdout).ok()?;
    let nodes = overview["nodes"].as_array()?;
    nodes.iter().find(|row| row["node"] == node).cloned()
}

/// Returns the metadata of a node's backups, newest first. Avoids `list`, which would repair the
/// directory's permissions when the pods must do that.
fn records(root: &Path) -> Vec<Value> {
    let entries = std::fs::read_dir(root.join("var/lib/etcd-auto-backup"));
    let read = |path: &Path| {
        let text = std::fs::read(path.join("backup.json")).ok()?;
        serde_json::from_slice::<Value>(&text).ok()
    };
    let paths = entries
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let is_hidden = |path: &Path| path.file_name().unwrap().to_string_lossy().starts_with('.');
    let mut records: Vec<_> = paths
        .filter(|path| !is_hidden(path))
        .filter_map(|path| read(&path))
        .collect();
    records.sort_by_key(|record| std::cmp::Reverse(record["sequence"].as_u64()));
    records
}

/// The paths in the archive of the newest backup on a node.
fn archived(root: &Path) -> Vec<String> {
    let repository = root.join("var/lib/etcd-auto-backup");
    let archives = "ls -d */static_kuberesources_*.tar.gz | sort | tail -1 | xargs tar -tzf";
    let mut listing = Command::new("sh");
    let output = listing
        .args(["-c", archives])
        .current_dir(repository)
        .output();
    told(&output.unwrap()).lines().map(String::from).collect()
}

#[rstest]
#[case::openshift(
    NodeTreeKind::OpenShift,
    "openshift",
    "static-pod-resources/etcd-pod-7/etcd-pod.yaml"
)]
#[case::openshift_with_fencing(
    NodeTreeKind::OpenShiftWithFencing,
    "openshift",
    "static-pod-resources/etcd-pod-7/etcd-pod.yaml"
)]
#[case::microshift(NodeTreeKind::MicroShift, "microshift", "var/lib/microshift/version")]
#[case::hardened_rke2(
    NodeTreeKind::Rke2Hardened,
    "rke2",
    "var/lib/rancher/rke2/server/token"
)]
#[case::kubespray_with_kubeadm(
    NodeTreeKind::KubesprayKubeadm,
    "kubeadm",
    "etc/kubernetes/ssl/ca.key"
)]
#[case::kubespray(NodeTreeKind::Kubespray, "kubespray", "etc/etcd.env")]
#[case::kops(NodeTreeKind::Kops, "kops", "srv/kubernetes/ca.crt")]
#[case::kops_on_container_os(NodeTreeKind::KopsContainerOs, "kops", "etc/srv/kubernetes/ca.crt")]
#[case::k0s(NodeTreeKind::K0s, "k0s", "var/lib/k0s/pki/ca.key")]
// Talos generates its files from the machine configuration.
#[case::talos(NodeTreeKind::Talos, "talos", "")]
fn platform_is_backed_up_across_an_etcd_restart(
    #[case] kind: NodeTreeKind,
    #[case] platform: &str,
    #[case] needed: &str,
) {
    let Some(cluster) = cluster_of(&[kind]) else {
        return;
    };
    let node = cluster.nodes().remove(0);
    if matches!(
        kind,
        NodeTreeKind::MicroShift | NodeTreeKind::K0s | NodeTreeKind::Talos
    ) {
        listen_at_etcds_own_port(&node.etcd_endpoint);
    }
    // A small database is always streamed, not read from its file.
    let reads_file = kind == NodeTreeKind::KubesprayKubeadm;
    if reads_file {
        fill_with_noise(cluster.member(&node.name), 8);
    }
    let operator = Operator::start_yearly(&cluster);
    let record = wait_until("a proven backup", || records(&node.root).into_iter().next());
    assert_eq!(record["platform"], platform);
    assert_eq!(record["source"], "stream", "{record:#}");
    let has_needed = || needed.is_empty() || archived(&node.root).contains(&needed.into());
    assert!(has_needed(), "{:#?}", archived(&node.root));
    // This restarts the pod.
    edit(&cluster, r#"{"schedule":"@every 5s"}"#);
    let record = wait_until("a backup by the new schedule", || {
        records(&node.root)
            .into_iter()
            .find(|newer| *newer != record)
    });
    if reads_file {
        let _commits = crate::support::node::on_disk::Commits::start(cluster.member(&node.name));
        annotate(&cluster, &["lifeboat.etcd.io/source=file"]);
        wait_until("a backup from the database file", || {
            (records(&node.root).first()?["source"] == "file").then_some(())
        });
    }
    kind.apply_startup_permissions(&node.root);
    // The next backup may have started before the restart.
    let sequence = record["sequence"].as_u64().unwrap() + 2;
    wait_until("a backup after etcd has started again", || {
        (records(&node.root).first()?["sequence"].as_u64()? >= sequence).then_some(())
    });
    // Ansible has replaced the file that the pod mounts.
    let problem = match kind {
        NodeTreeKind::Kubespray => "/etc/etcd.env: the file was replaced",
        _ => "",
    };
    wait_until("that all is well", || {
        let row = status(&cluster, &node.name)?;
        let own = row["problem"].as_str().unwrap_or_default();
        (row["state"] == "fresh" && own.contains(problem)).then_some(())
    });
    let fresh = format!("operator_node_fresh{{node=\"{}\"}} 1", node.name);
    wait_until("its metric", || {
        operator.get("/metrics").1.contains(&fresh).then_some(())
    });
}

#[rstest]
#[case::rke2(
    NodeTreeKind::Rke2Hardened,
    NodeTreeKind::Rke2WithoutEtcd,
    "uses etcd on other nodes"
)]
#[case::kubespray(
    NodeTreeKind::Kubespray,
    NodeTreeKind::KubesprayWithoutEtcd,
    "uses etcd on other nodes"
)]
#[case::k3s(NodeTreeKind::K3s, NodeTreeKind::K3sWithSqlite, "SQLite")]
fn a_control_plane_node_without_etcd_is_not_missed_and_says_why(
    #[case] with: NodeTreeKind,
    #[case] without: NodeTreeKind,
    #[case] why: &str,
) {
    let Some(cluster) = cluster_of(&[with, without]) else {
        return;
    };
    // Like the proxy of k3s and RKE2, this port leads to another node's member.
    listen_at_etcds_own_port(&cluster.nodes()[0].etcd_endpoint);
    let operator = Operator::start(&cluster, "a", &[]);
    wait_until("a backup where etcd is", || {
        records(&cluster.nodes()[0].root).into_iter().next()
    });
    let row = wait_until("that the other one has none", || {
        status(&cluster, "node-2").filter(|row| row["state"] == "not-applicable")
    });
    assert!(row["problem"].as_str().unwrap().contains(why), "{row}");
    wait_until("that all is well", || {
        let (holds, reason, _) = cluster::stale(&cluster, "default")?;
        (!holds && reason == "AsExpected").then_some(())
    });
    let metrics = operator.get("/metrics").1;
    assert!(
        metrics.contains("operator_node_applicable{node=\"node-2\"} 0"),
        "{metrics}"
    );
    assert!(records(&cluster.nodes()[1].root).is_empty());
}

#[rstest]
#[case::certificates_of_kubeadm(NodeTreeKind::Kubeadm, "/opt/kubernetes/pki", "ca.key")]
#[case::data_of_rke2(NodeTreeKind::Rke2, "/data/rke2", "server/token")]
fn relocated_files_are_reported_with_the_flag_to_mount_them(
    #[case] kind: NodeTreeKind,
    #[case] directory: &str,
    #[case] needed: &str,
) {
    let Some(cluster) = cluster_of(&[kind]) else {
        return;
    };
    let node = cluster.nodes().remove(0);
    // The RKE2 fixture already has its data in that directory.
    if kind == NodeTreeKind::Kubeadm {
        move_directory(&node.root, "/etc/kubernetes/pki", directory);
        change_settings(&node.root, "/var/lib/etcd", "/data/etcd");
    }
    let operator = Operator::start(&cluster, "a", &[]);
    let flag = format!("--node-directory={directory}");
    wait_until("the flag", || {
        let row = status(&cluster, &node.name)?;
        row["problem"].as_str()?.contains(&flag).then_some(())
    });
    drop(operator);
    cluster::install_without_operator(&cluster, &[&flag]);
    let _operator = Operator::start(&cluster, "b", &[&flag]);
    wait_until("a proven backup", || records(&node.root).into_iter().next());
    let archived = archived(&node.root);
    let needed = format!("{}/{needed}", directory.trim_start_matches('/'));
    assert!(archived.contains(&needed), "{archived:#?}");
    wait_until("that all is well", || {
        (status(&cluster, &node.name)?["state"] == "fresh").then_some(())
    });
}

#[test]
fn hardened_ipv6_only_node_is_backed_up() {
    let kind = NodeTreeKind::Rke2Hardened;
    let Some(cluster) = cluster_of(&[kind]) else {
        return;
    };
    let node = cluster.nodes().remove(0);
    change_settings(&node.root, "127.0.0.1", "[::1]");
    change_settings(&node.root, "10.0.0.5", "[fd00::5]");
    let (_, port) = node.etcd_endpoint.rsplit_once(':').unwrap();
    pass_on(&format!("[::1]:{port}"), &node.etcd_endpoint);
    cluster.use_only_ipv6(&node.name);
    harden(&node.root);
    let _operator = Operator::start(&cluster, "a", &[]);
    wait_until("a proven backup", || records(&node.root).into_iter().next());
    wait_until("that all is well", || {
        (status(&cluster, &node.name)?["state"] == "fresh").then_some(())
    });
}

#[test]
fn a_second_etcd_beside_the_one_of_a_hardened_node_is_backed_up_too() {
    let Some(cluster) = cluster_of(&[NodeTreeKind::Kubespray]) else {
        return;
    };
    let node = cluster.nodes().remove(0);
    let options = TestEtcdOptions {
        tls: true,
        pki: cluster.member(&node.name).pki.clone(),
        ..TestEtcdOptions::default()
    };
    let events = TestEtcd::start_with(&require_default().unwrap(), &options);
    let flag = "- --etcd-servers";
    let overrides = format!("{flag}-overrides=/events#{}\n    {flag}=", events.endpoint);
    change_settings(&node.root, &format!("{flag}="), &overrides);
    harden(&node.root);
    let _operator = Operator::start(&cluster, "a", &[]);
    let record = wait_until("a proven backup", || records(&node.root).into_iter().next());
    assert_eq!(record["not_backed_up"], Value::Null, "{record:#}");
    let other = node.root.join("var/lib/etcd-auto-backup/etcd-events");
    wait_until("one of the events", || {
        std::fs::read_dir(&other)
            .ok()?
            .flatten()
            .find(|entry| entry.path().join("backup.json").exists())
    });
    let row = wait_until("that all is well", || {
        status(&cluster, &node.name).filter(|row| row["state"] == "fresh")
    });
    assert_eq!(row["problem"], Value::Null, "{row:#}");
}

#[test]
fn talos_keeps_backups_on_a_volume() {
    let Some(cluster) = cluster_of(&[NodeTreeKind::Talos]) else {
        return;
    };
    let node = cluster.nodes().remove(0);
    listen_at_etcds_own_port(&node.etcd_endpoint);
    cluster::local_volumes(&cluster, "local");
    let _operator = Operator::start(&cluster, "a", &[]);
    wait_until("the default", || {
        cluster::get(&cluster, &["backup", "default"])
    });
    let class = "lifeboat.etcd.io/storage-class=local";
    cluster::annotate(&cluster, &["lifeboat.etcd.io/storage=pvc", class]);
    let row = wait_until("a copy on the volume", || {
        status(&cluster, &node.name).filter(|row| row["volume"]["kept"].as_u64() >= Some(1))
    });
    assert_eq!(
        (&row["state"], &row["problem"]),
        (&json!("fresh"), &Value::Null),
        "{row:#}"
    );
}

#[test]
fn status_points_to_systemd_without_control_plane_nodes() {
    // By default, k0s registers only its workers as nodes.
    let Some(cluster) = cluster::cluster(1, None) else {
        return;
    };
    let node = &cluster.nodes()[0].name;
    let _ = cluster.kubectl_ok(&[
        "label",
        "node",
        node,
        "node-role.kubernetes.io/control-plane-",
    ]);
    cluster.apply(&cluster::manifests(cluster::IMAGE, &[]));
    let output = command(&["status"])
        .env("KUBECONFIG", cluster.outside_kubeconfig())
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(
        told(&output).contains("docs/how-to/systemd.md"),
        "{}",
        told(&output)
    );
}

#[test]
fn unexpected_layout_is_reported_with_the_missing_directory() {
    let Some(cluster) = cluster_of(&[NodeTreeKind::K0s]) else {
        return;
    };
    let node = cluster.nodes().remove(0);
    // Simulate `--data-dir`, which is not visible through the API server.
    move_directory(&node.root, "/var/lib/k0s", "/data/k0s");
    let _operator = Operator::start(&cluster, "a", &[]);
    let problem = wait_until("the reason", || {
        let problem = status(&cluster, &node.name)?["problem"].clone();
        problem
            .as_str()?
            .contains("/var/lib/k0s")
            .then_some(problem)
    });
    assert!(
        problem.as_str().unwrap().contains("Node layouts"),
        "{problem}"
    );
}
