//! Tests that `kubectl lifeboat` shows and restores earlier versions of objects, on a real API
//! server with real controllers.

mod all_kinds;
mod hostile_names;
mod mixed_mistakes;
mod spellings;
mod successive_mistakes;
mod terminating_namespace;

use crate::support::cluster::{
    OperatorCluster, cluster, cluster_of_images, get, installed, kubectl_lifeboat,
};
use crate::support::manual::{Shell, blocks, page};
use crate::support::node::clock::{Clock, HALF_AN_HOUR};
use crate::support::node::{examples, names, told, wait_until};
use crate::support::operator::Operator;
use serde_json::Value;
use std::process::{Command, Output};
use test_support::kubernetes::binaries;
use test_support::kubernetes::image::HOST_IMAGE;

const SHOP: &str = r#"
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {team: sales}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, singular: widget, kind: Widget}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: kept}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], persistentVolumeReclaimPolicy: Retain, storageClassName: "", hostPath: {path: /tmp/kept}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: lost}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], persistentVolumeReclaimPolicy: Delete, storageClassName: "", hostPath: {path: /tmp/lost}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: files, namespace: shop}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, storageClassName: "", volumeName: kept}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data-db-0, namespace: shop}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, storageClassName: "", volumeName: lost}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: web, namespace: shop, finalizers: [example.com/mine]}
data: {color: "blue", switch: "no", number: "0x10", empty: "", text: "a\n\n b: c\n"}
---
apiVersion: v1
kind: Secret
metadata: {name: db, namespace: shop}
stringData: {password: secret}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {selector: {app: web}, ports: [{port: 80}], type: NodePort}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  replicas: 1
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers: [{name: web, image: "web:1"}]
      volumes: [{name: files, persistentVolumeClaim: {claimName: files}}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: shop}
spec:
  replicas: 1
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec: {containers: [{name: db, image: "db:1"}]}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, storageClassName: ""}
"#;

const WIDGET: &str = "{apiVersion: example.com/v1, kind: Widget, metadata: {name: one, namespace: shop}, spec: {size: 3}}";

fn ok(cluster: &OperatorCluster, args: &[&str]) -> String {
    let output = kubectl_lifeboat(cluster, args);
    assert!(output.status.success(), "{args:?}: {}", told(&output));
    told(&output)
}

fn in_shop(cluster: &OperatorCluster, kind: &str, name: &str) -> Option<Value> {
    get(cluster, &["-n", "shop", kind, name])
}

/// Waits for a backup that has everything up to now.
fn wait_for_a_new_backup(cluster: &OperatorCluster) {
    let repository = cluster.nodes()[0].root.join("var/lib/etcd-auto-backup");
    let newest = || names(&repository, "backup").into_iter().max();
    for _ in 0..2 {
        let before = newest();
        wait_until("a new backup", || (newest() > before).then_some(()));
    }
}

/// Waits until the garbage collector has processed all existing objects.
fn wait_for_the_garbage_collector(cluster: &OperatorCluster) {
    cluster.apply(
        "{apiVersion: v1, kind: ConfigMap, metadata: {name: orphan, namespace: shop, ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: gone, uid: gone}]}}",
    );
    wait_until("that the orphan is deleted", || {
        in_shop(cluster, "configmap", "orphan")
            .is_none()
            .then_some(())
    });
}

#[test]
fn deleted_namespace_is_restored_by_one_command() {
    let Some(cluster) = cluster(1, None) else {
        return;
    };
    if binaries::require_tool(binaries::STREAMS).is_none() {
        return;
    }
    cluster.apply(SHOP);
    for (kind, name) in [("pvc", "files"), ("pvc", "data-db-0")] {
        wait_until(&format!("that {name} is bound"), || {
            let claim = in_shop(&cluster, kind, name)?;
            (claim["status"]["phase"] == "Bound").then_some(())
        });
    }
    cluster.apply(WIDGET);
    let _ = cluster.kubectl_ok(&[
        "-n",
        "shop",
        "patch",
        "widget",
        "one",
        "--subresource=status",
        "--type=merge",
        "-p",
        r#"{"status":{"disk":"vol-1"}}"#,
    ]);
    let uid = in_shop(&cluster, "widget", "one").unwrap()["metadata"]["uid"].clone();
    cluster.apply(&format!(
        "{{apiVersion: v1, kind: Secret, metadata: {{name: owned, namespace: shop, ownerReferences: [{{apiVersion: example.com/v1, kind: Widget, name: one, uid: {uid}}}]}}}}"
    ));
    // A second revision of the Deployment.
    let _ = cluster.kubectl_ok(&["-n", "shop", "set", "image", "deployment/web", "web=web:2"]);
    wait_until("two ReplicaSets", || {
        let sets = get(&cluster, &["-n", "shop", "replicasets"])?;
        (sets["items"].as_array()?.len() == 2).then_some(())
    });
    let whole = |kind: &str, name: &str| -> Value {
        let get = [
            "get",
            "-n",
            "shop",
            kind,
            name,
            "--show-managed-fields",
            "-o",
            "json",
        ];
        serde_json::from_str(&cluster.kubectl_ok(&get)).unwrap()
    };
    let config = whole("configmap", "web");

    // The operator is installed only after these objects were created.
    let _operator = Operator::start(&cluster, "a", &[]);
    wait_until("the default", || get(&cluster, &["backup", "default"]));
    let patch = r#"{"spec":{"etcd":{"schedule":"@every 3s"}}}"#;
    let _ = cluster.kubectl_ok(&["patch", "backup", "default", "--type=merge", "-p", patch]);
    wait_for_a_new_backup(&cluster);
    let _ = cluster.kubectl_ok(&["-n", "shop", "scale", "deployment/web", "--replicas=2"]);
    let remove_finalizer = r#"{"metadata":{"finalizers":null}}"#;
    let _ = cluster.kubectl_ok(&["delete", "namespace", "shop", "--wait=false"]);
    wait_until("that only the finalizer keeps it", || {
        let config = in_shop(&cluster, "configmap", "web")?;
        let is_marked = config["metadata"]["deletionTimestamp"].is_string();
        is_marked.then_some(())
    });
    let _ = cluster.kubectl_ok(&[
        "-n",
        "shop",
        "patch",
        "configmap",
        "web",
        "--type=merge",
        "-p",
        remove_finalizer,
    ]);
    wait_until("that the namespace is gone", || {
        get(&cluster, &["namespace", "shop"])
            .is_none()
            .then_some(())
    });
    let gone = jiff::Zoned::now().strftime("%Y-%m-%d %H:%M:%S").to_string();
    wait_for_a_new_backup(&cluster);

    // The closest earlier state is no substitute for a time that is not recorded.
    let future = [
        "restore",
        "namespace/default",
        "--at=2100-01-01",
        "--overwrite",
        "--yes",
    ];
    assert_eq!(kubectl_lifeboat(&cluster, &future).status.code(), Some(1));

    // `get` shows the object exactly as it was before its deletion.
    let shown = ok(
        &cluster,
        &[
            "get",
            "configmap/web",
            "-n",
            "shop",
            "--at",
            "before-deletion",
            "-o",
            "json",
        ],
    );
    let start = shown.find('{').unwrap();
    let shown: Value = serde_json::Deserializer::from_str(&shown[start..])
        .into_iter()
        .next()
        .unwrap()
        .unwrap();
    assert_eq!(shown, config);
    let log = ok(&cluster, &["log", "deployment/web", "-n", "shop"]);
    assert!(
        log.contains("spec.replicas") && log.contains("deleted"),
        "{log}"
    );

    let plan = ok(&cluster, &["put-back", "namespace/shop"]);
    for words in [
        "No changes were made",
        "skipped server-side validation for",
        "the namespace or resource type does not exist yet",
        "warning: the volume will be empty (the underlying disk was deleted)",
        "volume kept still exists",
        "kubectl scale statefulset.apps/db -n shop --replicas=1",
    ] {
        assert!(plan.contains(words), "{words}: {plan}");
    }
    let moment = plan
        .split_once("Restore plan for objects as of ")
        .unwrap()
        .1;
    assert!(moment[..gone.len()] <= *gone, "{gone}: {plan}");
    assert!(get(&cluster, &["namespace", "shop"]).is_none());
    let done = ok(
        &cluster,
        &["put-back", "namespace/shop", "--with-status", "--yes"],
    );
    wait_for_the_garbage_collector(&cluster);
    for (kind, name) in [
        ("configmap", "web"),
        ("service", "web"),
        ("deployment", "web"),
        ("statefulset", "db"),
        ("widget", "one"),
        ("secret", "owned"),
        ("serviceaccount", "default"),
    ] {
        assert!(
            in_shop(&cluster, kind, name).is_some(),
            "{kind}/{name}: {done}"
        );
    }
    assert_eq!(
        get(&cluster, &["namespace", "shop"]).unwrap()["metadata"]["labels"]["team"],
        "sales"
    );
    let back = whole("configmap", "web");
    assert_eq!(back["data"], config["data"]);
    assert_eq!(
        back["metadata"]["finalizers"],
        config["metadata"]["finalizers"]
    );
    // Field ownership is restored.
    let managers = |object: &Value| {
        let managers = object["metadata"]["managedFields"]
            .as_array()
            .unwrap()
            .clone();
        managers
            .iter()
            .map(|one| one["manager"].clone())
            .collect::<Vec<_>>()
    };
    assert!(managers(&back).contains(&managers(&config)[0]), "{back:#}");
    let widget = in_shop(&cluster, "widget", "one").unwrap();
    assert_eq!(widget["status"]["disk"], "vol-1");
    let new_uid = widget["metadata"]["uid"].clone();
    let owned = in_shop(&cluster, "secret", "owned").unwrap();
    assert_eq!(owned["metadata"]["ownerReferences"][0]["uid"], new_uid);
    // The retained volume is bound again. The StatefulSet, which lost its disk, is scaled to zero.
    wait_until("that files is bound", || {
        let claim = in_shop(&cluster, "pvc", "files")?;
        (claim["status"]["phase"] == "Bound" && claim["spec"]["volumeName"] == "kept").then_some(())
    });
    assert_eq!(
        in_shop(&cluster, "statefulset", "db").unwrap()["spec"]["replicas"],
        0
    );
    assert_eq!(
        in_shop(&cluster, "deployment", "web").unwrap()["spec"]["replicas"],
        2
    );
    let history = cluster.kubectl_ok(&["-n", "shop", "rollout", "history", "deployment/web"]);
    assert!(
        history.contains("\n1 ") && history.contains("\n2 "),
        "{history}"
    );
    // The examples in the help work, with their times replaced because the cluster is new.
    wait_for_a_new_backup(&cluster);
    for command in ["get", "log", "diff", "top", "put-back"] {
        for example in examples(&ok(&cluster, &[command, "--help"])) {
            let times = [
                "\"yesterday 22:00\"",
                "\"2026-12-20 22:00\"",
                "yesterday",
                "2d",
            ];
            let now = |example: String, time: &&str| example.replace(*time, "now");
            let example = times.iter().fold(example, now);
            let args: Vec<_> = example.split_whitespace().skip(2).collect();
            ok(&cluster, &args);
        }
    }
    // A second restore has nothing to do.
    wait_until("that nothing is left to do", || {
        told(&kubectl_lifeboat(
            &cluster,
            &["put-back", "namespace/shop", "--yes"],
        ))
        .contains("nothing to restore")
        .then_some(())
    });
    let _ = cluster.kubectl_ok(&[
        "-n",
        "shop",
        "patch",
        "configmap",
        "web",
        "--type=merge",
        "-p",
        remove_finalizer,
    ]);
}

const CHANGED: &str = r#"
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: web, namespace: shop}
data: {color: blue}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: "IMAGE", command: [sleep, inf]}]}
"#;

#[test]
fn changed_namespace_is_reverted_without_restarting_pods() {
    let Some(cluster) = cluster(1, None) else {
        return;
    };
    if binaries::require_tool(binaries::STREAMS).is_none() {
        return;
    }
    cluster.apply(&CHANGED.replace("IMAGE", HOST_IMAGE));
    let pods = || {
        let pods = get(&cluster, &["-n", "shop", "pods"])?;
        let uids = pods["items"].as_array()?.iter();
        let mut uids: Vec<_> = uids
            .map(|pod| pod["metadata"]["uid"].as_str().unwrap().to_string())
            .collect();
        uids.sort();
        (uids.len() == 2).then_some(uids)
    };
    let before = wait_until("two pods", pods);
    let _operator = Operator::start(&cluster, "a", &[]);
    wait_until("the default", || get(&cluster, &["backup", "default"]));
    let patch = r#"{"spec":{"etcd":{"schedule":"@every 3s"}}}"#;
    let _ = cluster.kubectl_ok(&["patch", "backup", "default", "--type=merge", "-p", patch]);
    wait_for_a_new_backup(&cluster);
    let at = jiff::Timestamp::now().to_string();
    wait_for_a_new_backup(&cluster);
    let red = r#"{"data":{"color":"red"}}"#;
    let _ = cluster.kubectl_ok(&["-n", "shop", "patch", "configmap", "web", "-p", red]);

    let command = ["put-back", "namespace/shop", "--at", &at, "--overwrite"];
    let plan = ok(&cluster, &command);
    assert!(plan.contains("data.color\n    - red\n    + blue"), "{plan}");
    let done = ok(&cluster, &[&command[..], &["--yes"]].concat());
    assert!(done.contains("0 created, 1 updated\n"), "{done}");
    let web = in_shop(&cluster, "configmap", "web").unwrap();
    assert_eq!(web["data"]["color"], "blue");
    wait_for_the_garbage_collector(&cluster);
    assert_eq!(pods(), Some(before.clone()), "{done}");

    // Undo reverts exactly, and skips objects that were modified since the restore.
    let plan = ok(&cluster, &["put-back", "--undo"]);
    assert!(plan.contains("data.color\n    - blue\n    + red"), "{plan}");
    let done = ok(&cluster, &["put-back", "--undo", "--yes"]);
    assert!(done.contains("0 deleted, 1 reverted\n"), "{done}");
    let color = || in_shop(&cluster, "configmap", "web").unwrap()["data"]["color"].clone();
    assert_eq!(color(), "red");
    let again = kubectl_lifeboat(&cluster, &["put-back", "--undo", "--yes"]);
    assert!(told(&again).contains("already undone"), "{}", told(&again));
    assert!(!again.status.success());
    for name in ["one", "two"] {
        let _ = cluster.kubectl_ok(&[
            "-n",
            "shop",
            "create",
            "configmap",
            name,
            "--from-literal=a=1",
        ]);
    }
    let _ = cluster.kubectl_ok(&["-n", "shop", "delete", "configmap", "one", "two"]);
    let _ = cluster.kubectl_ok(&["-n", "shop", "delete", "deployment", "web"]);
    let command = [
        "put-back",
        "configmap/one",
        "configmap/two",
        "deployment/web",
        "-n",
        "shop",
        "--yes",
    ];
    ok(&cluster, &command);
    wait_until("new pods", pods);
    let mine = r#"{"data":{"color":"green"}}"#;
    let _ = cluster.kubectl_ok(&["-n", "shop", "patch", "configmap", "two", "-p", mine]);
    let done = kubectl_lifeboat(&cluster, &["put-back", "--undo", "--yes"]);
    let text = told(&done);
    assert!(text.contains("2 deleted, 0 reverted\n"), "{text}");
    assert!(
        text.contains("configmap/two in shop: modified by kubectl-patch since the restore"),
        "{text}"
    );
    assert_eq!(done.status.code(), Some(1));
    let is_there = |kind: &str, name: &str| in_shop(&cluster, kind, name).is_some();
    assert!(!is_there("configmap", "one") && is_there("configmap", "two"));
    assert!(!is_there("deployment", "web"));
    spellings::current_commands_and_flags_work(&cluster);
    terminating_namespace::its_disks_are_kept(&cluster);
    successive_mistakes::each_object_is_restored_to_its_last_state(&cluster);
    successive_mistakes::dropped_field_is_reported(&cluster);
    hostile_names::advice_passes_them_to_kubectl_unchanged(&cluster);
}

/// A chart with one object.
const CHART: &str = "
mkdir -p chart/templates
echo '{apiVersion: v2, name: prices, version: 0.1.0}' > chart/Chart.yaml
echo '{apiVersion: v1, kind: ConfigMap, metadata: {name: prices}, data: {bread: \"{{ .Values.bread }}\"}}' > chart/templates/prices.yaml
helm install prices ./chart -n shop --set bread=2";

#[test]
fn runbook_commands_work_days_after_installation() {
    let dir = tempfile::TempDir::new().unwrap();
    let Some(mut clock) = Clock::new(dir.path()) else {
        return;
    };
    let Some(cluster) = cluster_of_images(1, None, &|image| clock.in_image(image)) else {
        return;
    };
    let cluster = installed(cluster, &[]);
    let Some(shell) = Shell::new(&cluster) else {
        return;
    };
    let works = |output: Output, commands: &str| {
        assert!(output.status.success(), "{commands}\n{}", told(&output));
        println!("{commands}\n{}", told(&output));
        told(&output)
    };
    let runs = |commands: &str| works(shell.run(commands), commands);
    let running = format!("image: {HOST_IMAGE:?}, command: [sleep, inf]");
    cluster.apply(&SHOP.replace(r#"image: "web:1""#, &running));
    let is_running = || {
        wait_until("that the shop runs", || {
            let web = in_shop(&cluster, "deployment", "web")?;
            (web["status"]["availableReplicas"].as_i64()? > 0).then_some(())
        });
    };
    is_running();
    cluster.apply(WIDGET);
    runs(CHART);
    runs("ln -s etcd-lifeboat bin/kubectl-lifeboat");

    let _operator = Operator::start_as(|command| clock.show_to(command), &cluster, "a", &[]);
    wait_until("the default", || get(&cluster, &["backup", "default"]));
    let patch = r#"{"spec":{"etcd":{"schedule":"@every 3s"}}}"#;
    let _ = cluster.kubectl_ok(&["patch", "backup", "default", "--type=merge", "-p", patch]);
    wait_for_a_new_backup(&cluster);
    clock.move_by(49 * 2 * HALF_AN_HOUR);
    wait_for_a_new_backup(&cluster);
    runs("kubectl -n shop patch configmap web -p '{\"data\":{\"color\":\"red\"}}'");
    runs(
        "kubectl -n shop patch configmap web --type=json -p '[{\"op\":\"remove\",\"path\":\"/metadata/finalizers\"}]'",
    );
    wait_for_a_new_backup(&cluster);
    runs("kubectl delete namespace shop");
    wait_for_a_new_backup(&cluster);
    clock.move_by(2 * HALF_AN_HOUR);
    wait_for_a_new_backup(&cluster);

    let steps = blocks(&page("runbooks/restore-objects"));
    // The page restores the namespace first, and then individual objects.
    let first_object = steps
        .iter()
        .position(|block| block.commands.contains("restore secret/db"))
        .unwrap();
    for (number, block) in steps.iter().enumerate() {
        if number == first_object {
            is_running();
            assert!(runs("helm list -n shop").contains("deployed"));
            runs("helm upgrade prices ./chart -n shop --set bread=3");
            assert!(in_shop(&cluster, "widget", "one").is_some());
            runs("kubectl -n shop delete configmap/web secret/db");
            wait_for_a_new_backup(&cluster);
        }
        let see_clock = |command: &mut Command| clock.show_to(command);
        let told = match block.tag.as_str() {
            "" => works(shell.run_as(see_clock, &block.commands), &block.commands),
            "on-a-node" => {
                let snapshot = "cp $(ls /var/lib/etcd-auto-backup/*/*.db | tail -1) snapshot.db";
                let commands = format!("{snapshot}\n{}", block.commands);
                let root = &cluster.nodes()[0].root;
                works(shell.run_on_as(see_clock, root, &commands), &commands)
            }
            other => panic!("nobody knows where {other:?} is"),
        };
        // Yesterday the color was still blue.
        if block.commands.contains("--at yesterday") {
            let is_plan = block.commands.contains("restore all");
            let blue = if is_plan { "+ blue" } else { "color: blue" };
            assert!(told.contains(blue), "{told}");
        }
    }
    assert_eq!(
        in_shop(&cluster, "configmap", "web").unwrap()["data"]["color"],
        "red"
    );
    assert_eq!(
        in_shop(&cluster, "secret", "db").unwrap()["data"]["password"],
        "c2VjcmV0"
    );
}
