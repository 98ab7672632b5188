//! Tests that the shipped unit passes `systemd-analyze` and that a backup server works under it.

use crate::support::node::{BackupServerProcess, command, names, text, told, wait_until};
use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;
use test_support::node_trees::NodeTreeKind;
use test_support::node_trees::owners::ETCD;
use test_support::pki::Pki;
use test_support::private_network::PrivateNetwork;
use test_support::requirement::{scaled_timeout, skip};
use test_support::systemd_machine::{SystemdMachine, install_program};

const MAX_EXPOSURE_FLAG: &str = "--threshold=20";

fn unit() -> String {
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/systemd/etcd-lifeboat.service");
    std::fs::read_to_string(path).unwrap()
}

/// Returns every value of `key` in the unit, in order.
fn settings(key: &str) -> Vec<String> {
    let prefix = format!("{key}=");
    unit()
        .lines()
        .filter_map(|line| line.strip_prefix(&prefix).map(String::from))
        .collect()
}

/// Writes a copy of the unit that runs the binary under test.
fn unit_to_analyze(dir: &Path) -> Option<PathBuf> {
    if Command::new("systemd-analyze")
        .arg("--version")
        .output()
        .is_err()
    {
        test_support::requirement::skip("no systemd-analyze: install Debian's systemd");
        return None;
    }
    let path = dir.join("etcd-lifeboat.service");
    let here = unit().replace(
        "/usr/local/bin/etcd-lifeboat",
        env!("CARGO_BIN_EXE_etcd-lifeboat"),
    );
    std::fs::write(&path, here).unwrap();
    Some(path)
}

#[test]
fn systemd_finds_nothing_wrong_with_the_unit() {
    let dir = TempDir::new().unwrap();
    let Some(path) = unit_to_analyze(dir.path()) else {
        return;
    };
    let output = Command::new("systemd-analyze")
        .args(["verify", "--man=no", text(&path)])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", told(&output));
    assert_eq!(told(&output), "");
}

#[test]
fn systemd_rates_the_unit_as_hardened() {
    let dir = TempDir::new().unwrap();
    let Some(path) = unit_to_analyze(dir.path()) else {
        return;
    };
    let output = Command::new("systemd-analyze")
        .args(["security", "--offline=true", MAX_EXPOSURE_FLAG, text(&path)])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", told(&output));
}

/// The system calls that a filter of the unit names.
fn system_calls(filter: &str) -> BTreeSet<String> {
    let mut calls = BTreeSet::new();
    for name in filter.trim_start_matches('~').split_whitespace() {
        if !name.starts_with('@') {
            calls.insert(name.to_string());
            continue;
        }
        let output = Command::new("systemd-analyze")
            .args(["syscall-filter", name])
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", told(&output));
        for line in String::from_utf8(output.stdout).unwrap().lines().skip(1) {
            let line = line.trim();
            if line.starts_with('@') {
                calls.extend(system_calls(line));
            } else if !line.starts_with('#') && !line.is_empty() {
                calls.insert(line.to_string());
            }
        }
    }
    calls
}

#[test]
fn a_server_makes_no_system_call_that_the_unit_forbids() {
    let Some(binaries) = require_default() else {
        return;
    };
    let dir = TempDir::new().unwrap();
    if unit_to_analyze(dir.path()).is_none() {
        return;
    }
    if Command::new("strace").arg("-V").output().is_err() {
        test_support::requirement::skip("nothing to see system calls with: install strace");
        return;
    }
    let mut allowed = BTreeSet::new();
    for filter in settings("SystemCallFilter") {
        let calls = system_calls(&filter);
        if filter.starts_with('~') {
            allowed.retain(|call| !calls.contains(call));
        } else {
            allowed.extend(calls);
        }
    }
    assert!(allowed.len() > 100, "{allowed:?}");

    let server = TestEtcd::start(&binaries);
    let trace = dir.path().join("trace");
    let traced = |command: &mut Command| {
        let mut strace = Command::new("nice");
        strace
            .args(["-n", &settings("Nice")[0], "strace"])
            .args(["-f", "-qq", "-o", text(&trace)])
            .arg(command.get_program())
            .args(command.get_args());
        *command = strace;
    };
    let repository = dir.path().join("backups");
    let flags = ["--schedule", "@every 1s"];
    let mut agent = BackupServerProcess::start_as(traced, &server, &repository, dir.path(), &flags);
    agent.wait_for("removed ");
    assert_eq!(agent.get("/metrics").0, 200);
    // The server is strace's child.
    let children = format!("/proc/{0}/task/{0}/children", agent.child.id());
    let pid = std::fs::read_to_string(children).unwrap();
    Command::new("kill").arg(pid.trim()).status().unwrap();
    wait_until("its end", || agent.child.try_wait().unwrap());
    let trace = std::fs::read_to_string(trace).unwrap();
    let made: BTreeSet<_> = trace
        .lines()
        .filter_map(|line| {
            let call = line.split_whitespace().nth(1)?.split_once('(')?.0;
            call.chars()
                .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
                .then(|| call.to_string())
        })
        // The first one is strace's own: systemd itself starts the program.
        .filter(|call| call != "execve")
        .collect();
    assert!(
        made.contains("fsync") && made.contains("renameat2"),
        "{made:?}"
    );
    let forbidden: Vec<_> = made.difference(&allowed).collect();
    assert!(forbidden.is_empty(), "{forbidden:?}");
}

#[test]
fn unit_capability_suffices_to_read_other_users_certificates() {
    let Some(server) = TestEtcd::start_default_with_tls() else {
        return;
    };
    NodeTreeKind::Kubespray.lay_out(server.dir(), &server.endpoint, server.pki.as_ref().unwrap());
    let certificates = server.dir().join("etc/ssl/etcd/ssl");
    let output = Command::new("chown")
        .args(["-R", "997:997", text(&certificates)])
        .output()
        .unwrap();
    if !output.status.success() {
        test_support::requirement::skip("files can't be given to another user: run as root");
        return;
    }
    let capabilities = settings("CapabilityBoundingSet").remove(0).to_lowercase();
    let capabilities = capabilities.replace("cap_", ",+");
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    let run = |capabilities: &str| {
        let program = command(&[]);
        Command::new("setpriv")
            .args(["--no-new-privs", "--inh-caps=-all"])
            .arg(format!("--bounding-set=-all{capabilities}"))
            .arg(program.get_program())
            .args([
                "cluster-backup",
                "--min-free",
                "1",
                "--host-root",
                text(server.dir()),
            ])
            .args(["--backup-dir", text(&repository)])
            .env_remove("ETCDCTL_ENDPOINTS")
            .output()
            .unwrap()
    };
    // Control case: the backup must fail without the capability.
    let output = run("");
    assert!(!output.status.success(), "{}", told(&output));
    let output = run(&capabilities);
    assert!(output.status.success(), "{}", told(&output));
    assert_eq!(names(&repository, "backup").len(), 1);
}

/// As `k0s install controller` writes it.
const K0S_CONTROLLER: &str = "[Unit]
Description=k0s - Zero Friction Kubernetes
[Service]
ExecStart=/programs/k0s controller
KillMode=process
Restart=always
";

/// The part of k0s that starts etcd (k0sproject/k0s: `pkg/component/controller/etcd.go`).
const K0S: &str = "#!/bin/sh
exec setpriv --reuid=etcd --regid=0 --clear-groups /programs/etcd --name=controller --data-dir=/var/lib/k0s/etcd \\
  --listen-client-urls=https://127.0.0.1:2379 --advertise-client-urls=https://127.0.0.1:2379 --client-cert-auth=true \\
  --listen-peer-urls=http://127.0.0.1:2380 --initial-advertise-peer-urls=http://127.0.0.1:2380 \\
  --initial-cluster=controller=http://127.0.0.1:2380 --trusted-ca-file=/var/lib/k0s/pki/etcd/ca.crt \\
  --cert-file=/var/lib/k0s/pki/etcd/server.crt --key-file=/var/lib/k0s/pki/etcd/server.key
";

#[test]
fn unit_takes_verified_backups_on_a_k0s_controller() {
    let Some(binaries) = require_default() else {
        return;
    };
    let Some(network) = PrivateNetwork::create().map(Arc::new) else {
        return skip("cannot create a network namespace: run as root");
    };
    let programs = TempDir::new().unwrap();
    let own = Path::new(env!("CARGO_BIN_EXE_etcd-lifeboat"));
    for (program, name) in [(binaries.etcd.as_path(), "etcd"), (own, "etcd-lifeboat")] {
        install_program(program, &programs.path().join(name));
    }
    let k0s = programs.path().join("k0s");
    std::fs::write(&k0s, K0S).unwrap();
    std::fs::set_permissions(&k0s, PermissionsExt::from_mode(0o755)).unwrap();
    let Some(mut machine) = SystemdMachine::create(&network, programs.path(), &[]) else {
        return;
    };
    let pki = TempDir::new().unwrap();
    let pki = Pki::create(pki.path());
    NodeTreeKind::K0s.lay_out(&machine.root(), "https://127.0.0.1:2379", &pki);
    let users = std::fs::read_to_string("/etc/passwd").unwrap();
    let users = format!("{users}etcd:x:{ETCD}:{ETCD}::/var/lib/k0s/etcd:/usr/sbin/nologin\n");
    machine.write("/etc/passwd", users.as_bytes());
    let unit = unit().replace("/usr/local/bin/", "/programs/");
    machine.write(
        "/etc/systemd/system/k0scontroller.service",
        K0S_CONTROLLER.as_bytes(),
    );
    machine.write("/etc/systemd/system/etcd-lifeboat.service", unit.as_bytes());
    // This disk may be nearly full.
    machine.write(
        "/etc/default/etcd-lifeboat",
        b"BACKUP_SERVER_FLAGS=--min-free 1\n",
    );
    // This machine has no journal.
    for name in ["k0scontroller", "etcd-lifeboat"] {
        let log =
            format!("[Service]\nStandardOutput=append:/var/{name}.log\nStandardError=inherit\n");
        machine.write(
            &format!("/etc/systemd/system/{name}.service.d/log.conf"),
            log.as_bytes(),
        );
    }
    machine.power_on();
    let run = |script: &str| {
        let output = machine.run(script);
        (output.status.success(), told(&output))
    };
    let (started, problem) = run("systemctl start k0scontroller etcd-lifeboat");
    assert!(started, "{problem}");
    let deadline = Instant::now() + scaled_timeout(Duration::from_secs(60));
    let listed = loop {
        let (listed, text) = run("etcd-lifeboat list --output json");
        if listed && text.contains("\"backup\"") {
            break text;
        }
        let (_, log) =
            run("systemctl --no-pager status k0scontroller etcd-lifeboat; cat /var/*.log");
        assert!(Instant::now() < deadline, "no backup: {text}{log}");
        std::thread::sleep(Duration::from_millis(100));
    };
    assert!(listed.contains("content"), "{listed}");
    // The schedule can have made a second one by now.
    let archives = "/var/lib/etcd-auto-backup/*/static_kuberesources_*.tar.gz";
    let (_, archived) = run(&format!("tar -tzf $(ls {archives} | head -n 1)"));
    assert!(archived.contains("var/lib/k0s/pki/ca.key"), "{archived}");
    // The server reports readiness shortly after the backup is published.
    let (ready, answer) =
        run("curl --fail --retry 30 --retry-delay 1 http://127.0.0.1:29379/readyz");
    assert!(ready, "{answer}");
}
