//! Tests that a namespace can be restored while it is still terminating.

use super::ok;
use crate::support::cluster::{OperatorCluster, get};
use crate::support::node::wait_until;

const ENDING: &str = r#"
apiVersion: v1
kind: Namespace
metadata: {name: ending}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: ending}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], persistentVolumeReclaimPolicy: Delete, storageClassName: "", hostPath: {path: /tmp/ending}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: files, namespace: ending, finalizers: [example.com/pod-still-stops]}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, storageClassName: "", volumeName: ending}
"#;

/// Checks that the restore first sets the namespace's volumes to `Retain`.
pub(crate) fn its_disks_are_kept(cluster: &OperatorCluster) {
    cluster.apply(ENDING);
    let claim = || get(cluster, &["-n", "ending", "pvc", "files"]);
    let is_bound = || (claim()?["status"]["phase"] == "Bound").then_some(());
    wait_until("that its claim is bound", is_bound);
    let _ = cluster.kubectl_ok(&["delete", "namespace", "ending", "--wait=false"]);
    wait_until("that its claim is being deleted", || {
        let deletion = claim()?["metadata"]["deletionTimestamp"].clone();
        deletion.is_string().then_some(())
    });
    let pod_stops = || {
        let ends = r#"{"metadata":{"finalizers":null}}"#;
        let patch = [
            "patch",
            "pvc",
            "files",
            "-n",
            "ending",
            "--type=merge",
            "-p",
            ends,
        ];
        let _ = cluster.kubectl_ok(&patch);
    };
    std::thread::scope(|scope| {
        let back = scope.spawn(|| ok(cluster, &["put-back", "namespace/ending", "--yes"]));
        wait_until("that its disk is safe", || {
            let volume = get(cluster, &["pv", "ending"])?;
            (volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain").then_some(())
        });
        pod_stops();
        println!("{}", back.join().unwrap());
    });
    wait_until("that its claim has its disk again", is_bound);
    assert_eq!(claim().unwrap()["spec"]["volumeName"], "ending");
    // The contents are restored even if the user has already recreated the namespace.
    let _ = cluster.kubectl_ok(&["-n", "ending", "create", "configmap", "web"]);
    let _ = cluster.kubectl_ok(&["delete", "namespace", "ending", "--wait=false"]);
    pod_stops();
    wait_until("that the namespace is gone", || {
        get(cluster, &["namespace", "ending"])
            .is_none()
            .then_some(())
    });
    let _ = cluster.kubectl_ok(&["create", "namespace", "ending"]);
    let plan = ok(cluster, &["put-back", "namespace/ending"]);
    for object in ["persistentvolumeclaim/files", "configmap/web"] {
        assert!(plan.contains(object), "{object}: {plan}");
    }
}
