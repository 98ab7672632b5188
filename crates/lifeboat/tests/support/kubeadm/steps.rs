//! Provides the actions and waits that tests on kubeadm nodes share.

use super::{IMAGE, KubeadmFixture, NAMESPACE, REPOSITORY, wait_until};
use crate::support::node::{lifeboat, pvc, text, told, wait_within};
use serde_json::Value;
use std::path::Path;
use std::process::Child;
use std::time::{Duration, Instant};
use test_support::kubernetes::faults::ClusterFault;
use test_support::real_nodes::{ImageContent, with_libraries, write_image};
use test_support::requirement::skip;

/// A local volume of a node, and a PersistentVolumeClaim that is bound to it.
pub(crate) fn local_volume(nodes: &KubeadmFixture, name: &str, node: &str) {
    let dir = format!("/var/lib/{name}");
    nodes.node(node).run_ok(&["mkdir", &dir]).unwrap();
    let pvc = pvc(NAMESPACE, name);
    nodes.apply(&format!(
        "
apiVersion: v1
kind: PersistentVolume
metadata: {{name: {name}}}
spec:
  capacity: {{storage: 1Gi}}
  accessModes: [ReadWriteOnce]
  storageClassName: ''
  claimRef: {{namespace: {NAMESPACE}, name: {name}}}
  local: {{path: {dir}}}
  nodeAffinity:
    required:
      nodeSelectorTerms:
      - matchExpressions: [{{key: kubernetes.io/hostname, operator: In, values: [{node}]}}]
---
{pvc}"
    ));
}

/// Waits until an `EtcdBackup` ended. Returns its condition and the message.
pub(crate) fn outcome(nodes: &KubeadmFixture, request: &str) -> (String, String) {
    wait_until(&format!("the end of {request}"), || {
        let request = nodes.get(&["etcdbackup", request])?;
        let conditions = request["status"]["conditions"].as_array()?.clone();
        let mut holding = conditions
            .into_iter()
            .filter(|condition| condition["status"] == "True");
        let found = holding.next()?;
        let text = |field: &str| found[field].as_str().unwrap().to_string();
        (text("type") != "BackupPending").then(|| (text("type"), text("message")))
    })
}

pub(crate) fn request(nodes: &KubeadmFixture, name: &str, claim: &str) -> (String, String) {
    nodes.apply(&format!(
        "apiVersion: operator.openshift.io/v1alpha1\nkind: EtcdBackup\nmetadata: {{name: {name}}}\nspec: {{pvcName: '{claim}'}}\n"
    ));
    outcome(nodes, name)
}

pub(crate) fn newest_is_proven(nodes: &KubeadmFixture, node: &str) -> Value {
    let newest = nodes.kept(node).remove(0);
    let root = nodes.node(node).root();
    let backup = root.join(&REPOSITORY[1..]).join(&newest);
    let verified = lifeboat(&["verify", text(&backup)]);
    assert!(verified.status.success(), "{}", told(&verified));
    serde_json::from_slice(&std::fs::read(backup.join("backup.json")).unwrap()).unwrap()
}

/// Replaces a node's backup server with a dynamically linked build that has a clock offset. All
/// nodes share one clock, so only a preloaded library can change it.
pub(crate) fn run_with_wrong_clock(nodes: &KubeadmFixture, node: &str, seconds: i64) -> bool {
    let mut libraries = std::fs::read_dir("/usr/lib").unwrap().flatten();
    let library = libraries.find_map(|entry| {
        let path = entry.path().join("faketime/libfaketime.so.1");
        path.exists().then_some(path)
    });
    let Some(library) = library else {
        skip("no library to change a clock: install Debian's faketime");
        return false;
    };
    let program = Path::new(env!("CARGO_BIN_EXE_etcd-lifeboat"));
    let mut files = with_libraries(program, "etcd-lifeboat", None).unwrap();
    files.extend(with_libraries(&library, "usr/lib/libfaketime.so.1", None).unwrap());
    files.sort();
    files.dedup_by(|one, other| one.1 == other.1);
    let clock = format!("FAKETIME={seconds:+}");
    let content = ImageContent {
        entrypoint: Some("/etcd-lifeboat"),
        environment: &[
            "LD_PRELOAD=/usr/lib/libfaketime.so.1",
            &clock,
            "FAKETIME_NO_CACHE=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
        ],
        files,
    };
    let file = nodes.cluster.dir().join("wrong-clock.tar");
    write_image(&file, IMAGE, &content).unwrap();
    nodes.node(node).load_image(&file, IMAGE).unwrap();
    nodes.replace_server(node);
    true
}

/// Stops a static pod and waits for it to exit, which takes an API server half a minute.
pub(crate) fn stop_static_pod(nodes: &mut KubeadmFixture, name: &str, node: &str) {
    // containerd lists no containers right after it starts.
    wait_until(&format!("{name} to run"), || {
        let running = nodes.node(node).container_pids(name).ok()?;
        (!running.is_empty()).then_some(())
    });
    nodes.fault(ClusterFault::Stop, &format!("{name}/{node}"));
    wait_until(&format!("the end of {name}"), || {
        let left = nodes.node(node).container_pids(name).ok()?;
        left.is_empty().then_some(())
    });
}

/// Returns the restart count of a node's backup server.
pub(crate) fn restarts(nodes: &KubeadmFixture, node: &str) -> Option<u64> {
    let pod = nodes.server(node)?;
    pod["status"]["containerStatuses"][0]["restartCount"].as_u64()
}

/// Returns each operator's restart count, or `None` unless all are running.
pub(crate) fn operator_restarts(nodes: &KubeadmFixture) -> Option<Vec<u64>> {
    let label = "app=etcd-lifeboat-operator";
    let pods = nodes.get(&["-n", NAMESPACE, "pods", "-l", label])?;
    let restarts = |pod: &Value| {
        let container = &pod["status"]["containerStatuses"][0];
        let running = &container["state"]["running"];
        running
            .is_object()
            .then(|| container["restartCount"].as_u64())?
    };
    pods["items"].as_array()?.iter().map(restarts).collect()
}

/// Like `operator_restarts`, but waits until the counts are stable for longer than it takes to lose
/// the lease.
pub(crate) fn settled_operator_restarts(nodes: &KubeadmFixture) -> Vec<u64> {
    let mut last: Option<(Vec<u64>, Instant)> = None;
    wait_until("operators that go on", || {
        let found = operator_restarts(nodes);
        match (&last, found) {
            (Some((known, since)), Some(found)) if *known == found => {
                (since.elapsed() > Duration::from_secs(15)).then_some(found)
            }
            (_, found) => {
                last = found.map(|found| (found, Instant::now()));
                None
            }
        }
    })
}

/// Waits until a run of the server on a node writes its snapshot.
pub(crate) fn wait_for_a_run(nodes: &KubeadmFixture, node: &str) {
    let repository = nodes.node(node).root().join(&REPOSITORY[1..]);
    let often = Duration::from_millis(10);
    wait_within(Duration::from_secs(300), often, "a run that writes", || {
        let mut entries = std::fs::read_dir(&repository).ok()?.flatten();
        let hidden = |name: &str| name.starts_with('.') && name.contains("partial");
        entries
            .any(|entry| hidden(&entry.file_name().to_string_lossy()))
            .then_some(())
    });
}

/// Puts this many MiB into etcd.
pub(crate) fn fill(nodes: &KubeadmFixture, node: &str, mib: usize) {
    let put = "
        for number in $(seq 1 $1); do
            head -c 1048576 /dev/urandom | base64 -w0 | head -c 1048576 | etcdctl --endpoints=https://127.0.0.1:2379 \\
                --cacert=/etc/kubernetes/pki/etcd/ca.crt --cert=/etc/kubernetes/pki/etcd/healthcheck-client.crt \\
                --key=/etc/kubernetes/pki/etcd/healthcheck-client.key put /fill/$number > /dev/null || exit 1
        done";
    let mib = mib.to_string();
    let node = nodes.node(node);
    node.run_ok(&["bash", "-c", put, "fill", &mib]).unwrap();
}

/// Leaves this share of the node's disk free.
pub(crate) fn leave_free(nodes: &KubeadmFixture, node: &str, percent: u64) {
    let take = "
        set -- $1 $(df --output=avail,size -B1 / | tail -1)
        fallocate -l $(($2 - $3 / 100 * $1)) /filler";
    let percent = percent.to_string();
    let node = nodes.node(node);
    node.run_ok(&["bash", "-c", take, "take", &percent])
        .unwrap();
}

pub(crate) fn wait_for_pressure(nodes: &KubeadmFixture, node: &str, wanted: &str) {
    wait_until(&format!("DiskPressure {wanted}"), || {
        let node = nodes.get(&["node", node])?;
        let conditions = node["status"]["conditions"].as_array()?.clone();
        let found = conditions
            .into_iter()
            .find(|condition| condition["type"] == "DiskPressure")?;
        (found["status"] == wanted).then_some(())
    });
}

/// An unrelated pod.
pub(crate) const OTHER_POD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: other, namespace: default}
spec: {containers: [{name: other, image: registry.k8s.io/pause:3.10.2}]}
";

/// Returns a container's cgroup memory limit in bytes.
pub(crate) fn memory_limit(nodes: &KubeadmFixture, container: &str) -> u64 {
    let read = "
        path() { sed -n \"s/^[0-9]*:$1://p\" /proc/$pid/cgroup; }
        pid=$1
        cat /sys/fs/cgroup/memory$(path memory)/memory.limit_in_bytes 2> /dev/null || cat /sys/fs/cgroup$(path '')/memory.max";
    let node = nodes.node("node1");
    let pid = node.container_pids(container).unwrap().remove(0);
    let printed = node.run_ok(&["bash", "-c", read, "read", &pid]).unwrap();
    printed.trim().parse().unwrap()
}

/// Starves a container of memory, across restarts, until `/run/squeeze` is removed.
///
/// With cgroup v1, the kernel rejects a limit below the current usage (Linux:
/// `mem_cgroup_resize_max` in mm/memcontrol-v1.c). The limit is therefore lowered to that point and
/// never raised, and the container is killed when it needs more.
pub(crate) fn squeeze_container(nodes: &KubeadmFixture, node: &str, container: &str) -> Child {
    let squeeze = "
        touch /run/squeeze
        while [ -e /run/squeeze ]; do
            for id in $(ctr -n k8s.io containers ls -q \"labels.\\\"io.kubernetes.container.name\\\"==$1\"); do
                pid=$(ctr -n k8s.io tasks ls | awk -v id=\"$id\" '$1 == id && $3 == \"RUNNING\" { print $2 }')
                [ -n \"$pid\" ] || continue
                path() { sed -n \"s/^[0-9]*:$1://p\" /proc/$pid/cgroup; }
                file=/sys/fs/cgroup/memory$(path memory)/memory.limit_in_bytes
                [ -e $file ] || file=/sys/fs/cgroup$(path '')/memory.max
                while limit=$(cat $file) && echo $((limit - 262144)) > $file; do :; done
            done 2> /dev/null
            sleep 0.3
        done";
    let mut command = nodes
        .node(node)
        .command(&["bash", "-c", squeeze, "squeeze", container]);
    command.spawn().unwrap()
}

/// Starts an S3 server on `store_node`, and enables continuous off-site backup to `s3://backups/prod`.
/// The private key is `/root/key.txt` on that node. Call this before the installation, because the
/// kubelet takes a minute to notice a new Secret, and then apply the returned `OffsiteTarget`.
pub(crate) fn provide_bucket(
    nodes: &KubeadmFixture,
    gateway: &std::path::Path,
    store_node: &str,
) -> String {
    let node = nodes.node(store_node);
    std::fs::copy(gateway, node.root().join("root/s3")).unwrap();
    node.run_ok(&["bash", "-euc", "mkdir -p /srv/s3/backups; /root/s3 --access test --secret test-secret --port :9000 posix /srv/s3 > /root/s3.log 2>&1 &"]).unwrap();
    nodes.apply(&format!(
        "{{apiVersion: v1, kind: Namespace, metadata: {{name: {NAMESPACE}}}}}"
    ));
    nodes.apply(&format!(
        "
apiVersion: v1
kind: Secret
metadata: {{name: etcd-lifeboat-offsite, namespace: {NAMESPACE}}}
stringData:
  AWS_ENDPOINT_URL: http://{}:9000
  AWS_ACCESS_KEY_ID: test
  AWS_SECRET_ACCESS_KEY: test-secret
",
        node.address()
    ));
    let key = nodes.cluster.dir().join("key.txt");
    let public = nodes
        .lifeboat(&["offsite", "keygen", key.to_str().unwrap()])
        .stdout;
    node.write("root/key.txt", &std::fs::read(key).unwrap())
        .unwrap();
    format!(
        "
apiVersion: lifeboat.etcd.io/v1alpha1
kind: OffsiteTarget
metadata: {{name: default}}
spec: {{url: 's3://backups/prod', changes: 10s, recipients: [{}]}}
",
        String::from_utf8(public).unwrap().trim()
    )
}

/// Waits until `status` reports that every change so far is off-site.
pub(crate) fn wait_for_offsite_changes(nodes: &KubeadmFixture) {
    let now = jiff::Timestamp::now().as_second();
    wait_until("the off-site recovery point", || {
        let status: Value =
            serde_json::from_slice(&nodes.lifeboat(&["status", "-o", "json"]).stdout).ok()?;
        let point = &status["recovery_points"][1];
        let measured_at: jiff::Timestamp = point["measured_at"].as_str()?.parse().unwrap();
        (measured_at.as_second() - point["age_seconds"].as_i64()? > now).then_some(())
    });
}
