//! Provides simulated clusters and helpers for tests that run the operator.

use crate::support::node;
use crate::support::node::{newest, told, wait_until};
use serde_json::Value;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use std::time::Duration;
use test_support::etcd_binaries::require_default;
use test_support::kubernetes::binaries;
use test_support::kubernetes::cluster::{TestCluster, TestClusterOptions};
use test_support::kubernetes::image::{FakeImage, FakeImageStore};
use test_support::kubernetes::openshift::OpenShiftFlavor;

pub(crate) const IMAGE: &str = "lifeboat.test/etcd-lifeboat";
pub(crate) const DOCUMENTED_IMAGE: &str = "registry.example/etcd-lifeboat:0.1.0";
/// An image that stands for another version.
pub(crate) const OTHER_IMAGE: &str = "lifeboat.test/etcd-lifeboat:other";

/// Returns the binary of another version, or else the current one, which the cluster still treats
/// as a different image.
pub(crate) fn other_program() -> PathBuf {
    let other = std::env::var_os("LIFEBOAT_TEST_OTHER_PROGRAM");
    other.map_or_else(|| env!("CARGO_BIN_EXE_etcd-lifeboat").into(), PathBuf::from)
}

/// An operator that does nothing for this long is idle: its controllers retry within 10 s.
pub(crate) const IDLE_PERIOD: Duration = Duration::from_secs(12);

/// The operator's listen flag in the installed manifests.
pub(crate) const METRICS: &str = "--listen=0.0.0.0:8080";
/// Replaces `METRICS` when nodes share a machine, where ports would collide and the disk may be
/// nearly full.
pub(crate) const SHARED_MACHINE: [&str; 4] = [
    "--listen=127.0.0.1:0",
    "--server-flag=--listen=127.0.0.1:0",
    "--server-flag=--min-free=1",
    "--backup-flag=--min-free=1",
];

/// Returns the manifests, adjusted for nodes that share a machine.
pub(crate) fn manifests(image: &str, more: &[&str]) -> String {
    let text = told(&node::lifeboat(
        &[&["manifests", "--image", image][..], more].concat(),
    ));
    assert!(text.contains(METRICS), "{text}");
    let (before, after) = text.split_once(METRICS).unwrap();
    let indent = before.rsplit('\n').next().unwrap();
    let flags = SHARED_MACHINE.join(&format!("\n{indent}"));
    format!("{before}{flags}{after}")
}

/// Starts a cluster with everything installed except the operator, which tests run themselves.
pub(crate) fn cluster(nodes: usize, openshift: Option<OpenShiftFlavor>) -> Option<OperatorCluster> {
    let flag: &[&str] = if openshift.is_some() {
        &["--openshift"]
    } else {
        &[]
    };
    Some(installed(bare_cluster(nodes, openshift)?, flag))
}

/// Installs everything except the operator, and switches to its service account.
pub(crate) fn installed(mut cluster: OperatorCluster, flags: &[&str]) -> OperatorCluster {
    install_without_operator(&cluster, flags);
    cluster.kubeconfig = cluster.account_kubeconfig(cluster.namespace, "etcd-lifeboat-operator");
    cluster
}

/// Installs everything but the operator itself, with these flags of `manifests`.
pub(crate) fn install_without_operator(cluster: &TestCluster, flags: &[&str]) {
    let manifests = manifests(IMAGE, flags);
    let without: Vec<_> = manifests
        .split("---\n")
        .filter(|object| !object.contains("kind: Deployment\n"))
        .collect();
    cluster.apply(&without.join("---\n"));
}

/// A cluster in which nothing is installed yet.
pub(crate) fn bare_cluster(
    nodes: usize,
    openshift: Option<OpenShiftFlavor>,
) -> Option<OperatorCluster> {
    cluster_of(nodes, openshift, &|image| image, &[])
}

/// Like `cluster`, with an etcd quota.
pub(crate) fn small_cluster(nodes: usize, quota_mib: usize) -> Option<OperatorCluster> {
    let quota = format!("--quota-backend-bytes={}", quota_mib << 20);
    let cluster = cluster_of(nodes, None, &|image| image, &[quota])?;
    Some(installed(cluster, &[]))
}

/// Like `bare_cluster`, but applies `change` to the etcd-lifeboat images.
pub(crate) fn cluster_of_images(
    nodes: usize,
    openshift: Option<OpenShiftFlavor>,
    change: &dyn Fn(FakeImage) -> FakeImage,
) -> Option<OperatorCluster> {
    cluster_of(nodes, openshift, change, &[])
}

fn cluster_of(
    nodes: usize,
    openshift: Option<OpenShiftFlavor>,
    change: &dyn Fn(FakeImage) -> FakeImage,
    etcd_flags: &[String],
) -> Option<OperatorCluster> {
    let root = Command::new("unshare").args(["--mount", "true"]).status();
    if !root.is_ok_and(|status| status.success()) {
        test_support::requirement::skip("no mounts of one's own: run as root");
        return None;
    }
    let image =
        FakeImage::from_binary(Path::new(env!("CARGO_BIN_EXE_etcd-lifeboat"))).with_system();
    let image = change(image);
    let other = change(FakeImage::from_binary(&other_program()).with_system());
    let cluster = TestCluster::start(&TestClusterOptions {
        nodes,
        kubernetes: binaries::require()?,
        etcd: require_default()?,
        openshift,
        images: FakeImageStore::default()
            .with(IMAGE, image.clone())
            .with(DOCUMENTED_IMAGE, image)
            .with(OTHER_IMAGE, other),
        // Simulated nodes never lose power, and a slow fsync on a busy disk causes elections.
        etcd_flags: [etcd_flags, &["--unsafe-no-fsync".into()]].concat(),
    });
    let namespace = if openshift.is_some() {
        "openshift-etcd"
    } else {
        "etcd-lifeboat"
    };
    Some(OperatorCluster {
        kubeconfig: cluster.kubeconfig().to_path_buf(),
        cluster,
        namespace,
        may_be_refused: false,
    })
}

/// A cluster with nodes that have the images.
pub(crate) struct OperatorCluster {
    pub cluster: TestCluster,
    /// The kubeconfig for operators that a test starts.
    pub kubeconfig: PathBuf,
    pub namespace: &'static str,
    /// Tolerates denied requests, which an API server returns shortly after it starts.
    pub may_be_refused: bool,
}

impl Drop for OperatorCluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.check_what_was_asked();
            return;
        }
        // Print the pod logs before they are deleted with the cluster.
        {
            let pods = get(self, &["-n", self.namespace, "pods"]).unwrap_or_default();
            for pod in pods["items"].as_array().into_iter().flatten() {
                let name = pod["metadata"]["name"].as_str().unwrap_or_default();
                let container = pod["spec"]["containers"][0]["name"]
                    .as_str()
                    .unwrap_or_default();
                if let Some(log) = self.logs(self.namespace, name, container) {
                    println!("the log of {name}:\n{log}");
                }
            }
        }
    }
}

impl OperatorCluster {
    /// Asserts that no request was denied, and records the permissions used for a check across all
    /// tests.
    fn check_what_was_asked(&self) {
        let mut used = std::collections::BTreeSet::new();
        for account in [
            "etcd-lifeboat-operator",
            "etcd-lifeboat-agent",
            "etcd-lifeboat-request",
        ] {
            for event in self.audit_events(self.namespace, account) {
                let asked = &event["objectRef"];
                let text = |field: &str| asked[field].as_str().unwrap_or_default();
                let resource = match text("subresource") {
                    "" => text("resource").to_string(),
                    part => format!("{}/{part}", text("resource")),
                };
                let (verb, group) = (event["verb"].as_str().unwrap_or_default(), text("apiGroup"));
                let line = format!("{account} {verb} {group}/{resource}");
                let forbidden = event["annotations"]["authorization.k8s.io/decision"] == "forbid";
                assert!(
                    !forbidden || self.may_be_refused,
                    "was refused: {line}: {event}"
                );
                if !forbidden {
                    used.insert(line);
                }
            }
        }
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("asked");
        std::fs::create_dir_all(&dir).unwrap();
        let name = self.cluster.dir().file_name().unwrap();
        let lines: Vec<_> = used.into_iter().collect();
        std::fs::write(dir.join(name), lines.join("\n") + "\n").unwrap();
    }
}

impl std::ops::Deref for OperatorCluster {
    type Target = TestCluster;

    fn deref(&self) -> &TestCluster {
        &self.cluster
    }
}

impl std::ops::DerefMut for OperatorCluster {
    fn deref_mut(&mut self) -> &mut TestCluster {
        &mut self.cluster
    }
}

pub(crate) fn get(cluster: &TestCluster, object: &[&str]) -> Option<Value> {
    cluster.get(object).or_else(|| {
        // Like kubectl, resolve the short name to our own group if the legacy CRD does not exist.
        let (&("backup" | "backups"), rest) = object.split_first()? else {
            return None;
        };
        if cluster
            .get(&["crd", "backups.config.openshift.io"])
            .is_some()
        {
            return None;
        }
        cluster.get(&[&["backups.lifeboat.etcd.io"], rest].concat())
    })
}

/// Returns a condition's status, reason and message.
pub(crate) fn condition(
    cluster: &TestCluster,
    object: &[&str],
    type_: &str,
) -> Option<(bool, String, String)> {
    let object = get(cluster, object)?;
    let conditions = object["status"]["conditions"].as_array()?;
    let condition = conditions
        .iter()
        .find(|condition| condition["type"] == type_)?;
    let text = |field: &str| condition[field].as_str().unwrap_or_default().to_string();
    Some((
        condition["status"] == "True",
        text("reason"),
        text("message"),
    ))
}

/// Returns whether reconciling a `Backup` failed, and the message.
pub(crate) fn degraded(cluster: &TestCluster, backup: &str) -> Option<(bool, String)> {
    let found = condition(
        cluster,
        &["backup", backup],
        "PeriodicBackupControllerDegraded",
    );
    found.map(|(holds, _, message)| (holds, message))
}

/// Whether the backups of a `Backup` are not new enough, the reason and the message.
pub(crate) fn stale(cluster: &TestCluster, backup: &str) -> Option<(bool, String, String)> {
    condition(cluster, &["backup", backup], "Degraded")
}

pub(crate) fn kept(cluster: &TestCluster) -> Vec<Vec<String>> {
    let repository = |root: &Path| root.join("var/lib/etcd-auto-backup");
    let nodes = cluster.nodes();
    nodes
        .iter()
        .map(|node| newest(&repository(&node.root)))
        .collect()
}

/// The DaemonSet.
pub(crate) const SET: [&str; 4] = [
    "-n",
    "etcd-lifeboat",
    "daemonset",
    "backup-server-daemon-set",
];

/// Volumes of a class, one on each node, that are bound when a pod uses them.
pub(crate) fn local_volumes(cluster: &OperatorCluster, class: &str) {
    let mut objects = format!(
        "
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {{name: {class}}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
"
    );
    for node in cluster.nodes() {
        let name = &node.name;
        objects.push_str(&format!(
            "---
apiVersion: v1
kind: PersistentVolume
metadata: {{name: {class}-{name}}}
spec:
  capacity: {{storage: 30Gi}}
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Retain
  storageClassName: {class}
  hostPath: {{path: /mnt/{class}}}
  nodeAffinity:
    required:
      nodeSelectorTerms:
      - matchExpressions: [{{key: kubernetes.io/hostname, operator: In, values: [{name}]}}]
"
        ));
    }
    cluster.apply(&objects);
}

/// Sets annotations of `Backup/default`.
pub(crate) fn annotate(cluster: &OperatorCluster, annotations: &[&str]) {
    let command = ["annotate", "backup", "default", "--overwrite"];
    let _ = cluster.kubectl_ok(&[&command[..], annotations].concat());
}

/// Edits `Backup/default`.
pub(crate) fn edit(cluster: &OperatorCluster, etcd: &str) {
    wait_until("the default", || get(cluster, &["backup", "default"]));
    let patch = format!(r#"{{"spec":{{"etcd":{etcd}}}}}"#);
    let _ = cluster.kubectl_ok(&["patch", "backup", "default", "--type=merge", "-p", &patch]);
}

/// Forwards TCP connections from `address` to the server at `url`.
pub(crate) fn pass_on(address: &str, url: &str) {
    let server = url.strip_prefix("https://").unwrap().to_string();
    let listener = TcpListener::bind(address).unwrap();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(&server) else {
                continue;
            };
            let back = (server.try_clone().unwrap(), client.try_clone().unwrap());
            for (mut from, mut to) in [(client, server), back] {
                std::thread::spawn(move || {
                    let _ = std::io::copy(&mut from, &mut to);
                    let _ = to.shutdown(std::net::Shutdown::Write);
                });
            }
        }
    });
}

/// Returns whether `message` is `well`, ignoring the note that tiered retention is off, which
/// appears when backups cannot share blocks.
pub(crate) fn is_well(message: &str, well: &str) -> bool {
    message == well || message.starts_with(&format!("{well}; hourly and daily backups are not"))
}

/// kubectl finds a plugin by its name in `PATH`.
pub(crate) fn kubectl_lifeboat(cluster: &OperatorCluster, args: &[&str]) -> Output {
    kubectl_lifeboat_as(&cluster.outside_kubeconfig(), cluster, args)
}

/// A `PATH` that contains kubectl and the plugin.
pub(crate) fn path_with_plugin(cluster: &OperatorCluster) -> String {
    let dir = cluster.dir().join("bin");
    let plugin = dir.join("kubectl-lifeboat");
    if !plugin.exists() {
        std::fs::create_dir_all(&dir).unwrap();
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_etcd-lifeboat"), &plugin).unwrap();
    }
    let kubectl = binaries::require().unwrap().program("kubectl");
    let programs = kubectl.parent().unwrap().display();
    let path = std::env::var("PATH").unwrap();
    format!("{}:{programs}:{path}", dir.display())
}

/// Runs the plugin with another user's kubeconfig.
pub(crate) fn kubectl_lifeboat_as(
    kubeconfig: &Path,
    cluster: &OperatorCluster,
    args: &[&str],
) -> Output {
    Command::new(binaries::require().unwrap().program("kubectl"))
        .arg("lifeboat")
        .args(args)
        .env("PATH", path_with_plugin(cluster))
        .env("KUBECONFIG", kubeconfig)
        .env("XDG_STATE_HOME", cluster.dir().join("state"))
        .stdin(Stdio::null())
        .output()
        .unwrap()
}
