//! Tests that an `OffsiteTarget` makes the backup servers upload their backups to a real object
//! store.
#![cfg(feature = "offsite")]

use crate::support::cluster::{OperatorCluster, annotate, cluster, edit, get};
use crate::support::node::{command, lifeboat, log_file, text, told, wait_until};
use crate::support::operator::Operator;
use serde_json::Value;
use test_support::object_stores::{BUCKET, TestS3Server};

fn target(url: &str, key: &str) -> String {
    format!(
        "
apiVersion: lifeboat.etcd.io/v1alpha1
kind: OffsiteTarget
metadata: {{name: default}}
spec: {{url: \"{url}\", recipients: [\"{key}\"], schedule: \"@every 2s\", changes: 2s}}
"
    )
}

/// Returns each node's off-site status, as `status` reports it.
fn copies(cluster: &OperatorCluster) -> Vec<Value> {
    let mut status = command(&["status", "--output", "json"]);
    let output = status
        .env("KUBECONFIG", cluster.cluster.kubeconfig())
        .output()
        .unwrap();
    let status: Value = serde_json::from_slice(&output.stdout).unwrap();
    let nodes = status["nodes"].as_array().unwrap().iter();
    nodes.map(|node| node["offsite"].clone()).collect()
}

#[test]
fn nodes_upload_to_the_target_and_report_failures() {
    let Some(cluster) = cluster(2, None) else {
        return;
    };
    let Some(store) = TestS3Server::start(cluster.dir()) else {
        return;
    };
    let private = cluster.dir().join("private");
    let key = told(&lifeboat(&["offsite", "keygen", private.to_str().unwrap()]));
    let settings = store.client_env().into_iter();
    let literals = settings.map(|(name, value)| format!("--from-literal={name}={value}"));
    let literals: Vec<_> = literals.collect();
    let mut create = vec![
        "-n",
        cluster.namespace,
        "create",
        "secret",
        "generic",
        "etcd-lifeboat-offsite",
    ];
    create.extend(literals.iter().map(String::as_str));
    let _ = cluster.kubectl_ok(&create);
    let _operator = Operator::start(&cluster, "a", &[]);
    wait_until("the default", || {
        get(&cluster, &["backup", "default"]).map(|_| ())
    });
    // Keep a new backup ready to upload.
    let patch = r#"{"spec":{"etcd":{"schedule":"@every 3s"}}}"#;
    let _ = cluster.kubectl_ok(&["patch", "backup", "default", "--type=merge", "-p", patch]);
    // This bucket does not exist.
    cluster.apply(&target("s3://elsewhere/etcd", key.trim()));
    wait_until("a problem on each node", || {
        let all = copies(&cluster);
        let has_problem = |copies: &Value| copies["problem"].to_string().contains("NoSuchBucket");
        (all.len() == 2 && all.iter().all(has_problem)).then_some(())
    });
    wait_until("an event", || {
        let events = get(&cluster, &["events"])?;
        events
            .to_string()
            .contains("OffsiteCopyFailed")
            .then_some(())
    });

    let url = format!("s3://{BUCKET}/etcd");
    cluster.apply(&target(&url, key.trim()));
    wait_until("a copy of each node", || {
        let all = copies(&cluster);
        let is_copied = |copies: &Value| copies["lastCopied"]["name"].is_string();
        (all.len() == 2 && all.iter().all(is_copied)).then_some(())
    });
    wait_until("a measured recovery point", || {
        let reports = get(&cluster, &["nodebackups"])?;
        let mut points = reports["items"]
            .as_array()?
            .iter()
            .map(|own| &own["status"]["recoveryPoint"]);
        points
            .any(|own| own["uploading"] == true && own["offsite"]["time"].is_string())
            .then_some(())
    });
    let verify = [
        "offsite",
        "verify",
        &url,
        "--key",
        private.to_str().unwrap(),
    ];
    let output = command(&verify).envs(store.client_env()).output().unwrap();
    assert_eq!(
        told(&output).matches("intact: ").count(),
        2,
        "{}",
        told(&output)
    );
    let listed = command(&["offsite", "list", &url, "--output", "json"])
        .envs(store.client_env())
        .output()
        .unwrap();
    let listed: Vec<Value> = serde_json::from_slice(&listed.stdout).unwrap();
    let of_both = |backup: &Value| backup["copies"].as_array().unwrap().len() == 2;
    assert!(listed.iter().any(of_both), "{listed:?}");
    wait_until("that the key works", || {
        let all = copies(&cluster);
        let is_known = |copies: &Value| copies["decryptedAt"].is_string();
        all.iter().all(is_known).then_some(())
    });

    let _ = cluster.kubectl_ok(&["delete", "offsitetarget", "default"]);
    wait_until("no copies any more", || {
        copies(&cluster).iter().all(Value::is_null).then_some(())
    });
}

/// A process that is killed on drop.
struct Server(std::process::Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn sidecar_uploads_with_the_credentials_of_its_node() {
    let Some(cluster) = cluster(1, None) else {
        return;
    };
    let Some(store) = TestS3Server::start(cluster.dir()) else {
        return;
    };
    let node = cluster.nodes().remove(0);
    let repository = node.root.join("var/lib/etcd-auto-backup");
    let credential = command(&["sidecar-credential", "--node-name", &node.name])
        .args(["--backup-path", text(&repository), "--kubeconfig"])
        .arg(cluster.outside_kubeconfig())
        .output()
        .unwrap();
    assert!(credential.status.success(), "{}", told(&credential));
    let credentials = repository.join(".sidecar/offsite");
    std::fs::create_dir(&credentials).unwrap();
    for (name, value) in store.client_env() {
        std::fs::write(credentials.join(name), value).unwrap();
    }
    let _operator = Operator::start(&cluster, "a", &[]);
    wait_until("the default", || get(&cluster, &["backup", "default"]));
    annotate(&cluster, &["lifeboat.etcd.io/servers=sidecar"]);
    edit(&cluster, r#"{"schedule":"@every 2s"}"#);
    let private = cluster.dir().join("private");
    let key = told(&lifeboat(&["offsite", "keygen", text(&private)]));
    cluster.apply(&target(&format!("s3://{BUCKET}/etcd"), key.trim()));
    // As `sidecar` writes it into etcd's static pod.
    let server = command(&["backup-server", "--follow-backup=default"])
        .args(["--follow-offsite-target", "--offsite-credentials"])
        .arg(&credentials)
        .args(["--listen=127.0.0.1:0", "--min-free=1", "--node-name"])
        .args([&node.name, "--host-root", text(&node.root)])
        .args(["--backup-path", text(&repository)])
        .stderr(log_file(&cluster.dir().join("sidecar.log")))
        .spawn();
    let _server = Server(server.unwrap());
    wait_until("a copy", || {
        let all = copies(&cluster);
        let is_copied = |copies: &Value| copies["lastCopied"]["name"].is_string();
        (all.len() == 1 && all.iter().all(is_copied)).then_some(())
    });
}
