//! Tests disaster recovery on real kubeadm clusters by running the commands of the runbooks.
//!
//! Clusters are slow to start, so each test covers several scenarios. The tests are in one file
//! because they share the helpers that act as an administrator on a node.

use crate::support::kubeadm::{KubeadmFixture, REPOSITORY, wait_until};
use crate::support::node::told;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;
use test_support::kubernetes::faults::ClusterFault;
use test_support::real_nodes::kit::PAUSE;
use test_support::real_nodes::{NodeFilesystem, RealNode};

const DATA_DIR: &str = "/var/lib/etcd";
const MANIFESTS: &str = "/etc/kubernetes/manifests";
const STATE: &str = "/etc/kubernetes/etcd-lifeboat";

const AUDIT: &str = "/etc/kubernetes/audit";

const PATH: &str = "export PATH=$PATH:/usr/local/bin";
/// Sets up an administrator's shell. Test nodes set `KUBECONFIG`, which real nodes do not.
const SHELL: &str = "unset KUBECONFIG; export PATH=$PATH:/usr/local/bin";

const RUNBOOKS: [&str; 6] = [
    include_str!("../../../../docs/runbooks/without-ssh.md"),
    include_str!("../../../../docs/runbooks/start-here.md"),
    include_str!("../../../../docs/runbooks/quorum-loss.md"),
    include_str!("../../../../docs/runbooks/replace-member.md"),
    include_str!("../../../../docs/runbooks/roll-back.md"),
    include_str!("../../../../docs/runbooks/all-nodes-lost.md"),
];

/// The commands of the runbook block with this word after `sh`. Blocks that share a word must be
/// identical, so that running one of them tests them all.
pub(crate) fn block(word: &str) -> String {
    let pages = RUNBOOKS.concat();
    let start = format!("```sh {word}\n");
    let blocks = pages.split(&start).skip(1).map(|rest| {
        let lines = rest.lines().map(str::trim);
        let lines: Vec<_> = lines.take_while(|line| *line != "```").collect();
        lines.join("\n")
    });
    let mut blocks: BTreeSet<_> = blocks.collect();
    assert_eq!(blocks.len(), 1, "{word}: {blocks:?}");
    blocks.pop_first().unwrap()
}

fn run(node: &RealNode, script: &str) -> Output {
    node.run(&["bash", "-euc", &format!("{PATH}\n{script}")])
}

/// Runs a runbook block, and answers its prompt with the name of the node's member.
pub(crate) fn run_runbook_block(nodes: &KubeadmFixture, node: &str, word: &str) -> String {
    run_runbook_block_with_input(nodes, node, word, node)
}

/// After earlier restores, the command may first prompt for a source until it gets a number.
fn restore_first_choice(nodes: &KubeadmFixture) -> String {
    run_runbook_block_with_input(nodes, "node1", "restore-alone", "node1 1 node1")
}

/// Runs a runbook block, and enters each word of `answers` as a line of input.
fn run_runbook_block_with_input(
    nodes: &KubeadmFixture,
    node: &str,
    word: &str,
    answers: &str,
) -> String {
    let script = block(word);
    nodes.step(&format!("{node}: {}", script.replace('\n', "; ")));
    nodes
        .node(node)
        .write("/root/block.sh", format!("{SHELL}\n{script}\n").as_bytes())
        .unwrap();
    // `script` provides a terminal.
    let terminal =
        format!("printf '%s\\n' {answers} | script -qec 'bash -eu /root/block.sh' /dev/null");
    let output = run(nodes.node(node), &terminal);
    let said = told(&output);
    println!("{said}");
    assert!(output.status.success(), "{node}: {script}: {said}");
    said
}

/// Asserts that the command is refused and changes nothing, and returns its output.
fn refused(nodes: &KubeadmFixture, node: &str, flags: &str) -> String {
    let before = files(nodes.node(node), &[MANIFESTS, STATE]);
    let output = run(
        nodes.node(node),
        &format!("etcd-lifeboat cluster-restore --yes {flags}"),
    );
    let said = told(&output);
    println!("{node}: cluster-restore {flags}: {said}");
    assert_eq!(output.status.code(), Some(1), "{flags}: {said}");
    let after = files(nodes.node(node), &[MANIFESTS, STATE]);
    assert!(after == before, "{flags} changed the node: {said}");
    said
}

fn diagnosis(nodes: &KubeadmFixture, node: &str) -> Value {
    let output = run(
        nodes.node(node),
        "etcd-lifeboat cluster-restore --output json",
    );
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", told(&output)))
}

pub(crate) fn situation(nodes: &KubeadmFixture, node: &str) -> String {
    diagnosis(nodes, node)["situation"]
        .as_str()
        .unwrap()
        .to_string()
}

/// Returns whether the ConfigMap exists. Retries, because a new API server may return other errors.
pub(crate) fn config_map(nodes: &KubeadmFixture, name: &str) -> bool {
    wait_until(&format!("whether there is a config map {name}"), || {
        let output = nodes.kubectl(&["get", "configmap", name]);
        if output.status.success() {
            Some(true)
        } else {
            told(&output).contains("(NotFound)").then_some(false)
        }
    })
}

pub(crate) fn create_config_map(nodes: &KubeadmFixture, name: &str) {
    wait_until(&format!("a new config map {name}"), || {
        let output = nodes.kubectl(&["create", "configmap", name]);
        (output.status.success() || told(&output).contains("(AlreadyExists)")).then_some(())
    });
}

/// Stops backups, so that later changes are in none. Also removes backups taken while the servers
/// shut down: they contain the opt-out, so restoring one would disable backups.
fn opt_out(nodes: &KubeadmFixture) {
    let before = nodes.kept("node1");
    let hold = format!("touch {REPOSITORY}/{}/hold", before[0]);
    run(nodes.node("node1"), &hold);
    wait_until("the end of the default", || {
        let delete = ["delete", "backup", "default", "--ignore-not-found"];
        nodes.kubectl(&delete).status.success().then_some(())
    });
    nodes.wait_until_no_server("node1");
    for name in nodes.kept("node1") {
        if !before.contains(&name) {
            run(nodes.node("node1"), &format!("rm -r {REPOSITORY}/{name}"));
        }
    }
}

const COMPARED: [&str; 5] = [
    "configmaps",
    "secrets",
    "serviceaccounts",
    "clusterroles",
    "persistentvolumes",
];

/// Lists the resource, namespace and name of objects that no controller creates or deletes.
fn objects(nodes: &KubeadmFixture) -> BTreeSet<[String; 3]> {
    let mut found = BTreeSet::new();
    for resource in COMPARED {
        let listed = wait_until(&format!("the list of {resource}"), || {
            nodes.get(&["-A", resource])
        });
        for object in listed["items"].as_array().unwrap() {
            let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
            found.insert([resource, text("namespace"), text("name")].map(String::from));
        }
    }
    found
}

/// Like `objects`, but reads the entries of one kind from a restore's list of changes.
fn changed(changes: &Value, change: &str) -> BTreeSet<[String; 3]> {
    let all = changes["changes"].as_array().unwrap().iter();
    let all = all.filter(|key| key["change"] == change);
    let objects = all.map(|key| {
        ["resource", "namespace", "name"]
            .map(|field| key[field].as_str().unwrap_or_default().to_string())
    });
    objects
        .filter(|object| COMPARED.contains(&object[0].as_str()))
        .collect()
}

fn resource_version(nodes: &KubeadmFixture, name: &str) -> i64 {
    let object = nodes.get(&["configmap", name]).unwrap();
    let version = object["metadata"]["resourceVersion"].as_str();
    version.unwrap().parse().unwrap()
}

/// Returns the number of the container's processes, or `None` if it is currently unknown.
fn processes(node: &RealNode, container: &str) -> Option<usize> {
    node.container_pids(container).ok().map(|pids| pids.len())
}

/// Enables audit logging for the next start of a fenced node's API server.
fn audit(nodes: &KubeadmFixture, node: &str) {
    let policy = "apiVersion: audit.k8s.io/v1\nkind: Policy\nomitStages: [RequestReceived]\nrules: [{level: Metadata}]\n";
    let node = nodes.node(node);
    node.write(&format!("{AUDIT}/policy.yaml"), policy.as_bytes())
        .unwrap();
    let edit = format!(
        r"sed -i -e 's|^    - kube-apiserver$|&\n    - --audit-policy-file={AUDIT}/policy.yaml\n    - --audit-log-path={AUDIT}/audit.log|' \
            -e 's|^    volumeMounts:$|&\n    - mountPath: {AUDIT}\n      name: audit|' \
            -e 's|^  volumes:$|&\n  - hostPath:\n      path: {AUDIT}\n    name: audit|' {STATE}/manifests/kube-apiserver.yaml"
    );
    let edited = run(node, &edit);
    assert!(edited.status.success(), "{}", told(&edited));
}

/// Returns the users that have made write requests according to the audit log.
fn writers(nodes: &KubeadmFixture, node: &str) -> BTreeSet<String> {
    let log = run(nodes.node(node), &format!("cat {AUDIT}/audit.log"));
    let log = String::from_utf8_lossy(&log.stdout).into_owned();
    let events = log
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let reads = ["get", "list", "watch"];
    let writes = events.filter(|event| !reads.contains(&event["verb"].as_str().unwrap_or("get")));
    let users = writes.filter_map(|event| Some(event["user"]["username"].as_str()?.to_string()));
    users.collect()
}

/// Starts a pod that is in no backup.
fn start_phantom(nodes: &KubeadmFixture) {
    let image = format!("--image=registry.k8s.io/pause:{PAUSE}");
    let place =
        r#"--overrides={"spec":{"nodeName":"node1","tolerations":[{"operator":"Exists"}]}}"#;
    wait_until("a new pod", || {
        let made = nodes.kubectl(&["run", "phantom", &image, "--restart=Never", place]);
        (made.status.success() || told(&made).contains("(AlreadyExists)")).then_some(())
    });
    wait_until("that the pod runs", || {
        (processes(nodes.node("node1"), "phantom") == Some(1)).then_some(())
    });
}

/// Leaves etcd frozen, because it would exit by itself when it next purges its old files.
pub(crate) fn delete_data(nodes: &mut KubeadmFixture, node: &str) {
    nodes.fault(ClusterFault::Freeze, &format!("etcd/{node}"));
    run(nodes.node(node), &format!("rm -rf {DATA_DIR}/member"));
}

/// All files of the node that a restore may touch, with their content.
fn files(node: &RealNode, dirs: &[&str]) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut waiting: Vec<_> = dirs.iter().map(|dir| node.root().join(&dir[1..])).collect();
    while let Some(path) = waiting.pop() {
        match path.is_dir() {
            true => waiting.extend(
                std::fs::read_dir(path)
                    .unwrap()
                    .map(|entry| entry.unwrap().path()),
            ),
            false if path.exists() => {
                found.insert(path.clone(), std::fs::read(path).unwrap());
            }
            false => {}
        }
    }
    found
}

#[test]
fn single_node_recovers_from_data_loss_with_its_newest_backup() {
    let Some(mut nodes) = KubeadmFixture::start(1, NodeFilesystem::Ext4) else {
        return;
    };
    nodes.install(&[]);
    wait_until("a first backup", || {
        (!nodes.kept("node1").is_empty()).then_some(())
    });
    nodes.step("there is a first backup");
    run_runbook_block(&nodes, "node1", "program");
    create_config_map(&nodes, "before-the-backup");
    nodes.edit("@every 3s", "");
    nodes.wait_for_newer_backup("node1");
    nodes.wait_for_newer_backup("node1");
    opt_out(&nodes);
    create_config_map(&nodes, "after-the-backup");

    delete_data(&mut nodes, "node1");
    nodes.fault(ClusterFault::Restart, "etcd/node1");
    wait_until("that etcd began again with nothing", || {
        (situation(&nodes, "node1") == "data-lost").then_some(())
    });
    run_runbook_block(&nodes, "node1", "stand-down");
    // No choice is needed, because the newest backup is good.
    let next = diagnosis(&nodes, "node1")["next"].to_string();
    assert!(next.contains("cluster-restore --newest"), "{next}");
    // That would also restore the opt-out, which is in the change log.
    let dry_run = block("newest-alone") + " --dry-run";
    let plan = run(nodes.node("node1"), &dry_run);
    assert!(plan.status.success(), "{}", told(&plan));
    run_runbook_block(&nodes, "node1", "restore-alone");
    assert!(config_map(&nodes, "before-the-backup") && !config_map(&nodes, "after-the-backup"));
    run_runbook_block(&nodes, "node1", "continue");
    nodes.cluster.wait_until_ready().unwrap();
    assert_eq!(situation(&nodes, "node1"), "healthy");
    nodes.step("the cluster is back");
    nodes.wait_for_newer_backup("node1");
    nodes.step("its backups go on");
}

#[test]
#[ignore = "long-running end-to-end scenario"]
fn cluster_recovers_from_one_backup_and_its_nodes_rejoin() {
    let Some(mut nodes) = KubeadmFixture::start(3, NodeFilesystem::Ext4) else {
        return;
    };
    let all = ["node1", "node2", "node3"];
    nodes.install(&[]);
    for node in all {
        wait_until("a first backup", || {
            (!nodes.kept(node).is_empty()).then_some(())
        });
        run_runbook_block(&nodes, node, "program");
        let said = run_runbook_block(&nodes, node, "diagnose");
        assert!(said.contains("No restore is needed"), "{said}");
    }
    // With quorum, restoring and joining are refused.
    let said = refused(&nodes, "node1", "latest --without node2,node3");
    assert!(said.contains("the cluster has quorum"), "{said}");
    assert!(refused(&nodes, "node1", "--join").contains("is healthy and has quorum"));
    assert!(refused(&nodes, "node1", "--rollback").contains("nothing to roll back"));

    create_config_map(&nodes, "before-the-backup");
    nodes.edit("@every 5s", "");
    nodes.wait_for_newer_backup("node1");
    nodes.wait_for_newer_backup("node1");
    opt_out(&nodes);
    create_config_map(&nodes, "after-the-backup");
    nodes.step("there are backups, and something newer");

    // Two nodes are gone.
    nodes.fault(ClusterFault::Stop, "node/node2");
    nodes.fault(ClusterFault::Stop, "node/node3");
    let said = refused(&nodes, "node1", "latest --without node2");
    assert!(said.contains("could come back online: node3"), "{said}");
    let found = diagnosis(&nodes, "node1");
    assert_eq!(found["situation"], "quorum-lost", "{found}");
    assert!(
        found["next"].to_string().contains("--newest")
            && found["options"][0]["source"] == "database-and-wal"
            && found["options"][0]["status"] == "verified",
        "{found}"
    );
    // The data on disk is newer than the backups, and is recovered.
    run_runbook_block(&nodes, "node1", "from-disk");
    run_runbook_block(&nodes, "node1", "newest");
    nodes.step("node1 serves what was on its disk");
    assert!(config_map(&nodes, "before-the-backup") && config_map(&nodes, "after-the-backup"));
    run_runbook_block(&nodes, "node1", "continue");
    create_config_map(&nodes, "between-the-restores");
    let seen = resource_version(&nodes, "between-the-restores");
    assert!(seen > 1_000_000_000, "{seen}");

    // Then its data is deleted, and etcd starts again.
    delete_data(&mut nodes, "node1");
    nodes.fault(ClusterFault::Restart, "etcd/node1");
    wait_until("that etcd began again with nothing", || {
        let found = diagnosis(&nodes, "node1");
        (found["situation"] == "data-lost").then_some(())
    });
    nodes.step("etcd of node1 began again with nothing, and this is seen");
    run_runbook_block(&nodes, "node1", "stand-down");
    assert_eq!(processes(nodes.node("node1"), "etcd"), Some(0));
    assert_eq!(situation(&nodes, "node1"), "stood-down");
    let said = refused(&nodes, "node1", "latest");
    assert!(said.contains("form a quorum without this"), "{said}");

    run_runbook_block(&nodes, "node1", "plan");
    audit(&nodes, "node1");
    let said = run_runbook_block(&nodes, "node1", "restore");
    // The previous data is that of the empty cluster, so its differences are not losses.
    assert!(!said.contains("wrote the full list of changes"), "{said}");
    nodes.step("node1 serves the backup");
    assert!(config_map(&nodes, "before-the-backup") && !config_map(&nodes, "after-the-backup"));
    create_config_map(&nodes, "after-the-restore");
    let next = resource_version(&nodes, "after-the-restore");
    assert!(next > seen, "revisions never fall: {seen}, then {next}");
    for container in ["kube-controller-manager", "kube-scheduler"] {
        assert_eq!(
            processes(nodes.node("node1"), container),
            Some(0),
            "{container} waits"
        );
    }
    run_runbook_block(&nodes, "node1", "look");
    // The node's backup server reports the paused components.
    wait_until("that the pause is reported", || {
        let report = nodes.get(&["nodebackup", "node1"])?;
        let problem = report["status"]["problem"].as_str()?;
        problem.contains("--continue").then_some(())
    });
    let writers = writers(&nodes, "node1");
    nodes.step(&format!(
        "before --continue these have written: {writers:?}"
    ));
    assert!(writers.contains("kubernetes-admin"), "{writers:?}");
    let is_controller = |user: &String| {
        user.contains("kube-controller-manager")
            || user.contains("kube-scheduler")
            || user.starts_with("system:serviceaccount:kube-system:")
                && user.ends_with("-controller")
    };
    assert!(!writers.iter().any(is_controller), "{writers:?}");
    run_runbook_block(&nodes, "node1", "continue");
    wait_until("the scheduler of node1", || {
        (processes(nodes.node("node1"), "kube-scheduler") == Some(1)).then_some(())
    });
    assert_eq!(situation(&nodes, "node1"), "healthy");

    // The old cluster's members return. The old and new clusters must not communicate.
    for node in ["node2", "node3"] {
        nodes.fault(ClusterFault::Start, &format!("node/{node}"));
    }
    wait_until("etcd of node2", || {
        (processes(nodes.node("node2"), "etcd") == Some(1)).then_some(())
    });
    assert!(config_map(&nodes, "before-the-backup"));
    for node in ["node2", "node3"] {
        run_runbook_block(&nodes, node, "stand-down");
        let said = refused(&nodes, node, "--rollback");
        assert!(said.contains("reports a different cluster ID"), "{said}");
        run_runbook_block(&nodes, node, "join");
        nodes.step(&format!("{node} has joined"));
        run_runbook_block(&nodes, node, "continue-there");
    }
    nodes.cluster.wait_until_ready().unwrap();
    nodes.step("all three nodes are ready");
    let members = run(
        nodes.node("node1"),
        "etcd-lifeboat cluster-restore --output json",
    );
    let members: Value = serde_json::from_slice(&members.stdout).unwrap();
    let peers = members["peers"].as_array().unwrap();
    assert_eq!(peers.len(), 2, "{members}");
    assert!(
        peers.iter().all(|peer| peer["state"] == "quorum"),
        "{members}"
    );

    // If one member is lost while the cluster has quorum, it must join instead of restoring.
    delete_data(&mut nodes, "node3");
    nodes.fault(ClusterFault::Restart, "etcd/node3");
    wait_until("that node3 is lost", || {
        (situation(&nodes, "node3") == "member-lost").then_some(())
    });
    let said = refused(&nodes, "node3", "latest --without node1,node2");
    assert!(said.contains("--join"), "{said}");
    run_runbook_block(&nodes, "node3", "join-again");
    nodes.cluster.wait_until_ready().unwrap();
    assert_eq!(situation(&nodes, "node3"), "healthy");
    assert!(config_map(&nodes, "before-the-backup") && config_map(&nodes, "after-the-restore"));
    nodes.step("node3 has joined again");
}

#[test]
#[ignore = "takes several minutes"]
fn a_restore_that_is_killed_at_any_step_goes_on_or_is_undone() {
    let Some(mut nodes) = KubeadmFixture::start(1, NodeFilesystem::Ext4) else {
        return;
    };
    nodes.install(&[]);
    wait_until("a backup", || {
        (!nodes.kept("node1").is_empty()).then_some(())
    });
    opt_out(&nodes);
    create_config_map(&nodes, "after-the-backup");
    // A build that can be killed before each change of the disk.
    let program = std::fs::read(Path::new(env!("CARGO_BIN_EXE_etcd-lifeboat"))).unwrap();
    nodes
        .node("node1")
        .write("/usr/local/bin/etcd-lifeboat", &program)
        .unwrap();
    nodes
        .node("node1")
        .run_ok(&["chmod", "755", "/usr/local/bin/etcd-lifeboat"])
        .unwrap();
    // Without the kubelet, nothing is restarted, and running components are stopped by signals.
    nodes.fault(ClusterFault::Stop, "kubelet/node1");
    let said = refused(&nodes, "node1", "latest");
    assert!(said.contains("the cluster has quorum"), "{said}");
    let node = nodes.node("node1");
    run_runbook_block(&nodes, "node1", "stand-down");
    run_runbook_block(&nodes, "node1", "rollback");
    let dirs = [DATA_DIR, MANIFESTS];
    let before = files(node, &dirs);
    let (mut steps, mut is_moved) = (0, false);
    loop {
        steps += 1;
        // Some steps fail with ENOSPC instead. After the data has been moved, a failure to write
        // the list of changes would only be a warning.
        let (fault, code) = match steps % 4 {
            0 if !is_moved => (format!("LIFEBOAT_TEST_FAILS_AT_STEP={steps}:ENOSPC"), 1),
            _ => (format!("LIFEBOAT_TEST_KILLED_AT_STEP={steps}"), 134),
        };
        let command = format!("{fault} etcd-lifeboat cluster-restore --yes latest || exit $?");
        let output = run(node, &command);
        let said = told(&output);
        assert_eq!(output.status.code(), Some(code), "step {steps}: {said}");
        is_moved |= said.contains("moving the existing etcd data aside");
        // An undo that is killed is finished by the next one.
        let rollback = "etcd-lifeboat cluster-restore --yes --rollback";
        let killed = format!(
            "LIFEBOAT_TEST_KILLED_AT_STEP={} {rollback} || exit $?",
            steps % 16 + 1
        );
        let first = run(node, &killed);
        let undone = match first.status.code() {
            Some(134) => run(node, rollback),
            _ => first,
        };
        let answer = told(&undone);
        // etcd's manifest is back, so it may have served requests, and the old member must not
        // restart.
        if ["is now fenced", "restarting the old etcd member"]
            .iter()
            .any(|told| answer.contains(told))
        {
            assert!(said.contains("starting etcd"), "step {steps}: {said}");
            break;
        }
        let nothing = answer.contains("nothing to roll back");
        assert!(undone.status.success() || nothing, "step {steps}: {answer}");
        let after = files(node, &dirs);
        assert!(
            after == before,
            "step {steps}: {:?}, before {:?}",
            after.keys(),
            before.keys()
        );
        assert!(steps < 400);
    }
    nodes.step(&format!(
        "killed before each of {} steps, and undone",
        steps - 1
    ));
    assert!(steps > 30, "{steps}");
    nodes.fault(ClusterFault::Start, "kubelet/node1");
    run_runbook_block(&nodes, "node1", "restore-alone");
    assert!(!config_map(&nodes, "after-the-backup"));
    run_runbook_block(&nodes, "node1", "continue");
    nodes.cluster.wait_until_ready().unwrap();
    nodes.step("the whole control plane is back");

    // The newest backup contains the bad data.
    opt_out(&nodes);
    create_config_map(&nodes, "after-the-backup");
    start_phantom(&nodes);
    let older = nodes.kept("node1").remove(0);
    let before = objects(&nodes);
    run_runbook_block(&nodes, "node1", "backup");
    let said = run_runbook_block(&nodes, "node1", "list");
    assert!(said.contains(&older), "{said}");
    assert!(nodes.kept("node1")[0] > older);
    run_runbook_block(&nodes, "node1", "stand-down");
    let restore = format!("etcd-lifeboat cluster-restore --yes {older}");
    let restored = run(nodes.node("node1"), &restore);
    assert!(restored.status.success(), "{}", told(&restored));
    assert!(!config_map(&nodes, "after-the-backup"));
    let after = objects(&nodes);
    let changes = run(
        nodes.node("node1"),
        &format!("cat $(ls -t {DATA_DIR}/lifeboat-*/old/changes.json | head -1)"),
    );
    let changes: Value = serde_json::from_slice(&changes.stdout).unwrap();
    assert_eq!(
        changed(&changes, "vanishes"),
        before.difference(&after).cloned().collect()
    );
    assert_eq!(
        changed(&changes, "returns"),
        after.difference(&before).cloned().collect()
    );
    assert!(!before.is_subset(&after), "something vanished");
    nodes.step("the file of changes is the difference that the API server shows");
    wait_until("the end of the pod that the backup does not have", || {
        (processes(nodes.node("node1"), "phantom") == Some(0)).then_some(())
    });
    // The diagnosis shows the pending step.
    let journal = run(
        nodes.node("node1"),
        "etcd-lifeboat cluster-restore --output json",
    );
    assert!(told(&journal).contains("\"next\": \"continue\""));
    // Roll back as if the backup was wrong. The old data returns as a new cluster.
    run_runbook_block(&nodes, "node1", "go-back");
    assert!(config_map(&nodes, "after-the-backup"));
    assert_eq!(objects(&nodes), before);
    nodes.step("back to the data from before a restore that was served");
    run_runbook_block(&nodes, "node1", "continue");
    nodes.cluster.wait_until_ready().unwrap();
    nodes.step("an older backup than the newest one is restored");

    // Kill the restore again, and this time resume it.
    for step in [3, steps / 3, steps - 3] {
        // The restored backup contains `Backup/default`, so a server takes backups again.
        opt_out(&nodes);
        create_config_map(&nodes, "in-no-backup");
        run_runbook_block(&nodes, "node1", "stand-down");
        let command = format!(
            "LIFEBOAT_TEST_KILLED_AT_STEP={step} etcd-lifeboat cluster-restore --yes latest || exit $?"
        );
        let output = run(nodes.node("node1"), &command);
        let said = told(&output);
        assert_eq!(output.status.code(), Some(134), "step {step}: {said}");
        if step == steps / 3 {
            // The power fails, too. After that nothing starts by itself.
            nodes.fault(ClusterFault::Stop, "node/node1");
            nodes.fault(ClusterFault::Start, "node/node1");
            wait_until("the kubelet of node1", || {
                let kubelet = run(nodes.node("node1"), "pgrep -x kubelet");
                kubelet.status.success().then_some(())
            });
            std::thread::sleep(Duration::from_secs(5));
            assert_eq!(processes(nodes.node("node1"), "etcd"), Some(0));
        }
        match situation(&nodes, "node1").as_str() {
            // The restore was killed before the journal recorded it.
            "stood-down" => restore_first_choice(&nodes),
            _ => run_runbook_block(&nodes, "node1", "resume"),
        };
        assert!(!config_map(&nodes, "in-no-backup"), "step {step}");
        run_runbook_block(&nodes, "node1", "continue");
        nodes.cluster.wait_until_ready().unwrap();
        nodes.step(&format!("killed before step {step}, and finished"));
    }

    // Only the backups remain, as on a replacement machine.
    let node = nodes.node("node1");
    let all = format!(
        "rm -rf {MANIFESTS}/* && sleep 10 && rm -rf /etc/kubernetes {DATA_DIR}/* /var/lib/kubelet/pki /var/lib/kubelet/*.yaml"
    );
    let lost = run(node, &all);
    assert!(lost.status.success(), "{}", told(&lost));
    let backup = format!("{REPOSITORY}/{}", nodes.kept("node1")[0]);
    let unpacked = run(node, &block("extract").replace("BACKUP-PATH", &backup));
    assert!(unpacked.status.success(), "{}", told(&unpacked));
    assert_eq!(processes(node, "etcd"), Some(0), "nothing starts by itself");
    restore_first_choice(&nodes);
    run_runbook_block(&nodes, "node1", "continue");
    nodes.cluster.wait_until_ready().unwrap();
    assert!(!config_map(&nodes, "in-no-backup"));
    nodes.step("a machine with nothing but a backup has the cluster again");
}
