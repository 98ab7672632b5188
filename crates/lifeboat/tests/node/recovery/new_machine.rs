//! Tests restoring an etcd that systemd runs onto a machine with another name and address.

use super::systemd::Machines;
use crate::support::node::told;
use test_support::etcd_binaries::{EtcdMinorVersion, require, require_default};

const NEW: usize = 4;
const FLAGS: &str = "/root/backup --node-name m4 --advertise-address 127.0.0.14";
const WITHOUT: &str = "--without m1,m2,m3";
const CA_KEY: &str = "/etc/ssl/etcd/ssl/ca-key.pem";

fn start() -> Option<Machines> {
    let machines = Machines::start(&require_default()?)?;
    assert!(machines.etcdctl(1, "put greeting hello").status.success());
    for number in 1..NEW {
        machines.ok(number, "etcd-lifeboat backup --min-free 1");
    }
    Some(machines)
}

/// Provides a blank machine that has only the backup of the member `source`.
fn provision(machines: &mut Machines, source: usize) {
    machines.replace_spare();
    let backups = machines
        .machine(source)
        .root()
        .join("var/lib/etcd-auto-backup");
    let mut entries = backups
        .read_dir()
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let backup = entries
        .find(|path| path.join("backup.json").exists())
        .unwrap();
    for file in backup.read_dir().unwrap().map(Result::unwrap) {
        let path = format!("/root/backup/{}", file.file_name().display());
        machines
            .machine(NEW)
            .write(&path, &std::fs::read(file.path()).unwrap());
    }
}

fn provide_ca_key(machines: &Machines) {
    machines
        .machine(NEW)
        .write(CA_KEY, machines.authority.key_pem().as_bytes());
}

fn files(machines: &Machines) -> String {
    machines.ok(
        NEW,
        "find /etc /var/lib/etcd* -type f -not -path '*/etcd-lifeboat/*' 2>/dev/null | sort",
    )
}

fn assert_is_restored(machines: &Machines) {
    machines.wait_until_healthy(NEW);
    assert!(told(&machines.etcdctl(NEW, "get greeting")).contains("hello"));
    let members = told(&machines.etcdctl(NEW, "member list"));
    assert!(
        members.lines().count() == 1 && members.contains("m4, https://127.0.0.14:2380"),
        "{members}"
    );
    assert_eq!(
        machines.ok(
            NEW,
            "grep -rlE '127.0.0.1[123]' /etc/etcd.env /etc/etcd /etc/systemd 2>/dev/null || true"
        ),
        ""
    );
}

#[test]
fn members_are_called_by_name_even_if_the_database_has_only_their_ids() {
    let binaries = require(EtcdMinorVersion(3, 5));
    let Some(mut machines) = binaries.and_then(|binaries| Machines::start(&binaries)) else {
        return;
    };
    machines.put(1, "greeting");
    // etcd 3.5 does not store the name of a member that is added later.
    machines.ok(
        3,
        "systemctl stop etcd && etcd-lifeboat cluster-restore --join --yes",
    );
    machines.ok(1, "etcd-lifeboat backup --min-free 1");
    let members = told(&machines.etcdctl(1, "member list"));
    let line = members.lines().find(|line| line.contains(" m3,")).unwrap();
    let id = line.split_once(',').unwrap().0.to_string();
    provision(&mut machines, 1);
    provide_ca_key(&machines);
    for number in 1..NEW {
        machines.lose_power(number);
    }
    for name in ["m3", &id] {
        let plan =
            format!("etcd-lifeboat cluster-restore {FLAGS} --without m1,m2,{name} --dry-run");
        assert!(!machines.ok(NEW, &plan).contains(&id));
    }
}

#[test]
fn each_style_of_configuration_is_restored_once_the_old_cluster_is_gone() {
    let Some(mut machines) = start() else {
        return;
    };
    provision(&mut machines, 1);
    let restore = format!("{FLAGS} {WITHOUT}");
    assert!(
        machines
            .refused(NEW, "")
            .contains("restore the cluster onto this machine")
    );
    assert!(machines.refused(NEW, &restore).contains("CA's private key"));
    provide_ca_key(&machines);
    let before = files(&machines);
    // Even a single member without a quorum counts.
    for number in 1..NEW {
        let refusal = machines.refused(NEW, &restore);
        assert!(refusal.contains("is still running") && refusal.contains("127.0.0.13"));
        machines.lose_power(number);
    }
    // A stranger has received one of the old addresses.
    machines.ok(NEW, "systemd-run -p DefaultDependencies=no -p Type=notify /programs/etcd --data-dir /tmp/other --auto-tls \
        --listen-client-urls https://127.0.0.11:2379 --advertise-client-urls https://127.0.0.11:2379 --listen-peer-urls http://127.0.0.1:0");
    assert!(machines.refused(NEW, FLAGS).contains(WITHOUT));
    let plan = machines.ok(
        NEW,
        &format!("etcd-lifeboat cluster-restore {restore} --dry-run"),
    );
    assert!(
        plan.contains("You will lose all changes made since"),
        "{plan}"
    );
    assert_eq!(files(&machines), before);

    // The backup's metadata decides whether a platform's own tools have to restore it.
    let metadata = machines.ok(NEW, "cat /root/backup/backup.json");
    for (platform, expected) in [
        ("k3s", "k3s server --cluster-reset"),
        ("rke2", "--now rke2-server"),
        ("openshift", "cluster-restore.sh"),
    ] {
        let changed = metadata.replace("\"kubespray\"", &format!("{platform:?}"));
        machines.machine(NEW).write(
            "/root/backup/backup.json",
            policy::metadata::with_digest(&changed).as_bytes(),
        );
        let steps = machines.refused(NEW, "/root/backup --at-revision 2");
        assert!(steps.contains(expected) && steps.contains("--at-revision 2"));
    }

    for source in 1..NEW {
        provision(&mut machines, source);
        provide_ca_key(&machines);
        machines.ok(
            NEW,
            &format!("etcd-lifeboat cluster-restore {restore} --yes"),
        );
        assert_is_restored(&machines);
    }
}

#[rstest::rstest]
#[ignore = "takes several minutes"]
fn a_restore_that_is_killed_at_any_step_is_rolled_back_or_resumed(
    #[values(1, 2, 3, 4)] first: usize,
) {
    let Some(mut machines) = start() else {
        return;
    };
    (1..NEW).for_each(|number| machines.lose_power(number));
    let command = "etcd-lifeboat cluster-restore --yes";
    let restore = format!("{command} {FLAGS} {WITHOUT}");
    for step in (first..).step_by(4) {
        provision(&mut machines, 2);
        provide_ca_key(&machines);
        let before = files(&machines);
        let kill = |step: usize, command: &str| {
            machines.run(
                NEW,
                &format!("LIFEBOAT_TEST_KILLED_AT_STEP={step} {command}"),
            )
        };
        let killed = kill(step, &restore);
        if killed.status.success() {
            assert!(step > 60, "{step}");
            return;
        }
        let is_unfinished = || {
            machines
                .run(NEW, "test -e /etc/etcd-lifeboat/journal.json")
                .status
                .success()
        };
        if !told(&killed).contains("starting etcd") {
            kill(step % 40 + 1, &format!("{command} --rollback"));
            if is_unfinished() {
                machines.ok(NEW, &format!("{command} --rollback"));
            }
            assert_eq!(files(&machines), before, "step {step}");
            kill(step, &restore);
        }
        if is_unfinished() {
            machines.ok(NEW, &format!("{command} --resume"));
        } else if files(&machines) == before {
            machines.ok(NEW, &restore);
        }
        assert_is_restored(&machines);
    }
}
