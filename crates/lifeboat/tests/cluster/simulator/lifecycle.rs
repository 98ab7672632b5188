//! Tests that the simulated cluster runs backup servers, can imitate OpenShift, and leaves nothing
//! behind.

use crate::simulator::{field, options, wait_for_field};
use crate::support::node;
use crate::support::node::{told, wait_until};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use test_support::kubernetes::binaries;
use test_support::kubernetes::cluster::TestCluster;
use test_support::kubernetes::image::FakeImage;
use test_support::kubernetes::openshift::OpenShiftFlavor;
use test_support::scratch_dir;

#[test]
fn unprivileged_daemon_set_backs_up_each_node() {
    let Some(mut options) = options(3) else {
        return;
    };
    let program = Path::new(env!("CARGO_BIN_EXE_etcd-lifeboat"));
    let image = FakeImage::from_binary(program).with_system();
    options.images = options.images.with("lifeboat.test/etcd-lifeboat", image);
    let cluster = TestCluster::start(&options);
    cluster.apply(
        "
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: backup-server, namespace: kube-system}
spec:
  selector: {matchLabels: {app: etcd-auto-backup}}
  template:
    metadata: {labels: {app: etcd-auto-backup}}
    spec:
      hostNetwork: true
      tolerations: [{operator: Exists}]
      containers:
      - name: etcd-backup-server
        image: lifeboat.test/etcd-lifeboat
        args: [backup-server, --schedule=@every 2s, --listen=127.0.0.1:0, --min-free=1]
        env: [{name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        securityContext:
          readOnlyRootFilesystem: true
          allowPrivilegeEscalation: false
          capabilities: {drop: [ALL], add: [DAC_READ_SEARCH]}
        volumeMounts:
        - {name: config, mountPath: /etc/kubernetes, readOnly: true}
        - {name: backups, mountPath: /var/lib/etcd-auto-backup}
      volumes:
      - {name: config, hostPath: {path: /etc/kubernetes, type: Directory}}
      - {name: backups, hostPath: {path: /var/lib/etcd-auto-backup, type: DirectoryOrCreate}}
",
    );
    for place in cluster.nodes() {
        let repository = place.root.join("var/lib/etcd-auto-backup");
        let backup = wait_until(&format!("three backups on {}", place.name), || {
            let names = node::newest(&repository);
            (names.len() == 3).then(|| names[1].clone())
        });
        let json = std::fs::read(repository.join(&backup).join("backup.json")).unwrap();
        let record: serde_json::Value = serde_json::from_slice(&json).unwrap();
        assert_eq!(record["node"], place.name.as_str());
        assert_eq!(record["platform"], "kubeadm");
        assert_eq!(record["linearized"], true);
        assert_eq!(record["members"].as_array().unwrap().len(), 3);
        // The backup contains the cluster's own objects.
        assert!(
            record["snapshot"]["total_keys"].as_u64().unwrap() > 200,
            "{record:#}"
        );
    }
}

#[test]
#[ignore = "takes several minutes; run after changing the cluster simulator"]
fn it_looks_like_openshift_to_whoever_asks() {
    let Some(mut options) = options(1) else {
        return;
    };
    options.openshift = Some(OpenShiftFlavor {
        upstream_backups: true,
    });
    let cluster = TestCluster::start(&options);
    for (object, path, value) in [
        (
            ["clusterversion", "version"],
            ".status.desired.version",
            "4.20.0",
        ),
        (
            ["infrastructure", "cluster"],
            ".status.controlPlaneTopology",
            "HighlyAvailable",
        ),
        (
            ["etcds.operator.openshift.io", "cluster"],
            ".spec.managementState",
            "Managed",
        ),
        (
            ["featuregate", "cluster"],
            ".status.featureGates[0].enabled[0].name",
            "AutomatedEtcdBackup",
        ),
        (["namespace", "openshift-etcd"], ".status.phase", "Active"),
    ] {
        assert_eq!(field(&cluster, &object, path), value, "{object:?}");
    }
    let apply = |manifest: &str| {
        let path = cluster.dir().join("try.yaml");
        std::fs::write(&path, manifest).unwrap();
        told(&cluster.kubectl(&["apply", "--validate=ignore", "-f", path.to_str().unwrap()]))
    };
    // OpenShift's CRDs prune unknown fields and reject invalid values.
    let backup = |spec: &str| {
        format!(
            "apiVersion: config.openshift.io/v1alpha1\nkind: Backup\nmetadata: {{name: default}}\nspec: {{etcd: {spec}}}\n"
        )
    };
    let told_of = apply(&backup(
        "{schedule: '*/5 * * * *', timeZone: UTC, colour: green}",
    ));
    assert!(told_of.contains("created"), "{told_of}");
    assert_eq!(
        field(&cluster, &["backup", "default"], ".spec.etcd.colour"),
        ""
    );
    assert_eq!(
        field(&cluster, &["backup", "default"], ".spec.etcd.timeZone"),
        "UTC"
    );
    let number = "{retentionPolicy: {retentionType: RetentionNumber, retentionNumber: {maxNumberOfBackups: 0}}}";
    let refused = apply(&backup(number));
    assert!(
        refused.contains("should be greater than or equal to 1"),
        "{refused}"
    );
    let request = |claim: &str| {
        format!(
            "apiVersion: operator.openshift.io/v1alpha1\nkind: EtcdBackup\nmetadata: {{name: once}}\nspec: {{pvcName: {claim}}}\n"
        )
    };
    assert!(apply(&request("a")).contains("created"));
    let refused = apply(&request("b"));
    assert!(
        refused.contains("pvcName is immutable once set"),
        "{refused}"
    );
    // Setting blockOwnerDeletion requires permission to update the owner's finalizers.
    let _ = cluster.kubectl_ok(&[
        "create",
        "clusterrole",
        "maker",
        "--verb=create,get",
        "--resource=configmaps",
    ]);
    let _ = cluster.kubectl_ok(&[
        "create",
        "clusterrolebinding",
        "maker",
        "--clusterrole=maker",
        "--serviceaccount=default:default",
    ]);
    let uid = field(&cluster, &["backup", "default"], ".metadata.uid");
    let owned = format!(
        "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: owned\n  ownerReferences: [{{apiVersion: config.openshift.io/v1alpha1, kind: Backup, name: default, uid: {uid}, blockOwnerDeletion: true}}]\n"
    );
    let path = cluster.dir().join("owned.yaml");
    std::fs::write(&path, owned).unwrap();
    let user = "--as=system:serviceaccount:default:default";
    let refused = told(&cluster.kubectl(&["create", user, "-f", path.to_str().unwrap()]));
    assert!(
        refused.contains("cannot set blockOwnerDeletion"),
        "{refused}"
    );
}

#[test]
#[ignore = "older Kubernetes is slow to build; `cargo xtask test --all` builds it and runs this"]
fn the_older_kubernetes_runs_as_well() {
    let Some(mut options) = options(1) else {
        return;
    };
    let oldest = binaries::VERSIONS.into_iter().min().unwrap();
    let older = binaries::find(oldest).expect("`cargo xtask kubernetes --all` has built it");
    options.kubernetes = older;
    let cluster = TestCluster::start(&options);
    let version = cluster.kubectl_ok(&["get", "--raw", "/version"]);
    assert!(version.contains(&format!("v{oldest}.")), "{version}");
    let _ = cluster.kubectl_ok(&[
        "create",
        "job",
        "once",
        "--image=lifeboat.test/host",
        "--",
        "true",
    ]);
    wait_for_field(&cluster, &["job", "once"], ".status.succeeded", "1");
}

/// Counts the processes whose command line contains `word`.
fn processes(word: &str) -> usize {
    let entries = std::fs::read_dir("/proc").unwrap().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().parse::<u32>().is_ok())
        .filter_map(|entry| std::fs::read(entry.path().join("cmdline")).ok())
        .filter(|line| String::from_utf8_lossy(line).contains(word))
        .count()
}

const HOLDS: &str = "LIFEBOAT_TEST_HOLDS_A_CLUSTER";

#[test]
#[ignore = "helper process that the next test starts and kills"]
fn holds_a_cluster_until_it_is_killed() {
    let cluster = TestCluster::start(&options(1).unwrap());
    let image = "--image=lifeboat.test/host";
    let _ = cluster.kubectl_ok(&[
        "create",
        "deployment",
        "runs",
        image,
        "--",
        "sleep",
        "987654",
    ]);
    wait_for_field(
        &cluster,
        &["deployment", "runs"],
        ".status.readyReplicas",
        "1",
    );
    std::fs::write(
        std::env::var(HOLDS).unwrap(),
        cluster.dir().to_str().unwrap(),
    )
    .unwrap();
    std::thread::sleep(Duration::from_secs(600));
}

#[test]
fn killed_test_leaves_no_processes_or_directories() {
    if options(1).is_none() {
        return;
    }
    let dir = tempfile::TempDir::new().unwrap();
    let said = dir.path().join("said");
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "--ignored",
            "simulator::lifecycle::holds_a_cluster_until_it_is_killed",
        ])
        .env(HOLDS, &said)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let left = wait_until("a cluster to kill", || {
        let text = std::fs::read_to_string(&said).ok()?;
        (!text.is_empty()).then_some(text)
    });
    wait_until("its processes", || {
        (processes(&left) >= 3 && processes("987654") == 1).then_some(())
    });
    child.kill().unwrap();
    child.wait().unwrap();
    wait_until("everything to end with it", || {
        (processes(&left) == 0 && processes("987654") == 0).then_some(())
    });
    // Every test that starts a cluster also does this.
    scratch_dir::remove_stale_dirs("lifeboat-cluster-");
    wait_until("its folder to go", || {
        (!Path::new(&left).exists()).then_some(())
    });
}
