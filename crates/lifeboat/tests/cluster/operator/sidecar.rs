//! Tests that a sidecar backup server follows `Backup/default` with its node's credential.
//!
//! The sidecar runs as a plain process here. The tests on real nodes cover the static pod.

use crate::support::cluster::{OperatorCluster, SET, annotate, cluster, condition, edit, get};
use crate::support::node;
use crate::support::node::{list, log_file, newest, text, told, wait_until, wait_until_stable};
use crate::support::operator::Operator;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;
use test_support::kubernetes::faults::ClusterFault;

/// A backup server with the flags that it has in etcd's static pod.
struct Sidecar {
    child: Child,
    log: PathBuf,
}

impl Sidecar {
    fn start(root: &Path, node: &str) -> Sidecar {
        let log = root.join("sidecar.log");
        let repository = root.join("var/lib/etcd-auto-backup");
        let child = node::command(&[
            "backup-server",
            "--follow-backup=default",
            "--listen=127.0.0.1:0",
            "--min-free=1",
            "--node-name",
            node,
            "--host-root",
            text(root),
            "--backup-path",
            text(&repository),
        ])
        .stderr(log_file(&log))
        .spawn()
        .unwrap();
        Sidecar { child, log }
    }

    fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    fn wait_for(&self, told: &str) {
        wait_until(told, || self.log().contains(told).then_some(()));
    }
}

impl Drop for Sidecar {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            println!("the log of the sidecar:\n{}", self.log());
        }
    }
}

fn create_credential(cluster: &OperatorCluster, node: &str, root: &Path) -> std::process::Output {
    let repository = root.join("var/lib/etcd-auto-backup");
    // As behind a load balancer, the API server's certificate has the name but not the address.
    let kubeconfig = std::fs::read_to_string(cluster.outside_kubeconfig()).unwrap();
    let address = "{server: 'https://127.0.0.1:";
    assert!(kubeconfig.contains(address), "{kubeconfig}");
    let other = "{tls-server-name: localhost, server: 'https://127.1:";
    let file = root.join("person.kubeconfig");
    std::fs::write(&file, kubeconfig.replace(address, other)).unwrap();
    node::command(&[
        "sidecar-credential",
        "--node-name",
        node,
        "--backup-path",
        text(&repository),
        "--kubeconfig",
        text(&file),
    ])
    .output()
    .unwrap()
}

#[test]
fn sidecar_follows_edits_and_survives_an_api_server_outage() {
    let Some(mut cluster) = cluster(1, None) else {
        return;
    };
    let place = cluster.nodes().remove(0);
    let (root, name) = (place.root.clone(), place.name.clone());
    let repository = root.join("var/lib/etcd-auto-backup");
    // Without a credential, the sidecar logs the fix and takes no backups.
    let sidecar = Sidecar::start(&root, &name);
    sidecar.wait_for("etcd-lifeboat sidecar-credential --node-name");
    let refused = create_credential(&cluster, "no-such-node", &root);
    assert!(
        told(&refused).contains("Node no-such-node not found"),
        "{}",
        told(&refused)
    );
    let made = create_credential(&cluster, &name, &root);
    assert!(made.status.success(), "{}", told(&made));
    let credential = repository.join(".sidecar/credential.json");
    let mode = std::os::unix::fs::PermissionsExt::mode(
        &std::fs::metadata(&credential).unwrap().permissions(),
    );
    assert_eq!(mode & 0o777, 0o600);
    assert_eq!(list(&repository).len(), 0);
    // The sidecar renews an expiring credential.
    let read =
        || -> Value { serde_json::from_slice(&std::fs::read(&credential).unwrap()).unwrap() };
    let mut old = read();
    old["expires_at"] = "2026-01-01T00:00:00Z".into();
    std::fs::write(&credential, old.to_string()).unwrap();
    sidecar.wait_for("renewed this node's credential");
    assert_ne!(read()["token"], old["token"]);
    assert_ne!(read()["expires_at"], old["expires_at"]);

    // Once Backup/default exists, backups begin without a restart and without a DaemonSet.
    let operator = Operator::start(&cluster, "a", &[]);
    wait_until("the default", || get(&cluster, &["backup", "default"]));
    annotate(&cluster, &["lifeboat.etcd.io/servers=sidecar"]);
    wait_until("the end of the DaemonSet", || {
        get(&cluster, &SET).is_none().then_some(())
    });
    edit(&cluster, r#"{"schedule":"@every 2s"}"#);
    wait_until("backups", || (newest(&repository).len() == 3).then_some(()));
    // The sidecar applies each edit without a restart.
    for number in 1..=10u32 {
        let kept = 1 + number % 5;
        let policy = format!(
            r#"{{"schedule":"@every 1s","retentionPolicy":{{"retentionType":"RetentionNumber","retentionNumber":{{"maxNumberOfBackups":{kept}}}}}}}"#
        );
        edit(&cluster, &policy);
        wait_until("as many as are wanted", || {
            (newest(&repository).len() == kept as usize).then_some(())
        });
    }
    // It reports as a server in a pod does.
    wait_until("its report", || {
        let report = get(&cluster, &["nodebackup", &name])?;
        (report["status"]["schedule"] == "@every 1s").then_some(())
    });
    wait_until("that all is well", || {
        let (holds, _, message) = condition(&cluster, &["backup", "default"], "Degraded")?;
        (!holds && message.contains("1 node has an up-to-date")).then_some(())
    });
    // `status` does not treat the missing pod as a problem.
    let status = node::command(&["status"])
        .env("KUBECONFIG", cluster.outside_kubeconfig())
        .output()
        .unwrap();
    assert!(
        status.status.success() && !told(&status).contains("no backup server pod"),
        "{}",
        told(&status)
    );
    // The sidecar ignores an invalid edit, which the operator reports.
    edit(&cluster, r#"{"schedule":"*/5 * * * FRI-1"}"#);
    sidecar.wait_for("Backup/default is invalid");
    let before = newest(&repository);
    wait_until("newer backups", || {
        (newest(&repository) != before).then_some(())
    });
    edit(&cluster, r#"{"schedule":"@every 1s"}"#);

    // After a restart without an API server, the sidecar uses its cached settings.
    drop(operator);
    cluster.fault(ClusterFault::Stop, "kube-apiserver").unwrap();
    let before = newest(&repository);
    wait_until("newer backups", || {
        (newest(&repository) != before).then_some(())
    });
    drop(sidecar);
    let sidecar = Sidecar::start(&root, &name);
    sidecar.wait_for("using the cached copy of Backup/default");
    let before = newest(&repository);
    wait_until("newer backups", || {
        (newest(&repository) != before).then_some(())
    });
    cluster.start_api_server();

    // Deleting the Backup opts out.
    wait_until("its end", || {
        let deleted = cluster.kubectl(&["delete", "backup", "default"]);
        deleted.status.success().then_some(())
    });
    // The message was first logged before the Backup existed, and not again at the restart.
    wait_until("that it makes no backups", || {
        let log = sidecar.log();
        let times = log
            .matches("not taking backups: Backup/default does not exist or has not been received")
            .count();
        (times == 2).then_some(())
    });
    // A backup that was already running may still complete.
    wait_until_stable("the last backup", Duration::from_secs(5), || {
        newest(&repository)
    });
}

#[test]
fn credential_is_limited_to_its_own_node() {
    let Some(cluster) = cluster(2, None) else {
        return;
    };
    let _operator = Operator::start(&cluster, "a", &[]);
    wait_until("the default", || get(&cluster, &["backup", "default"]));
    let nodes = cluster.nodes();
    let (own, other) = (&nodes[0], &nodes[1]);
    let made = create_credential(&cluster, &own.name, &own.root);
    assert!(made.status.success(), "{}", told(&made));
    let file = own
        .root
        .join("var/lib/etcd-auto-backup/.sidecar/credential.json");
    let credential: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    let token = credential["token"].as_str().unwrap();
    let kubectl = |args: &[&str]| cluster.kubectl_with_token(token, args);
    let may = |args: &[&str]| {
        let output = kubectl(args);
        assert!(output.status.success(), "{args:?}: {}", told(&output));
    };
    let may_not = |args: &[&str]| {
        let output = kubectl(args);
        assert!(!output.status.success(), "{args:?}: {}", told(&output));
        let said = told(&output);
        assert!(
            said.contains("orbidden") || said.contains("denied"),
            "{args:?}: {said}"
        );
    };
    let read = ["get", "backups", "--field-selector=metadata.name=default"];
    may(&read);
    for args in [
        &["get", "backups"][..],
        &["delete", "backup", "default"],
        &["get", "secrets", "-A"],
        &["get", "nodes"],
        &["get", "pods", "-A"],
        &["create", "configmap", "x", "-n", "etcd-lifeboat"],
        &[
            "create",
            "token",
            "etcd-lifeboat-operator",
            "-n",
            "etcd-lifeboat",
        ],
        // A token that is not bound to the node.
        &[
            "create",
            "token",
            "etcd-lifeboat-sidecar",
            "-n",
            "etcd-lifeboat",
        ],
    ] {
        may_not(args);
    }
    let token_for = |node: &str| {
        let uid = get(&cluster, &["node", node]).unwrap()["metadata"]["uid"]
            .as_str()
            .unwrap()
            .to_string();
        let bound = [
            "--bound-object-kind=Node".to_string(),
            format!("--bound-object-name={node}"),
            format!("--bound-object-uid={uid}"),
        ];
        kubectl(&[
            "create",
            "token",
            "etcd-lifeboat-sidecar",
            "-n",
            "etcd-lifeboat",
            &bound[0],
            &bound[1],
            &bound[2],
        ])
    };
    let renewed = token_for(&own.name);
    assert!(renewed.status.success(), "{}", told(&renewed));
    let stolen = token_for(&other.name);
    assert!(
        told(&stolen).contains("only request tokens bound to its own node"),
        "{}",
        told(&stolen)
    );
    let report = |node: &str| {
        let file = cluster.dir().join(format!("report-{node}.yaml"));
        let object = format!(
            "apiVersion: lifeboat.etcd.io/v1alpha1\nkind: NodeBackup\nmetadata: {{name: {node}}}\nspec: {{}}\n"
        );
        std::fs::write(&file, object).unwrap();
        kubectl(&[
            "apply",
            "--server-side",
            "--force-conflicts",
            "-f",
            text(&file),
        ])
    };
    let written = report(&own.name);
    assert!(written.status.success(), "{}", told(&written));
    let forged = report(&other.name);
    assert!(
        told(&forged).contains("only modify the NodeBackup for its own node"),
        "{}",
        told(&forged)
    );
    // Deleting the node invalidates its credential.
    let _ = cluster.kubectl_ok(&["delete", "node", &own.name]);
    wait_until("the end of the credential", || {
        (!kubectl(&read).status.success()).then_some(())
    });
}

#[test]
fn second_server_stands_by_and_takes_over() {
    let Some(cluster) = cluster(1, None) else {
        return;
    };
    let place = cluster.nodes().remove(0);
    let repository = place.root.join("var/lib/etcd-auto-backup");
    let _operator = Operator::start(&cluster, "a", &[]);
    edit(&cluster, r#"{"schedule":"@every 2s"}"#);
    wait_until("backups by the pod", || {
        (newest(&repository).len() == 3).then_some(())
    });
    let made = create_credential(&cluster, &place.name, &place.root);
    assert!(made.status.success(), "{}", told(&made));
    let sidecar = Sidecar::start(&place.root, &place.name);
    sidecar.wait_for("another backup server is backing up this node; standing by until it exits");
    std::thread::sleep(Duration::from_secs(5));
    assert!(
        !sidecar.log().contains("backup completed"),
        "{}",
        sidecar.log()
    );
    assert!(
        !sidecar.log().contains("backup failed"),
        "{}",
        sidecar.log()
    );
    // Remove the DaemonSet, so that the sidecar takes over.
    annotate(&cluster, &["lifeboat.etcd.io/servers=sidecar"]);
    sidecar.wait_for("backup completed");
}
