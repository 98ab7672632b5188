//! Tests `cluster-restore` on three machines where systemd runs etcd. Each machine stores its etcd
//! settings in a different way.

use crate::support::node::told;
use serde_json::Value;
use std::path::Path;
use std::process::Output;
use std::sync::Arc;
use std::time::{Duration, Instant};
use test_support::etcd_binaries::{EtcdInstallation, require_default};
use test_support::pki::{CertificateAuthority, CertificateSubject};
use test_support::private_network::PrivateNetwork;
use test_support::requirement::{scaled_timeout, skip};
use test_support::scratch_dir::TestDir;
use test_support::systemd_machine::{SystemdMachine, install_program};

pub(super) const NUMBERS: [usize; 3] = [1, 2, 3];
const DATA_DIR: &str = "/var/lib/etcd";
const LOG_DISK: &str = "/var/lib/etcd-log";
/// etcd cannot create its WAL in a directory that is itself a mount point.
const WAL_DIR: &str = "/var/lib/etcd-log/wal";

pub(super) fn ip(number: usize) -> String {
    format!("127.0.0.{}", 10 + number)
}

fn peers() -> String {
    let peers = NUMBERS.map(|number| format!("m{number}=https://{}:2380", ip(number)));
    peers.join(",")
}

/// The settings of a member, by the names of etcd's flags.
fn settings(number: usize) -> Vec<(&'static str, String)> {
    let ip = ip(number);
    let pki = |name: &str| format!("/etc/ssl/etcd/ssl/{name}");
    vec![
        ("name", format!("m{number}")),
        ("data-dir", DATA_DIR.into()),
        ("listen-client-urls", format!("https://{ip}:2379")),
        ("advertise-client-urls", format!("https://{ip}:2379")),
        ("listen-peer-urls", format!("https://{ip}:2380")),
        ("initial-advertise-peer-urls", format!("https://{ip}:2380")),
        ("initial-cluster-state", "new".into()),
        ("initial-cluster-token", "k8s_etcd".into()),
        ("initial-cluster", peers()),
        ("trusted-ca-file", pki("ca.pem")),
        ("cert-file", pki("member.pem")),
        ("key-file", pki("member-key.pem")),
        ("client-cert-auth", "true".into()),
        ("peer-trusted-ca-file", pki("ca.pem")),
        ("peer-cert-file", pki("member.pem")),
        ("peer-key-file", pki("member-key.pem")),
        ("peer-client-cert-auth", "true".into()),
    ]
}

/// Writes etcd's unit and settings.
fn install(machine: &SystemdMachine, number: usize) {
    let unit = |user: &str, more: &str, command: &str| {
        let unit = format!(
            "[Unit]\nDescription=etcd\nDefaultDependencies=no\n[Service]\nType=notify\nStandardOutput=append:/var/etcd.log\nStandardError=inherit\n{user}{more}ExecStart={command}\nRestart=always\nRestartSec=1s\n"
        );
        machine.write("/etc/systemd/system/etcd.service", unit.as_bytes());
    };
    let all = settings(number);
    match number {
        // An environment file, as in Kubespray.
        1 => {
            let lines: String = all
                .iter()
                .map(|(name, value)| {
                    let name = name.to_uppercase().replace('-', "_");
                    format!("ETCD_{name}={value}\n")
                })
                .collect();
            machine.write("/etc/etcd.env", lines.as_bytes());
            unit(
                "",
                "EnvironmentFile=-/etc/etcd.env\nNotifyAccess=all\n",
                "/programs/etcd",
            );
        }
        // A configuration file, a dedicated user, and the WAL on a separate disk.
        2 => {
            let mut text = format!("wal-dir: {WAL_DIR}\n");
            let mut security = [String::new(), String::new()];
            for (name, value) in &all {
                let (place, name) = match name.strip_prefix("peer-") {
                    Some(name) => (1, name),
                    None => (0, *name),
                };
                match name {
                    "trusted-ca-file" | "cert-file" | "key-file" | "client-cert-auth" => {
                        security[place] += &format!("  {name}: {value}\n");
                    }
                    _ => text += &format!("{name}: {value}\n"),
                }
            }
            let [client, peer] = security;
            text +=
                &format!("client-transport-security:\n{client}peer-transport-security:\n{peer}");
            machine.write("/etc/etcd/etcd.conf.yml", text.as_bytes());
            unit(
                "User=daemon\n",
                "",
                "/programs/etcd --config-file /etc/etcd/etcd.conf.yml",
            );
        }
        // With flags in the unit.
        _ => {
            let flags = all
                .iter()
                .map(|(name, value)| format!(" \\\n  --{name}={value}"));
            unit(
                "",
                "",
                &format!("/programs/etcd{}", flags.collect::<String>()),
            );
        }
    }
}

pub(super) struct Machines {
    machines: Vec<SystemdMachine>,
    programs: TestDir,
    pub(super) network: Arc<PrivateNetwork>,
    pub(super) authority: CertificateAuthority,
}

impl Machines {
    pub(super) fn start(binaries: &EtcdInstallation) -> Option<Machines> {
        let Some(network) = PrivateNetwork::create() else {
            skip("cannot create a network namespace: run as root");
            return None;
        };
        let network = Arc::new(network);
        let programs = TestDir::create("lifeboat-programs-");
        let lifeboat = Path::new(env!("CARGO_BIN_EXE_etcd-lifeboat"));
        for (program, name) in [
            (binaries.etcd.as_path(), "etcd"),
            (binaries.etcdctl.as_path(), "etcdctl"),
            (lifeboat, "etcd-lifeboat"),
        ] {
            install_program(program, &programs.path().join(name));
        }
        let authority = CertificateAuthority::new();
        let mut machines = Vec::new();
        for number in NUMBERS {
            let mounts: &[&str] = match number {
                2 => &[DATA_DIR, LOG_DISK],
                _ => &[],
            };
            let machine = SystemdMachine::create(&network, programs.path(), mounts)?;
            let ip = ip(number);
            let (cert, key) = authority.issue(CertificateSubject {
                name: "member",
                organization: None,
                hosts: &[&ip, "127.0.0.1"],
            });
            for (name, text) in [
                ("ca.pem", authority.pem()),
                ("member.pem", cert),
                ("member-key.pem", key),
            ] {
                machine.write(&format!("/etc/ssl/etcd/ssl/{name}"), text.as_bytes());
            }
            install(&machine, number);
            machines.push(machine);
        }
        let mut all = Machines {
            machines,
            programs,
            network,
            authority,
        };
        for number in NUMBERS {
            all.switch_on(number);
        }
        let foreign = format!(
            "chown -R daemon:daemon {DATA_DIR} {LOG_DISK} /etc/ssl/etcd; chmod 700 {DATA_DIR} {LOG_DISK}; mkdir {DATA_DIR}/lost+found {LOG_DISK}/lost+found"
        );
        all.ok(2, &foreign);
        for number in NUMBERS {
            all.ok(number, "systemctl start --no-block etcd");
        }
        for number in NUMBERS {
            all.wait_until_healthy(number);
        }
        Some(all)
    }

    pub(super) fn machine(&self, number: usize) -> &SystemdMachine {
        &self.machines[number - 1]
    }

    /// Boots a blank fourth machine, in place of any earlier one.
    pub(super) fn replace_spare(&mut self) {
        self.machines.truncate(NUMBERS.len());
        self.machines.extend(SystemdMachine::create(
            &self.network,
            self.programs.path(),
            &[],
        ));
        self.switch_on(self.machines.len());
    }

    pub(super) fn switch_on(&mut self, number: usize) {
        self.machines[number - 1].power_on();
    }

    pub(super) fn lose_power(&mut self, number: usize) {
        self.machines[number - 1].lose_power();
    }

    pub(super) fn run(&self, number: usize, script: &str) -> Output {
        self.machine(number).run(script)
    }

    pub(super) fn ok(&self, number: usize, script: &str) -> String {
        let output = self.run(number, script);
        let said = told(&output);
        if script.starts_with("etcd-lifeboat") {
            println!("m{number}: {script}: {said}");
        }
        assert!(output.status.success(), "m{number}: {script}: {said}");
        said
    }

    pub(super) fn refused(&self, number: usize, flags: &str) -> String {
        let command = format!("etcd-lifeboat cluster-restore --yes {flags}");
        let output = self.run(number, &command);
        let said = told(&output);
        println!("m{number}: {command}: {said}");
        assert_eq!(
            output.status.code(),
            Some(1),
            "m{number}: {command}: {said}"
        );
        said
    }

    pub(super) fn etcdctl(&self, number: usize, command: &str) -> Output {
        let pki = "/etc/ssl/etcd/ssl";
        let script = format!(
            "etcdctl --endpoints=https://{}:2379 --cacert={pki}/ca.pem --cert={pki}/member.pem --key={pki}/member-key.pem --command-timeout=3s {command}",
            ip(number)
        );
        self.run(number, &script)
    }

    pub(super) fn wait_until_healthy(&self, number: usize) {
        let deadline = Instant::now() + scaled_timeout(Duration::from_secs(60));
        loop {
            let healthy = self.etcdctl(number, "endpoint health");
            if healthy.status.success() {
                return;
            }
            let log = || {
                told(&self.run(
                    number,
                    "systemctl --no-pager status etcd; tail -n 20 /var/etcd.log",
                ))
            };
            assert!(
                Instant::now() < deadline,
                "m{number} is not healthy: {}{}",
                told(&healthy),
                log()
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    pub(super) fn put(&self, number: usize, key: &str) -> i64 {
        let put = self.etcdctl(number, &format!("put {key} value -w json"));
        let put: Value =
            serde_json::from_slice(&put.stdout).unwrap_or_else(|_| panic!("{}", told(&put)));
        put["header"]["revision"].as_i64().unwrap()
    }

    pub(super) fn has(&self, number: usize, key: &str) -> bool {
        let got = self.etcdctl(number, &format!("get --print-value-only {key}"));
        assert!(got.status.success(), "{}", told(&got));
        got.stdout == b"value\n"
    }

    /// Runs `action` on a fenced node, killing it at a later step each time and resuming until it
    /// completes. Returns the combined output.
    fn killed_again_and_again(&self, number: usize, action: &str) -> String {
        let mut all = String::new();
        let mut step = 1;
        loop {
            let action = match self.situation(number).as_str() {
                "stood-down" => action,
                // It was killed after its last change.
                "healthy" => return all,
                _ => "--resume",
            };
            let command = format!(
                "LIFEBOAT_TEST_KILLED_AT_STEP={step} etcd-lifeboat cluster-restore --yes {action} || exit $?"
            );
            let output = self.run(number, &command);
            let said = told(&output);
            all += &said;
            match output.status.code() {
                Some(134) => step += 2,
                Some(0) => {
                    println!("m{number}: killed {} times, then: {said}", step / 2);
                    assert!(step > 5, "{step}");
                    return all;
                }
                _ => panic!("m{number}, step {step}: {said}"),
            }
        }
    }

    pub(super) fn situation(&self, number: usize) -> String {
        let output = self.run(number, "etcd-lifeboat cluster-restore --output json");
        let found: Value =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", told(&output)));
        found["situation"].as_str().unwrap().to_string()
    }
}

#[test]
fn systemd_etcd_recovers_from_disk_by_joining_and_from_a_backup() {
    let Some(binaries) = require_default() else {
        return;
    };
    let Some(mut machines) = Machines::start(&binaries) else {
        return;
    };
    assert_eq!(machines.situation(1), "healthy");
    machines.put(1, "before-the-backup");
    machines.ok(
        1,
        "etcd-lifeboat cluster-backup --backup-dir /var/lib/etcd-auto-backup",
    );
    let newest = machines.put(1, "after-the-backup");
    let before = machines.ok(1, "find /etc -type f -exec sha256sum {} + | sort");
    assert!(
        machines
            .refused(1, "latest --without m2,m3")
            .contains("the cluster has quorum")
    );
    let after = machines.ok(1, "find /etc -type f -exec sha256sum {} + | sort");
    assert_eq!(before, after, "nothing was changed");

    // Two machines are lost. The third one's disk has all the data.
    machines.lose_power(2);
    machines.lose_power(3);
    assert_eq!(machines.situation(1), "quorum-lost");
    // The old member restarts only if the user confirms that the unreachable nodes were not
    // restored.
    machines.ok(1, "etcd-lifeboat cluster-restore --yes --stand-down");
    let said = machines.refused(1, "--rollback");
    assert!(
        said.contains("no response from") && said.contains("--rollback --without "),
        "{said}"
    );
    machines.ok(
        1,
        "etcd-lifeboat cluster-restore --yes --rollback --without m2,m3",
    );
    assert_eq!(machines.situation(1), "quorum-lost");
    let said = machines.refused(1, "--from-this-disk --without m2");
    assert!(said.contains("could come back online: m3"), "{said}");
    // The power fails after the member directory has been moved aside.
    let said = machines.run(
        1,
        "LIFEBOAT_TEST_KILLED_AT_STEP=60 etcd-lifeboat cluster-restore --yes --from-this-disk --without m2,m3 || exit $?",
    );
    assert_eq!(said.status.code(), Some(134), "{}", told(&said));
    machines.lose_power(1);
    machines.switch_on(1);
    let started = machines.run(1, "systemctl start etcd");
    assert!(
        !started.status.success(),
        "nothing starts etcd with an empty directory: {}",
        told(&started)
    );
    assert_eq!(machines.situation(1), "unfinished");
    machines.ok(1, "etcd-lifeboat cluster-restore --resume");
    assert!(machines.has(1, "before-the-backup") && machines.has(1, "after-the-backup"));
    assert!(machines.put(1, "after-the-restore") > newest + 1_000_000);
    assert_eq!(machines.situation(1), "healthy");

    // The old nodes return, lose power while fenced, and join as empty members.
    for number in [2, 3] {
        machines.switch_on(number);
        machines.ok(number, "systemctl start --no-block etcd");
        machines.ok(number, "etcd-lifeboat cluster-restore --yes --stand-down");
        machines.lose_power(number);
        machines.switch_on(number);
        let started = machines.run(number, "systemctl start etcd");
        assert!(!started.status.success(), "{}", told(&started));
        assert_eq!(machines.situation(number), "stood-down");
        assert!(
            machines
                .refused(number, "--rollback")
                .contains("so the cluster has probably been restored")
        );
        machines.killed_again_and_again(number, "--join");
        assert!(machines.has(number, "after-the-restore"));
    }
    machines.ok(
        2,
        &format!("test -d {DATA_DIR}/lost+found -a -d {LOG_DISK}/lost+found && ls {LOG_DISK}/lifeboat-*-log/old/*.wal"),
    );
    let owner = machines.ok(
        2,
        &format!("stat -c %U {DATA_DIR}/member {WAL_DIR}/*.wal | sort -u"),
    );
    assert_eq!(owner.trim(), "daemon");
    // Their initial cluster state is `existing`, and all members are healthy.
    for (number, file) in [
        (2, "/etc/etcd/etcd.conf.yml"),
        (3, "/etc/systemd/system/etcd.service"),
    ] {
        machines.ok(number, &format!("grep -q existing {file}"));
    }
    assert_eq!(machines.situation(3), "healthy");

    // Fence all nodes, and restore an older backup on another machine.
    machines.ok(
        1,
        "tar -C /var/lib -cf - etcd-auto-backup > /programs/backup.tar",
    );
    machines.ok(2, "tar -C /var/lib -xf /programs/backup.tar");
    let seen = machines.put(2, "before-the-stand-down");
    for number in [1, 3, 2] {
        machines.ok(number, "etcd-lifeboat cluster-restore --yes --stand-down");
    }
    let said = machines.killed_again_and_again(2, "latest --without m1,m3");
    assert!(said.contains("wrote the full list of changes to"), "{said}");
    assert!(machines.has(2, "before-the-backup") && !machines.has(2, "after-the-backup"));
    let owner = machines.ok(
        2,
        &format!("stat -c %U {DATA_DIR}/member/snap/db {WAL_DIR}/*.wal | sort -u"),
    );
    assert_eq!(owner.trim(), "daemon");
    let restored = machines.put(2, "after-the-second-restore");
    assert!(restored > seen, "{seen}, then {restored}");

    // Roll back, as if the wrong backup had been restored.
    let said = machines.refused(2, "--rollback");
    assert!(said.contains("--rollback --force"), "{said}");
    machines.ok(2, "etcd-lifeboat cluster-restore --yes --rollback --force");
    assert!(
        machines.has(2, "before-the-stand-down") && !machines.has(2, "after-the-second-restore")
    );
    assert!(machines.put(2, "end") > restored);
    for number in [1, 3] {
        machines.ok(number, "etcd-lifeboat cluster-restore --yes --join");
        assert!(machines.has(number, "end"));
    }
    let said = machines.refused(2, "--rollback --force");
    assert!(
        said.contains("cannot roll back: etcd is running on"),
        "{said}"
    );

    // Restore all members together from one backup.
    machines.ok(
        1,
        "etcd-lifeboat cluster-backup --backup-dir /var/lib/etcd-auto-backup && tar -C /var/lib -cf - etcd-auto-backup > /programs/backup.tar",
    );
    let seen = machines.put(1, "before-all-were-restored");
    for number in NUMBERS {
        machines.ok(number, "tar -C /var/lib -xf /programs/backup.tar");
        machines.ok(number, "etcd-lifeboat cluster-restore --yes --stand-down");
    }
    let together = format!(
        "etcd-lifeboat cluster-restore --yes latest --members {}",
        peers()
    );
    let said = machines.refused(1, &format!("latest --members {} --without m9", peers()));
    assert!(said.contains("--without m9: no such peer"), "{said}");
    let plan = machines.ok(1, &format!("{together} --plan"));
    assert!(
        plan.contains("to be restored from the same backup"),
        "{plan}"
    );
    // The other members never start. After a rollback, this node must not start in the same cluster
    // again.
    let alone = machines.run(
        1,
        &format!("timeout 12 {together} > /root/given-up 2>&1; tail -n 3 /root/given-up"),
    );
    assert!(
        told(&alone).contains("waiting for a majority"),
        "{}",
        told(&alone)
    );
    assert_eq!(machines.situation(1), "unfinished");
    machines.ok(1, "etcd-lifeboat cluster-restore --yes --rollback");
    assert_eq!(machines.situation(1), "stood-down");
    let said = machines.refused(1, "--rollback");
    assert!(
        said.contains("A restore or join operation was previously started on this node"),
        "{said}"
    );
    let flags = machines.ok(1, "grep -o -e '--members .*' /root/given-up");
    let said = machines.refused(1, &format!("latest {}", flags.trim()));
    assert!(
        said.contains("has already run as a member of the restored cluster"),
        "{said}"
    );

    std::thread::scope(|scope| {
        let machines = &machines;
        let first = scope
            .spawn(move || machines.ok(1, &format!("{together} > /root/said; cat /root/said")));
        let deadline = Instant::now() + scaled_timeout(Duration::from_secs(60));
        let flags = loop {
            let said = machines.run(1, "cat /root/said");
            let said = String::from_utf8_lossy(&said.stdout).into_owned();
            if let Some((_, flags)) = said.split_once("BACKUP-PATH ") {
                break flags.lines().next().unwrap().trim().to_string();
            }
            assert!(Instant::now() < deadline, "{said}");
            std::thread::sleep(Duration::from_millis(100));
        };
        let command = format!("etcd-lifeboat cluster-restore --yes latest {flags}");
        let others = [2, 3].map(|number| {
            let command = command.clone();
            scope.spawn(move || machines.ok(number, &command))
        });
        for other in others {
            let said = other.join().unwrap();
            assert!(said.contains("etcd is serving cluster"), "{said}");
        }
        first.join().unwrap();
    });
    for number in NUMBERS {
        machines.wait_until_healthy(number);
        assert!(machines.has(number, "end") && !machines.has(number, "before-all-were-restored"));
        let hash = machines.etcdctl(number, "endpoint hashkv");
        assert!(hash.status.success(), "{}", told(&hash));
    }
    let restored = machines.put(3, "after-all-were-restored");
    assert!(restored > seen, "{seen}, then {restored}");

    // Enable etcd authentication.
    for command in [
        "user add root:secret",
        "user grant-role root root",
        "auth enable",
    ] {
        let done = machines.etcdctl(2, command);
        assert!(done.status.success(), "{command}: {}", told(&done));
    }
    assert_eq!(machines.situation(2), "unknown");
    assert!(machines.refused(2, "latest").contains("--user"));
    let with_user = "etcd-lifeboat cluster-restore --user root:secret --output json";
    let found = machines.ok(2, with_user);
    assert!(found.contains("\"situation\": \"healthy\""), "{found}");
}

#[test]
fn cluster_restores_to_a_point_after_its_only_backup() {
    let Some(binaries) = require_default() else {
        return;
    };
    let Some(machines) = Machines::start(&binaries) else {
        return;
    };
    machines.put(1, "before-the-backup");
    machines.ok(
        1,
        "LIFEBOAT_TEST_READ_CHANGES_EVERY_S=1 setsid etcd-lifeboat backup-server --schedule '@every 8760h' --min-free 1 > /root/log 2>&1 & echo $! > /root/server",
    );
    let wait_for = |revision: i64| {
        let deadline = Instant::now() + scaled_timeout(Duration::from_secs(60));
        let logged =
            "ls /var/lib/etcd-auto-backup/.changes | cut -s -d - -f 4 | sort -n | tail -n 1";
        while told(&machines.run(1, logged)).trim().parse().unwrap_or(0) < revision {
            let log = || told(&machines.run(1, "cat /root/log"));
            assert!(Instant::now() < deadline, "{}", log());
            std::thread::sleep(Duration::from_millis(200));
        }
    };
    wait_for(2);
    let wanted = machines.put(1, "wanted");
    let seen = machines.put(1, "unwanted");
    wait_for(seen);
    machines.ok(1, "kill $(cat /root/server)");
    for number in [3, 2, 1] {
        machines.ok(number, "etcd-lifeboat cluster-restore --yes --stand-down");
    }
    let restore = format!("latest --to-revision {wanted} --without m2,m3");
    let plan = machines.ok(
        1,
        &format!("etcd-lifeboat cluster-restore {restore} --plan"),
    );
    assert!(
        plan.contains("1 change between the recovery point and "),
        "{plan}"
    );
    assert!(
        plan.contains("unwanted") && !plan.contains("  wanted"),
        "{plan}"
    );
    let far = format!("latest --to-revision {} --without m2,m3", seen + 1);
    let said = machines.refused(1, &far);
    assert!(said.contains(&format!("--at-revision {seen}")), "{said}");
    // Run the command from the runbook.
    let page = include_str!("../../../../../docs/runbooks/without-ssh.md");
    let (_, block) = page.split_once("```sh moment-plan\n").unwrap();
    let (command, _) = block.split_once('\n').unwrap();
    let moment = format!("--at-revision {wanted}");
    let command = command.replace("--at 2026-11-22T03:15:00Z", &moment);
    machines.ok(1, &command.replace("node", "m"));
    let said = machines.killed_again_and_again(1, &restore);
    assert!(said.contains("wrote the full list of changes to"), "{said}");
    assert!(machines.has(1, "before-the-backup") && machines.has(1, "wanted"));
    assert!(!machines.has(1, "unwanted"));
    assert!(machines.put(1, "after-the-restore") > seen + 1_000_000);
}
