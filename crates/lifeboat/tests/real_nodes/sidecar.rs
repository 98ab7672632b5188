//! Tests that etcd and the API server stay available whatever happens to a backup server that runs
//! as a sidecar in etcd's static pod on a kubeadm node.

use crate::support::kubeadm::steps::{newest_is_proven, squeeze_container};
use crate::support::kubeadm::{KubeadmFixture, NAMESPACE, REPOSITORY, wait_until};
use crate::support::node::told;
use serde_json::Value;
use std::process::Child;
use std::time::Duration;
use test_support::kubernetes::faults::ClusterFault;
use test_support::real_nodes::NodeFilesystem;

const PROGRAM: &str = "/usr/bin/etcd-lifeboat";

/// Probes etcd and the API server ten times a second each, and logs each target and exit code.
const PROBE: &str = r#"
pki=/etc/kubernetes/pki
probe() {
    name=$1
    shift
    while [ -e /run/probe ]; do
        next=$(( $(date +%s%N) / 1000000 + 100 ))
        curl -s -o /dev/null -f -m 5 "$@"
        echo "$name $?" >> /run/probes
        left=$(( next - $(date +%s%N) / 1000000 ))
        [ "$left" -le 0 ] || sleep "$(printf '0.%03d' "$left")"
    done
}
rm -f /run/probes
touch /run/probe
for part in certificate key; do
    kubectl config view --raw -o "jsonpath={.users[0].user.client-$part-data}" | base64 -d > /run/admin.$part
done
probe etcd --cacert $pki/etcd/ca.crt --cert $pki/etcd/healthcheck-client.crt --key $pki/etcd/healthcheck-client.key https://127.0.0.1:2379/health &
probe api --cacert $pki/ca.crt --cert /run/admin.certificate --key /run/admin.key https://api.nodes.test:6443/api/v1/namespaces/kube-system &
wait
"#;

/// Probes etcd and the API server until it is dropped.
struct Probes<'n> {
    nodes: &'n KubeadmFixture,
    child: Child,
}

impl<'n> Probes<'n> {
    fn start(nodes: &'n KubeadmFixture) -> Self {
        let node = nodes.node("node1");
        let child = node.command(&["bash", "-c", PROBE]).spawn().unwrap();
        wait_until("the first answers", || {
            node.run_ok(&[
                "sh",
                "-c",
                "grep -q 'etcd 0' /run/probes && grep -q 'api 0' /run/probes",
            ])
            .ok()
        });
        Probes { nodes, child }
    }

    /// Stops probing, and returns the total and failed probe counts.
    fn end(mut self) -> (usize, usize) {
        let node = self.nodes.node("node1");
        node.run_ok(&["rm", "/run/probe"]).unwrap();
        self.child.wait().unwrap();
        let answers = node.run_ok(&["cat", "/run/probes"]).unwrap();
        let failed = answers.lines().filter(|line| !line.ends_with(" 0"));
        (answers.lines().count(), failed.count())
    }
}

impl Drop for Probes<'_> {
    fn drop(&mut self) {
        let _ = self.child.kill();
    }
}

/// The static pod of etcd, as the API server shows it.
fn etcd(nodes: &KubeadmFixture) -> Option<Value> {
    nodes.get(&["-n", "kube-system", "pod", "etcd-node1"])
}

fn container<'p>(pod: &'p Value, name: &str) -> Option<&'p Value> {
    let containers = pod["status"]["containerStatuses"].as_array()?;
    containers
        .iter()
        .find(|container| container["name"] == name)
}

/// Identifies etcd's pod and container, which must not change when only the backup server does.
fn identity(nodes: &KubeadmFixture) -> String {
    let pod = wait_until("the pod of etcd", || {
        etcd(nodes).filter(|pod| container(pod, "etcd").is_some())
    });
    let etcd = container(&pod, "etcd").unwrap();
    format!(
        "{} {} {} {} {}",
        pod["metadata"]["annotations"]["kubernetes.io/config.hash"],
        pod["metadata"]["uid"],
        pod["status"]["startTime"],
        etcd["containerID"],
        etcd["restartCount"],
    )
}

fn edit(nodes: &KubeadmFixture, etcd: &str) {
    let patch = format!(r#"{{"spec":{{"etcd":{etcd}}}}}"#);
    nodes.kubectl_ok(&["patch", "backup", "default", "--type=merge", "-p", &patch]);
}

/// Adds the container as the documentation says: by a patch that kubeadm keeps.
fn add_sidecar(nodes: &KubeadmFixture) {
    let node = nodes.node("node1");
    let program = std::fs::read(env!("CARGO_BIN_EXE_etcd-lifeboat")).unwrap();
    node.write(PROGRAM, &program).unwrap();
    let page = include_str!("../../../../docs/how-to/sidecar.md");
    let (_, block) = page.split_once("```sh kubeadm-node\n").unwrap();
    let (commands, _) = block.split_once("```").unwrap();
    let steps = format!(
        "set -e
        chmod 755 {PROGRAM}
        {commands}
        sed -i 's|^certificateKey:|patches: {{directory: /etc/kubernetes/patches}}\\n&|' /root/kubeadm.yaml
        kubeadm init phase etcd local --config /root/kubeadm.yaml"
    );
    node.run_ok(&["bash", "-c", &steps]).unwrap();
    wait_until("the container", || {
        let pod = etcd(nodes)?;
        let running = &container(&pod, "etcd-backup-server")?["state"]["running"];
        running.is_object().then_some(())
    });
    nodes.cluster.wait_until_ready_with(2).unwrap();
}

#[test]
#[ignore = "long-running end-to-end scenario"]
fn etcd_and_the_api_server_survive_sidecar_faults() {
    let Some(mut nodes) = KubeadmFixture::start(1, NodeFilesystem::Ext4) else {
        return;
    };
    // A disk of its own, so that it can be full without being etcd's.
    let disk =
        format!("mkdir -p {REPOSITORY} && mount -t tmpfs -o size=64m,mode=700 tmpfs {REPOSITORY}");
    nodes.node("node1").run_ok(&["sh", "-c", &disk]).unwrap();
    nodes.install(&[]);
    wait_until("the default", || nodes.get(&["backup", "default"]));
    nodes.kubectl_ok(&[
        "annotate",
        "backup",
        "default",
        "lifeboat.etcd.io/servers=sidecar",
    ]);
    nodes.wait_until_no_server("node1");
    nodes.kubectl_ok(&["delete", "backup", "default"]);
    add_sidecar(&nodes);
    let pod = etcd(&nodes).unwrap();
    let names: Vec<_> = pod["spec"]["containers"]
        .as_array()
        .unwrap()
        .iter()
        .map(|container| container["name"].as_str().unwrap())
        .collect();
    assert_eq!(names, ["etcd", "etcd-backup-server"], "it is the last one");
    nodes.step("the container was added by a patch of kubeadm");
    let before = identity(&nodes);

    // The sidecar is killed first when memory runs out, although the pod is protected.
    let node = nodes.node("node1");
    let pid = node.container_pids("etcd-backup-server").unwrap().remove(0);
    let score = |pid: &str| {
        let path = format!("/proc/{pid}/oom_score_adj");
        let score = node.run_ok(&["cat", &path]).unwrap();
        score.trim().parse::<i64>().unwrap()
    };
    let of_etcd = node.container_pids("etcd").unwrap().remove(0);
    // Elsewhere etcd has -997. Nodes in namespaces may not go below 0.
    assert_eq!(score(&pid), 900);
    assert!(score(&of_etcd) <= 0);

    // Disabled until Backup/default exists, and configured by it, without another roll-out of etcd.
    let first = nodes.kept("node1");
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(nodes.kept("node1"), first);
    let probes = Probes::start(&nodes);
    nodes.apply("apiVersion: config.openshift.io/v1alpha1\nkind: Backup\nmetadata: {name: default, annotations: {lifeboat.etcd.io/servers: sidecar}}\nspec: {etcd: {schedule: '@every 2s'}}\n");
    wait_until("three backups", || {
        let kept = nodes.kept("node1");
        (kept.len() == 3 && !first.iter().any(|name| kept.contains(name))).then_some(())
    });
    for number in 1..=10u32 {
        let kept = 1 + number % 4;
        edit(
            &nodes,
            &format!(
                r#"{{"retentionPolicy":{{"retentionType":"RetentionNumber","retentionNumber":{{"maxNumberOfBackups":{kept}}}}}}}"#
            ),
        );
        wait_until("as many as are wanted", || {
            (nodes.kept("node1").len() == kept as usize).then_some(())
        });
    }
    nodes.wait_until_well(1);
    let record = newest_is_proven(&nodes, "node1");
    assert_eq!(record["source"], "stream", "{record}");
    nodes.kubectl_ok(&["delete", "backup", "default"]);
    wait_until("that it is off again", || {
        let kept = nodes.kept("node1");
        std::thread::sleep(Duration::from_secs(6));
        (nodes.kept("node1") == kept).then_some(())
    });
    nodes.apply("apiVersion: config.openshift.io/v1alpha1\nkind: Backup\nmetadata: {name: default, annotations: {lifeboat.etcd.io/servers: sidecar}}\nspec: {etcd: {schedule: '@every 2s'}}\n");
    nodes.wait_for_newer_backup("node1");
    assert_eq!(identity(&nodes), before);
    let (answers, failed) = probes.end();
    nodes.step(&format!(
        "ten edits, off and on: {answers} answers, {failed} failed"
    ));
    assert_eq!(failed, 0);

    let mut table = Vec::new();
    // The last one makes the kubelet wait for minutes before each start.
    for fault in [
        "hangs",
        "full disk",
        "ends",
        "out of memory",
        "crashes in a loop",
    ] {
        let mut ready = Vec::new();
        let mut look = |nodes: &KubeadmFixture| {
            let pod = etcd(nodes).unwrap();
            let conditions = pod["status"]["conditions"].as_array().unwrap().clone();
            let found = conditions
                .iter()
                .find(|condition| condition["type"] == "Ready");
            ready.push(found.unwrap()["status"].as_str().unwrap().to_string());
            assert_eq!(identity(nodes), before, "{fault}");
        };
        let probes = Probes::start(&nodes);
        let inside = |command: &str| nodes.node("node1").run_ok(&["bash", "-c", command]);
        let kill = |signal: &str| {
            let pids = nodes.node("node1").container_pids("etcd-backup-server");
            for pid in pids.unwrap_or_default() {
                let _ = inside(&format!("kill {signal} {pid}"));
            }
        };
        let repeat = |times: u32, act: &mut dyn FnMut()| {
            for _ in 0..times {
                act();
                std::thread::sleep(Duration::from_secs(2));
            }
        };
        match fault {
            "ends" => repeat(3, &mut || {
                kill("-TERM");
                look(&nodes);
            }),
            "crashes in a loop" => repeat(10, &mut || {
                kill("-KILL");
                look(&nodes);
            }),
            "out of memory" => {
                let mut squeezer = squeeze_container(&nodes, "node1", "etcd-backup-server");
                wait_until("OOMKilled", || {
                    look(&nodes);
                    let pod = etcd(&nodes)?;
                    let own = container(&pod, "etcd-backup-server")?;
                    let is_killed = |state: &Value| state["terminated"]["reason"] == "OOMKilled";
                    (is_killed(&own["state"]) || is_killed(&own["lastState"])).then_some(())
                });
                inside("rm /run/squeeze").unwrap();
                squeezer.wait().unwrap();
            }
            "hangs" => {
                // The kubelet may be delaying the container's restart.
                wait_until("its process", || {
                    let pids = nodes.node("node1").container_pids("etcd-backup-server");
                    pids.ok().filter(|pids| !pids.is_empty())
                });
                kill("-STOP");
                repeat(5, &mut || look(&nodes));
                kill("-CONT");
            }
            _ => {
                inside(&format!(
                    "dd if=/dev/zero of={REPOSITORY}/.filler bs=1M; true"
                ))
                .unwrap();
                repeat(5, &mut || look(&nodes));
                inside(&format!("rm {REPOSITORY}/.filler")).unwrap();
            }
        }
        let (answers, failed) = probes.end();
        ready.sort();
        ready.dedup();
        table.push(format!(
            "{fault}: {answers} answers, {failed} failed, Ready {}",
            ready.join(" and ")
        ));
        nodes.step(table.last().unwrap());
        assert_eq!(failed, 0, "{table:#?}");
    }
    nodes.wait_for_newer_backup("node1");
    nodes.wait_until_well(1);

    // kubeadm keeps the sidecar across an upgrade.
    let version = nodes
        .node("node1")
        .run_ok(&["kubeadm", "version", "-o", "short"])
        .unwrap();
    nodes
        .node("node1")
        .run_ok(&[
            "kubeadm",
            "upgrade",
            "apply",
            "--yes",
            "--force",
            "--allow-experimental-upgrades",
            "--patches=/etc/kubernetes/patches",
            "--ignore-preflight-errors=all",
            version.trim(),
        ])
        .unwrap();
    let manifest = nodes
        .node("node1")
        .run_ok(&["cat", "/etc/kubernetes/manifests/etcd.yaml"])
        .unwrap();
    assert!(manifest.contains("--follow-backup=default"), "{manifest}");
    nodes.cluster.wait_until_ready_with(2).unwrap();
    nodes.wait_for_newer_backup("node1");
    nodes.step("kubeadm upgrade kept it");
    // `gather` collects the sidecar's log.
    let to = tempfile::tempdir().unwrap();
    let gathered = nodes.lifeboat(&["gather", "--to", to.path().to_str().unwrap()]);
    assert!(gathered.status.success(), "{}", told(&gathered));
    let place = std::fs::read_dir(to.path()).unwrap().flatten().next();
    let log = place.unwrap().path().join("log-etcd-node1.txt");
    let log = std::fs::read_to_string(log).unwrap();
    assert!(log.contains("schedule="), "{log}");

    // After a power failure, backups resume even before the API server responds. Move them from
    // tmpfs to a persistent disk first.
    let moved = format!(
        "cp -a {REPOSITORY}/. /kept && umount -l {REPOSITORY} && cp -a /kept/. {REPOSITORY}/"
    );
    nodes.node("node1").run_ok(&["sh", "-c", &moved]).unwrap();
    nodes.fault(ClusterFault::Stop, "node/node1");
    nodes.fault(ClusterFault::Start, "node/node1");
    nodes.cluster.wait_until_ready_with(2).unwrap();
    nodes.wait_for_newer_backup("node1");
    nodes.step("the power was away");
    println!("{}", nodes.kubectl_ok(&["-n", NAMESPACE, "get", "pods"]));
}
