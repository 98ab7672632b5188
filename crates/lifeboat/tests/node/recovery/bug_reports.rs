//! Tests recovery from situations described in public bug reports.

use crate::recovery::damage::used_bytes;
use crate::recovery::machine::{BACK_UP, BACKUPS, DB, LAZY_DATABASE, Machine, WAL};
use crate::recovery::workload::{Random, Workload, marker};
use crate::support::node::{http_get, wait_until};
use std::os::unix::fs::FileExt;
use test_support::etcd_binaries::{EtcdMinorVersion, require, require_default};

const NEWEST: &str = "etcd-lifeboat cluster-restore --newest";

/// A member at revision 21, with a backup.
fn backed_up(flags: &str) -> Option<(Machine, Workload)> {
    let machine = Machine::start(&require_default()?, flags)?;
    let mut workload = Workload::new(machine.client());
    workload.write(20, &mut Random(1));
    machine.ok(BACK_UP);
    Some((machine, workload))
}

/// Changes every value of a revision in a file.
fn corrupt(machine: &Machine, file: &str, revision: i64) {
    let (path, marker) = (machine.path(file), marker(revision));
    let bytes = used_bytes(&path);
    let file = std::fs::OpenOptions::new().write(true).open(path).unwrap();
    let windows = (0..).zip(bytes.windows(marker.len()));
    let found = windows.filter(|(_, window)| *window == marker.as_bytes());
    let changed = found.map(|(offset, _)| file.write_all_at(b"?", offset).unwrap());
    assert!(changed.count() > 0, "{marker}");
}

/// The revision of a value that still exists.
fn newest_put(workload: &Workload) -> i64 {
    let revisions = workload.state().values().map(|(_, revision)| *revision);
    revisions.max().unwrap()
}

/// etcd-io/etcd#11220, #11488 and #19601.
#[test]
fn intact_database_is_restored_despite_a_corrupt_wal() {
    let Some((machine, mut workload)) = backed_up("") else {
        return;
    };
    workload.write(120, &mut Random(2));
    machine.ok("systemctl stop etcd");
    corrupt(&machine, WAL, newest_put(&workload));
    machine.ok(&format!("mv {BACKUPS} /root/backups"));
    let plan = machine.ok(&format!("{NEWEST} --plan"));
    assert!(
        plan.contains("unverified: there is no valid backup"),
        "{plan}"
    );
    machine.ok(&format!("mv /root/backups {BACKUPS}"));

    // Without etcd's help, `restore` finds the same state.
    let restore = "etcd-lifeboat restore --newest --replaces /var/lib/etcd --data-dir /root/new";
    assert_eq!(
        machine.json(&format!("{restore} --output json"))["revision"],
        141
    );
    machine.ok(&format!(
        "etcd-lifeboat cluster-restore {DB} --skip-hash-check --plan"
    ));
    let said = machine.follow_advice();
    assert!(said.contains("database only (best)"), "{said}");
    assert_eq!(&machine.state(), workload.state());
}

/// etcd-io/etcd#14569 and #12237.
#[test]
fn a_database_that_is_older_than_the_raft_snapshot_is_brought_up_to_date() {
    let Some((machine, mut workload)) = backed_up("--snapshot-count=25") else {
        return;
    };
    machine.ok(&format!("systemctl stop etcd && cp {DB} /root/older"));
    machine.start_etcd();
    workload.client = machine.client();
    workload.write(100, &mut Random(2));
    machine.kill("etcd");
    machine.ok(&format!("cp /root/older {DB}"));
    let before = machine
        .ok("find /var/lib/etcd -type f -size -9M | sort | xargs sha256sum; ls -A /var/lib/etcd");
    assert_eq!(machine.diagnosis()["options"][0]["status"], "verified");
    let after = machine
        .ok("find /var/lib/etcd -type f -size -9M | sort | xargs sha256sum; ls -A /var/lib/etcd");
    assert_eq!(before, after, "the diagnosis changes nothing");
    machine.follow_advice();
    assert_eq!(&machine.state(), workload.state());
}

/// etcd-io/etcd#13765.
#[test]
fn the_change_log_restores_what_the_newest_backup_lacks() {
    let Some((machine, mut workload)) = backed_up("") else {
        return;
    };
    machine.start_server();
    for seed in [2, 3] {
        workload.write(50, &mut Random(seed));
        machine.wait_until_logged(workload.revision());
    }
    machine.kill("server");
    machine.kill("etcd");
    machine.ok("rm -r /var/lib/etcd/member");
    let restored = |what: &str| {
        let restore = format!("etcd-lifeboat restore {what} --plan --output json");
        machine.json(&restore)["revision"].clone()
    };
    assert_eq!([restored("latest"), restored("--newest")], [21, 121]);
    let said = machine.follow_advice();
    assert!(
        said.contains("users and roles") && said.contains("leases with no attached keys"),
        "{said}"
    );
    assert_eq!(&machine.state(), workload.state());

    // `list` offers only what a restore can reach.
    assert!(machine.ok("etcd-lifeboat list").contains("--at TIME"));
    machine.ok(&format!(
        "for file in {BACKUPS}/.changes/*.changes; do printf XXXX | dd of=$file bs=1 seek=9 conv=notrunc; done"
    ));
    assert!(!machine.ok("etcd-lifeboat list").contains("--at TIME"));
    assert_eq!(restored("--newest"), 21);
}

#[test]
fn diverged_database_is_not_proposed_but_restorable_on_request() {
    let Some((machine, mut workload)) = backed_up("") else {
        return;
    };
    workload.write(30, &mut Random(2));
    machine.ok("systemctl stop etcd");
    corrupt(&machine, DB, newest_put(&workload));
    machine.ok(&format!("etcd-lifeboat verify {DB} --level content"));
    let plan = machine.ok("etcd-lifeboat cluster-restore --from-this-disk --plan");
    assert!(plan.contains("diverged: key /key/"), "{plan}");
    machine.follow_advice();
    assert_eq!(machine.state(), workload.states[&21]);
}

#[test]
fn a_member_that_was_emptied_never_wins_with_a_higher_revision() {
    let Some((machine, workload)) = backed_up(LAZY_DATABASE) else {
        return;
    };
    for compacts in [false, true] {
        machine.kill("etcd");
        machine.ok("rm -r /var/lib/etcd/*");
        machine.start_etcd();
        let client = machine.client();
        for _ in 0..30 {
            client.put(b"/new", b"value");
        }
        client.delete(b"/new", b"");
        let revision = client.put(b"/newer", b"value");
        if compacts {
            client.compact(revision);
        }
        machine.kill("etcd");
        let said = machine.follow_advice();
        assert!(said.contains("diverged"), "{said}");
        assert_eq!(&machine.state(), workload.state());
    }
}

#[test]
fn a_database_that_the_change_log_confirms_is_restored_with_its_users() {
    let Some((machine, mut workload)) = backed_up("") else {
        return;
    };
    machine.start_server();
    workload.write(30, &mut Random(2));
    machine.ok("etcdctl user add app:secret");
    machine.wait_until_logged(workload.revision());
    machine.kill("server");
    machine.ok(&format!("systemctl stop etcd && rm {WAL}"));
    let said = machine.follow_advice();
    assert!(said.contains("database only (best)"), "{said}");
    assert_eq!(&machine.state(), workload.state());
    assert_eq!(machine.ok("etcdctl user list").trim(), "app");
}

#[test]
fn the_plan_says_that_the_wal_of_a_lost_database_had_later_changes() {
    let Some((machine, mut workload)) = backed_up("") else {
        return;
    };
    workload.write(30, &mut Random(2));
    machine.ok(&format!("systemctl stop etcd && rm {DB}"));
    let plan = machine.ok(&format!("{NEWEST} --plan"));
    assert!(
        plan.contains("suggest that the cluster may have reached revision 5"),
        "{plan}"
    );
    let (code, said) =
        machine.run("etcd-lifeboat restore --newest --replaces /var/lib/ectd --plan");
    assert!(
        code == Some(1) && said.contains("no such directory"),
        "{said}"
    );
}

#[test]
fn a_second_failure_does_not_undo_the_restore_of_an_older_backup() {
    let Some((machine, mut workload)) = backed_up(LAZY_DATABASE) else {
        return;
    };
    workload.write(30, &mut Random(2));
    machine.ok(BACK_UP);
    machine.kill("etcd");
    machine.ok(&format!(
        "etcd-lifeboat cluster-restore $(ls -d {BACKUPS}/2* | head -n 1) --yes && etcdctl put after restore"
    ));
    let restored = machine.state();
    machine.kill("etcd");
    machine.follow_advice();
    assert_eq!(machine.state(), restored);
}

#[test]
fn plan_refuses_corrupt_backup_and_diagnosis_proposes_an_older_one() {
    let Some((machine, mut workload)) = backed_up("") else {
        return;
    };
    workload.write(30, &mut Random(2));
    machine.ok(BACK_UP);
    machine.kill("etcd");
    machine.ok("rm -r /var/lib/etcd/member");
    let newest = machine.ok(&format!("ls {BACKUPS}/*/snapshot*.db | tail -n 1"));
    corrupt(&machine, newest.trim(), newest_put(&workload));
    let (code, said) = machine.run("etcd-lifeboat cluster-restore latest --plan");
    assert!(code == Some(1) && said.contains("is corrupt"), "{said}");
    let said = machine.follow_advice();
    assert!(said.contains("at least revision 51"), "{said}");
    assert_eq!(machine.state(), workload.states[&21]);
}

/// etcd-io/etcd#14379.
#[test]
fn backups_with_a_corrupt_alarm_are_flagged_and_displace_no_good_one() {
    let Some((machine, mut workload)) = backed_up("") else {
        return;
    };
    workload.write(10, &mut Random(2));
    machine.client().raise_corrupt(0x4242);
    for _ in 0..3 {
        let (code, said) = machine.run(&format!(
            "{BACK_UP} --type RetentionNumber --max-number-of-backups 1"
        ));
        assert!(
            code == Some(1) && said.contains("CORRUPT alarm for member 4242"),
            "{said}"
        );
    }
    let listed = machine.json("etcd-lifeboat list --output json");
    let listed = listed.as_array().unwrap();
    let flagged: Vec<_> = listed
        .iter()
        .map(|one| one["not_restorable"] == true)
        .collect();
    assert_eq!(flagged, [true, true, false]);
    machine.ok(
        "systemd-run --unit server --property DefaultDependencies=no /programs/etcd-lifeboat \
         backup-server --schedule '@every 2s' --min-free 1 --listen 127.0.0.1:8080",
    );
    wait_until("the metrics of a flagged backup", || {
        std::net::TcpStream::connect("127.0.0.1:8080").ok()?;
        let (_, metrics) = http_get("127.0.0.1:8080", "/metrics");
        let has_failed = metrics.contains(r#"failures_total{reason="not-restorable"} 0"#);
        (!has_failed && metrics.contains("not_restorable_backups 3")).then_some(())
    });
    machine.kill("server");
    // Whether the server has started a change log yet must not decide the result.
    machine.ok(&format!("rm -rf {BACKUPS}/.changes"));

    // The member that raised the alarm has left, so disarming is enough.
    assert_eq!(machine.diagnosis()["situation"], "corrupt");
    machine.follow_advice();
    workload.write(10, &mut Random(3));
    assert_eq!(machine.diagnosis()["situation"], "healthy");

    // The only member is corrupt.
    let client = machine.client();
    client.raise_corrupt(client.member_id_and_revision().0);
    machine.follow_advice();
    assert_eq!(machine.state(), workload.states[&21]);

    // The flagged backup remains available on request.
    machine.kill("etcd");
    let restore = format!("etcd-lifeboat cluster-restore {} --yes", listed[0]["name"]);
    let (code, said) = machine.run(&restore);
    assert!(
        code == Some(1) && said.contains("--allow-corrupt-alarm"),
        "{said}"
    );
    machine.ok(&format!("{restore} --allow-corrupt-alarm"));
    assert_eq!(machine.state(), workload.states[&31]);
    machine.ok("etcdctl put writable again");
}

#[test]
fn a_configured_user_is_harmless_while_authentication_is_off() {
    let Some((machine, mut workload)) = backed_up("") else {
        return;
    };
    let user = "export ETCDCTL_USER=root ETCDCTL_PASSWORD=secret";
    workload.write(5, &mut Random(2));
    machine.ok(&format!("{user}; {BACK_UP}"));
    machine.kill("etcd");
    machine.ok(&format!(
        "{user}; rm -r /var/lib/etcd/member && etcd-lifeboat cluster-restore latest --yes"
    ));
    assert_eq!(&machine.state(), workload.state());
}

/// etcd-io/website#671.
#[test]
fn restore_warns_if_the_other_members_still_have_a_quorum() {
    let Some((machine, _)) = backed_up("") else {
        return;
    };
    let restore = "etcd-lifeboat restore latest --data-dir /root/new --plan";
    assert!(!machine.ok(restore).contains("second cluster"));
    machine.kill("etcd");
    let all = "m1=http://127.0.0.1:2380,m2=http://127.0.0.2:2380,m3=http://127.0.0.3:2380";
    machine.configure(&format!("--initial-cluster={all}"));
    machine.ok(&format!(
        "rm -r /var/lib/etcd/member && for n in 2 3; do url=http://127.0.0.$n; \
         systemd-run --unit m$n --property DefaultDependencies=no /programs/etcd --name m$n \
         --data-dir /root/m$n --initial-cluster {all} --listen-client-urls $url:3379 \
         --advertise-client-urls $url:3379 --listen-peer-urls $url:2380 \
         --initial-advertise-peer-urls $url:2380; done"
    ));
    wait_until("a warning about a second cluster", || {
        let said = machine.ok(restore);
        said.contains("(m2, m3) still have quorum").then_some(())
    });
    // These members have none of the backup's data, so this node must not join them.
    assert_eq!(machine.diagnosis()["situation"], "quorum-lost");
    assert_eq!(
        machine.run("etcd-lifeboat cluster-restore --join --yes").0,
        Some(1)
    );
    // Without that evidence, the answer is still to join.
    machine.ok(&format!("mv {BACKUPS} /root/backups"));
    assert_eq!(
        machine.diagnosis()["next"][0],
        "etcd-lifeboat cluster-restore --join"
    );
    let (code, said) = machine.run(&format!("{NEWEST} --plan"));
    assert!(code == Some(1) && said.contains("--join"), "{said}");
}

#[test]
fn restore_handles_an_empty_file_and_names_that_are_not_utf8() {
    let Some((machine, _)) = backed_up("") else {
        return;
    };
    let (code, said) = machine.run("touch /root/empty.db && etcd-lifeboat restore /root/empty.db");
    assert!(
        code == Some(1) && said.contains("the file is empty"),
        "{said}"
    );
    let restored = machine.json(&format!(
        r"cd /root && cp {BACKUPS}/*/snapshot*.db $'s\xff.db' && \
          etcd-lifeboat restore $'s\xff.db' --data-dir $'d\xff' --wal-dir $'w\xff' --output json"
    ));
    assert_eq!(restored["revision"], 21);
}

/// etcd-io/etcd#6363 and #11679.
#[test]
fn the_plan_warns_that_v2_keys_are_lost() {
    let binaries = require(EtcdMinorVersion(3, 5));
    let Some(machine) = binaries.and_then(|binaries| Machine::start(&binaries, "--enable-v2"))
    else {
        return;
    };
    machine.client().put(b"/key", b"value");
    machine.ok(BACK_UP);
    let warnings = || {
        machine.ok("systemctl stop etcd");
        ["latest", "--from-this-disk"].map(|source| {
            let plan = machine.ok(&format!("etcd-lifeboat cluster-restore {source} --plan"));
            plan.contains("v2 API")
        })
    };
    assert_eq!(warnings(), [false; 2]);
    machine.start_etcd();
    machine.ok("ETCDCTL_API=2 etcdctl set /old value");
    assert_eq!(warnings(), [true; 2]);
}

#[test]
fn a_reset_etcd_that_has_overtaken_the_backup_is_not_healthy() {
    let Some((machine, _)) = backed_up("") else {
        return;
    };
    let revision = machine.diagnosis()["backup"]["revision"].as_i64().unwrap();
    machine.kill("etcd");
    machine.ok("rm -r /var/lib/etcd/member");
    machine.start_etcd();
    while machine.client().put(b"heartbeat", b"") <= revision {}
    assert_eq!(machine.diagnosis()["situation"], "data-lost");
    assert_eq!(machine.run("etcd-lifeboat recover local").0, Some(1));
    machine.ok("etcd-lifeboat recover local --yes");
    assert!(!machine.state().contains_key(b"heartbeat".as_slice()));
    assert_eq!(machine.diagnosis()["situation"], "healthy");
}
