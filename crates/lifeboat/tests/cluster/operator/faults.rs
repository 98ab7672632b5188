//! Tests that the operator converges despite crashes, API server outages, conflicting writers and
//! large numbers of objects.

use crate::support::cluster::{OperatorCluster, SET, cluster, degraded, get, kept, stale};
use crate::support::node::{names, wait_until};
use crate::support::operator::Operator;
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use test_support::kubernetes::conflict::{ConflictTarget, ConflictingWriter};
use test_support::kubernetes::faults::ClusterFault;

fn backup(cluster: &OperatorCluster, name: &str, etcd: &str) {
    cluster.apply(&format!(
        "apiVersion: config.openshift.io/v1alpha1\nkind: Backup\nmetadata: {{name: {name}}}\nspec: {{etcd: {etcd}}}\n"
    ));
}

fn request(cluster: &OperatorCluster, name: &str) {
    cluster.apply(&format!(
        "apiVersion: operator.openshift.io/v1alpha1\nkind: EtcdBackup\nmetadata: {{name: {name}}}\nspec: {{}}\n"
    ));
}

fn completed(cluster: &OperatorCluster, name: &str) -> Option<()> {
    let (holds, ..) =
        crate::support::cluster::condition(cluster, &["etcdbackup", name], "BackupCompleted")?;
    holds.then_some(())
}

fn count(cluster: &OperatorCluster, kind: &str) -> usize {
    let list = get(cluster, &["-n", cluster.namespace, kind]).unwrap();
    list["items"].as_array().unwrap().len()
}

fn every_3_s(cluster: &OperatorCluster) {
    wait_until("the default", || {
        get(cluster, &["backup", "default"]).map(|_| ())
    });
    let patch = r#"{"spec":{"etcd":{"schedule":"@every 3s"}}}"#;
    let _ = cluster.kubectl_ok(&["patch", "backup", "default", "--type=merge", "-p", patch]);
    wait_until("that all is well", || {
        let (holds, reason, _) = stale(cluster, "default")?;
        (!holds && reason == "AsExpected").then_some(())
    });
}

#[test]
fn operator_converges_when_killed_before_any_write() {
    let Some(cluster) = cluster(2, None) else {
        return;
    };
    let is_served = |kind| cluster.get(&[kind]).is_some();
    let mut kills = 0;
    let mut asked = false;
    loop {
        assert!(kills < 100, "the operator never stops writing");
        // Each attempt is killed one write later than the previous one.
        let at = (kills + 1).to_string();
        let kill = |command: &mut std::process::Command| {
            command.env("LIFEBOAT_TEST_KILLED_AT_WRITE", &at);
        };
        let operator = Operator::start_as(kill, &cluster, "a", &[]);
        let started = Instant::now();
        let survived = wait_until("the operator to be killed or to finish", || {
            if let Some(status) = operator.exit_status() {
                assert_eq!(status.code(), None, "{}", operator.log());
                return Some(false);
            }
            if !asked && ["backups", "etcdbackups"].into_iter().all(is_served) {
                backup(&cluster, "own", "{schedule: '@yearly'}");
                request(&cluster, "once");
                asked = true;
            }
            // The first seven attempts must reach their fatal write, however long that takes.
            let has_run = kills > 6 && started.elapsed() > Duration::from_secs(8);
            (has_run && completed(&cluster, "once").is_some()).then_some(true)
        });
        if survived {
            break;
        }
        kills += 1;
    }
    println!("{kills} kills");
    // No object is duplicated or missing.
    assert_eq!(count(&cluster, "daemonsets"), 1);
    assert_eq!(count(&cluster, "cronjobs"), 1);
    let jobs = get(&cluster, &["-n", cluster.namespace, "jobs"]).unwrap();
    let mut jobs: Vec<_> = jobs["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|job| job["metadata"]["name"].as_str().unwrap().to_string())
        .collect();
    jobs.sort();
    assert_eq!(jobs, ["once-node-1", "once-node-2"]);
    for name in ["default", "own"] {
        assert!(!degraded(&cluster, name).unwrap().0, "{name}");
    }
    let memory = [
        "-n",
        cluster.namespace,
        "configmap",
        "etcd-lifeboat-default-backup",
    ];
    assert_eq!(get(&cluster, &memory).unwrap()["data"]["optedOut"], "false");
}

/// Checks that backups continue while the API server is down for `away`, and are reported soon
/// after it returns.
fn goes_on_without_api_server(away: Duration) {
    let Some(mut cluster) = cluster(3, None) else {
        return;
    };
    let operator = Operator::start(&cluster, "a", &[]);
    every_3_s(&cluster);
    cluster.may_be_refused = true;
    operator.disable_restarts();
    cluster.fault(ClusterFault::Stop, "kube-apiserver").unwrap();
    let stopped = Instant::now();
    let mut before = kept(&cluster);
    while stopped.elapsed() < away {
        before = wait_until("a newer backup of each node", || {
            let now = kept(&cluster);
            let mut nodes = before.iter().zip(&now);
            nodes
                .all(|(before, now)| before.first() < now.first())
                .then_some(now)
        });
    }
    // The operator must exit so that it cannot write without its Lease. The kubelet would restart
    // it.
    let ended = wait_until("its end", || operator.exit_status());
    assert_eq!(ended.code(), Some(1));
    drop(operator);
    cluster.start_api_server();

    let since = Instant::now();
    let operator = Operator::start(&cluster, "a", &[]);
    for place in cluster.nodes() {
        wait_until("that what was made meanwhile is known", || {
            let told = get(&cluster, &["nodebackup", &place.name])?;
            let newest = told["status"]["lastVerified"]["name"].as_str()?.to_string();
            // Only backups taken after the fault are still on the disk.
            let all = names(&place.root.join("var/lib/etcd-auto-backup"), "backup");
            all.contains(&newest).then_some(())
        });
    }
    println!("known after {:?}", since.elapsed());
    // Backups never stopped, so there must be no alert.
    std::thread::sleep(Duration::from_secs(5));
    assert!(
        !operator.log().contains("BackupsStale"),
        "{}",
        operator.log()
    );
    assert!(!stale(&cluster, "default").unwrap().0);
}

#[test]
fn backups_continue_during_an_api_server_outage() {
    goes_on_without_api_server(Duration::from_secs(27));
}

#[test]
#[ignore = "takes six minutes"]
fn backups_continue_during_a_long_api_server_outage() {
    goes_on_without_api_server(Duration::from_secs(300));
}

#[test]
#[ignore = "long-running end-to-end scenario"]
fn watches_that_expire_and_others_who_write_all_the_time_change_nothing() {
    let Some(mut cluster) = cluster(1, None) else {
        return;
    };
    let _operator = Operator::start(&cluster, "a", &[]);
    every_3_s(&cluster);
    backup(&cluster, "own", "{schedule: '@yearly'}");
    wait_until("its CronJob", || {
        get(&cluster, &["-n", cluster.namespace, "cronjob", "own"]).map(|_| ())
    });
    request(&cluster, "first");
    wait_until("the first", || completed(&cluster, "first"));

    // Another client annotates every object fifty times a second, and its annotations survive.
    let of_group = |api_version, kind, namespace, name| ConflictTarget {
        api_version,
        kind,
        namespace,
        name,
    };
    let namespace = Some("etcd-lifeboat");
    let (config, ours) = ("config.openshift.io/v1alpha1", "lifeboat.etcd.io/v1alpha1");
    let objects = [
        of_group(config, "Backup", None, "default"),
        of_group(config, "Backup", None, "own"),
        of_group(
            "operator.openshift.io/v1alpha1",
            "EtcdBackup",
            None,
            "second",
        ),
        of_group(ours, "NodeBackup", None, "node-1"),
        of_group(
            "apps/v1",
            "DaemonSet",
            namespace,
            "backup-server-daemon-set",
        ),
        of_group("batch/v1", "CronJob", namespace, "own"),
        of_group("batch/v1", "Job", namespace, "second-node-1"),
        of_group("v1", "ConfigMap", namespace, "etcd-lifeboat-default-backup"),
    ];
    let annotate = json!({"metadata": {"annotations": {"somebody-else": "$N"}}});
    let client = cluster.client();
    let writers: Vec<_> = cluster.block_on(async {
        objects
            .iter()
            .map(|object| ConflictingWriter::start(client.clone(), object, &annotate))
            .collect()
    });
    request(&cluster, "second");
    wait_until("the second", || completed(&cluster, "second"));
    let two =
        r#"{"spec":{"etcd":{"retentionPolicy":{"retentionNumber":{"maxNumberOfBackups":2}}}}}"#;
    let _ = cluster.kubectl_ok(&["patch", "backup", "default", "--type=merge", "-p", two]);
    let args = |set: &Value| set["spec"]["template"]["spec"]["containers"][0]["args"].to_string();
    wait_until("the servers to follow", || {
        args(&get(&cluster, &SET)?)
            .contains("--max-number-of-backups=2")
            .then_some(())
    });
    for (writer, object) in writers.iter().zip(&objects) {
        let what = format!("writes to {object:?}");
        wait_until(&what, || (writer.writes() > 20).then_some(()));
        let in_namespace = object
            .namespace
            .map_or(vec![], |namespace| vec!["-n", namespace]);
        let found = get(
            &cluster,
            &[&in_namespace[..], &[object.kind, object.name]].concat(),
        );
        let annotation = &found.unwrap()["metadata"]["annotations"]["somebody-else"];
        assert!(annotation.is_string(), "{object:?}");
    }
    drop(writers);
    // Changes to fields that the operator owns are reverted, at a limited rate.
    let set = of_group(
        "apps/v1",
        "DaemonSet",
        namespace,
        "backup-server-daemon-set",
    );
    let drift = json!({"spec": {"updateStrategy": {"rollingUpdate": {"maxUnavailable": "$N%"}}}});
    let patches = |cluster: &OperatorCluster| {
        let asked = cluster.audit_events(cluster.namespace, "etcd-lifeboat-operator");
        let mut patches = asked.iter().filter(|event| event["verb"] == "patch");
        let of_sets = |event: &&Value| event["objectRef"]["resource"] == "daemonsets";
        patches.by_ref().filter(of_sets).count()
    };
    let before = patches(&cluster);
    let fight = cluster.block_on(async { ConflictingWriter::start(client.clone(), &set, &drift) });
    let since = Instant::now();
    std::thread::sleep(Duration::from_secs(6));
    wait_until("some writes", || (fight.writes() > 20).then_some(()));
    let seconds = since.elapsed().as_secs() as usize;
    drop(fight);
    wait_until("the last word", || {
        let set = get(&cluster, &SET)?;
        (set["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"] == "50%").then_some(())
    });
    let patches = patches(&cluster) - before;
    assert!(
        patches * 6 < 40 * seconds,
        "{patches} patches in {seconds} seconds"
    );

    // A watch whose resource version has expired is restarted.
    cluster.may_be_refused = true;
    cluster.expire_watches().unwrap();
    let three = two.replace(":2}", ":3}");
    let _ = cluster.kubectl_ok(&["patch", "backup", "default", "--type=merge", "-p", &three]);
    wait_until("the servers to follow", || {
        args(&get(&cluster, &SET)?)
            .contains("--max-number-of-backups=3")
            .then_some(())
    });
    request(&cluster, "third");
    wait_until("the third", || completed(&cluster, "third"));
}

#[test]
#[ignore = "benchmark; takes several minutes"]
fn with_200_backups_and_1000_requests_it_stays_small_and_quiet() {
    let Some(cluster) = cluster(3, None) else {
        return;
    };
    let start = Instant::now();
    let operator = Operator::start(&cluster, "a", &[]);
    wait_until("the default", || {
        get(&cluster, &["backup", "default"]).map(|_| ())
    });
    let deadline = Instant::now() + Duration::from_secs(400);
    while kept(&cluster).iter().any(Vec::is_empty) {
        assert!(Instant::now() < deadline);
        std::thread::sleep(Duration::from_millis(200));
    }
    println!(
        "seconds from the start to a proven backup on each of three nodes: {:?}",
        start.elapsed()
    );
    let asked = || {
        cluster
            .audit_events(cluster.namespace, "etcd-lifeboat-operator")
            .len()
    };
    let pid = operator.pid();
    let cpu_s = || {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        let fields: Vec<_> = stat
            .rsplit(')')
            .next()
            .unwrap()
            .split_whitespace()
            .collect();
        let ticks: u64 = fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap();
        ticks as f64 / 100.0
    };
    let memory = || {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let line = status
            .lines()
            .find(|line| line.starts_with("VmRSS"))
            .unwrap();
        line.split_whitespace().nth(1).unwrap().to_string()
    };
    let at_rest = |what: &str| {
        let (requests, cpu) = (asked(), cpu_s());
        std::thread::sleep(Duration::from_secs(120));
        println!(
            "{what}: {} requests and {:.2} CPU seconds a minute, {} KiB",
            (asked() - requests) / 2,
            (cpu_s() - cpu) / 2.0,
            memory()
        );
    };
    at_rest("at rest");
    let start = Instant::now();
    let many: String = (0..200)
        .map(|number| {
            format!("---\napiVersion: config.openshift.io/v1alpha1\nkind: Backup\nmetadata: {{name: many-{number}}}\nspec: {{etcd: {{schedule: '@yearly'}}}}\n")
        })
        .collect();
    cluster.apply(&many);
    wait_until("200 CronJobs", || {
        (count(&cluster, "cronjobs") == 200).then_some(())
    });
    println!(
        "200 Backups are CronJobs {:?} after they were applied",
        start.elapsed()
    );
    let start = Instant::now();
    let many: String = (0..1000)
        .map(|number| {
            format!("---\napiVersion: operator.openshift.io/v1alpha1\nkind: EtcdBackup\nmetadata: {{name: many-{number}}}\nspec: {{}}\n")
        })
        .collect();
    cluster.apply(&many);
    println!("applied after {:?}", start.elapsed());
    let deadline = Instant::now() + Duration::from_secs(500);
    loop {
        let all = get(&cluster, &["etcdbackups"]).unwrap();
        let open = all["items"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|request| {
                let conditions = request["status"]["conditions"].as_array();
                !conditions.into_iter().flatten().any(|condition| {
                    condition["status"] == "True" && condition["type"] != "BackupPending"
                })
            })
            .count();
        if open == 0 {
            break;
        }
        assert!(Instant::now() < deadline, "{open} are open");
        std::thread::sleep(Duration::from_secs(1));
    }
    println!(
        "1000 EtcdBackups have their end {:?} after they were applied",
        start.elapsed()
    );
    let told: Vec<_> = ["Completed", "Skipped", "Failed"]
        .iter()
        .map(|end| {
            let metrics = operator.get("/metrics").1;
            let name = format!("etcd_lifeboat_operator_requests{{condition=\"Backup{end}\"}} ");
            let line = metrics
                .lines()
                .find(|line| line.starts_with(&name))
                .unwrap();
            format!("{end} {}", line.rsplit(' ').next().unwrap())
        })
        .collect();
    println!("{}", told.join(", "));
    at_rest("at rest with 200 Backups and 1000 EtcdBackups");
}
