//! Tests `cluster-restore` after a crash, or when etcd does not start.
//!
//! Every state must be recoverable, and an old member must never start beside a restored cluster.

use crate::support::node::told;
use serde_json::Value;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use test_support::etcd_binaries::require_default;
use test_support::pki::Pki;
use test_support::private_network::PrivateNetwork;
use test_support::requirement::skip;
use test_support::scratch_dir::TestDir;
use test_support::systemd_machine::{SystemdMachine, install_program};

const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
const HEALTH: &str = "etcdctl --endpoints=http://127.0.0.11:2379 endpoint health";
const ROLLBACK: &str = "etcd-lifeboat cluster-restore --rollback";
const RESUME: &str = "etcd-lifeboat cluster-restore --resume";
const JOIN: &str = "etcd-lifeboat cluster-restore --join";
const CONTINUE: &str = "etcd-lifeboat cluster-restore --continue";
const FENCE_COMMAND: &str = "etcd-lifeboat cluster-restore --stand-down";

const ETCD: &str = "[Unit]
DefaultDependencies=no
[Service]
Type=notify
TimeoutStartSec=infinity
ExecStart=/programs/etcd --name=m1 --data-dir=/var/lib/etcd \\
  --initial-cluster=m1=http://127.0.0.11:2380 \\
  --listen-client-urls=http://127.0.0.11:2379 --advertise-client-urls=http://127.0.0.11:2379 \\
  --listen-peer-urls=http://127.0.0.11:2380 --initial-advertise-peer-urls=http://127.0.0.11:2380
";

/// The same etcd as a static pod.
const POD: &str = "apiVersion: v1
kind: Pod
metadata: {name: etcd, namespace: kube-system}
spec:
  containers:
  - name: etcd
    image: registry.example/etcd:3
    command:
    - etcd
    - --name=m1
    - --data-dir=/var/lib/etcd
    - --initial-cluster=m1=http://127.0.0.11:2380
    - --listen-client-urls=http://127.0.0.11:2379
    - --advertise-client-urls=http://127.0.0.11:2379
    - --listen-peer-urls=http://127.0.0.11:2380
    - --initial-advertise-peer-urls=http://127.0.0.11:2380
    volumeMounts:
    - {name: data, mountPath: /var/lib/etcd}
  volumes:
  - {name: data, hostPath: {path: /var/lib/etcd}}
";

/// A fake kubelet that runs the pod while its manifest exists.
const KUBELET: &str = "
while sleep 0.1; do
  if [ -e /etc/kubernetes/manifests/etcd.yaml ]; then
    kill -0 $pid 2> /dev/null && continue
    mapfile -t flags < <(sed -n 's/^    - --/--/p' /etc/kubernetes/manifests/etcd.yaml)
    (exec -a etcd /programs/etcd \"${flags[@]}\") & pid=$!
  elif [ \"$pid\" ]; then
    kill $pid; wait $pid; pid=
  fi
done";

/// A unit that stands in for a cluster restored on another node.
const RESTORED_CLUSTER_UNIT: &str = "[Unit]
DefaultDependencies=no
[Service]
Type=notify
ExecStart=/programs/real-etcd --name=m2 --data-dir=/var/lib/elsewhere --initial-cluster=m2=http://127.0.0.12:2380 \\
  --listen-client-urls=http://127.0.0.12:2379 --advertise-client-urls=http://127.0.0.12:2379 \\
  --listen-peer-urls=http://127.0.0.12:2380 --initial-advertise-peer-urls=http://127.0.0.12:2380
";

/// A shell expression for the working directory of the most recent operation.
const OPERATION_DIR: &str = r#"/var/lib/etcd/lifeboat-$(sed -n 's/^  "id": "\(.\{8\}\).*/\1/p' /etc/etcd-lifeboat/journal.json)"#;

/// Scripts that replace etcd.
const EXITS: &str = "exit 1";
const HANGS: &str = "exec flock --no-fork /var/lib/etcd/member/snap/db sleep infinity";
const SERVES_ANOTHER_CLUSTER: &str = "rm -rf /var/lib/another; exec /programs/real-etcd \"$@\" --data-dir=/var/lib/another --initial-cluster-token=another";

const HANGS_WITHOUT_DATA: &str = "exec sleep infinity";
/// A fake API server: etcd also answers `/readyz`.
const API_SERVER: &str = "exec /programs/real-etcd --data-dir=/var/lib/api --listen-client-urls=https://127.0.0.1:6443 --advertise-client-urls=https://127.0.0.1:6443 --cert-file=/pki/server.crt --key-file=/pki/server.key --listen-peer-urls=http://127.0.0.13:2380";

struct Machine {
    machine: SystemdMachine,
    programs: TestDir,
}

impl Machine {
    /// A machine on which systemd runs etcd, with a backup of it.
    fn start() -> Option<Machine> {
        let machine = Machine::switch_on()?;
        machine
            .machine
            .write("/etc/systemd/system/etcd.service", ETCD.as_bytes());
        machine.ok("systemctl daemon-reload && systemctl start etcd");
        machine.back_up();
        Some(machine)
    }

    /// A machine on which a kubelet runs etcd, with a backup of it.
    fn with_kubelet() -> Option<Machine> {
        let machine = Machine::switch_on()?;
        machine.machine.write(MANIFEST, POD.as_bytes());
        machine.replace("kubelet", KUBELET);
        machine.ok("systemd-run --unit kubelet /programs/kubelet");
        machine.wait_until_healthy();
        machine.back_up();
        Some(machine)
    }

    fn back_up(&self) {
        self.put("in-the-backup");
        self.ok("etcd-lifeboat cluster-backup --backup-dir /var/lib/etcd-auto-backup");
        self.put("after-the-backup");
    }

    fn switch_on() -> Option<Machine> {
        let binaries = require_default()?;
        let Some(network) = PrivateNetwork::create() else {
            skip("cannot create a network namespace: run as root");
            return None;
        };
        let programs = TestDir::create("lifeboat-programs-");
        let lifeboat = Path::new(env!("CARGO_BIN_EXE_etcd-lifeboat"));
        for (program, name) in [
            (binaries.etcd.as_path(), "real-etcd"),
            (binaries.etcdctl.as_path(), "etcdctl"),
            (lifeboat, "etcd-lifeboat"),
        ] {
            install_program(program, &programs.path().join(name));
        }
        let mut machine = SystemdMachine::create(&Arc::new(network), programs.path(), &[])?;
        machine.write(
            "/etc/systemd/system/elsewhere.service",
            RESTORED_CLUSTER_UNIT.as_bytes(),
        );
        machine.power_on();
        let machine = Machine { machine, programs };
        machine.repair_etcd();
        machine.ok("install -d -m 700 /var/lib/etcd");
        Some(machine)
    }

    /// An API server that uses this etcd, and a controller manager.
    fn add_api_server(&self) {
        let pki = Pki::create(self.programs.path());
        for (from, name) in [
            (&pki.ca, "ca.crt"),
            (&pki.server_cert, "server.crt"),
            (&pki.server_key, "server.key"),
        ] {
            let content = std::fs::read(from).unwrap();
            self.machine.write(&format!("/pki/{name}"), &content);
        }
        for (name, command) in [
            (
                "kube-apiserver",
                "/programs/kube-apiserver --client-ca-file=/pki/ca.crt --etcd-servers=http://127.0.0.11:2379",
            ),
            ("kube-controller-manager", "/usr/bin/sleep infinity"),
        ] {
            let unit = format!("[Unit]\nDefaultDependencies=no\n[Service]\nExecStart={command}\n");
            let path = format!("/etc/systemd/system/{name}.service");
            self.machine.write(&path, unit.as_bytes());
        }
        self.ok("systemctl daemon-reload");
    }

    /// Replaces a program with a script.
    fn replace(&self, program: &str, script: &str) {
        let new = self.programs.path().join("new");
        std::fs::write(&new, format!("#!/bin/bash\n{script}\n")).unwrap();
        std::fs::set_permissions(&new, PermissionsExt::from_mode(0o755)).unwrap();
        std::fs::rename(new, self.programs.path().join(program)).unwrap();
    }

    fn break_etcd(&self, script: &str) {
        self.replace("etcd", script);
    }

    fn repair_etcd(&self) {
        let new = self.programs.path().join("new");
        std::fs::hard_link(self.programs.path().join("real-etcd"), &new).unwrap();
        std::fs::rename(new, self.programs.path().join("etcd")).unwrap();
    }

    fn run(&self, script: &str) -> (Option<i32>, String) {
        let output = self.machine.run(&format!("{script} || exit $?"));
        let said = told(&output);
        println!("$ {script}: {:?} {said}", output.status.code());
        (output.status.code(), said)
    }

    fn ok(&self, script: &str) -> String {
        let (code, said) = self.run(script);
        assert_eq!(code, Some(0), "{script}: {said}");
        said
    }

    fn restore(&self, flags: &str) -> String {
        self.ok(&format!("etcd-lifeboat cluster-restore --yes {flags}"))
    }

    /// Expects a failure. The start timeout is short, because the component will never start.
    fn refused(&self, flags: &str) -> String {
        self.refused_within(1, flags)
    }

    /// Expects a failure, with a start timeout of `seconds` for each component.
    fn refused_within(&self, seconds: u32, flags: &str) -> String {
        let (code, said) = self.run(&format!(
            "LIFEBOAT_TEST_STARTS_WITHIN_S={seconds} etcd-lifeboat cluster-restore --yes {flags}"
        ));
        assert_eq!(code, Some(1), "{flags}: {said}");
        said
    }

    fn etcdctl(&self, command: &str) -> String {
        self.ok(&format!(
            "etcdctl --endpoints=http://127.0.0.11:2379 {command}"
        ))
    }

    fn wait_until_healthy(&self) {
        self.ok(&format!(
            "timeout 300 bash -c 'until {HEALTH}; do sleep 0.1; done'"
        ));
    }

    fn put(&self, key: &str) {
        self.etcdctl(&format!("put {key} value"));
    }

    fn has(&self, key: &str) -> bool {
        self.etcdctl(&format!("get --keys-only {key}"))
            .contains(key)
    }

    /// Starts `action` and kills it when `next` is the next step in the journal.
    fn kill_before(&self, next: &str, action: &str) {
        let (mut action, mut step) = (action, 10);
        let comes_next = |name: &str| {
            let file = "/etc/etcd-lifeboat/journal.json";
            self.run(&format!("grep '\"next\": \"{name}\"' {file}")).0 == Some(0)
        };
        while !comes_next(next) {
            let command = format!(
                "LIFEBOAT_TEST_KILLED_AT_STEP={step} etcd-lifeboat cluster-restore --yes {action}"
            );
            assert_eq!(self.run(&command).0, Some(134));
            action = "--resume";
            // Few steps remain once the new member is built.
            step = match comes_next("build") {
                true => step + 10,
                false if step >= 10 => 1,
                false => step + 1,
            };
        }
    }

    /// Runs `--rollback` repeatedly, killing it at a later step each time, until the node is
    /// fenced.
    fn roll_back_killed_again_and_again(&self) {
        let mut step = 1;
        while self.diagnosis().0 != "stood-down" {
            let command = format!(
                "LIFEBOAT_TEST_KILLED_AT_STEP={step} etcd-lifeboat cluster-restore --yes --rollback"
            );
            let (code, said) = self.run(&command);
            assert!(code == Some(134) || code == Some(0), "step {step}: {said}");
            step += 3;
        }
    }

    /// Returns the situation that `cluster-restore` diagnoses, and the commands that it proposes.
    fn diagnosis(&self) -> (String, Vec<String>) {
        let output = self
            .machine
            .run("etcd-lifeboat cluster-restore --output json");
        let found: Value =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", told(&output)));
        println!(
            "{}: {} {}",
            found["situation"], found["text"], found["next"]
        );
        let next = found["next"].as_array().unwrap();
        let next = next.iter().map(|next| next.as_str().unwrap().to_string());
        (
            found["situation"].as_str().unwrap().to_string(),
            next.collect(),
        )
    }

    /// Whether systemd may start etcd.
    fn etcd_can_start(&self) -> bool {
        let drop_in = "/etc/systemd/system/etcd.service.d/etcd-lifeboat.conf";
        self.run(&format!("test -e {drop_in}")).0 != Some(0)
    }
}

#[test]
fn a_restore_whose_etcd_does_not_come_up_gives_way_to_another_one() {
    let Some(mut machine) = Machine::start() else {
        return;
    };
    for (fault, script, has_old, then) in [
        ("a new machine", EXITS, false, "latest"),
        ("a locked database", HANGS, true, "--from-this-disk"),
        ("another cluster", SERVES_ANOTHER_CLUSTER, true, "latest"),
    ] {
        println!("--- {fault}");
        let newest = format!("before {fault}").replace(' ', "-");
        machine.put(&newest);
        machine.ok("systemctl stop etcd");
        if !has_old {
            machine.ok("rm -rf /var/lib/etcd/*");
            // There is no old data to roll back to.
            machine.kill_before("place", "latest");
            machine.restore("--rollback");
            assert!(!machine.etcd_can_start(), "{fault}");
        }
        machine.break_etcd(script);
        let said = machine.refused("latest");
        assert!(said.contains("is still not ready"), "{fault}: {said}");
        if !has_old {
            machine.machine.lose_power();
            machine.machine.power_on();
            machine.ok("systemctl start --no-block etcd");
        }
        let (situation, next) = machine.diagnosis();
        assert_eq!(situation, "unfinished", "{fault}");
        assert_eq!(next, [RESUME, ROLLBACK], "{fault}");
        machine.refused("--resume");
        if fault == "a locked database" {
            let said = machine.refused("--rollback --force");
            assert!(said.contains("--from-this-disk"), "{said}");
        }
        machine.roll_back_killed_again_and_again();

        // Nothing is lost, and the old member stays down because the new one may have served
        // clients.
        assert_eq!(machine.diagnosis().0, "stood-down", "{fault}");
        assert!(!machine.etcd_can_start(), "{fault}");
        machine.ok(&format!("ls {OPERATION_DIR}/given-up/member/snap/db"));
        if has_old {
            machine.ok(&format!("ls {OPERATION_DIR}/old/member/snap/db"));
        }
        let said = machine.refused("--rollback");
        let reason = if has_old {
            "restarting the old etcd member could cause split brain"
        } else {
            "this node has no previous etcd data"
        };
        assert!(said.contains(reason), "{fault}: {said}");

        machine.repair_etcd();
        machine.restore(then);
        assert_eq!(machine.diagnosis().0, "healthy", "{fault}");
        assert!(machine.has("in-the-backup"), "{fault}");
        assert_eq!(machine.has(&newest), then == "--from-this-disk", "{fault}");
    }
}

#[test]
fn a_restored_etcd_that_asks_for_a_user_is_not_given_up() {
    let Some(machine) = Machine::start() else {
        return;
    };
    machine.etcdctl("user add root:secret");
    machine.etcdctl("user grant-role root root");
    machine.etcdctl("auth enable");
    machine.ok("systemctl stop etcd");
    let said = machine.refused_within(300, "--from-this-disk");
    assert!(said.contains("requires authentication"), "{said}");
    let said = machine.refused("--rollback");
    assert!(said.contains("--resume --user root"), "{said}");
    machine.ok("ETCDCTL_PASSWORD=secret etcd-lifeboat cluster-restore --yes --resume --user root");
    let key = "etcdctl --endpoints=http://127.0.0.11:2379 --user root:secret get after-the-backup";
    assert!(machine.ok(key).contains("value"));
}

#[test]
fn the_old_member_runs_again_after_a_rollback_that_was_killed() {
    let Some(machine) = Machine::start() else {
        return;
    };
    machine.restore("--stand-down");
    let is_undone = "grep '\"is_undone\": true' /etc/etcd-lifeboat/journal.json";
    let mut step = 0;
    while machine.run(is_undone).0 != Some(0) {
        step += 1;
        let command = format!(
            "LIFEBOAT_TEST_KILLED_AT_STEP={step} etcd-lifeboat cluster-restore --yes --rollback"
        );
        assert_eq!(machine.run(&command).0, Some(134));
    }
    // Simulate a kill after etcd was unblocked but before systemd started it.
    machine.ok("rm /etc/systemd/system/etcd.service.d/etcd-lifeboat.conf");
    assert_ne!(machine.run("systemctl is-active etcd").0, Some(0));
    machine.restore("--rollback");
    machine.wait_until_healthy();
    assert!(machine.has("after-the-backup"));

    // While the confirmation prompt is open, the restore continues in another terminal.
    machine.ok("systemctl stop etcd");
    machine.kill_before("start-etcd", "latest");
    machine.ok("mkfifo /root/answer && (setsid script -qfc 'etcd-lifeboat cluster-restore --rollback' /root/said <> /root/answer > /root/shown 2>&1 &)");
    let wait_for = |text: &str| {
        machine.ok(&format!(
            "timeout 300 bash -c 'until grep \"{text}\" /root/said; do sleep 0.1; done'"
        ));
    };
    wait_for("to continue:");
    machine.break_etcd(EXITS);
    machine.refused("--resume");
    machine.ok("echo m1 > /root/answer");
    wait_for("another cluster-restore process modified this node");
    assert_eq!(machine.diagnosis().1, [RESUME, ROLLBACK]);
    let (_, said) = machine.run("etcd-lifeboat cluster-restore --rollback < /dev/null");
    assert!(said.contains(". It has 1 member."), "{said}");
}

#[test]
fn a_static_pod_whose_etcd_does_not_come_up_gives_way_to_another_restore() {
    let Some(machine) = Machine::with_kubelet() else {
        return;
    };
    machine.break_etcd(EXITS);
    machine.ok("pid=$(pidof -s etcd) && kill $pid && tail --pid=$pid -f /dev/null");
    machine.refused("latest");
    assert_eq!(machine.diagnosis().1, [RESUME, ROLLBACK]);
    machine.restore("--rollback");
    assert_eq!(machine.diagnosis().0, "stood-down");
    machine.ok(&format!("test ! -e {MANIFEST}"));
    machine.repair_etcd();
    // There is no containerd with an etcd image here, but a cleanly stopped member needs no replay.
    machine.restore("--from-this-disk --plan");
    machine.restore("latest");
    assert_eq!(machine.diagnosis().0, "healthy");
    assert!(machine.has("in-the-backup"));
}

#[test]
fn old_member_never_starts_beside_a_restored_cluster() {
    let Some(machine) = Machine::start() else {
        return;
    };
    let added = machine.etcdctl("member add m2 --learner --peer-urls=http://127.0.0.12:2380");
    let other = added.split_whitespace().nth(1).unwrap();
    machine.ok("systemctl stop etcd");
    machine.kill_before("place", &format!("latest --without {other}"));
    // Meanwhile, another node was restored. That node is intermittently unreachable.
    let all = "/etc/etcd-lifeboat /etc/systemd/system /var/lib/etcd";
    machine.ok(&format!("tar -cf /root/begun.tar {all}"));
    let put_back =
        format!("rm -rf {all} && tar -xf /root/begun.tar -C / && systemctl daemon-reload");
    // Journals of version 0.1.0 do not record that the node must be fenced.
    let undone =
        "sed -i 's/\"is_undone\": false/\"is_undone\": true/' /etc/etcd-lifeboat/journal.json";
    for begun in ["true", undone] {
        machine.ok(&format!("{put_back} && {begun}"));
        let said = machine.refused("--rollback");
        assert!(said.contains("--rollback --without"), "{said}");
        assert!(said.contains("--stand-down"), "{said}");
        machine.restore("--stand-down");
        assert!(!machine.etcd_can_start());
        assert_eq!(machine.diagnosis().0, "stood-down");
        machine.ok("ls /var/lib/etcd/lifeboat-*/old/member/snap/db");
    }
    // Try every early step, because a journal update takes only a few.
    for step in (1..12).chain((12..).step_by(5)) {
        machine.ok(&format!("{put_back} && systemctl start elsewhere"));
        let (code, _) = machine.run(&format!(
            "LIFEBOAT_TEST_KILLED_AT_STEP={step} etcd-lifeboat cluster-restore --yes --rollback"
        ));
        machine.ok("systemctl stop elsewhere");
        assert!(!machine.etcd_can_start(), "step {step}");
        let (again, said) = machine.run("etcd-lifeboat cluster-restore --yes --rollback");
        assert!(!machine.etcd_can_start(), "step {step}: {said}");
        assert!(
            again == Some(0) || said.contains("--rollback --without"),
            "step {step}: {said}"
        );
        machine.ok("ls /var/lib/etcd/lifeboat-*/old/member/snap/db");
        if code == Some(0) {
            assert!(step > 10, "{step}");
            break;
        }
    }

    // The node can only join the restored cluster, even if its new member fails to start at first.
    machine.ok("systemctl start elsewhere && for n in 1 2 3; do etcdctl --endpoints=http://127.0.0.12:2379 put elsewhere $n; done");
    assert_eq!(machine.diagnosis().1, [JOIN]);
    machine.break_etcd(EXITS);
    machine.refused("--join");
    assert_eq!(machine.diagnosis().1, [RESUME, ROLLBACK]);
    machine.roll_back_killed_again_and_again();
    // The restored cluster is unreachable again.
    machine.ok("systemctl stop elsewhere");
    let said = machine.refused(&format!("--rollback --without m2,{other}"));
    assert!(said.contains("restarting the old etcd member"), "{said}");
    machine.ok("systemctl start elsewhere");
    machine.repair_etcd();
    machine.restore("--join");
    assert!(machine.has("elsewhere"));
    assert_eq!(machine.diagnosis().0, "healthy");
    machine.ok("ls /var/lib/etcd/lifeboat-*/old/member/snap/db");
}

#[test]
fn wrong_data_gives_way_to_other_data_before_controllers_act_on_it() {
    let Some(machine) = Machine::start() else {
        return;
    };
    machine.add_api_server();
    machine.replace("kube-apiserver", HANGS_WITHOUT_DATA);
    machine.ok("systemctl stop etcd");
    let said = machine.refused_within(10, "latest");
    assert!(said.contains("kube-apiserver is still not ready"), "{said}");
    assert_eq!(machine.diagnosis().1, [RESUME, FENCE_COMMAND]);
    let said = machine.refused("--rollback");
    assert!(said.contains("--stand-down"), "{said}");

    // Writes since the restore are preserved.
    machine.put("after-the-restore");
    machine.restore("--stand-down");
    assert_eq!(machine.diagnosis().0, "stood-down");
    machine.restore("--rollback");
    machine.wait_until_healthy();
    assert!(machine.has("after-the-restore"));
    assert_eq!(machine.diagnosis().1, [RESUME, FENCE_COMMAND]);
    machine.replace("kube-apiserver", API_SERVER);
    machine.ok("systemctl restart kube-apiserver");
    machine.restore("--resume");
    assert_eq!(machine.diagnosis().1, [CONTINUE, FENCE_COMMAND]);

    // The user rejects this data, and the next restore is interrupted.
    let controllers = "systemctl is-active kube-controller-manager";
    machine.restore("--stand-down");
    machine.kill_before("place", "latest");
    machine.restore("--rollback");
    assert_eq!(machine.diagnosis().0, "stood-down");
    machine.restore("--rollback");
    machine.wait_until_healthy();
    assert_ne!(machine.run(controllers).0, Some(0));
    assert_eq!(machine.diagnosis().1, [CONTINUE, FENCE_COMMAND]);

    // etcd dies before the user has inspected the data.
    machine.break_etcd(EXITS);
    machine.ok("systemctl stop etcd");
    let said = machine.refused("--resume");
    assert!(said.contains("--stand-down"), "{said}");
    assert_eq!(machine.diagnosis().1, [CONTINUE, FENCE_COMMAND]);
    machine.restore("--stand-down");
    machine.repair_etcd();
    machine.restore("--from-this-disk");
    assert!(machine.has("after-the-restore"));
    assert_ne!(machine.run(controllers).0, Some(0));
    machine.restore("--continue");
    machine.ok(controllers);
    assert_eq!(machine.diagnosis().0, "healthy");
}
