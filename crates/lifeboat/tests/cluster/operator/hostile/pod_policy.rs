//! Tests that the admission policy lets the operator create its own pods and no others.

use crate::support::cluster::{
    IMAGE, OperatorCluster, bare_cluster, get, local_volumes, manifests, other_program,
};
use crate::support::node::wait_until;
use crate::support::operator::Operator;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{
    Api, ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams, PostParams,
};
use platform::NodeFileLayout;
use serde_json::{Value, json};
use std::process::Command;
use test_support::kubernetes::cluster::client_from_kubeconfig;

const SERVERS: &str = "DaemonSet/backup-server-daemon-set";
const VOLUMES: &str = "StatefulSet/etcd-backup-volume-node-1";
const DRILL: &str = "Job/drill";
const DRILL_IMAGE: &str = "--drill-image=registry.example/etcd:3.6";
const JOB: &str = "Job/on-claim";
const REQUESTS: &str = "CronJob/nightly";

/// The workload, a JSON pointer, the value to put there, and words of the refusal. A pointer starts
/// at the workload's `spec`, or at its pod (`P`), container (`C`) or pod template (`T`). A last
/// segment of `-` appends to a list, and `null` removes a field.
#[rustfmt::skip]
fn refused_changes() -> Vec<(&'static str, &'static str, Value, &'static str)> {
    let field = |name: &str, path: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
    let host = |path: &str, kind: &str| json!({"name": "more", "hostPath": {"path": path, "type": kind}});
    let secret = |secret: Value| json!({"name": "more", "projected": {"sources": [{"secret": secret}]}});
    let container = json!({"name": "more", "image": IMAGE});
    let exec = json!({"exec": {"command": ["/etcd-lifeboat", "send-backup"]}});
    let claim = json!({"name": "more", "persistentVolumeClaim": {"claimName": "claim"}});
    let (flags, variables) = ("must use only supported flags", "may set only these environment variables");
    let (unprivileged, volumes) = ("must be unprivileged", "may mount only approved host paths");
    let (paths, claims) = ("at its standard mountPath", "may claim only a new, empty volume");
    vec![
        // What is executed.
        (SERVERS, "C/image", json!("other"), "must use an image"),
        (SERVERS, "C/image", json!(format!("{IMAGE}-other:1")), "must use an image"),
        (SERVERS, "C/command", json!(["/bin/sh"]), "must not set command"),
        (SERVERS, "C/args", Value::Null, "must run backup-server"),
        (SERVERS, "C/args/0", json!("send-backup"), "must run backup-server"),
        (JOB, "C/args/0", json!("backup-server"), "must run backup-server"),
        (SERVERS, "C/workingDir", json!("/etc/kubernetes/pki"), "must not set workingDir"),
        (SERVERS, "C/lifecycle", json!({"postStart": exec}), "must not set lifecycle"),
        (SERVERS, "C/livenessProbe", exec.clone(), "must not set livenessProbe"),
        (SERVERS, "C/readinessProbe", exec.clone(), "must not set readinessProbe"),
        (SERVERS, "C/startupProbe", exec.clone(), "must not set startupProbe"),
        (SERVERS, "P/containers/-", container.clone(), "exactly one container"),
        (SERVERS, "P/initContainers", json!([container]), "must not set initContainers"),
        // Arguments.
        (SERVERS, "C/args/-", json!("$(NODE_NAME)"), flags),
        (SERVERS, "C/args/-", json!("--schedule=$(NODE_NAME)"), flags),
        (REQUESTS, "C/args/-", json!("$(MY_JOB_NAME)"), flags),
        (SERVERS, "C/args/-", json!("--endpoints=https://etcd.example"), flags),
        (SERVERS, "C/args/-", json!("--offsite=s3://other"), flags),
        (SERVERS, "C/args/-", json!("--offsite-credentials=/etc/kubernetes"), flags),
        (SERVERS, "C/args/-", json!("--tls-private-key-file=/etc/kubernetes/pki/ca.key"), flags),
        (SERVERS, "C/args/-", json!("--backup-path=/backups"), flags),
        (SERVERS, "C/args/-", json!("--listen=0.0.0.0:9000"), flags),
        (SERVERS, "C/args/-", json!("--flag-of-a-later-version"), flags),
        (SERVERS, "C/args/-", json!("backup-server"), flags),
        (JOB, "C/args/-", json!("--backup-dir=/dev/shm"), flags),
        (VOLUMES, "C/args/-", json!("--volume-path=/dev/shm"), flags),
        // The environment.
        (SERVERS, "C/env/0", field("NODE_NAME", "metadata.annotations['a']"), variables),
        (SERVERS, "C/env/1", field("POD_IP", "metadata.labels['a']"), variables),
        (SERVERS, "C/env/-", field("HTTPS_PROXY", "spec.nodeName"), variables),
        (SERVERS, "C/env/0", json!({"name": "NODE_NAME", "value": "a"}), variables),
        (SERVERS, "C/env/0/valueFrom", json!({"secretKeyRef": {"name": "a", "key": "a"}}), variables),
        (SERVERS, "C/envFrom", json!([{"configMapRef": {"name": "a"}}]), "must not set envFrom"),
        // Where connections go, and where the pod runs.
        (SERVERS, "P/hostAliases", json!([{"ip": "192.0.2.1", "hostnames": ["s3.example"]}]), "must not set hostAliases"),
        (SERVERS, "P/dnsConfig", json!({"nameservers": ["192.0.2.1"]}), "must not set dnsConfig"),
        (SERVERS, "P/nodeName", json!("worker"), "must not set nodeName"),
        (SERVERS, "P/affinity", Value::Null, "required node affinity for control-plane nodes"),
        // A drill's pod that differs in any way is subject to the ordinary rules.
        (DRILL, "P/initContainers/0/image", json!("registry.example/etcd:other"), "must not be modified"),
        (DRILL, "P/initContainers/0/command/-", json!("--listen-client-urls=http://0.0.0.0:1"), "must not be modified"),
        (DRILL, "P/initContainers/0/env", json!([{"name": "ETCD_NAME", "value": "a"}]), "must not be modified"),
        (DRILL, "P/initContainers/0/resources/limits", Value::Null, "must not be modified"),
        (DRILL, "P/volumes/0/hostPath/path", json!("/var/lib/etcd-auto-backup"), "must not be modified"),
        (DRILL, "P/securityContext/runAsUser", json!(0), "must not be modified"),
        (DRILL, "P/automountServiceAccountToken", json!(true), "must not be modified"),
        (DRILL, "P/activeDeadlineSeconds", Value::Null, "must not be modified"),
        (DRILL, "P/hostNetwork", json!(true), "must not be modified"),
        (DRILL, "C/args/0", json!("get"), "must not set"),
        (DRILL, "/parallelism", json!(9), "must not be modified"),
        (DRILL, "C/image", json!("other"), "must use an image from"),
        // Privileges.
        (SERVERS, "P/hostPID", json!(true), "must not set hostPID"),
        (SERVERS, "P/hostIPC", json!(true), "must not set hostIPC"),
        (SERVERS, "P/shareProcessNamespace", json!(true), "must not set shareProcessNamespace"),
        (SERVERS, "P/runtimeClassName", json!("other"), "must not set runtimeClassName"),
        (SERVERS, "P/serviceAccountName", json!("etcd-lifeboat-operator"), "service account"),
        (JOB, "P/serviceAccountName", json!("etcd-lifeboat-request"), "service account"),
        (SERVERS, "P/securityContext/seccompProfile/type", json!("Unconfined"), "seccomp"),
        (SERVERS, "P/securityContext/supplementalGroups", json!([6]), "must not set supplementalGroups"),
        (SERVERS, "P/securityContext/seLinuxOptions/type", json!("unconfined_t"), "SELinux"),
        (SERVERS, "C/securityContext", Value::Null, unprivileged),
        (SERVERS, "C/securityContext", json!({"privileged": true}), unprivileged),
        (SERVERS, "C/securityContext/allowPrivilegeEscalation", json!(true), unprivileged),
        (SERVERS, "C/securityContext/readOnlyRootFilesystem", json!(false), unprivileged),
        (SERVERS, "C/securityContext/capabilities/add", json!(["SYS_ADMIN"]), unprivileged),
        (SERVERS, "C/securityContext/capabilities/drop", Value::Null, unprivileged),
        (SERVERS, "C/securityContext/seccompProfile", json!({"type": "Unconfined"}), unprivileged),
        (SERVERS, "C/securityContext/appArmorProfile", json!({"type": "Unconfined"}), unprivileged),
        (SERVERS, "T/metadata/annotations", json!({"io.kubernetes.cri-o.Devices": "/dev/sda"}), "container runtime"),
        // Volumes.
        (SERVERS, "P/volumes/-", host("/", ""), volumes),
        (SERVERS, "P/volumes/-", host("/etc/rancher", "FileOrCreate"), volumes),
        (SERVERS, "P/volumes/-", json!({"name": "more", "secret": {"secretName": "a"}}), volumes),
        (SERVERS, "P/volumes/-", json!({"name": "more", "configMap": {"name": "a"}}), volumes),
        (SERVERS, "P/volumes/-", secret(json!({"name": "other"})), volumes),
        (SERVERS, "P/volumes/-", secret(json!({"name": "etcd-lifeboat-offsite", "items": [{"key": "a", "path": "b"}]})), volumes),
        (SERVERS, "P/volumes/-", claim, volumes),
        (JOB, "P/volumes/-", secret(json!({"name": "etcd-lifeboat-offsite"})), volumes),
        (REQUESTS, "P/volumes", json!([host("/etc/kubernetes", "")]), "must not have volumes"),
        (VOLUMES, "P/volumes/-", host("/etc/kubernetes", ""), "only the backup directory"),
        (VOLUMES, "/volumeClaimTemplates/0/spec/volumeName", json!("other"), claims),
        (VOLUMES, "/volumeClaimTemplates/0/spec/dataSource", json!({"kind": "PersistentVolumeClaim", "name": "a"}), claims),
        (VOLUMES, "/volumeClaimTemplates/0/metadata/annotations", json!({"nfs.example/path": "a"}), claims),
        // Mounts. The first one of a backup server is /etc/kubernetes.
        (SERVERS, "C/volumeMounts/0/subPath", json!("pki"), "must not use subPath"),
        (SERVERS, "C/volumeMounts/0/subPathExpr", json!("$(NODE_NAME)"), "must not use subPath"),
        (SERVERS, "C/volumeMounts/0/mountPath", json!("/etcd-lifeboat"), paths),
        (SERVERS, "C/volumeMounts/0/readOnly", json!(false), "read-only"),
        (SERVERS, "P/volumes/0/hostPath/path", json!("/var/lib/kubelet"), paths),
        (SERVERS, "C/volumeMounts/-", json!({"name": "offsite-credentials", "mountPath": "/etc/ssl", "readOnly": true}), paths),
        (JOB, "C/volumeMounts/-", json!({"name": "backups", "mountPath": "/etc/kubernetes/manifests"}), paths),
        (VOLUMES, "C/volumeMounts/1/mountPath", json!("/etc"), paths),
        (SERVERS, "C/terminationMessagePath", json!("/etcd-lifeboat"), "terminationMessagePath"),
    ]
}

/// Set `LIFEBOAT_TEST_OTHER_PROGRAM` to test the policy with the operator of another version.
#[test]
fn the_operators_token_can_create_the_operators_pods_and_no_others() {
    let Some(mut cluster) = bare_cluster(1, None) else {
        return;
    };
    let directory = "--node-directory=/srv/audit";
    let all = manifests(IMAGE, &["--crds", "--monitoring", directory, DRILL_IMAGE]);
    // The test runs the operator itself, and the Prometheus operator is not installed.
    let wanted = all.split("---\n").filter(|object| {
        !object.contains("kind: Deployment\n") && !object.contains("monitoring.coreos.com")
    });
    cluster.apply(&wanted.collect::<Vec<_>>().join("---\n"));
    cluster.kubeconfig = cluster.account_kubeconfig("etcd-lifeboat", "etcd-lifeboat-operator");
    cluster.may_be_refused = true;
    let mut workloads = create_every_workload(&cluster, directory);
    workloads.push(create_drill_job(&cluster));
    let client = cluster.block_on(client_from_kubeconfig(&cluster.kubeconfig));
    let create = |workload: &str, change: Option<(&str, &Value)>| {
        let (kind, name) = workload.split_once('/').unwrap();
        let is_wanted = |one: &&Value| one["kind"] == kind && one["metadata"]["name"] == name;
        let mut copy = copy_of(workloads.iter().find(is_wanted).unwrap());
        if let Some((pointer, value)) = change {
            set(&mut copy, pointer, value.clone());
        }
        let group = if kind.ends_with("Job") {
            "batch"
        } else {
            "apps"
        };
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind));
        let api = Api::<DynamicObject>::namespaced_with(client.clone(), "etcd-lifeboat", &resource);
        let dry_run = PostParams {
            dry_run: true,
            field_manager: None,
        };
        let copy = serde_json::from_value(copy).unwrap();
        let created = cluster.block_on(api.create(&dry_run, &copy));
        created.map(drop).map_err(|error| error.to_string())
    };
    // The API server enforces a policy shortly after it was created.
    wait_until("the policy", || {
        create(SERVERS, Some(("P/hostPID", &json!(true)))).err()
    });
    for workload in &workloads {
        let name = workload["metadata"]["name"].as_str().unwrap();
        let name = format!("{}/{name}", workload["kind"].as_str().unwrap());
        assert_eq!(create(&name, None), Ok(()), "{name}");
    }
    let restarted = json!({"kubectl.kubernetes.io/restartedAt": "2026-01-01T00:00:00Z"});
    for (pointer, value) in [
        ("C/image", json!(format!("{IMAGE}:9.9.9"))),
        ("C/args/-", json!("--source=file")),
        ("T/metadata/annotations", restarted),
    ] {
        assert_eq!(create(SERVERS, Some((pointer, &value))), Ok(()), "{value}");
    }
    let mut wrong = Vec::new();
    for (workload, pointer, value, words) in refused_changes() {
        let answer = create(workload, Some((pointer, &value)));
        if !answer.as_ref().is_err_and(|error| error.contains(words)) {
            wrong.push(format!("{workload} {pointer} {value}: {answer:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));

    let without_flag = manifests(IMAGE, &["--crds"]);
    let policies = without_flag
        .split("---\n")
        .filter(|object| object.contains("kind: ValidatingAdmissionPolicy\n"));
    cluster.apply(&policies.collect::<Vec<_>>().join("---\n"));
    wait_until("the drill's Job to be denied", || create(DRILL, None).err());

    let webhook = json!({"spec": {"conversion": {"strategy": "Webhook", "webhook": {
        "conversionReviewVersions": ["v1"],
        "clientConfig": {"service": {"namespace": "default", "name": "missing"}},
    }}}});
    let crds = Api::<CustomResourceDefinition>::all(client.clone());
    let (dry_run, patch) = (PatchParams::default().dry_run(), Patch::Merge(webhook));
    let patching = crds.patch("offsitetargets.lifeboat.etcd.io", &dry_run, &patch);
    let refused = cluster.block_on(patching).unwrap_err().to_string();
    let expected = "not allowed to configure a CRD conversion webhook";
    assert!(refused.contains(expected), "{refused}");
}

/// Lets an operator create every kind of workload, for every node layout, and returns them.
fn create_every_workload(cluster: &OperatorCluster, directory: &str) -> Vec<Value> {
    local_volumes(cluster, "local");
    // Without a role label, these nodes get a DaemonSet but no pods.
    let mut objects: Vec<_> = NodeFileLayout::all()
        .map(|layout| format!("{{apiVersion: v1, kind: Node, metadata: {{name: {layout}, labels: {{lifeboat.etcd.io/node-layout: {layout}}}}}}}"))
        .collect();
    objects.extend([
        "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: claim, namespace: etcd-lifeboat}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}",
        "{apiVersion: lifeboat.etcd.io/v1alpha1, kind: Backup, metadata: {name: default, annotations: {lifeboat.etcd.io/storage: pvc, lifeboat.etcd.io/storage-class: local, lifeboat.etcd.io/keep-daily: '9', lifeboat.etcd.io/keep-hourly: '9'}}, spec: {etcd: {schedule: '@yearly', retentionPolicy: {retentionType: RetentionSize}}}}",
        "{apiVersion: lifeboat.etcd.io/v1alpha1, kind: Backup, metadata: {name: nightly}, spec: {etcd: {schedule: '@yearly', pvcName: claim}}}",
    ].map(String::from));
    let established = ["wait", "--for=condition=Established", "crd", "--all"];
    let _ = cluster.kubectl_ok(&established);
    cluster.apply(&format!("---\n{}", objects.join("\n---\n")));
    let use_other_program = |command: &mut Command| {
        let mut other = Command::new(other_program());
        other.args(command.get_args());
        *command = other;
    };
    let flags = [directory, "--secure-listen-address=127.0.0.1:0"];
    let _operator = Operator::start_as(use_other_program, cluster, "a", &flags);
    let mut workloads = Vec::new();
    // Only one request runs at a time.
    for (name, claim, job) in [
        ("on-node", "", "on-node-node-1"),
        ("on-claim", "claim", "on-claim"),
    ] {
        cluster.apply(&format!("{{apiVersion: lifeboat.etcd.io/v1alpha1, kind: EtcdBackup, metadata: {{name: {name}}}, spec: {{pvcName: '{claim}'}}}}"));
        workloads.push(wait_until(job, || {
            get(cluster, &["-n", "etcd-lifeboat", "job", job])
        }));
        let _ = cluster.kubectl_ok(&["delete", "etcdbackup", name, "--cascade=foreground"]);
    }
    workloads.extend(wait_until("the other workloads", || {
        let kinds = "daemonsets,statefulsets,cronjobs";
        let listed = get(cluster, &["-n", "etcd-lifeboat", kinds])?;
        let items = listed["items"].as_array()?;
        (items.len() == NodeFileLayout::all().count() + 3).then(|| items.clone())
    }));
    workloads
}

/// Requests a drill as a backup server does, and returns the operator's Job.
fn create_drill_job(cluster: &OperatorCluster) -> Value {
    let _ = cluster.kubectl_ok(&["-n", "etcd-lifeboat", "delete", "lease", "--all"]);
    let _operator = Operator::start(cluster, "a", &[DRILL_IMAGE, "--controllers=drills"]);
    cluster.apply("---\n{apiVersion: lifeboat.etcd.io/v1alpha1, kind: NodeBackup, metadata: {name: other}, spec: {}}");
    let patch =
        json!({"status": {"drill": {"jobRequestedAt": jiff::Timestamp::now()}}}).to_string();
    let _ = cluster.kubectl_ok(&[
        "patch",
        "nodebackup",
        "other",
        "--subresource=status",
        "--type=merge",
        "-p",
        &patch,
    ]);
    let mut job = wait_until("the drill's Job", || {
        get(
            cluster,
            &["-n", "etcd-lifeboat", "jobs", "-lapp=etcd-lifeboat-drill"],
        )?["items"]
            .get(0)
            .cloned()
    });
    job["metadata"]["name"] = "drill".into();
    job
}

/// A workload under another name, without what the API server has generated.
fn copy_of(workload: &Value) -> Value {
    let mut copy = workload.clone();
    copy["metadata"] = json!({"name": "copy"});
    if copy["kind"] == "Job" {
        set(&mut copy, "/selector", Value::Null);
        set(&mut copy, "T/metadata/labels", Value::Null);
    }
    copy
}

fn set(workload: &mut Value, pointer: &str, value: Value) {
    let template = if workload["kind"] == "CronJob" {
        "/spec/jobTemplate/spec/template"
    } else {
        "/spec/template"
    };
    let pointer = match pointer.split_at(1) {
        ("T", rest) => format!("{template}{rest}"),
        ("P", rest) => format!("{template}/spec{rest}"),
        ("C", rest) => format!("{template}/spec/containers/0{rest}"),
        _ => format!("/spec{pointer}"),
    };
    let (parent, last) = pointer.rsplit_once('/').unwrap();
    match workload.pointer_mut(parent).unwrap() {
        Value::Array(list) if last == "-" => list.push(value),
        Value::Array(list) => list[last.parse::<usize>().unwrap()] = value,
        object => object[last] = value,
    }
}
