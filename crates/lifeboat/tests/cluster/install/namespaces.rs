//! Tests that the operator installs on OpenShift and MicroShift, that a second installation stands
//! by, and that `status` explains why the operator cannot run.

use crate::support::cluster::{IMAGE, OperatorCluster, bare_cluster, get, kept, manifests};
use crate::support::node::{lifeboat, told, wait_until};
use test_support::kubernetes::crd::constraints;
use test_support::kubernetes::openshift::OpenShiftFlavor;

/// Waits until `status` prints `expected`, or succeeds if that is empty, and returns its output.
fn status(cluster: &OperatorCluster, expected: &str) -> String {
    let shown = wait_until(expected, || {
        let kubeconfig = cluster.outside_kubeconfig();
        let shown = lifeboat(&["status", "--kubeconfig", kubeconfig.to_str().unwrap()]);
        let is_reached = match expected {
            "" => shown.status.success(),
            _ => told(&shown).contains(expected),
        };
        is_reached.then(|| told(&shown))
    });
    println!("{shown}");
    shown
}

#[test]
fn second_installation_on_openshift_stands_by() {
    let flavour = OpenShiftFlavor {
        upstream_backups: false,
    };
    let Some(mut cluster) = bare_cluster(1, Some(flavour)) else {
        return;
    };
    cluster.namespace = "etcd-lifeboat";
    // The API server serves a CRD shortly after it was created.
    cluster.may_be_refused = true;
    cluster.apply(&manifests(IMAGE, &["--crds", "--openshift"]));
    wait_until("a first backup", || {
        (!kept(&cluster)[0].is_empty()).then_some(())
    });
    let _ = status(&cluster, "");
    assert!(get(&cluster, &["backups.lifeboat.etcd.io", "default"]).is_some());
    let has_legacy_crds = || {
        cluster
            .kubectl_ok(&["get", "crd", "-o", "name"])
            .lines()
            .any(|crd| crd.contains("backups.") && crd.ends_with(".openshift.io"))
    };
    assert!(!has_legacy_crds());
    // OpenShift's restore scripts would wait for a container with the usual name.
    let set = [
        "-n",
        "etcd-lifeboat",
        "daemonset",
        "backup-server-daemon-set",
    ];
    let set = get(&cluster, &set).unwrap();
    let containers = &set["spec"]["template"]["spec"]["containers"];
    assert_eq!(containers[0]["name"], "backup-server");
    let to = tempfile::tempdir().unwrap();
    let exported = lifeboat(&[
        "export",
        "node-1",
        "--kubeconfig",
        cluster.outside_kubeconfig().to_str().unwrap(),
        "--to",
        to.path().to_str().unwrap(),
    ]);
    assert!(exported.status.success(), "{}", told(&exported));

    // Creation timestamps have a resolution of one second.
    std::thread::sleep(std::time::Duration::from_secs(2));
    cluster.apply(&manifests(IMAGE, &["--openshift"]));
    let message = "the operator is installed in two namespaces, etcd-lifeboat and openshift-etcd. \
                   The instance in openshift-etcd will remain on standby until the active \
                   instance in etcd-lifeboat is uninstalled";
    let _ = status(&cluster, message);
    let log = || {
        let pods = get(&cluster, &["-n", "openshift-etcd", "pods"])?;
        let name = pods["items"][0]["metadata"]["name"].as_str()?.to_string();
        cluster.logs("openshift-etcd", &name, "operator")
    };
    wait_until("that the second one logs it", || {
        log()?.contains(message).then_some(())
    });
    let lease = |namespace: &str| {
        get(
            &cluster,
            &["-n", namespace, "lease", "etcd-lifeboat-operator"],
        )
    };
    assert!(lease("openshift-etcd").is_none());

    let uninstalled = manifests(IMAGE, &["--crds", "--openshift"]);
    let path = cluster.dir().join("uninstalled.yaml");
    std::fs::write(&path, uninstalled).unwrap();
    let _ = cluster.kubectl_ok(&["delete", "-f", path.to_str().unwrap()]);
    wait_until("that the second one works", || {
        lease("openshift-etcd").map(|_| ())
    });
    let _ = status(&cluster, "");
    assert!(!has_legacy_crds());
}

#[test]
fn on_microshift_it_is_installed_with_the_constraints_that_it_needs() {
    let Some(mut cluster) = bare_cluster(1, None) else {
        return;
    };
    cluster.may_be_refused = true;
    cluster.apply(&constraints().to_string());
    let crd = "crd/securitycontextconstraints.security.openshift.io";
    let _ = cluster.kubectl_ok(&["wait", "--for=condition=Established", crd]);
    cluster.apply(&manifests(IMAGE, &["--crds", "--microshift"]));
    // Backups there are tested with the files of MicroShift's nodes, which this node does not have.
    let set = [
        "-n",
        "etcd-lifeboat",
        "daemonset",
        "backup-server-daemon-set",
    ];
    let set = wait_until("backup servers", || get(&cluster, &set));
    assert!(set.to_string().contains("/var/lib/microshift"), "{set:#}");
    let constraints = get(&cluster, &["securitycontextconstraints", "etcd-lifeboat"]).unwrap();
    let users = constraints["users"].to_string();
    assert_eq!(
        users,
        r#"["system:serviceaccount:etcd-lifeboat:etcd-lifeboat-agent"]"#
    );
}

#[test]
fn status_explains_why_the_operator_cannot_run() {
    let Some(mut cluster) = bare_cluster(1, None) else {
        return;
    };
    cluster.may_be_refused = true;
    let operator = "deployment/etcd-lifeboat-operator";
    let kubectl = |args: &[&str]| cluster.kubectl_ok(&[&["-n", "etcd-lifeboat"], args].concat());
    let shown = status(&cluster, "the operator is not installed");
    assert!(!shown.contains("Backup/default"), "{shown}");

    let _ = cluster.kubectl_ok(&["taint", "node", "node-1", "dedicated=etcd:NoSchedule"]);
    cluster.apply(&manifests(IMAGE, &["--crds"]));
    let _ = status(&cluster, "remove the taint from a control-plane node");

    // Scale to zero, so that no pod starts before the image changes.
    let _ = kubectl(&["scale", operator, "--replicas=0"]);
    let _ = status(&cluster, "its Deployment is scaled to 0");
    let _ = kubectl(&[
        "set",
        "image",
        operator,
        "operator=registry.example/missing:1",
    ]);
    let _ = cluster.kubectl_ok(&["taint", "node", "node-1", "dedicated-"]);
    let _ = kubectl(&["scale", operator, "--replicas=2"]);
    let _ = status(&cluster, "push the image to a registry");

    let _ = kubectl(&["create", "quota", "none", "--hard=pods=0"]);
    // A quota takes effect once its controller has seen it.
    let _ = kubectl(&[
        "wait",
        "quota/none",
        "--for=jsonpath={.status.used.pods}",
        "--timeout=120s",
    ]);
    let _ = kubectl(&["delete", "pods", "--all", "--wait=false"]);
    let _ = status(&cluster, "exceeded quota: none");

    let role = "node-role.kubernetes.io/control-plane";
    let _ = cluster.kubectl_ok(&["label", "node", "node-1", &format!("{role}-")]);
    let _ = kubectl(&["delete", "quota", "none"]);
    let _ = kubectl(&["scale", operator, "--replicas=1"]);
    let _ = status(
        &cluster,
        "no node has a control-plane, master or etcd role label",
    );

    // The operator meets the restricted level, but the backup servers do not.
    let level = "pod-security.kubernetes.io/enforce=restricted";
    let _ = cluster.kubectl_ok(&["label", "namespace", "etcd-lifeboat", level, "--overwrite"]);
    let _ = cluster.kubectl_ok(&["label", "node", "node-1", &format!("{role}=")]);
    let _ = kubectl(&["set", "image", operator, &format!("operator={IMAGE}")]);
    let shown = status(&cluster, "violates PodSecurity");
    let why = "there is no backup server pod on this node";
    let remedy = "label the namespace with pod-security.kubernetes.io/enforce=privileged";
    assert!(shown.contains(why) && shown.contains(remedy), "{shown}");
}
