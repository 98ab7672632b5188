//! Tests `space` on three members with the listeners of k3s, RKE2 and k0s, each in its own network
//! namespace.

use crate::support::node::{list, text, told, wait_until};
use crate::support::platform_node::{Node, own_network};
use etcd_client::{ConnectionConfig, MemberClient};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use tempfile::TempDir;
use test_support::etcd_binaries::{EtcdMinorVersion, require};
use test_support::etcd_server::{PreparedMember, TestEtcdOptions};
use test_support::node_trees::NodeTreeKind;
use test_support::pki::{CertificateAuthority, CertificateSubject, Pki};
use test_support::private_network::PrivateNetwork;

const QUOTA_BYTES: usize = 8 << 20;

struct Cluster {
    nodes: Vec<Node>,
    _router: std::sync::Arc<PrivateNetwork>,
    _certificates: TempDir,
}

fn run(mut command: Command, args: &[&str]) {
    assert!(command.args(args).status().unwrap().success(), "{args:?}");
}

/// k3s-io/k3s: `pkg/etcd/etcd.go`; k0sproject/k0s: `pkg/component/controller/etcd.go`.
fn listeners(kind: NodeTreeKind, address: &str, metrics_urls: &str) -> Vec<String> {
    let mut flags = vec![
        format!("--listen-peer-urls=http://{address}:2380"),
        format!("--initial-advertise-peer-urls=http://{address}:2380"),
    ];
    if kind != NodeTreeKind::K0s {
        flags.extend([
            format!("--listen-client-urls=https://127.0.0.1:2379,https://{address}:2379"),
            format!("--advertise-client-urls=https://{address}:2379"),
            "--listen-client-http-urls=https://127.0.0.1:2382".into(),
            format!("--listen-metrics-urls={metrics_urls}"),
        ]);
    }
    flags
}

impl Cluster {
    /// Starts etcd 3.5, which reports its quota only in its metrics, and fills it.
    fn full(kind: NodeTreeKind, exposes_metrics: bool) -> Option<Cluster> {
        let binaries = require(EtcdMinorVersion(3, 5))?;
        let router = own_network()?;
        router.enter();
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
        let addresses = [1, 2, 3].map(|number| format!("10.0.{number}.2"));
        let certificates = TempDir::new().unwrap();
        let authority = CertificateAuthority::new();
        let pki = Pki::signed_by(&authority, certificates.path());
        if kind != NodeTreeKind::K0s {
            let [one, two, three] = addresses.each_ref().map(String::as_str);
            let (cert, key) = authority.issue(CertificateSubject {
                name: "etcd-server",
                organization: None,
                hosts: &["127.0.0.1", one, two, three],
            });
            std::fs::write(&pki.server_cert, cert).unwrap();
            std::fs::write(&pki.server_key, key).unwrap();
        }
        let metrics_urls = |address: &str| {
            let exposed = exposes_metrics.then(|| format!(",http://{address}:2381"));
            format!("http://127.0.0.1:2381{}", exposed.unwrap_or_default())
        };
        let (mut members, mut networks, mut peers) = (Vec::new(), Vec::new(), Vec::new());
        for (number, address) in (1..).zip(&addresses) {
            let network = own_network()?;
            let gateway = format!("10.0.{number}.1");
            network.connect(&format!("{gateway}/24"), &format!("{address}/24"));
            run(
                network.command(Path::new("ip")),
                &["route", "add", "default", "via", &gateway],
            );
            let mut flags = listeners(kind, address, &metrics_urls(address));
            flags.push(format!("--quota-backend-bytes={QUOTA_BYTES}"));
            let options = TestEtcdOptions {
                tls: true,
                flags,
                data_dir: Some(kind.data_dir()),
                network: Some(network.clone()),
                pki: Some(pki.clone()),
                ..TestEtcdOptions::default()
            };
            let member = PreparedMember::with(&binaries, &options);
            peers.push(format!("{}=http://{address}:2380", member.name()));
            members.push(member);
            networks.push(network);
        }
        for member in &mut members {
            member.flag(&format!("--initial-cluster={}", peers.join(",")));
        }
        let mut nodes = Vec::new();
        for ((server, network), address) in PreparedMember::start(members)
            .into_iter()
            .zip(networks)
            .zip(&addresses)
        {
            kind.lay_out(server.dir(), &server.endpoint, &pki);
            if exposes_metrics {
                let path = server.data_dir().join("config");
                let config = std::fs::read_to_string(&path).unwrap();
                let config = config.replace("http://127.0.0.1:2381", &metrics_urls(address));
                std::fs::write(path, config).unwrap();
            }
            nodes.push(Node { network, server });
        }
        nodes[0].network.enter();
        let client = nodes[0].server.client();
        let is_refused = |number: usize| {
            if number.is_multiple_of(8) {
                client.force_commit();
            }
            !client.put_unless_full(b"key", &vec![0; 100_000])
        };
        assert!((1..1000).any(is_refused));
        Some(Cluster {
            nodes,
            _router: router,
            _certificates: certificates,
        })
    }

    fn assert_accepts_writes(&self) {
        for node in &self.nodes {
            node.server.etcdctl_ok(&["put", "key", "value"]);
        }
    }
}

fn space(node: &Node, more: &[&str]) -> Command {
    let program = Path::new(env!("CARGO_BIN_EXE_etcd-lifeboat"));
    let mut command = node.network.command(program);
    command
        .args(["space", "--min-free=1", "--disks-have-room"])
        .args(["--host-root", text(node.root())])
        .args(["--backup-path", text(&node.path("/backups"))])
        .args(more)
        .env_remove("ETCDCTL_ENDPOINTS");
    command
}

const FREE: [&str; 3] = ["--free", "--yes", "--watch-for=0s"];

fn output(node: &Node, more: &[&str]) -> Output {
    space(node, more).output().unwrap()
}

/// Frees space, and passes each line of the progress to `on_line`. Returns all of these lines.
fn free_with(mut command: Command, mut on_line: impl FnMut(&str)) -> String {
    command.stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut log = String::new();
    for line in BufReader::new(child.stderr.take().unwrap()).lines() {
        let line = line.unwrap();
        on_line(&line);
        log += &(line + "\n");
    }
    assert!(child.wait().unwrap().success(), "{log}");
    log
}

fn name(node: &Node) -> &str {
    node.root().file_name().unwrap().to_str().unwrap()
}

#[test]
fn k3s_uses_local_metrics_and_reports_unmonitored_members() {
    let Some(cluster) = Cluster::full(NodeTreeKind::K3s, false) else {
        return;
    };
    let local = &cluster.nodes[0];
    // Administrators often export this endpoint for etcdctl.
    for flags in [&[][..], &["--endpoints=https://127.0.0.1:2379"]] {
        let pki = local.server.pki.as_ref().unwrap();
        let files = [
            "--cacert",
            text(&pki.ca),
            "--cert",
            text(&pki.client_cert),
            "--key",
            text(&pki.client_key),
        ];
        let shown = told(&output(local, &[flags, &files].concat()));
        assert_eq!(shown.matches("8.00 MiB (assumed)").count(), 2, "{shown}");
        let caveat = shown
            .lines()
            .find(|line| line.starts_with("Cannot tell whether a snapshot"));
        let named: Vec<_> = cluster
            .nodes
            .iter()
            .map(|node| caveat.unwrap().contains(name(node)))
            .collect();
        assert_eq!(named, [false, true, true], "{shown}");
    }

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let pki = local.server.pki.clone().unwrap();
    let connection = ConnectionConfig {
        endpoint: local.server.endpoint.clone(),
        ca_file: Some(pki.ca),
        cert_file: Some(pki.client_cert),
        key_file: Some(pki.client_key),
        user: None,
    };
    let stream = runtime.block_on(async {
        let member = MemberClient::connect(&connection).await.unwrap();
        let mut stream = member.snapshot().await.unwrap();
        assert!(stream.next().await.unwrap().is_some());
        stream
    });
    let mut reader = Some((stream, runtime));
    let log = free_with(space(local, &FREE), |line| {
        let has_begun = line.contains(&format!("defragmenting {}", name(local)));
        assert!(!has_begun || reader.is_none(), "{line}");
        if line.contains("is reading a snapshot from it") {
            reader = None;
        }
    });
    assert_eq!(log.matches("  defragmenting ").count(), 3, "{log}");
    cluster.assert_accepts_writes();
    let space = &list(&local.path("/backups"))[0]["space"];
    assert_eq!(space["quota_bytes"], QUOTA_BYTES);
    assert_eq!(space["unknown_quotas"], 2);
}

#[test]
fn rke2_waits_for_restarting_members_and_uses_exposed_metrics() {
    let Some(mut cluster) = Cluster::full(NodeTreeKind::Rke2, true) else {
        return;
    };
    let shown = told(&output(&cluster.nodes[0], &[]));
    assert!(
        !shown.contains("assumed")
            && !shown.contains("assuming")
            && !shown.contains("Cannot tell whether a snapshot"),
        "{shown}"
    );

    let command = space(&cluster.nodes[0], &FREE);
    cluster.nodes[1].server.crash();
    let shown = told(&output(&cluster.nodes[0], &[]));
    assert!(
        shown.contains("do not remove it") && !shown.contains("remove it from the cluster"),
        "{shown}"
    );
    assert!(shown.contains("etcd-liveness-failure-threshold"), "{shown}");
    // Another member is down at the start, and the local one goes down in the middle of a step.
    let (mut down, mut has_crashed) = (Some(1), false);
    let log = free_with(command, |line| {
        if line.contains("waiting for a temporary condition to clear")
            && let Some(index) = down.take()
        {
            let server = &mut cluster.nodes[index].server;
            server.restart(&server.binaries.clone());
        } else if line.contains("compacting up to") && !std::mem::replace(&mut has_crashed, true) {
            cluster.nodes[0].server.crash();
            down = Some(0);
        }
    });
    assert!(
        has_crashed && down.is_none() && !log.contains("remove it from the cluster"),
        "{log}"
    );
    cluster.assert_accepts_writes();
}

#[test]
fn on_k0s_space_is_freed_on_one_controller_after_another() {
    let Some(mut cluster) = Cluster::full(NodeTreeKind::K0s, false) else {
        return;
    };
    // A member that is down must not be mistaken for one that listens only on loopback.
    cluster.nodes[2].server.crash();
    wait_until("the lost connection", || {
        let shown = told(&output(&cluster.nodes[0], &[]));
        let (_, refusals) = shown.split_once("Resolve these problems first:")?;
        refusals.contains("no peer connection").then_some(())
    });
    let server = &mut cluster.nodes[2].server;
    server.restart(&server.binaries.clone());

    for (index, node) in cluster.nodes.iter().enumerate() {
        let output = output(node, &FREE);
        let log = told(&output);
        assert!(log.contains("covers only the local member"), "{log}");
        assert_eq!(log.matches("  defragmenting ").count(), 1, "{log}");
        assert!(
            log.contains(&format!("defragmenting {}", name(node))),
            "{log}"
        );
        let has_next = index < 2 && log.contains("space --free` on that member's node");
        assert!(output.status.success() || has_next, "{log}");
    }
    cluster.assert_accepts_writes();
}
