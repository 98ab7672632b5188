//! Tests `recover` over SSH, on three machines where systemd runs etcd.

use super::systemd::{Machines, NUMBERS, ip};
use crate::support::node::{told, wait_until};
use crate::support::workstation::{PASSWORD, Workstation};
use serde_json::Value;
use test_support::etcd_binaries::require_default;

const BACK_UP: &str = "etcd-lifeboat backup --min-free 1";
const JOURNAL: &str = "/etc/etcd-lifeboat/journal.json";

fn start() -> Option<(Machines, Workstation)> {
    let machines = Machines::start(&require_default()?)?;
    let station = Workstation::create(|program| machines.network.command(program))?;
    for number in NUMBERS {
        serve(&machines, &station, number);
    }
    Some((machines, station))
}

fn serve(machines: &Machines, station: &Workstation, number: usize) {
    let run = |script: &str| machines.run(number, script);
    station.add_host(&format!("m{number}"), &ip(number), run);
}

fn wipe(machines: &Machines, number: usize) {
    let wipe = "systemctl stop etcd; rm -rf /var/lib/etcd/member /var/lib/etcd-log/wal";
    machines.ok(number, wipe);
}

/// Asserts that the machines form one cluster without any other member, and returns its ID.
fn cluster_id(machines: &Machines, numbers: &[usize]) -> u64 {
    let ids = numbers.iter().map(|number| {
        let list = machines.etcdctl(*number, "member list -w json");
        let list: Value =
            serde_json::from_slice(&list.stdout).unwrap_or_else(|_| panic!("{}", told(&list)));
        let members = list["members"].as_array().unwrap();
        assert_eq!(members.len(), numbers.len(), "{list}");
        assert!(members.iter().all(|member| member["isLearner"].is_null()));
        assert!(
            !machines
                .run(*number, &format!("test -e {JOURNAL}"))
                .status
                .success()
        );
        list["header"]["cluster_id"].as_u64().unwrap()
    });
    let ids: Vec<_> = ids.collect();
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    ids[0]
}

/// Returns the inode of every database on the machine, whether in use or moved aside.
fn databases(machines: &Machines, number: usize) -> Vec<String> {
    let found = machines.ok(
        number,
        "find /var/lib/etcd -path '*/member/snap/db' -printf '%i\\n'",
    );
    found.lines().map(String::from).collect()
}

#[test]
fn one_command_recovers_from_quorum_loss_a_failed_member_and_total_data_loss() {
    let Some((machines, station)) = start() else {
        return;
    };
    let all = "m1 admin@m2 m3 --yes";
    station.recover(all, 0);
    let original = cluster_id(&machines, &NUMBERS);
    machines.put(1, "before-the-backup");
    machines.ok(2, BACK_UP);
    machines.put(1, "after-the-backup");

    // Members that are only stopped need no restore.
    machines.ok(2, "systemctl stop etcd");
    machines.ok(3, "systemctl stop etcd");
    station.recover(all, 1);
    assert_eq!(machines.situation(1), "quorum-lost");

    wipe(&machines, 2);
    wipe(&machines, 3);
    let before = databases(&machines, 1);
    station.recover("m1 m2 m3 --dry-run", 0);
    station.recover("m1 m2 m3", 1);
    station.recover("m1 m2 --yes", 1);
    assert_eq!(machines.situation(1), "quorum-lost");
    station.recover(all, 0);
    let restored = cluster_id(&machines, &NUMBERS);
    assert_ne!(restored, original);
    assert!(machines.has(3, "after-the-backup"));
    assert!(databases(&machines, 1).contains(&before[0]));

    wipe(&machines, 3);
    machines.put(1, "while-m3-was-down");
    station.recover("m1 m2 --yes", 1);
    station.recover("m3 --yes", 0);
    assert_eq!(cluster_id(&machines, &NUMBERS), restored);
    assert!(machines.has(3, "while-m3-was-down"));

    // The first member restarts as an empty cluster, as it does with kubeadm.
    machines.ok(2, BACK_UP);
    for number in NUMBERS {
        wipe(&machines, number);
    }
    let alone = format!("ETCD_INITIAL_CLUSTER=m1=https://{}:2380", ip(1));
    let edit = format!("sed -i 's|^ETCD_INITIAL_CLUSTER=.*|{alone}|' /etc/etcd.env");
    machines.ok(1, &format!("{edit}; systemctl start etcd"));
    machines.wait_until_healthy(1);
    machines.put(1, "in-the-empty-cluster");
    assert_eq!(machines.situation(1), "data-lost");
    assert_eq!(machines.situation(2), "quorum-lost");
    machines.refused(2, "--join");
    machines.refused(2, &format!("--join --endpoint https://{}:2379", ip(1)));
    station.recover(all, 0);
    assert_ne!(cluster_id(&machines, &NUMBERS), restored);
    assert!(machines.has(1, "while-m3-was-down") && !machines.has(1, "in-the-empty-cluster"));
}

#[test]
fn excluded_members_must_be_silent_and_can_rejoin_later() {
    let Some((mut machines, station)) = start() else {
        return;
    };
    machines.put(1, "before-the-backup");
    machines.ok(1, BACK_UP);
    machines.put(1, "after-the-backup");
    station.recover("m1 m2 --from m1:latest --without m3 --yes", 1);
    assert_eq!(machines.situation(1), "healthy");

    machines.lose_power(2);
    machines.lose_power(3);
    station.recover("m1 m2 m3 --yes", 1);
    station.recover("m1 --without m2 --yes", 1);
    assert_eq!(machines.situation(1), "quorum-lost");
    station.recover("m1 m2 m3 --without m2,m3 --yes", 0);
    let restored = cluster_id(&machines, &[1]);

    for number in [2, 3] {
        machines.switch_on(number);
        serve(&machines, &station, number);
    }
    station.recover("m1 m2 m3 --yes", 0);
    assert_eq!(cluster_id(&machines, &NUMBERS), restored);
    assert!(machines.has(3, "after-the-backup"));
}

#[test]
fn a_second_administrator_is_refused_and_an_interrupted_rollback_runs_once() {
    let Some((machines, station)) = start() else {
        return;
    };
    let revision = machines.put(1, "wanted");
    machines.put(1, "unwanted");
    machines.ok(2, BACK_UP);
    let rollback = format!("--at-revision {revision} --yes");

    let mut first = station.start_in_terminal(&format!(
        "careful@m1 careful@m2 m3 --at-revision {revision}"
    ));
    first.enter_password("careful@m1:", "wrong");
    first.enter_password("careful@m1:", PASSWORD);
    first.wait_for("to continue:");
    station.recover(&format!("m3 m2 m1 {rollback}"), 1);
    assert!(!first.output().contains(PASSWORD));
    first.answer("to continue:", "yes");
    assert_eq!(first.exit_code(), Some(1));
    assert!(machines.has(1, "unwanted"));

    let is_in = |number: usize, operation: &str| {
        let journal = std::fs::read(machines.machine(number).root().join(&JOURNAL[1..]));
        let journal = serde_json::from_slice::<Value>(&journal.unwrap_or_default());
        journal.is_ok_and(|journal| journal["operation"] == operation)
    };
    let command = format!("m1 m2 m3 {rollback}");
    station.interrupt(&command, "the fence", || is_in(2, "stand-down"));
    station.interrupt(&command, "the restore", || is_in(2, "restore"));
    station.interrupt(&command, "the join", || is_in(1, "join"));
    wait_until("the restored member", || {
        machines
            .etcdctl(2, "put after-the-restore value")
            .status
            .success()
            .then_some(())
    });
    station.recover(&format!("admin@m3 admin@m2 admin@m1 {rollback}"), 0);
    cluster_id(&machines, &NUMBERS);
    assert!(machines.has(3, "wanted") && !machines.has(3, "unwanted"));
    assert!(machines.has(3, "after-the-restore"));

    // A retry of the finished rollback must not discard more.
    station.recover(&command, 1);
    assert!(machines.has(3, "after-the-restore"));

    // With a wrong password, a working cluster must not look dead.
    for command in [
        "user add root:right",
        "user grant-role root root",
        "auth enable",
    ] {
        assert!(machines.etcdctl(1, command).status.success());
    }
    station.recover("m1 m2 m3 --newest --yes --user root:wrong", 1);
    station.recover("m1 m2 m3 --newest --yes --user root:right", 0);
    assert!(!is_in(1, "stand-down"));
}

#[test]
fn the_binary_runs_only_from_a_path_that_only_root_can_write() {
    let Some((machines, station)) = start() else {
        return;
    };
    let uploaded = "/opt/etcd-lifeboat/*/etcd-lifeboat";
    station.recover("m1", 0);
    let trojan =
        format!("for file in {uploaded}; do printf '#!/bin/sh\\ntouch /ran' > $file; done");
    machines.ok(1, &trojan);
    station.recover("m1", 0);
    machines.ok(
        1,
        &format!("test ! -e /ran && cmp {uploaded} /programs/etcd-lifeboat"),
    );
    station.recover("m1 --backup-dir /opt", 1);
    machines.ok(1, "mount -t tmpfs -o noexec,mode=755 tmpfs /opt; mount -t tmpfs -o mode=755 tmpfs /usr/local/lib");
    station.recover("m1", 0);
    machines.ok(1, "umount /opt /usr/local/lib");
    // The only other location is read-only on these machines.
    for loosen in [
        "chown admin /opt/etcd-lifeboat",
        "chmod g+w /opt",
        "chown admin /opt/etcd-lifeboat/*",
    ] {
        machines.ok(1, loosen);
        station.recover("m1", 1);
        machines.ok(1, "chown -R root /opt; chmod 755 /opt");
    }
    station.recover("m1", 0);
}
