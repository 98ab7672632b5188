//! Tests the operator in kubeadm clusters with real kubelets, containerd, static pods and cgroups.
//!
//! Clusters are slow to start, so each test covers several scenarios.

use crate::support::kubeadm::steps::{
    OTHER_POD, fill, leave_free, local_volume, memory_limit, newest_is_proven, operator_restarts,
    request, restarts, run_with_wrong_clock, settled_operator_restarts, squeeze_container,
    stop_static_pod, wait_for_a_run, wait_for_pressure,
};
use crate::support::kubeadm::{
    IMAGE, KubeadmFixture, NAMESPACE, OTHER_IMAGE, REPOSITORY, wait_until,
};
use crate::support::node::{lifeboat, text, told};
use crate::support::{kubeadm, node};
use serde_json::Value;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use test_support::kubernetes::binaries::VERSIONS;
use test_support::kubernetes::faults::ClusterFault;
use test_support::real_nodes::kit::NODE_ETCD_VERSION;
use test_support::real_nodes::{
    CLUSTER_DIR_PREFIX, KubeadmCluster, KubeadmOptions, NodeFilesystem, NodeKit, cgroups,
};
use test_support::requirement::skip;

#[test]
#[ignore = "takes several minutes"]
fn three_nodes_keep_verified_backups_through_changes_and_faults() {
    let Some(mut nodes) = KubeadmFixture::start(3, NodeFilesystem::Ext4) else {
        return;
    };
    let all = ["node1", "node2", "node3"];
    let said = nodes.install(&[]);
    nodes.step("kubectl apply");
    // The namespace warns about pods that violate the restricted profile, which the operator meets.
    assert!(!said.contains("would violate PodSecurity"), "{said}");
    wait_until("a proven backup on each node", || {
        all.iter()
            .all(|node| !nodes.kept(node).is_empty())
            .then_some(())
    });
    nodes.step("each node has a proven backup");
    for node in all {
        let record = newest_is_proven(&nodes, node);
        assert_eq!(record["archive_missing"], Value::Null, "{record}");
        // The kubelet creates the directory. No one else may read it.
        let dir = nodes.node(node).root().join(&REPOSITORY[1..]);
        let metadata = dir.metadata().unwrap();
        assert_eq!(metadata.permissions().mode() & 0o7777, 0o700);
        assert_eq!((metadata.uid(), metadata.gid()), (0, 0));
    }
    nodes.wait_until_well(3);
    let status = nodes.lifeboat(&["status"]);
    assert!(status.status.success(), "{}", told(&status));
    println!("{}", told(&status));

    let two = r#","retentionPolicy":{"retentionNumber":{"maxNumberOfBackups":2}}"#;
    nodes.edit("@every 5s", two);
    for node in all {
        nodes.wait_for_newer_backup(node);
        nodes.wait_for_newer_backup(node);
        // A backup is published before an older one is removed.
        wait_until("two backups at most", || {
            (nodes.kept(node).len() <= 2).then_some(())
        });
    }
    nodes.step("edited, and the servers follow");

    // A backup into a local volume, and one on each node's disk.
    local_volume(&nodes, "backups-of-node2", "node2");
    let done = request(&nodes, "once", "backups-of-node2");
    assert_eq!(done.0, "BackupCompleted", "{done:?}");
    let volume = nodes.node("node2").root().join("var/lib/backups-of-node2");
    assert_eq!(node::names(&volume, "backup").len(), 1);
    let done = request(&nodes, "everywhere", "");
    assert_eq!(done.0, "BackupCompleted", "{done:?}");
    nodes.step("requested backups are there");
    // A separate schedule that writes to the same volume.
    nodes.apply(
        "apiVersion: config.openshift.io/v1alpha1\nkind: Backup\nmetadata: {name: nightly}\nspec: {etcd: {schedule: '0 2 * * *', pvcName: backups-of-node2}}\n",
    );
    wait_until("its CronJob", || {
        nodes.get(&["-n", NAMESPACE, "cronjob", "nightly"])
    });
    nodes.kubectl_ok(&[
        "-n",
        NAMESPACE,
        "create",
        "job",
        "nightly-now",
        "--from=cronjob/nightly",
    ]);
    wait_until("the backup of the CronJob", || {
        (node::names(&volume, "backup").len() == 2).then_some(())
    });
    nodes.step("the CronJob's backup is there");

    // Export to the user's machine.
    let dir = tempfile::TempDir::new().unwrap();
    let exported = nodes.lifeboat(&["export", "node3", "--to", text(dir.path())]);
    assert!(exported.status.success(), "{}", told(&exported));
    let name = std::fs::read_dir(dir.path()).unwrap().next().unwrap();
    let verified = lifeboat(&["verify", text(&name.unwrap().path())]);
    assert!(verified.status.success(), "{}", told(&verified));
    nodes.step("exported");

    // Upgrade, then downgrade.
    for image in [OTHER_IMAGE, IMAGE] {
        let manifests = lifeboat(&["manifests", "--image", image]);
        nodes.apply(&told(&manifests));
        nodes.wait_for_servers(|container| container["image"] == image);
        nodes.step(&format!("all servers are of {image}"));
    }
    for node in all {
        nodes.wait_for_newer_backup(node);
    }

    // etcd-lifeboat runs as PID 1 in its container and must exit on SIGTERM.
    for name in ["operator", "etcd-backup-server"] {
        let mut places = nodes.cluster.nodes().iter();
        let found =
            places.find_map(|node| Some((node, node.running_containers(name).ok()?.pop()?)));
        let (node, asked) = found.unwrap();
        node.run_ok(&["kill", "-TERM", &asked.pid]).unwrap();
        let ended = wait_until(&format!("the end of {name}"), || {
            let pods = nodes.get(&["-n", NAMESPACE, "pods"])?;
            // Match the container ID, because an operator that lost its lease may have exited
            // earlier.
            let id = format!("containerd://{}", asked.id);
            let mut ended = pods["items"].as_array()?.iter().flat_map(|pod| {
                let container = &pod["status"]["containerStatuses"][0];
                ["state", "lastState"].map(|state| &container[state]["terminated"])
            });
            ended.find(|ended| ended["containerID"] == *id).cloned()
        });
        assert_eq!(ended["exitCode"], 0, "{name}: {ended}");
    }
    nodes.step("asked to end, operator and server ended by themselves");

    // A member that is down is reported, and the other nodes continue.
    nodes.fault(ClusterFault::Stop, "etcd/node3");
    // That node's API server also loses etcd, and other nodes may reach it until it is excluded.
    let message = wait_until("that only this node is named", || {
        let message = nodes.wait_until_stale("node3", "");
        (!message.contains("node1: ") && !message.contains("node2: ")).then_some(message)
    });
    nodes.step(&message);
    assert_eq!(nodes.lifeboat(&["status"]).status.code(), Some(1));
    nodes.wait_for_newer_backup("node1");
    nodes.fault(ClusterFault::Start, "etcd/node3");
    nodes.wait_until_well(3);
    nodes.step("it is back");

    // A node that dies, and comes back with its disk.
    let before = nodes.kept("node3");
    nodes.fault(ClusterFault::Stop, "node/node3");
    let message = nodes.wait_until_stale("node3", "the node is not ready");
    nodes.step(&message);
    nodes.wait_for_newer_backup("node2");
    nodes.fault(ClusterFault::Start, "node/node3");
    nodes.wait_until_well(3);
    nodes.step("the node is back, with new backups");
    assert!(!before.is_empty());
    newest_is_proven(&nodes, "node3");

    // A new node gets backups without manual steps.
    let fourth = nodes.cluster.join().unwrap().name();
    nodes.step("a fourth node has joined");
    let message = nodes.wait_until_stale(&fourth, "ImagePull");
    nodes.step(&message);
    nodes.load_image_on(&fourth);
    wait_until("its first backup", || {
        (!nodes.kept(&fourth).is_empty()).then_some(())
    });
    nodes.wait_until_well(4);
    nodes.step("and has backups");

    // A node with a wrong clock.
    for (seconds, problem) in [
        (7200, None),
        (-7200, Some("unable to reach the API server")),
    ] {
        let before = nodes.kept("node3");
        if !run_with_wrong_clock(&nodes, "node3", seconds) {
            break;
        }
        match problem {
            None => {
                nodes.wait_for_newer_backup("node3");
                nodes.wait_until_well(4);
            }
            Some(problem) => {
                nodes.step(&nodes.wait_until_stale("node3", problem));
                // With this clock, the certificates of etcd and the API server are invalid, and the
                // log says so.
                let pod = nodes.server("node3").unwrap();
                let name = pod["metadata"]["name"].as_str().unwrap();
                for of in [
                    "cannot connect to https://127.0.0.1:2379",
                    "cannot update NodeBackup/node3",
                ] {
                    wait_until(of, || {
                        let log = nodes.kubectl_ok(&["-n", NAMESPACE, "logs", name]);
                        // The first wording is ours, the second is that of rustls.
                        let says = |line: &str| {
                            line.contains(of)
                                && (line.contains("not yet valid")
                                    || line.contains("not valid yet"))
                        };
                        log.lines().any(says).then_some(())
                    });
                }
            }
        }
        println!("{}", told(&nodes.lifeboat(&["status"])));
        assert!(!before.is_empty() && !nodes.kept("node3").is_empty());
        nodes.step(&format!("a clock that is off by {seconds} s"));
    }
    nodes.load_image_on("node3");
    nodes.replace_server("node3");
    nodes.wait_until_well(4);

    // Opt out of backups.
    nodes.kubectl_ok(&["delete", "backup", "default"]);
    nodes.wait_until_no_server("node1");
    for node in all {
        assert!(nodes.kept(node).len() >= 2, "{node}: what was kept stays");
    }
}

#[test]
#[ignore = "takes several minutes"]
fn backups_continue_after_node_service_faults() {
    let Some(mut nodes) = KubeadmFixture::start(1, NodeFilesystem::Ext4) else {
        return;
    };
    let chart = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../deploy/helm/etcd-lifeboat"
    );
    let image = format!("image={IMAGE}");
    kubeadm::helm(
        &nodes,
        &["install", "etcd-lifeboat", chart, "--set", &image],
    );
    wait_until("a first backup", || {
        (!nodes.kept("node1").is_empty()).then_some(())
    });
    nodes.step("installed by helm, and a first backup");
    nodes.edit("@every 2s", "");
    nodes.wait_for_newer_backup("node1");
    // Add enough data for a backup run to take a while.
    fill(&nodes, "node1", 100);

    // Kill etcd while it streams a snapshot.
    for _ in 0..2 {
        wait_for_a_run(&nodes, "node1");
        nodes.fault(ClusterFault::Restart, "etcd/node1");
        nodes.wait_for_newer_backup("node1");
    }
    newest_is_proven(&nodes, "node1");
    nodes.step("etcd was killed in mid-stream");

    for service in ["kubelet", "containerd"] {
        let before = restarts(&nodes, "node1");
        nodes.fault(ClusterFault::Stop, &format!("{service}/node1"));
        nodes.wait_for_newer_backup("node1");
        nodes.wait_for_newer_backup("node1");
        nodes.fault(ClusterFault::Start, &format!("{service}/node1"));
        wait_until("the same container", || {
            (restarts(&nodes, "node1") == before).then_some(())
        });
        nodes.step(&format!("{service} was away, and backups went on"));
    }

    let node = nodes.node("node1");
    let certificate = "/etc/kubernetes/pki/etcd/healthcheck-client.crt";
    let old = node.run_ok(&["cat", certificate]).unwrap();
    node.run_ok(&["kubeadm", "certs", "renew", "all"]).unwrap();
    assert_ne!(node.run_ok(&["cat", certificate]).unwrap(), old);
    for part in ["etcd", "kube-apiserver"] {
        stop_static_pod(&mut nodes, part, "node1");
        nodes.fault(ClusterFault::Start, &format!("{part}/node1"));
    }
    nodes.wait_for_newer_backup("node1");
    nodes.cluster.wait_until_ready().unwrap();
    nodes.wait_until_well(1);
    nodes.step("certificates were renewed");

    // Stop the API server. The operator that loses its lease exits once and then waits in-process,
    // because the kubelet's restart backoff would take minutes.
    let (before, known) = (settled_operator_restarts(&nodes), nodes.kept("node1"));
    stop_static_pod(&mut nodes, "kube-apiserver", "node1");
    for _ in 0..10 {
        nodes.wait_for_newer_backup("node1");
    }
    nodes.fault(ClusterFault::Start, "kube-apiserver/node1");
    nodes.cluster.wait_until_ready().unwrap();
    wait_until("what was made meanwhile", || {
        let reported = nodes.get(&["nodebackup", "node1"])?;
        let newest = reported["status"]["lastVerified"]["name"].as_str()?;
        (!known.iter().any(|name| name == newest)).then_some(())
    });
    wait_until("one more start of an operator", || {
        (operator_restarts(&nodes)? != before).then_some(())
    });
    nodes.wait_until_well(1);
    // Under load, the other replica can also lose the lease. Neither may crash-loop.
    let restarts = wait_until("running operators", || operator_restarts(&nodes));
    let at_most_once = before
        .iter()
        .zip(&restarts)
        .all(|(before, now)| now - before <= 1);
    assert!(at_most_once, "{before:?} before, {restarts:?} now");
    nodes.step("the API server was away");

    // Cut the power during a backup run.
    wait_for_a_run(&nodes, "node1");
    nodes.fault(ClusterFault::Stop, "node/node1");
    nodes.fault(ClusterFault::Start, "node/node1");
    nodes.cluster.wait_until_ready().unwrap();
    nodes.wait_for_newer_backup("node1");
    nodes.wait_until_well(1);
    nodes.step("the power was away");
    let repository = nodes.node("node1").root().join(&REPOSITORY[1..]);
    nodes.edit("@yearly", "");
    node::assert_all_whole(&repository);

    kubeadm::helm(&nodes, &["uninstall", "etcd-lifeboat"]);
    wait_until("its namespace to go", || {
        nodes.get(&["namespace", NAMESPACE]).is_none().then_some(())
    });
    assert!(!nodes.kept("node1").is_empty());
}

#[test]
#[ignore = "takes 15 minutes and requires the older versions: `cargo xtask kubernetes --all`"]
fn kubeadm_upgrades_the_cluster_while_backups_go_on() {
    let mut versions: Vec<_> = VERSIONS.into_iter().collect();
    versions.sort();
    let kits: Vec<_> = versions
        .into_iter()
        .filter_map(|version| NodeKit::find(version, NODE_ETCD_VERSION))
        .collect();
    let [first, others @ ..] = kits.as_slice() else {
        skip("no kit for nodes with kubelets: run `cargo xtask kubernetes --all`");
        return;
    };
    if others.is_empty() {
        skip("one version alone is here: run `cargo xtask kubernetes --all`");
        return;
    }
    let Some(nodes) = KubeadmFixture::start_with(first.clone(), 1, NodeFilesystem::Ext4) else {
        return;
    };
    nodes.install(&[]);
    nodes.edit("@every 5s", "");
    nodes.wait_until_well(1);
    for kit in others {
        let version = &kit.kubernetes;
        let node = nodes.node("node1");
        for image in std::fs::read_dir(kit.dir.join("images")).unwrap() {
            node.import(&image.unwrap().path(), &[]).unwrap();
        }
        for program in ["kubeadm", "kubelet"] {
            let bytes = std::fs::read(kit.dir.join("bin").join(program)).unwrap();
            let place = format!("/usr/local/bin/{program}.new");
            node.write(&place, &bytes).unwrap();
            node.run_ok(&["chmod", "755", &place]).unwrap();
        }
        // Only the containers that kubeadm itself restarts should exit during the upgrade.
        let before = nodes.kept("node1");
        let restarts_before = restarts(&nodes, "node1").unwrap();
        node.run_ok(&[
            "/usr/local/bin/kubeadm.new",
            "upgrade",
            "apply",
            version,
            "--yes",
            "--ignore-preflight-errors=SystemVerification,Swap,CoreDNSUnsupportedPlugins,CoreDNSMigration",
        ])
        .unwrap();
        nodes.step(&format!("kubeadm upgrade apply {version}"));
        let during = nodes.kept("node1");
        assert!(
            during.iter().any(|name| !before.contains(name)),
            "{during:?}"
        );
        node.run_ok(&["systemctl", "stop", "kubelet"]).unwrap();
        node.run_ok(&["mv", "/usr/local/bin/kubelet.new", "/usr/local/bin/kubelet"])
            .unwrap();
        node.run_ok(&["systemctl", "start", "kubelet"]).unwrap();
        wait_until("the new kubelet", || {
            let node = nodes.get(&["node", "node1"])?;
            (node["status"]["nodeInfo"]["kubeletVersion"] == **version).then_some(())
        });
        nodes.cluster.wait_until_ready().unwrap();
        nodes.wait_for_newer_backup("node1");
        nodes.wait_until_well(1);
        nodes.step(&format!(
            "the kubelet is {version}; the server was started {} times more",
            restarts(&nodes, "node1").unwrap() - restarts_before
        ));
        newest_is_proven(&nodes, "node1");
    }
}

#[test]
#[ignore = "takes 15 minutes"]
fn while_a_kubelet_is_away_for_ten_minutes_backups_go_on_and_are_known() {
    let Some(mut nodes) = KubeadmFixture::start(2, NodeFilesystem::Ext4) else {
        return;
    };
    nodes.install(&[]);
    nodes.edit("@every 5s", "");
    nodes.wait_until_well(2);
    nodes.fault(ClusterFault::Stop, "kubelet/node2");
    wait_until("that Kubernetes gives the node up", || {
        let node = nodes.get(&["node", "node2"])?;
        let conditions = node["status"]["conditions"].as_array()?.clone();
        let ready = conditions
            .into_iter()
            .find(|found| found["type"] == "Ready")?;
        (ready["status"] == "Unknown").then_some(())
    });
    nodes.step("the node is not ready");
    let end = Instant::now() + Duration::from_secs(600);
    while Instant::now() < end {
        for node in ["node1", "node2"] {
            nodes.wait_for_newer_backup(node);
        }
    }
    nodes.step("ten minutes later, both nodes have made backups all the while");
    // The status is healthy as long as the node has recent backups.
    nodes.wait_until_well(2);
    let pods = nodes.kubectl_ok(&["-n", NAMESPACE, "get", "pods", "-o", "wide"]);
    println!("{pods}");
    nodes.fault(ClusterFault::Start, "kubelet/node2");
    nodes.wait_until_well(2);
    nodes.step("the kubelet is back");
    newest_is_proven(&nodes, "node2");
}

#[test]
#[ignore = "takes several minutes"]
fn node_under_pressure_evicts_other_pods_before_the_backup_server() {
    let Some(mut nodes) = KubeadmFixture::start(1, NodeFilesystem::XfsWithReflinks) else {
        return;
    };
    nodes.install(&[]);
    nodes.edit("@every 3s", "");
    nodes.wait_until_well(1);

    // Its filesystem has reflinks.
    nodes.wait_for_newer_backup("node1");
    nodes.wait_for_newer_backup("node1");
    let record = newest_is_proven(&nodes, "node1");
    assert!(record["shares_pages_with"].is_string(), "{record}");
    nodes.step("backups share pages");

    // The kernel enforces the server's memory limit and would kill it before etcd.
    let score = |container: &str| -> i64 {
        let pid = nodes.node("node1").container_pids(container).unwrap();
        let file = format!("/proc/{}/oom_score", pid[0]);
        let read = nodes.node("node1").run_ok(&["cat", &file]);
        read.unwrap().trim().parse().unwrap()
    };
    let (server, etcd) = (score("etcd-backup-server"), score("etcd"));
    nodes.step(&format!(
        "oom_score: {server} of the server, {etcd} of etcd"
    ));
    assert!(server > etcd, "{server} {etcd}");
    assert_eq!(memory_limit(&nodes, "etcd-backup-server"), 128 << 20);

    // On a full disk, other pods are evicted, while the server stays and reports the problem.
    nodes.apply(OTHER_POD);
    wait_until("the other pod", || {
        let pod = nodes.get(&["pod", "other"])?;
        (pod["status"]["phase"] == "Running").then_some(())
    });
    let server = nodes.server("node1").unwrap();
    leave_free(&nodes, "node1", 5);
    wait_for_pressure(&nodes, "node1", "True");
    wait_until("the eviction of the other pod", || {
        let events = nodes.events();
        let evicted = |line: &&str| line.contains("Evicted Pod/other:");
        events.lines().find(evicted).map(|_| ())
    });
    let message = nodes.wait_until_stale("node1", "insufficient-space");
    nodes.step(&message);
    let (type_, message) = request(&nodes, "under-pressure", "");
    nodes.step(&format!("a request under pressure: {type_}: {message}"));
    assert_eq!(type_, "BackupFailed");
    assert!(message.contains("not enough space"), "{message}");
    let same = nodes.server("node1").unwrap();
    assert_eq!(same["metadata"]["uid"], server["metadata"]["uid"]);
    assert_eq!(restarts(&nodes, "node1"), Some(0));
    nodes.fault(ClusterFault::Heal, "disk/node1");
    wait_for_pressure(&nodes, "node1", "False");
    nodes.wait_until_well(1);
    nodes.step("space again, and backups");

    // Out of memory, again and again.
    let mut squeezed = squeeze_container(&nodes, "node1", "etcd-backup-server");
    let message = nodes.wait_until_stale("node1", "OOMKilled");
    nodes.step(&message);
    assert!(restarts(&nodes, "node1").unwrap() >= 1);
    nodes.node("node1").run_ok(&["rm", "/run/squeeze"]).unwrap();
    squeezed.wait().unwrap();
    nodes.wait_until_well(1);
    nodes.step("memory again, and backups");

    // Requested backups run on a cordoned node. The server survives a drain that evicts the
    // operator.
    nodes.kubectl_ok(&["cordon", "node1"]);
    let done = request(&nodes, "while-cordoned", "");
    assert_eq!(done.0, "BackupCompleted", "{done:?}");
    nodes.kubectl_ok(&[
        "drain",
        "node1",
        "--ignore-daemonsets",
        "--force",
        "--delete-emptydir-data",
        "--disable-eviction",
        "--timeout=90s",
    ]);
    nodes.wait_for_newer_backup("node1");
    nodes.kubectl_ok(&["uncordon", "node1"]);
    nodes.wait_until_well(1);
    nodes.step("drained and uncordoned");
}

#[test]
#[ignore = "helper process that the next test starts and kills"]
fn holds_a_node_until_it_is_killed() {
    let options = KubeadmOptions {
        kit: NodeKit::require().unwrap(),
        nodes: 1,
        filesystem: NodeFilesystem::Ext4,
    };
    let _cluster = KubeadmCluster::start(options, &|_| {}).unwrap();
    std::thread::sleep(Duration::from_secs(600));
}

#[test]
#[ignore = "long-running end-to-end scenario"]
fn a_killed_cluster_leaves_no_process_no_disk_and_no_cgroup() {
    if NodeKit::require().is_none() {
        return;
    }
    let elsewhere = tempfile::TempDir::new().unwrap();
    let mut holder = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "--ignored",
            "operator::holds_a_node_until_it_is_killed",
        ])
        .env("TMPDIR", elsewhere.path())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let folder = || {
        let mut entries = std::fs::read_dir(elsewhere.path()).unwrap().flatten();
        let name = |entry: std::fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
        entries
            .find_map(|entry| Some(name(entry)).filter(|name| name.starts_with(CLUSTER_DIR_PREFIX)))
    };
    let folder = wait_until("the folder of the cluster", folder);
    let processes = || -> Vec<u32> {
        let groups = cgroups::with_name(&folder);
        groups
            .iter()
            .flat_map(|group| cgroups::processes(group))
            .collect()
    };
    let disks = || {
        let output = Command::new("losetup")
            .args(["--list", "--output=BACK-FILE"])
            .output();
        String::from_utf8_lossy(&output.unwrap().stdout).contains(&folder)
    };
    // containerd and its helpers.
    wait_until("processes in the node", || {
        (processes().len() > 20 && disks()).then_some(())
    });
    holder.kill().unwrap();
    holder.wait().unwrap();
    wait_until("their end", || {
        (processes().is_empty() && !disks()).then_some(())
    });
    elsewhere.close().unwrap();
    cgroups::remove_stale(CLUSTER_DIR_PREFIX);
    assert_eq!(cgroups::with_name(&folder), Vec::<PathBuf>::new());
}
