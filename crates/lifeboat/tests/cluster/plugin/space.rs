//! Tests that `space` makes a full etcd accept writes again, both through the plugin and on a node.

use crate::support::cluster::{
    OperatorCluster, get, kubectl_lifeboat, kubectl_lifeboat_as, small_cluster,
};
use crate::support::manual::page;
use crate::support::node::{command, text, told, wait_until};
use crate::support::operator::Operator;
use kube::api::{Patch, PatchParams, PostParams};
use kube::core::Request;
use repository::directory::Repository;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::net::TcpSocket;

const QUOTA_MIB: usize = 32;
const REPORT_KB: usize = 300;

const REPORTS: &str = r"
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: policyreports.wgpolicyk8s.io, annotations: {api-approved.kubernetes.io: unapproved}}
spec:
  group: wgpolicyk8s.io
  scope: Namespaced
  names: {plural: policyreports, singular: policyreport, kind: PolicyReport}
  versions:
  - name: v1alpha2
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
";

/// An account with every permission that `space` needs, except `delete`.
const READER: &str = "
apiVersion: v1
kind: ServiceAccount
metadata: {name: reader, namespace: default}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: reader}
rules:
- {apiGroups: ['*'], resources: ['*'], verbs: [get, list]}
- {apiGroups: [''], resources: [pods/exec], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: reader}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: reader}
subjects: [{kind: ServiceAccount, name: reader, namespace: default}]
";

const PATH: &str = "/apis/wgpolicyk8s.io/v1alpha2/namespaces/default/policyreports";

fn report(number: usize) -> Value {
    json!({
        "apiVersion": "wgpolicyk8s.io/v1alpha2", "kind": "PolicyReport",
        "metadata": {"name": format!("report-{number}")},
        "text": "x".repeat(REPORT_KB * 1000),
    })
}

/// Returns whether etcd accepted a write.
fn is_taken(written: Result<Value, kube::Error>) -> bool {
    match written {
        Ok(_) => true,
        Err(error) if error.to_string().contains("database space exceeded") => false,
        Err(error) => panic!("{error}"),
    }
}

fn create(cluster: &OperatorCluster, number: usize) -> bool {
    create_report(cluster, &report(number))
}

fn create_report(cluster: &OperatorCluster, report: &Value) -> bool {
    let body = serde_json::to_vec(report).unwrap();
    let request = Request::new(PATH).create(&PostParams::default(), body);
    let client = cluster.client();
    is_taken(cluster.block_on(client.request(request.unwrap())))
}

/// Fills etcd with versions of one report.
fn fill_with_old_versions(cluster: &OperatorCluster) {
    assert!(create(cluster, 0));
    let client = cluster.client();
    let change = |number: usize| {
        // Each version has all of the text.
        let patch = json!({"number": number});
        let patch = Patch::Merge(&patch);
        let request = Request::new(PATH).patch("report-0", &PatchParams::default(), &patch);
        is_taken(cluster.block_on(client.request(request.unwrap())))
    };
    assert!((0..1000).any(|number| !change(number)), "it has no quota");
}

/// Creates reports until etcd is full even after defragmentation.
fn fill_with_reports(cluster: &OperatorCluster) {
    let (member, mut first) = (cluster.member("node-1"), 0);
    loop {
        let refused = (first..1000).find(|number| !create(cluster, *number));
        let refused = refused.expect("it has a quota");
        if refused == first {
            return;
        }
        // The quota also counts free pages, whose number depends on when etcd commits.
        member.client().defragment();
        let _ = member.etcdctl_ok(&["alarm", "disarm"]);
        // etcd may keep the write that raises the alarm.
        first = refused + 1;
    }
}

/// Creates a report with a finalizer.
fn create_held(cluster: &OperatorCluster) {
    let mut held = report(0);
    held["metadata"] = json!({"name": "held", "finalizers": ["example.com/mine"]});
    held["text"] = "".into();
    assert!(create_report(cluster, &held));
}

fn reports(cluster: &OperatorCluster) -> Vec<String> {
    let names = cluster.kubectl_ok(&["get", "policyreports", "-o", "name"]);
    names.lines().map(str::to_string).collect()
}

/// Starts a cluster with a small etcd quota, a first backup and the CRD of the reports.
fn with_reports() -> Option<(OperatorCluster, Operator)> {
    let cluster = small_cluster(1, QUOTA_MIB)?;
    let operator = prepare(&cluster);
    Some((cluster, operator))
}

fn prepare(cluster: &OperatorCluster) -> Operator {
    let operator = Operator::start(cluster, "a", &[]);
    wait_until("a backup", || {
        let report = get(cluster, &["nodebackups"])?;
        let status = &report["items"][0]["status"];
        status["lastVerified"].is_object().then_some(())
    });
    cluster.apply(REPORTS);
    let crd = "crd/policyreports.wgpolicyk8s.io";
    let _ = cluster.kubectl_ok(&["wait", "--for=condition=Established", crd]);
    operator
}

/// The kubeconfig of an account that has only the permissions of this `ClusterRole`.
fn account_with(cluster: &OperatorCluster, name: &str, role: &str) -> PathBuf {
    cluster.apply(role);
    let _ = cluster.kubectl_ok(&["create", "serviceaccount", name]);
    let _ = cluster.kubectl_ok(&[
        "create",
        "clusterrolebinding",
        name,
        &format!("--clusterrole={name}"),
        &format!("--serviceaccount=default:{name}"),
    ]);
    cluster.account_kubeconfig("default", name)
}

/// Accounts with the documented permissions for `status`, and with only the required ones.
fn status_accounts(cluster: &OperatorCluster) -> [PathBuf; 2] {
    let page = page("concepts/security");
    let mut blocks = page
        .split("```yaml\n")
        .filter_map(|rest| rest.split("```").next());
    let role = blocks.find(|block| block.contains("name: etcd-lifeboat-status"));
    let role = role.unwrap();
    let (required, _) = role.split_once("# Optional").unwrap();
    let required = required.replace("etcd-lifeboat-status", "required");
    [
        account_with(cluster, "etcd-lifeboat-status", role),
        account_with(cluster, "required", &required),
    ]
}

fn status(cluster: &OperatorCluster, kubeconfig: &Path) -> (Option<i32>, Value) {
    let output = kubectl_lifeboat_as(kubeconfig, cluster, &["status", "--output=json"]);
    let status = serde_json::from_slice(&output.stdout);
    (
        output.status.code(),
        status.unwrap_or_else(|_| told(&output).into()),
    )
}

#[test]
fn plugin_frees_space_in_a_full_etcd() {
    let Some(cluster) = small_cluster(3, QUOTA_MIB) else {
        return;
    };
    // Without a backup server, the error points to the command on a node.
    let output = kubectl_lifeboat(&cluster, &["space", "--free"]);
    let log = told(&output);
    assert_eq!(output.status.code(), Some(1), "{log}");
    let on_a_node = "as root on a control-plane node: etcd-lifeboat space --free";
    assert!(log.contains(on_a_node), "{log}");

    let _operator = prepare(&cluster);
    let accounts = status_accounts(&cluster);
    wait_until("a healthy status", || {
        (status(&cluster, &accounts[0]).0 == Some(0)).then_some(())
    });
    let statuses = || {
        std::thread::scope(|scope| {
            let running = accounts
                .each_ref()
                .map(|account| scope.spawn(|| status(&cluster, account)));
            running.map(|thread| thread.join().unwrap())
        })
    };
    let healthy = statuses();
    fill_with_old_versions(&cluster);
    for (code, status) in statuses() {
        assert_eq!(code, Some(1), "{status:#}");
        assert_eq!(status["etcd_writes"], "refused", "{status:#}");
        let problem = status["problems"][0].as_str().unwrap();
        assert!(problem.contains("NOSPACE") && problem.contains("kubectl lifeboat space"));
    }
    // Without the Lease, a changing revision could also come from deletions in a full etcd.
    for ((code, status), writes) in healthy.iter().zip(["accepted", "unknown"]) {
        assert_eq!(*code, Some(0), "{status:#}");
        assert_eq!(status["etcd_writes"], writes, "{status:#}");
    }
    let output = kubectl_lifeboat(&cluster, &["space"]);
    let shown = told(&output);
    assert_eq!(output.status.code(), Some(1), "{shown}");
    let first = shown.lines().next().unwrap();
    assert!(
        first.starts_with("Target cluster: https://127.0.0.1:"),
        "{shown}"
    );
    for told in ["etcd is full", "3 members", "kubectl lifeboat space --free"] {
        assert!(shown.contains(told), "{told}: {shown}");
    }
    // Without `--yes`, nothing changes.
    let output = kubectl_lifeboat(&cluster, &["space", "--free"]);
    assert!(told(&output).contains("pass --yes"), "{}", told(&output));
    assert!(!create(&cluster, 1));

    let free = [
        "space",
        "--free",
        "--yes",
        "--watch-for=1s",
        "--output=json",
    ];
    let output = kubectl_lifeboat(&cluster, &free);
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}", told(&output));
    assert_eq!(log.matches("  defragmenting ").count(), 3, "{log}");
    let found: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(found["takes_writes"], true, "{found:#}");
    assert!(create(&cluster, 1));
}

const DELETE: [&str; 4] = [
    "space",
    "--free",
    "--delete",
    "policyreports.wgpolicyk8s.io",
];

#[test]
fn delete_needs_permission_and_its_objects_are_restorable() {
    let Some((cluster, _operator)) = with_reports() else {
        return;
    };
    create_held(&cluster);
    cluster.apply(READER);
    let reader = cluster.account_kubeconfig("default", "reader");
    fill_with_reports(&cluster);
    let count = reports(&cluster).len() - 1;
    // A backup shows that old versions are not the problem.
    let output = kubectl_lifeboat(&cluster, &["space", "--free", "--yes"]);
    let log = told(&output);
    assert_eq!(output.status.code(), Some(1), "{log}");
    let proposed = format!("kubectl lifeboat {}", DELETE.join(" "));
    assert!(log.contains(&proposed), "{log}");
    assert!(page("runbooks/quota-exceeded").contains(&proposed));

    let output = kubectl_lifeboat(&cluster, &DELETE);
    let log = told(&output);
    assert!(
        log.contains(&format!("and delete {count} objects")),
        "{log}"
    );
    assert!(log.contains("pass --yes"), "{log}");
    assert_eq!(reports(&cluster).len(), count + 1);

    let yes = ["--yes", "--watch-for=1s"];
    let output = kubectl_lifeboat_as(&reader, &cluster, &[&DELETE[..], &yes].concat());
    let log = told(&output);
    assert_eq!(output.status.code(), Some(1), "{log}");
    assert!(log.contains(&format!("{} × ", count)), "{log}");
    assert!(log.contains("cannot delete resource"), "{log}");
    assert_eq!(reports(&cluster).len(), count + 1);

    let output = kubectl_lifeboat(&cluster, &[&DELETE[..], &yes].concat());
    let log = told(&output);
    assert!(output.status.success(), "{log}");
    assert!(
        log.contains("kyverno-reports-controller --replicas=0"),
        "{log}"
    );
    assert!(
        log.contains("kubectl lifeboat restore policyreports.wgpolicyk8s.io -A"),
        "{log}"
    );
    assert_eq!(reports(&cluster), ["policyreport.wgpolicyk8s.io/held"]);

    let all = ["restore", "policyreports.wgpolicyk8s.io", "-A"];
    let plan = told(&kubectl_lifeboat(&cluster, &all));
    assert!(plan.contains(&format!("{count} to create")), "{plan}");
    let back = [
        "restore",
        "policyreports.wgpolicyk8s.io/report-1",
        "-n",
        "default",
        "--yes",
    ];
    let output = kubectl_lifeboat(&cluster, &back);
    assert!(output.status.success(), "{}", told(&output));
    assert_eq!(reports(&cluster).len(), 2);
    // A failed deletion is a failure even if etcd accepts writes.
    let output = kubectl_lifeboat_as(&reader, &cluster, &[&DELETE[..], &yes].concat());
    assert_eq!(output.status.code(), Some(1), "{}", told(&output));
    // Deleting also works long before etcd is full.
    let output = kubectl_lifeboat(&cluster, &[&DELETE[..], &yes].concat());
    assert!(output.status.success(), "{}", told(&output));
    assert_eq!(reports(&cluster), ["policyreport.wgpolicyk8s.io/held"]);
}

/// Gives the node an `admin.conf` whose address nobody holds, as with kube-vip when etcd is full.
fn lose_the_shared_address(cluster: &OperatorCluster, root: &Path, unused: &TcpSocket) {
    let admin = std::fs::read_to_string(cluster.cluster.kubeconfig()).unwrap();
    let (_, rest) = admin.split_once("https://127.0.0.1:").unwrap();
    let port: String = rest.chars().take_while(char::is_ascii_digit).collect();
    let shared = unused.local_addr().unwrap().to_string();
    let admin = admin.replace(&format!("127.0.0.1:{port}"), &shared);
    std::fs::write(root.join("etc/kubernetes/admin.conf"), admin).unwrap();
    let path = root.join("etc/kubernetes/manifests/kube-apiserver.yaml");
    let flags = format!(
        "    - --advertise-address=127.0.0.1\n    - --secure-port={port}\n    - --client-ca-file"
    );
    let manifest = std::fs::read_to_string(&path).unwrap();
    std::fs::write(path, manifest.replace("    - --client-ca-file", &flags)).unwrap();
}

#[test]
fn delete_on_a_node_uses_the_local_api_server() {
    let Some((cluster, _operator)) = with_reports() else {
        return;
    };
    fill_with_reports(&cluster);
    let root = &cluster.nodes()[0].root;
    let unused = TcpSocket::new_v4().unwrap();
    unused.bind(([127, 0, 0, 1], 0).into()).unwrap();
    lose_the_shared_address(&cluster, root, &unused);
    let backups = root.join("var/lib/etcd-auto-backup");
    let place = ["--host-root", text(root), "--backup-path", text(&backups)];
    let yes = ["--yes", "--watch-for=1s", "--min-free=1"];
    let mut delete = command(&[&DELETE[..], &place, &yes].concat());
    // The command must ignore KUBECONFIG, which may name another cluster.
    delete.env("KUBECONFIG", "/nowhere");
    let output = delete.output().unwrap();
    assert!(output.status.success(), "{}", told(&output));
    assert!(reports(&cluster).is_empty());

    // Deleting also works long before etcd is full, but keeps what is written after the count.
    assert!(create(&cluster, 0));
    let repository = Repository::open(&backups).unwrap();
    let mut lock = Some(wait_until("the lock", || repository.lock().ok()));
    delete.stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = delete.spawn().unwrap();
    let mut log = String::new();
    for line in BufReader::new(child.stderr.take().unwrap()).lines() {
        log += &(line.unwrap() + "\n");
        if lock.is_some() && log.contains("waiting for a running backup") {
            assert!(create(&cluster, 1));
            lock = None;
        }
    }
    assert!(child.wait().unwrap().success(), "{log}");
    assert_eq!(reports(&cluster), ["policyreport.wgpolicyk8s.io/report-1"]);
}
