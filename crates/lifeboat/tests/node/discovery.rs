//! Tests that etcd is discovered and backed up without flags on each platform.
//!
//! Each test lays out the platform's files around a real etcd with TLS that listens on the
//! platform's usual address. The archived node files must unpack unchanged.

use crate::support::node::{command, lifeboat, names, text, told};
use crate::support::platform_node::{Node, own_network};
use rstest::rstest;
use serde_json::Value;
use std::collections::BTreeSet;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::{TestEtcd, TestEtcdOptions};
use test_support::node_trees::NodeTreeKind;

/// The expected discovery result for a platform.
struct ExpectedDiscovery {
    platform: &'static str,
    /// The last of the files that identify the platform.
    found_in: &'static str,
    endpoint: &'static str,
    cacert: &'static str,
    cert: &'static str,
    /// Paths that the archive must contain.
    archived: &'static [&'static str],
    /// Paths that the archive must not contain.
    left_out: &'static [&'static str],
    /// Required files. If one is missing, discovery fails and names it.
    needed: &'static [&'static str],
}

const LOCALHOST: &str = "https://localhost:2379";
const LOOPBACK: &str = "https://127.0.0.1:2379";

fn expected(kind: NodeTreeKind) -> ExpectedDiscovery {
    match kind {
        NodeTreeKind::OpenShift | NodeTreeKind::OpenShiftSingleNode => ExpectedDiscovery {
            platform: "openshift",
            found_in: "/etc/kubernetes/manifests/etcd-pod.yaml",
            endpoint: LOCALHOST,
            cacert: if kind == NodeTreeKind::OpenShift {
                "/etc/kubernetes/static-pod-resources/etcd-certs/configmaps/etcd-all-bundles/server-ca-bundle.crt"
            } else {
                "/etc/kubernetes/static-pod-resources/etcd-certs/configmaps/etcd-serving-ca/ca-bundle.crt"
            },
            cert: "/etc/kubernetes/static-pod-resources/etcd-certs/secrets/etcd-all-certs/etcd-peer-master-0.crt",
            // As upstream's cluster-restore.sh takes them: relative to /etc/kubernetes.
            archived: &[
                "static-pod-resources/kube-apiserver-pod-12/kube-apiserver-pod.yaml",
                "static-pod-resources/kube-apiserver-pod-12/secrets/encryption-config/encryption-config",
                "static-pod-resources/kube-controller-manager-pod-8/kube-controller-manager-pod.yaml",
                "static-pod-resources/kube-scheduler-pod-9/kube-scheduler-pod.yaml",
                "static-pod-resources/etcd-pod-7/etcd-pod.yaml",
                "static-pod-resources/etcd-pod-7/secrets/etcd-all-certs/etcd-peer-master-0.key",
            ],
            left_out: &[
                "static-pod-resources/etcd-pod-6",
                "static-pod-resources/kube-apiserver-pod-13",
                "static-pod-resources/etcd-certs",
                "static-pod-resources/kube-apiserver-certs",
                "manifests",
            ],
            needed: &[
                "/etc/kubernetes/static-pod-resources/etcd-certs/configmaps",
                "/etc/kubernetes/static-pod-resources/etcd-certs/secrets/etcd-all-certs/etcd-peer-master-0.key",
            ],
        },
        NodeTreeKind::MicroShift => ExpectedDiscovery {
            platform: "microshift",
            found_in: "/var/lib/microshift/etcd",
            endpoint: LOCALHOST,
            cacert: "/var/lib/microshift/certs/etcd-signer/ca.crt",
            cert: "/var/lib/microshift/certs/etcd-signer/apiserver-etcd-client/client.crt",
            archived: &[
                "etc/microshift/config.d/10-ours.yaml",
                "var/lib/microshift/certs/etcd-signer/ca.crt",
                "var/lib/microshift/resources/kubeadmin/kubeconfig",
                "var/lib/microshift/kubelet-plugins/state",
                "var/lib/microshift/version",
            ],
            left_out: &["var/lib/microshift/etcd"],
            needed: &[
                "/var/lib/microshift/certs/etcd-signer/ca.crt",
                "/var/lib/microshift/certs/etcd-signer/apiserver-etcd-client/client.key",
            ],
        },
        NodeTreeKind::Kubeadm => ExpectedDiscovery {
            platform: "kubeadm",
            found_in: "/etc/kubernetes/manifests/etcd.yaml",
            endpoint: LOOPBACK,
            cacert: "/etc/kubernetes/pki/etcd/ca.crt",
            cert: "/etc/kubernetes/pki/apiserver-etcd-client.crt",
            archived: &[
                "etc/kubernetes/manifests/etcd.yaml",
                "etc/kubernetes/pki/ca.key",
                "etc/kubernetes/admin.conf",
                "var/lib/kubelet/config.yaml",
                "var/lib/kubelet/instance-config.yaml",
                "var/lib/kubelet/kubeadm-flags.env",
                "var/lib/kubelet/pki/kubelet-client-current.pem",
            ],
            left_out: &["var/lib/etcd", "var/lib/kubelet/pods"],
            needed: &["/etc/kubernetes/pki/etcd/ca.crt"],
        },
        NodeTreeKind::KubesprayKubeadm => ExpectedDiscovery {
            cacert: "/etc/kubernetes/ssl/etcd/ca.crt",
            cert: "/etc/kubernetes/ssl/apiserver-etcd-client.crt",
            archived: &[
                "etc/kubernetes/ssl/ca.key",
                "etc/ssl/certs/ca-certificates.crt",
                "srv/admission/config.yaml",
                "srv/admission/webhook.yaml",
                "srv/audit/policy.yaml",
                "srv/tls/a.key",
                "var/lib/kubelet/config.yaml",
            ],
            needed: &["/etc/kubernetes/ssl/etcd/ca.crt"],
            ..expected(NodeTreeKind::Kubeadm)
        },
        NodeTreeKind::K3s => ExpectedDiscovery {
            platform: "k3s",
            found_in: "/var/lib/rancher/k3s/server/db/etcd/config",
            endpoint: LOOPBACK,
            cacert: "/var/lib/rancher/k3s/server/tls/etcd/server-ca.crt",
            cert: "/var/lib/rancher/k3s/server/tls/etcd/client.crt",
            archived: &[
                "etc/rancher/k3s/config.yaml",
                "etc/rancher/node/password",
                "etc/systemd/system/k3s.service.env",
                "var/lib/rancher/k3s/server/token",
                "var/lib/rancher/k3s/server/node-token",
                "var/lib/rancher/k3s/server/cred/encryption-config.json",
                "var/lib/rancher/k3s/server/db/etcd/config",
                "var/lib/rancher/k3s/server/db/etcd/name",
                "var/lib/rancher/k3s/server/audit.yaml",
            ],
            left_out: &["var/lib/rancher/k3s/server/db/etcd/member"],
            needed: &["/var/lib/rancher/k3s/server/tls/etcd/server-ca.crt"],
        },
        NodeTreeKind::Rke2 => ExpectedDiscovery {
            platform: "rke2",
            found_in: "/data/rke2/server/db/etcd/config",
            endpoint: LOOPBACK,
            cacert: "/data/rke2/server/tls/etcd/server-ca.crt",
            cert: "/data/rke2/server/tls/etcd/client.crt",
            archived: &[
                "etc/rancher/rke2/config.yaml.d/50-disk.yaml",
                "data/rke2/server/token",
                "data/rke2/agent/pod-manifests/etcd.yaml",
                "etc/ssl/certs/company.pem",
                "srv/audit.yaml",
            ],
            left_out: &["data/rke2/server/db/etcd/member"],
            needed: &["/data/rke2/server/tls/etcd/server-ca.crt"],
        },
        NodeTreeKind::Kubespray => ExpectedDiscovery {
            platform: "kubespray",
            found_in: "/etc/etcd.env",
            endpoint: LOOPBACK,
            cacert: "/etc/ssl/etcd/ssl/ca.pem",
            cert: "/etc/ssl/etcd/ssl/admin-node1.pem",
            archived: &[
                "etc/etcd.env",
                "etc/systemd/system/etcd.service",
                "etc/ssl/etcd/ssl/member-node1-key.pem",
                "etc/ssl/etcd/ssl/node-node2.pem",
                "etc/kubernetes/ssl/secrets_encryption.yaml",
            ],
            left_out: &["usr"],
            needed: &["/etc/ssl/etcd/ssl/ca.pem"],
        },
        NodeTreeKind::Debian => ExpectedDiscovery {
            platform: "systemd",
            found_in: "/etc/default/etcd",
            endpoint: LOOPBACK,
            cacert: "/etc/etcd/tls/ca.crt",
            cert: "/etc/etcd/tls/server.crt",
            archived: &["etc/default/etcd", "etc/etcd/tls/server.key"],
            left_out: &["usr", "var"],
            needed: &["/etc/etcd/tls/ca.crt", "/etc/etcd/tls/server.key"],
        },
        NodeTreeKind::OwnUnit => ExpectedDiscovery {
            platform: "systemd",
            found_in: "/etc/systemd/system/etcd.service.d/10-ours.conf",
            endpoint: LOOPBACK,
            cacert: "/opt/etcd/ca.crt",
            cert: "/opt/etcd/client.crt",
            archived: &[
                "etc/systemd/system/etcd.service",
                "opt/etcd/server.key",
                "opt/etcd/client.key",
            ],
            left_out: &["srv"],
            needed: &["/opt/etcd/ca.crt"],
        },
        NodeTreeKind::OpenShiftWithFencing => ExpectedDiscovery {
            needed: &["/var/lib/etcd/config.yaml"],
            ..expected(NodeTreeKind::OpenShift)
        },
        NodeTreeKind::Rke2Hardened => ExpectedDiscovery {
            found_in: "/var/lib/rancher/rke2/server/db/etcd/config",
            cacert: "/var/lib/rancher/rke2/server/tls/etcd/server-ca.crt",
            cert: "/var/lib/rancher/rke2/server/tls/etcd/client.crt",
            archived: &["var/lib/rancher/rke2/server/token"],
            left_out: &["var/lib/rancher/rke2/server/db/etcd/member"],
            needed: &["/var/lib/rancher/rke2/server/tls/etcd/server-ca.crt"],
            ..expected(NodeTreeKind::Rke2)
        },
        NodeTreeKind::K0s => ExpectedDiscovery {
            platform: "k0s",
            found_in: "/var/lib/k0s/etcd",
            endpoint: LOOPBACK,
            cacert: "/var/lib/k0s/pki/etcd/ca.crt",
            cert: "/var/lib/k0s/pki/apiserver-etcd-client.crt",
            archived: &[
                "var/lib/k0s/pki/ca.key",
                "var/lib/k0s/manifests/coredns/coredns.yaml",
            ],
            left_out: &["var/lib/k0s/etcd"],
            needed: &["/var/lib/k0s/pki/etcd/ca.crt"],
        },
        NodeTreeKind::Kops
        | NodeTreeKind::KopsContainerOs
        | NodeTreeKind::Talos
        | NodeTreeKind::Rke2WithoutEtcd
        | NodeTreeKind::K3sWithSqlite
        | NodeTreeKind::KubesprayWithoutEtcd => unreachable!("not found in this way"),
    }
}

#[rstest]
fn etcd_is_discovered_and_node_files_are_archived(
    #[values(
        NodeTreeKind::OpenShift,
        NodeTreeKind::OpenShiftSingleNode,
        NodeTreeKind::MicroShift,
        NodeTreeKind::Kubeadm,
        NodeTreeKind::KubesprayKubeadm,
        NodeTreeKind::K3s,
        NodeTreeKind::Rke2,
        NodeTreeKind::Kubespray,
        NodeTreeKind::Debian,
        NodeTreeKind::OwnUnit,
        NodeTreeKind::OpenShiftWithFencing,
        NodeTreeKind::Rke2Hardened,
        NodeTreeKind::K0s
    )]
    kind: NodeTreeKind,
) {
    let Some(node) = Node::start(kind) else {
        return;
    };
    let expected = expected(kind);
    let dry_run = ["backup-server", "--dry-run", "--output", "json"];
    let output = node.lifeboat(&dry_run);
    assert!(output.status.success(), "{}", told(&output));
    let found: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(found["platform"], expected.platform);
    assert_eq!(
        found["found_in"].as_array().unwrap().last().unwrap(),
        expected.found_in
    );
    assert_eq!(found["endpoint"], expected.endpoint);
    assert_eq!(found["cacert"], expected.cacert);
    assert_eq!(found["cert"], expected.cert);
    assert_eq!(found["data_dir"], kind.data_dir());
    assert!(
        node.path(kind.data_dir()).join("member/snap/db").exists(),
        "its data is there"
    );
    assert_eq!(found["missing"], Value::Null);

    let repository = node.root().join("backups");
    let output = node.backup(&repository, &["--output", "json"]);
    assert!(output.status.success(), "{}", told(&output));
    let record: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(record["platform"], expected.platform);
    assert_eq!(record["warnings"], Value::Null, "{record:#}");
    assert_eq!(record["archive_missing"], Value::Null, "{record:#}");
    let encrypts = !matches!(
        kind,
        NodeTreeKind::MicroShift
            | NodeTreeKind::Kubespray
            | NodeTreeKind::Debian
            | NodeTreeKind::OwnUnit
            | NodeTreeKind::K0s
    );
    let encryption = serde_json::json!([{
        "resources": ["secrets"],
        "providers": [{"provider": "aescbc", "keys": ["aescbckey"]}, {"provider": "identity"}],
    }]);
    let wanted = if encrypts { encryption } else { Value::Null };
    assert_eq!(record["encryption"], wanted);
    assert!(
        !record.to_string().contains("c2VjcmV0IGtleQ"),
        "no key is in the record"
    );

    if encrypts {
        let name = names(&repository, "backup").remove(0);
        let backup = repository.join(name);
        let place = node.root().join("restored");
        let plan = lifeboat(&[
            "restore",
            text(&backup),
            "--plan",
            "--data-dir",
            text(&place),
        ]);
        assert!(
            told(&plan).contains("secrets: aescbc aescbckey, then identity"),
            "{}",
            told(&plan)
        );
    }
    let back = TempDir::new().unwrap();
    unpack(&repository, back.path());
    for path in expected.archived {
        let path = back.path().join(path);
        assert!(
            path.symlink_metadata().is_ok(),
            "{} is not there",
            path.display()
        );
    }
    for path in expected.left_out {
        let path = back.path().join(path);
        assert!(!path.exists(), "{} is there", path.display());
    }
    let archive_root = node.path(found["archive_root"].as_str().unwrap());
    assert_same(back.path(), &archive_root);
}

/// Unpacks the archive of the only backup with `tar`, as a user would.
fn unpack(repository: &Path, to: &Path) {
    let name = names(repository, "backup").remove(0);
    let archive = format!("static_kuberesources_{name}.tar.gz");
    let output = Command::new("tar")
        .arg("-xpzf")
        .arg(repository.join(&name).join(archive))
        .arg("-C")
        .arg(to)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", told(&output));
}

/// Asserts that the unpacked files match the node's in type, mode, owner, target, size and content.
fn assert_same(back: &Path, node: &Path) {
    let listing = |root: &Path| -> BTreeSet<String> {
        let output = Command::new("find")
            .args([".", "-mindepth", "1", "-printf", "%P %M %U %G %l %s\\n"])
            .current_dir(root)
            .output()
            .unwrap();
        told(&output).lines().map(str::to_owned).collect()
    };
    // Directories are skipped: tar creates the parents itself, and their sizes differ.
    let there = listing(node);
    let mut files = 0;
    for line in listing(back) {
        let path = line.split(' ').next().unwrap();
        if back.join(path).symlink_metadata().unwrap().is_dir() {
            continue;
        }
        files += 1;
        assert!(there.contains(&line), "{line}");
        if !back.join(path).is_symlink() {
            let same =
                std::fs::read(back.join(path)).unwrap() == std::fs::read(node.join(path)).unwrap();
            assert!(same, "{path}");
        }
    }
    assert!(files > 1);
}

#[test]
fn an_etcd_without_kubernetes_is_found_where_it_listens_by_default() {
    let Some(binaries) = require_default() else {
        return;
    };
    let Some(network) = own_network() else {
        return;
    };
    let options = TestEtcdOptions {
        network: Some(network.clone()),
        ..TestEtcdOptions::default()
    };
    let node = Node {
        server: TestEtcd::start_with(&binaries, &options),
        network,
    };
    let repository = node.root().join("backups");
    let output = node.backup(&repository, &["--output", "json"]);
    assert!(output.status.success(), "{}", told(&output));
    let record: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(record["platform"], "plain");
    // There is nothing to archive, so the metadata lists no archive.
    let name = names(&repository, "backup").remove(0);
    let files = record["sha256"].as_object().unwrap();
    let files: Vec<_> = files.keys().cloned().collect();
    assert_eq!(files, ["blocks.b3".into(), format!("snapshot_{name}.db")]);
}

#[rstest]
fn discovery_error_names_the_missing_file(
    #[values(
        NodeTreeKind::OpenShift,
        NodeTreeKind::MicroShift,
        NodeTreeKind::Kubeadm,
        NodeTreeKind::K3s,
        NodeTreeKind::Rke2,
        NodeTreeKind::Kubespray,
        NodeTreeKind::Debian,
        NodeTreeKind::OwnUnit,
        NodeTreeKind::OpenShiftWithFencing,
        NodeTreeKind::K0s
    )]
    kind: NodeTreeKind,
) {
    let dir = TempDir::new().unwrap();
    let pki = test_support::pki::Pki::create(dir.path());
    for piece in expected(kind).needed {
        let root = dir.path().join("node");
        kind.lay_out(&root, "https://127.0.0.1:2379", &pki);
        std::fs::create_dir_all(root.join(kind.data_dir().trim_start_matches('/'))).unwrap();
        let path = root.join(piece.trim_start_matches('/'));
        if path.is_dir() {
            std::fs::remove_dir_all(path).unwrap();
        } else {
            std::fs::remove_file(path).unwrap();
        }
        let output = command(&["backup-server", "--dry-run", "--host-root", text(&root)])
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(1), "{piece}: {}", told(&output));
        let message = told(&output);
        // For a missing key, the error names its certificate.
        let named = piece.replace(".key", ".crt");
        assert!(
            message.contains(&named) && message.contains("--endpoints"),
            "{piece}: {message}"
        );
        std::fs::remove_dir_all(&root).unwrap();
    }
}

#[test]
fn backup_reports_components_missing_from_the_archive() {
    let Some(node) = Node::start(NodeTreeKind::OpenShift) else {
        return;
    };
    let resources = node.path("/etc/kubernetes/static-pod-resources");
    for revision in [6, 9, 13] {
        std::fs::remove_dir_all(resources.join(format!("kube-scheduler-pod-{revision}"))).unwrap();
    }
    // As after a restore: no revision in the manifest, so the newest one is taken.
    let manifest = node.path("/etc/kubernetes/manifests/etcd-pod.yaml");
    let text_of = std::fs::read_to_string(&manifest).unwrap();
    std::fs::write(&manifest, text_of.replace("etcd-pod-7", "restored")).unwrap();
    let repository = node.root().join("backups");
    let output = node.backup(&repository, &[]);
    let message = told(&output);
    assert!(output.status.success(), "{message}");
    assert!(
        message.contains("kube-scheduler is missing from the archive"),
        "{message}"
    );
    let back = TempDir::new().unwrap();
    unpack(&repository, back.path());
    let etcd = back.path().join("static-pod-resources/etcd-pod-7");
    assert!(etcd.exists());
}

#[test]
fn missing_api_server_files_are_reported() {
    let Some(node) = Node::start(NodeTreeKind::KubesprayKubeadm) else {
        return;
    };
    for path in [
        "/srv/tls",
        "/srv/audit",
        "/var/lib/kubelet",
        "/etc/ssl/certs",
    ] {
        std::fs::remove_dir_all(node.path(path)).unwrap();
    }
    std::fs::write(node.path("/etc/kubernetes/encryption.yaml"), "keys: here").unwrap();
    let repository = node.root().join("backups");
    let output = node.backup(&repository, &["--output", "json"]);
    assert!(output.status.success(), "{}", told(&output));
    let record: Value = serde_json::from_slice(&output.stdout).unwrap();
    let missing = record["archive_missing"].as_array().unwrap();
    let missing: Vec<_> = missing.iter().map(|line| line.as_str().unwrap()).collect();
    let named = [
        (
            "cannot archive /srv/audit/policy.yaml",
            "--audit-policy-file",
        ),
        ("cannot archive /srv/tls/a.crt", "--tls-sni-cert-key"),
        ("cannot archive /srv/tls/a.key", "--tls-sni-cert-key"),
        ("/var/lib/kubelet/config.yaml", "kubelet"),
    ];
    assert_eq!(missing.len(), named.len(), "{missing:#?}");
    for (line, (start, what)) in missing.iter().zip(named) {
        assert!(line.starts_with(start) && line.contains(what), "{line}");
    }
    // A missing operating system file is only a warning.
    let warnings = record["warnings"].to_string();
    assert!(
        warnings.contains("/etc/ssl/certs/ca-certificates.crt"),
        "{warnings}"
    );
    assert!(!warnings.contains("keys: here"), "{warnings}");
}

#[test]
fn links_to_files_of_the_api_server_lead_to_the_nodes_own_files() {
    let Some(node) = Node::start(NodeTreeKind::KubesprayKubeadm) else {
        return;
    };
    // Move a configuration directory to another disk with an absolute symlink.
    let data = node.path("/data/usr");
    std::fs::create_dir_all(&data).unwrap();
    std::fs::write(data.join("os-release"), "of the node").unwrap();
    std::os::unix::fs::symlink("/data/usr", node.path("/etc/linked")).unwrap();
    let manifest = node.path("/etc/kubernetes/manifests/kube-apiserver.yaml");
    let flags = std::fs::read_to_string(&manifest).unwrap();
    let flags = flags.replace(
        "    - --etcd-prefix",
        "    - --authorization-config=/etc/linked/os-release\n    - --etcd-prefix",
    );
    std::fs::write(&manifest, flags).unwrap();
    let repository = node.root().join("backups");
    let output = node.backup(&repository, &["--output", "json"]);
    assert!(output.status.success(), "{}", told(&output));
    let record: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(record["archive_missing"], Value::Null, "{record:#}");
    let warnings = record["warnings"].to_string();
    assert!(
        warnings
            .contains("/etc/linked/os-release: resolves to /data/usr/os-release through a symlink"),
        "{warnings}"
    );
    let back = TempDir::new().unwrap();
    unpack(&repository, back.path());
    let content = std::fs::read_to_string(back.path().join("data/usr/os-release")).unwrap();
    assert_eq!(content, "of the node");
}

#[test]
fn backups_continue_after_openshift_resets_the_directory_mode() {
    let Some(node) = Node::start(NodeTreeKind::OpenShift) else {
        return;
    };
    let repository = node.path("/var/lib/etcd-auto-backup");
    let flags = ["cluster-backup", "--min-free=1", "--host-root"];
    let own = [text(node.root()), "--backup-dir", text(&repository)];
    let backup = || {
        let output = node.in_pod(&[&flags[..], &own].concat());
        assert!(output.status.success(), "{}", told(&output));
    };
    let place = ["--backup-path", text(&repository)];
    let mode = || std::fs::metadata(&repository).unwrap().mode() & 0o7777;
    backup();
    NodeTreeKind::OpenShift.apply_startup_permissions(node.root());
    assert_eq!(mode(), 0o600);
    backup();
    assert_eq!(mode(), 0o700);
    for command in ["list", "send-backup"] {
        // The permissions of group and others are preserved.
        std::fs::set_permissions(&repository, PermissionsExt::from_mode(0o2640)).unwrap();
        let output = node.in_pod(&[&[command][..], &place].concat());
        assert!(output.status.success(), "{command}: {}", told(&output));
        assert_eq!(mode(), 0o2740, "{command}");
    }
    assert_eq!(names(&repository, "backup").len(), 2);
}

#[test]
fn links_of_a_node_lead_to_the_nodes_own_files_below_its_root() {
    let Some(node) = Node::start(NodeTreeKind::K3s) else {
        return;
    };
    // Move data to another disk with an absolute symlink.
    let data = node.path("/var/lib/rancher/k3s/server/tls");
    let moved = node.path("/disk2/tls");
    std::fs::create_dir_all(moved.parent().unwrap()).unwrap();
    std::fs::rename(&data, &moved).unwrap();
    std::os::unix::fs::symlink("/disk2/tls", &data).unwrap();
    let repository = node.root().join("backups");
    let output = node.backup(&repository, &[]);
    assert!(output.status.success(), "{}", told(&output));
}
