//! Tests that simulated pods run, terminate and are confined as they would be by a kubelet.

use crate::simulator::{field, options, wait_for_field};
use crate::support::node::wait_until;
use std::time::{Duration, Instant};
use test_support::kubernetes::binaries;
use test_support::kubernetes::cluster::TestCluster;
use test_support::kubernetes::image::FakeImage;

#[test]
#[ignore = "takes several minutes; run after changing the cluster simulator"]
fn daemon_sets_jobs_and_cron_jobs_run_to_their_end() {
    let Some(cluster) = options(3).as_ref().map(TestCluster::start) else {
        return;
    };
    assert_eq!(cluster.ready_nodes(), 3);
    cluster.apply(
        "
apiVersion: batch/v1
kind: CronJob
metadata: {name: minutely, namespace: default}
spec:
  schedule: '* * * * *'
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          containers: [{name: main, image: lifeboat.test/host, command: ['true']}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: each, namespace: default}
spec:
  selector: {matchLabels: {app: each}}
  template:
    metadata: {labels: {app: each}}
    spec:
      nodeSelector: {node-role.kubernetes.io/control-plane: ''}
      containers:
      - name: sleeper
        image: lifeboat.test/host
        command: [sh, -c, 'echo $NODE > /host/node-name; exec sleep infinity']
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        volumeMounts: [{name: host, mountPath: /host}]
      volumes: [{name: host, hostPath: {path: /var/lib/test, type: DirectoryOrCreate}}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: fails, namespace: default}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: lifeboat.test/host
        command: [sh, -c, 'echo the disk is gone > /dev/termination-log; exit 3']
---
apiVersion: batch/v1
kind: Job
metadata: {name: says-by-its-log, namespace: default}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: lifeboat.test/host
        terminationMessagePolicy: FallbackToLogsOnError
        command: [sh, -c, 'echo ready; echo no room left; exit 1']
",
    );
    wait_for_field(&cluster, &["ds", "each"], ".status.numberReady", "3");
    // Each pod wrote to its own node's disk.
    for node in cluster.nodes() {
        let path = node.root.join("var/lib/test/node-name");
        // A container is ready when it runs, which is before its first command is done.
        let wrote = || std::fs::read_to_string(&path).is_ok_and(|text| text.trim() == node.name);
        wait_until("its name on each node's disk", || wrote().then_some(()));
    }
    wait_for_field(&cluster, &["job", "fails"], ".status.failed", "1");
    let ended = ".items[0].status.containerStatuses[0].state.terminated";
    for (job, code, message) in [
        ("fails", "3", "the disk is gone\n"),
        ("says-by-its-log", "1", "ready\nno room left"),
    ] {
        wait_for_field(&cluster, &["job", job], ".status.failed", "1");
        let label = format!("job-name={job}");
        let pods = ["pods", "-l", &label];
        assert_eq!(field(&cluster, &pods, &format!("{ended}.exitCode")), code);
        assert_eq!(field(&cluster, &pods, &format!("{ended}.reason")), "Error");
        assert_eq!(field(&cluster, &pods, &format!("{ended}.message")), message);
        let reason = field(&cluster, &["job", job], ".status.conditions[-1:].reason");
        assert_eq!(reason, "BackoffLimitExceeded");
    }
    // `kubectl logs` and `kubectl exec` work.
    if binaries::require_tool(binaries::STREAMS).is_some() {
        let log = cluster.kubectl_ok(&["logs", "job/says-by-its-log"]);
        assert_eq!(log, "ready\nno room left\n");
        let last = cluster.kubectl_ok(&["logs", "--tail=1", "job/says-by-its-log"]);
        assert_eq!(last, "no room left\n");
        let run = |script: &str| cluster.kubectl(&["exec", "ds/each", "--", "sh", "-c", script]);
        let output = run("cat /host/node-name; echo aside >&2; exit 7");
        assert_eq!(output.status.code(), Some(7));
        assert!(String::from_utf8_lossy(&output.stdout).starts_with("node-"));
        assert!(String::from_utf8_lossy(&output.stderr).contains("aside"));
        let many = run("head -c 3000000 /dev/zero");
        assert_eq!(many.stdout.len(), 3_000_000);
    }
    // Deleting the DaemonSet stops its processes and removes its pods.
    let _ = cluster.kubectl_ok(&["delete", "ds", "each", "--wait=false"]);
    wait_until("the pods to go", || {
        let pods = cluster.kubectl_ok(&["get", "pods", "-l", "app=each", "-o", "name"]);
        pods.is_empty().then_some(())
    });
    // The CronJob is due within a minute.
    let deadline = Instant::now() + Duration::from_secs(100);
    loop {
        let jobs = cluster.kubectl_ok(&["get", "jobs", "-o", "name"]);
        let path = ".items[?(@.status.succeeded==1)].metadata.name";
        if field(&cluster, &["jobs"], path).contains("minutely-") {
            break;
        }
        assert!(Instant::now() < deadline, "{jobs}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[test]
#[ignore = "takes several minutes; run after changing the cluster simulator"]
fn pods_honor_restart_policy_security_context_and_account() {
    let Some(mut options) = options(1) else {
        return;
    };
    let kubectl = FakeImage::from_binary(&options.kubernetes.program("kubectl"));
    options.images = options.images.with("lifeboat.test/kubectl", kubectl);
    let cluster = TestCluster::start(&options);
    cluster.apply(
        "
apiVersion: v1
kind: ServiceAccount
metadata: {name: reader, namespace: default}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: reader}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: reader, namespace: default}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: words, namespace: default}
data: {word: seven}
---
apiVersion: v1
kind: Pod
metadata: {name: reads, namespace: default}
spec:
  serviceAccountName: reader
  restartPolicy: Never
  containers:
  - {name: main, image: lifeboat.test/kubectl, args: [get, configmap, words, '-o=jsonpath={.data.word}']}
---
apiVersion: v1
kind: Pod
metadata: {name: may-not, namespace: default}
spec:
  restartPolicy: Never
  containers:
  - {name: main, image: lifeboat.test/kubectl, args: [get, configmap, words], terminationMessagePolicy: FallbackToLogsOnError}
---
apiVersion: v1
kind: Pod
metadata: {name: crashes, namespace: default}
spec:
  containers: [{name: main, image: lifeboat.test/host, command: [sh, -c, 'exit 7']}]
---
apiVersion: v1
kind: Pod
metadata: {name: stubborn, namespace: default}
spec:
  terminationGracePeriodSeconds: 2
  containers:
  - name: main
    image: lifeboat.test/host
    command: [sh, -c, 'trap \"echo told > /host/told\" TERM; while :; do sleep 0.1; done']
    volumeMounts: [{name: host, mountPath: /host}]
  volumes: [{name: host, hostPath: {path: /var/lib/stubborn}}]
---
apiVersion: v1
kind: Pod
metadata: {name: confined, namespace: default}
spec:
  restartPolicy: Never
  containers:
  - name: main
    image: lifeboat.test/host
    command: [sh, -c, 'grep CapBnd /proc/self/status; grep NoNewPrivs /proc/self/status; touch /x; ls /']
    securityContext:
      readOnlyRootFilesystem: true
      allowPrivilegeEscalation: false
      capabilities: {drop: [ALL], add: [DAC_READ_SEARCH]}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: disk}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  storageClassName: ''
  hostPath: {path: /var/lib/claimed}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: claim, namespace: default}
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: ''
  resources: {requests: {storage: 1Gi}}
---
apiVersion: v1
kind: Pod
metadata: {name: claims, namespace: default}
spec:
  restartPolicy: Never
  containers:
  - name: main
    image: lifeboat.test/host
    command: [sh, -c, 'echo mine > /disk/file']
    volumeMounts: [{name: disk, mountPath: /disk}]
  volumes: [{name: disk, persistentVolumeClaim: {claimName: claim}}]
---
apiVersion: v1
kind: Pod
metadata: {name: unknown, namespace: default}
spec:
  containers: [{name: main, image: nobody/knows:1}]
",
    );
    let phase = |pod: &str, phase: &str| {
        wait_for_field(&cluster, &["pod", pod], ".status.phase", phase);
    };
    let logs = |pod: &str| cluster.logs("default", pod, "main").unwrap_or_default();
    phase("reads", "Succeeded");
    assert_eq!(logs("reads"), "seven");
    phase("may-not", "Failed");
    assert!(
        logs("may-not").contains("cannot get resource"),
        "{}",
        logs("may-not")
    );
    let status = ".status.containerStatuses[0]";
    wait_for_field(
        &cluster,
        &["pod", "crashes"],
        &format!("{status}.restartCount"),
        "2",
    );
    wait_for_field(
        &cluster,
        &["pod", "crashes"],
        &format!("{status}.state.waiting.reason"),
        "CrashLoopBackOff",
    );
    assert_eq!(
        field(
            &cluster,
            &["pod", "crashes"],
            &format!("{status}.lastState.terminated.exitCode")
        ),
        "7"
    );
    phase("claims", "Succeeded");
    let claimed = cluster.nodes()[0].root.join("var/lib/claimed/file");
    assert_eq!(std::fs::read_to_string(claimed).unwrap(), "mine\n");
    phase("confined", "Succeeded");
    let confined = logs("confined");
    // DAC_READ_SEARCH is bit 2. SYS_CHROOT, bit 18, is needed to start the simulated container.
    assert!(confined.contains("CapBnd:\t0000000000040004"), "{confined}");
    assert!(confined.contains("NoNewPrivs:\t1"), "{confined}");
    assert!(confined.contains("Read-only file system"), "{confined}");
    wait_for_field(
        &cluster,
        &["pod", "unknown"],
        &format!("{status}.state.waiting.reason"),
        "ErrImageNeverPull",
    );
    // The pod ignores SIGTERM, and is killed after its grace period.
    phase("stubborn", "Running");
    let start = Instant::now();
    let _ = cluster.kubectl_ok(&["delete", "pod", "stubborn"]);
    let took = start.elapsed();
    assert!((2..10).contains(&took.as_secs()), "{took:?}");
    let told = cluster.nodes()[0].root.join("var/lib/stubborn/told");
    assert!(told.exists());
}
