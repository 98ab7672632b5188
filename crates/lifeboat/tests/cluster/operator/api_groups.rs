//! Tests that `Backup` and `EtcdBackup` work in our own API group, and can be moved between it and
//! OpenShift's groups.

use crate::support::cluster::{
    IMAGE, OperatorCluster, SET, bare_cluster, condition, get, kept, manifests,
};
use crate::support::node::{command, told, wait_until};
use serde_json::Value;
use std::process::Output;
use test_support::kubernetes::crd::{any_fields, crd};

const OWN: &str = "backups.lifeboat.etcd.io";
const OWN_REQUESTS: &str = "etcdbackups.lifeboat.etcd.io";
const OLD: &str = "backups.config.openshift.io";
const OLD_REQUESTS: &str = "etcdbackups.operator.openshift.io";

/// Returns another project's `Backup` CRD. Velero and K8up have one, and our group sorts between
/// theirs.
fn another_crd(group: &str) -> String {
    let mut crd = crd(&format!("{group}/v1"), "Backup", any_fields());
    crd["spec"]["scope"] = "Namespaced".into();
    format!("{crd}\n---\n")
}

fn run_as_admin(cluster: &OperatorCluster, args: &[&str]) -> Output {
    command(args)
        .env("KUBECONFIG", cluster.outside_kubeconfig())
        .output()
        .unwrap()
}

fn done(output: Output) -> String {
    assert!(output.status.success(), "{}", told(&output));
    told(&output)
}

/// Waits for a new backup on each node.
fn backups_go_on(cluster: &OperatorCluster) {
    let before = kept(cluster);
    wait_until("another backup on each node", || {
        let now = kept(cluster);
        now.iter()
            .zip(&before)
            .all(|(now, before)| now.first() != before.first())
            .then_some(())
    });
}

/// Checks that servers started before the move see annotations written after it.
fn servers_follow(cluster: &OperatorCluster, all: &str) {
    let requested = || {
        let pods = get(cluster, &["-n", "etcd-lifeboat", "pods"])?;
        let mut pods = pods["items"].as_array()?.iter();
        let server = pods.find(|pod| pod["metadata"]["labels"]["app"] == "etcd-auto-backup")?;
        let name = server["metadata"]["name"].as_str()?;
        let log = cluster.logs("etcd-lifeboat", name, "etcd-backup-server")?;
        Some(log.matches("taking an on-demand backup").count())
    };
    let before = requested().unwrap();
    wait_until("that the server sees a request", || {
        let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ");
        let annotation = format!("lifeboat.etcd.io/backup-requested-at={now}");
        let _ = cluster.kubectl_ok(&["annotate", "--overwrite", all, "default", &annotation]);
        std::thread::sleep(std::time::Duration::from_millis(300));
        (requested()? > before).then_some(())
    });
}

/// Creates a Job from a CronJob, and waits until it succeeds.
fn run_now(cluster: &OperatorCluster, cron_job: &str, job: &str) {
    let from = format!("--from=cronjob/{cron_job}");
    let _ = cluster.kubectl_ok(&["-n", "etcd-lifeboat", "create", "job", job, &from]);
    wait_until("its Job", || {
        let job = get(cluster, &["-n", "etcd-lifeboat", "job", job])?;
        (job["status"]["succeeded"] == 1).then_some(())
    });
}

#[test]
fn new_installation_uses_only_our_api_group() {
    let Some(mut cluster) = bare_cluster(1, None) else {
        return;
    };
    cluster.apply(&(another_crd("k8up.io") + &another_crd("velero.io")));
    cluster.apply(&manifests(IMAGE, &["--crds"]));
    cluster.apply("{apiVersion: lifeboat.etcd.io/v1alpha1, kind: Backup, metadata: {name: weekly}, spec: {etcd: {schedule: '@yearly'}}}");
    wait_until("a backup", || (!kept(&cluster)[0].is_empty()).then_some(()));
    let groups = cluster.kubectl_ok(&["api-versions"]);
    assert!(!groups.contains("openshift"), "{groups}");

    // Request backups, first with the annotation and then with the command.
    let _ = cluster.kubectl_ok(&[
        "patch",
        OWN,
        "default",
        "--type=merge",
        "-p",
        r#"{"spec":{"etcd":{"schedule":"@yearly"}}}"#,
    ]);
    wait_until("that the servers follow", || {
        let set = get(&cluster, &SET)?;
        let args = set["spec"]["template"]["spec"]["containers"][0]["args"].to_string();
        let is_current = set["metadata"]["generation"] == set["status"]["observedGeneration"]
            && set["status"]["updatedNumberScheduled"] == 1
            && set["status"]["numberReady"] == 1;
        (args.contains("@yearly") && is_current).then_some(())
    });
    let before = kept(&cluster);
    // The annotation has a resolution of one second.
    std::thread::sleep(std::time::Duration::from_secs(1));
    let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ");
    let annotation = format!("lifeboat.etcd.io/backup-requested-at={now}");
    let _ = cluster.kubectl_ok(&["annotate", OWN, "default", &annotation]);
    wait_until("the backup that was asked for", || {
        (kept(&cluster)[0].first() != before[0].first()).then_some(())
    });
    let asked = done(run_as_admin(&cluster, &["request-backup"]));
    assert!(asked.contains("backup completed and verified"), "{asked}");
    run_now(&cluster, "weekly", "now");
    let requests = get(&cluster, &[OWN_REQUESTS]).unwrap();
    assert_eq!(requests["items"].as_array().unwrap().len(), 2);
    let _ = cluster.kubectl_ok(&["-n", "etcd-lifeboat", "delete", "job", "now"]);
    wait_until("that its request goes with it", || {
        let requests = get(&cluster, &[OWN_REQUESTS])?;
        (requests["items"].as_array()?.len() == 1).then_some(())
    });
    // Without its group, the name resolves to another project's resource.
    assert!(
        !cluster
            .kubectl(&["get", "backup", "default"])
            .status
            .success()
    );
    let status = wait_until("that all is well", || {
        let status = run_as_admin(&cluster, &["status"]);
        status.status.success().then(|| told(&status))
    });
    assert!(status.contains("fresh"), "{status}");
    let to = cluster.dir().join("gathered");
    std::fs::create_dir(&to).unwrap();
    let gathered = done(run_as_admin(
        &cluster,
        &["gather", "--to", to.to_str().unwrap()],
    ));
    let place = std::path::Path::new(gathered.split(": ").next().unwrap());
    let backups = std::fs::read_to_string(place.join("backups.yaml")).unwrap();
    assert!(backups.contains("name: weekly"), "{backups}");

    // Deleting the default Backup, as a pruning tool might, causes a warning.
    let _ = cluster.kubectl_ok(&["delete", OWN, "default"]);
    wait_until("the warning", || {
        let events = get(&cluster, &["-n", "default", "events"])?;
        let mut events = events["items"].as_array()?.iter();
        let is_about = |event: &&Value| {
            event["reason"] == "DefaultBackupOptedOut" && event["involvedObject"]["name"] == OWN
        };
        (events.find(is_about)?["type"] == "Warning").then_some(())
    });
    // A deleted CRD is recreated in the same group.
    let _ = cluster.kubectl_ok(&["delete", "crd", OWN]);
    wait_until("the CRD", || get(&cluster, &["crd", OWN]).map(|_| ()));
    assert!(get(&cluster, &["crd", OLD]).is_none());
    cluster.may_be_refused = true;
}

#[test]
fn resources_move_between_groups_while_backups_continue() {
    let Some(cluster) = bare_cluster(1, None) else {
        return;
    };
    cluster.apply(&manifests(IMAGE, &[]));
    wait_until("a backup", || (!kept(&cluster)[0].is_empty()).then_some(()));
    let often = r#"{"spec":{"etcd":{"schedule":"@every 2s"}}}"#;
    let _ = cluster.kubectl_ok(&["patch", OLD, "default", "--type=merge", "-p", often]);
    cluster.apply("{apiVersion: config.openshift.io/v1alpha1, kind: Backup, metadata: {name: weekly, labels: {team: a}}, spec: {etcd: {schedule: '@weekly'}}}");
    wait_until("its CronJob", || {
        get(&cluster, &["-n", "etcd-lifeboat", "cronjob", "weekly"]).map(|_| ())
    });
    run_now(&cluster, "weekly", "first");
    let refused = run_as_admin(&cluster, &["move-resources", "--yes"]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(told(&refused).contains("--crds"), "{}", told(&refused));

    // Applying the manifests with `--crds` moves nothing.
    cluster.apply(&manifests(IMAGE, &["--crds"]));
    backups_go_on(&cluster);
    assert!(get(&cluster, &[OWN]).unwrap()["items"] == Value::Array(Vec::new()));
    cluster.apply("{apiVersion: lifeboat.etcd.io/v1alpha1, kind: Backup, metadata: {name: weekly}, spec: {etcd: {schedule: '@daily'}}}");
    let status = told(&run_as_admin(&cluster, &["status"]));
    assert!(status.contains("Backup weekly is ignored"), "{status}");
    let refused = told(&run_as_admin(&cluster, &["move-resources", "--yes"]));
    assert!(refused.contains("with different settings"), "{refused}");
    let _ = cluster.kubectl_ok(&["delete", OWN, "weekly"]);

    let before = [OLD, OLD_REQUESTS].map(|all| get(&cluster, &[all]).unwrap());
    let set = get(&cluster, &SET).unwrap();
    let asked = told(&run_as_admin(&cluster, &["move-resources", "--dry-run"]));
    assert!(asked.contains("Backup/weekly"), "{asked}");
    // A request that runs during the move completes.
    let requesting = std::thread::scope(|scope| {
        let requesting = scope.spawn(|| run_as_admin(&cluster, &["request-backup"]));
        wait_until("the request to be created", || {
            let requests = get(&cluster, &[OLD_REQUESTS])?;
            let mut requests = requests["items"].as_array()?.iter();
            let earlier = before[1]["items"].as_array()?;
            let is_new = |request: &Value| {
                let uid = &request["metadata"]["uid"];
                earlier.iter().all(|old| old["metadata"]["uid"] != *uid)
            };
            (requests.any(is_new) || requesting.is_finished()).then_some(())
        });
        let moved = done(run_as_admin(&cluster, &["move-resources", "--yes"]));
        assert!(moved.contains("are in lifeboat.etcd.io"), "{moved}");
        requesting.join().unwrap()
    });
    let _ = done(requesting);
    wait_until("that the old ones are gone", || {
        let groups = cluster.kubectl_ok(&["api-versions"]);
        (!groups.contains("openshift")).then_some(())
    });
    for (all, before) in [OWN, OWN_REQUESTS].iter().zip(&before) {
        check_kept(&cluster, all, before);
    }
    let after = get(&cluster, &SET).unwrap();
    assert_eq!(after["metadata"]["uid"], set["metadata"]["uid"]);
    backups_go_on(&cluster);
    servers_follow(&cluster, OWN);
    run_now(&cluster, "weekly", "second");
    wait_until("that all is well", || {
        let (holds, ..) = condition(&cluster, &[OWN, "default"], "Degraded")?;
        let status = run_as_admin(&cluster, &["status"]);
        (!holds && status.status.success()).then_some(())
    });
    // A standby replica from before the move does not recreate the legacy CRDs.
    let lease = ["-n", "etcd-lifeboat", "lease", "etcd-lifeboat-operator"];
    let holder = || Some(get(&cluster, &lease)?["spec"]["holderIdentity"].to_string());
    let first = holder().unwrap();
    let pod = [
        "-n",
        "etcd-lifeboat",
        "delete",
        "pod",
        first.trim_matches('"'),
    ];
    let _ = cluster.kubectl_ok(&pod);
    wait_until("another replica", || {
        holder().filter(|now| now.len() > 2 && *now != first)
    });
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert!(get(&cluster, &["crd", OLD]).is_none());
    let again = done(run_as_admin(&cluster, &["move-resources"]));
    assert!(again.contains("are in lifeboat.etcd.io"), "{again}");

    // Move back, killing the command at each write in turn.
    let before = [OWN, OWN_REQUESTS].map(|all| get(&cluster, &[all]).unwrap());
    let mut has_switched = false;
    for write in 1.. {
        let killed = command(&["move-resources", "--back", "--yes"])
            .env("KUBECONFIG", cluster.outside_kubeconfig())
            .env("LIFEBOAT_TEST_KILLED_AT_WRITE", write.to_string())
            .output()
            .unwrap();
        if killed.status.code().is_some() {
            let told = done(killed);
            println!("moved after {write} commands: {told}");
            break;
        }
        let backups = |all: &str| get(&cluster, &[all, "default"]).is_some();
        assert!(backups(OWN) || backups(OLD), "killed at write {write}");
        // The operator must be able to update the servers while the move is incomplete.
        let is_switched = told(&killed).contains("switched to the target API group;");
        if is_switched && !std::mem::replace(&mut has_switched, true) {
            wait_until("the copy to control the DaemonSet", || {
                let set = get(&cluster, &SET)?;
                let mut owners = set["metadata"]["ownerReferences"].as_array()?.iter();
                let controller = owners.find(|owner| owner["controller"] == true)?;
                (controller["apiVersion"] == "config.openshift.io/v1alpha1").then_some(())
            });
        }
    }
    assert!(has_switched);
    for (all, before) in [OLD, OLD_REQUESTS].iter().zip(&before) {
        check_kept(&cluster, all, before);
    }
    wait_until("the garbage collector", || {
        let left = get(&cluster, &[OWN])?;
        left["items"].as_array()?.is_empty().then_some(())
    });
    let after = get(&cluster, &SET).unwrap();
    assert_eq!(after["metadata"]["uid"], set["metadata"]["uid"]);
    backups_go_on(&cluster);
    servers_follow(&cluster, OLD);
    run_now(&cluster, "weekly", "third");
}

/// Asserts that each object kept its spec, labels and annotations, and each request its status.
fn check_kept(cluster: &OperatorCluster, all: &str, before: &Value) {
    let now = get(cluster, &[all]).unwrap();
    let now = now["items"].as_array().unwrap();
    for before in before["items"].as_array().unwrap() {
        let name = &before["metadata"]["name"];
        let now = now.iter().find(|now| now["metadata"]["name"] == *name);
        let now = now.unwrap_or_else(|| panic!("{all} {name} is gone"));
        assert_eq!(now["spec"], before["spec"]);
        assert_eq!(now["metadata"]["labels"], before["metadata"]["labels"]);
        let annotations = |object: &Value| object["metadata"]["annotations"].clone();
        assert_eq!(annotations(now), annotations(before));
        if all.starts_with("etcdbackups") {
            assert_eq!(now["status"], before["status"]);
        }
    }
}
